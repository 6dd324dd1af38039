//! What the firewall of a node does with connections from outside, as far as its rules show. Pure.
//!
//! It serves only to name blocked ports. The kernel decides about each connection with the firewall's own rules.

use crate::spec::Protocol;

/// A set of port numbers.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct PortSet(Vec<(u16, u16)>);

impl PortSet {
    /// Returns the set with the ports of these inclusive ranges.
    pub fn of(ranges: impl IntoIterator<Item = (u16, u16)>) -> Self {
        let mut ranges = Vec::from_iter(ranges.into_iter().filter(|(first, last)| first <= last));
        ranges.sort_unstable();
        ranges.dedup_by(|next, kept| {
            let is_adjacent = next.0 <= kept.1.saturating_add(1);
            if is_adjacent {
                kept.1 = kept.1.max(next.1);
            }
            is_adjacent
        });
        Self(ranges)
    }

    /// Returns the set of all ports.
    pub fn all() -> Self {
        Self(vec![(0, u16::MAX)])
    }

    /// Its inclusive ranges, ascending and apart from each other.
    pub fn ranges(&self) -> &[(u16, u16)] {
        &self.0
    }

    /// Whether it has no port.
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Whether it has this port.
    pub fn contains(&self, port: u16) -> bool {
        let index = self.0.partition_point(|(_, last)| *last < port);
        self.0.get(index).is_some_and(|(first, _)| *first <= port)
    }

    /// Returns the ports that it does not have.
    pub fn complement(&self) -> Self {
        let mut gaps = Vec::new();
        let mut next = Some(0);
        for (first, last) in &self.0 {
            gaps.extend(next.zip(first.checked_sub(1)));
            next = last.checked_add(1);
        }
        gaps.extend(next.map(|first| (first, u16::MAX)));
        Self(gaps)
    }

    /// Returns the ports that either has.
    pub fn union(&self, other: &Self) -> Self {
        Self::of(self.0.iter().chain(&other.0).copied())
    }

    /// Returns the ports that `other` does not have.
    pub fn without(&self, other: &Self) -> Self {
        self.complement().union(other).complement()
    }

    /// Returns the ports that both have.
    pub fn intersection(&self, other: &Self) -> Self {
        self.without(&other.complement())
    }
}

/// The ports of one protocol that a firewall does not open to everyone.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct ClosedPorts {
    /// It drops their connections, and has no rule that admits any client to them in particular.
    pub blocked: PortSet,
    /// It drops the connections of some clients, or of all.
    pub restricted: PortSet,
}

/// The program with which a user changes a firewall.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub enum FirewallProgram {
    /// ufw.
    Ufw,
    /// firewalld.
    Firewalld,
    /// iptables, with the chain `INPUT`.
    #[default]
    Iptables,
    /// ip6tables, with the chain `INPUT`.
    Ip6tables,
    /// iptables-legacy, with the chain `INPUT`.
    LegacyIptables,
    /// ip6tables-legacy, with the chain `INPUT`.
    LegacyIp6tables,
    /// nft, with the family, the table and the name of the chain.
    Nftables(String),
}

/// The input rules of a node. The default closes nothing.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Firewall {
    /// For IPv4 clients.
    pub ipv4: InputFilter,
    /// For IPv6 clients. It closes nothing on a node without IPv6.
    pub ipv6: InputFilter,
    /// Whether the node has a default route only for IPv6.
    pub is_ipv6_only: bool,
}

/// The input rules of a node for one IP version.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct InputFilter {
    /// Its program.
    pub program: FirewallProgram,
    /// For TCP.
    pub tcp: ClosedPorts,
    /// For UDP.
    pub udp: ClosedPorts,
}

impl InputFilter {
    /// Returns the closed ports of a protocol.
    pub fn of(&self, protocol: Protocol) -> &ClosedPorts {
        match protocol {
            Protocol::Tcp => &self.tcp,
            Protocol::Udp => &self.udp,
        }
    }

    /// Returns the command that opens these ports to everyone.
    pub fn command_to_open(&self, ports: &[(Protocol, u16)]) -> String {
        let each = |&(protocol, port): &(Protocol, u16)| {
            let protocol = word(protocol);
            let insert =
                |program| format!("{program} -I INPUT -p {protocol} --dport {port} -j ACCEPT");
            match &self.program {
                FirewallProgram::Ufw => format!("ufw allow {port}/{protocol}"),
                FirewallProgram::Firewalld => {
                    format!("firewall-cmd --permanent --add-port={port}/{protocol}")
                }
                FirewallProgram::Iptables => insert("iptables"),
                FirewallProgram::Ip6tables => insert("ip6tables"),
                FirewallProgram::LegacyIptables => insert("iptables-legacy"),
                FirewallProgram::LegacyIp6tables => insert("ip6tables-legacy"),
                FirewallProgram::Nftables(chain) => {
                    format!("nft insert rule {chain} {protocol} dport {port} accept")
                }
            }
        };
        let mut commands = Vec::from_iter(ports.iter().map(each));
        if self.program == FirewallProgram::Firewalld {
            commands.push("firewall-cmd --reload".to_owned());
        }
        commands.join(" && ")
    }
}

fn word(protocol: Protocol) -> &'static str {
    match protocol {
        Protocol::Tcp => "tcp",
        Protocol::Udp => "udp",
    }
}

/// Returns a port as `80/tcp`.
pub fn port_text((protocol, port): (Protocol, u16)) -> String {
    format!("{port}/{}", word(protocol))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_operations_of_sets_agree_with_those_of_their_ports() {
        let sets = [
            PortSet::default(),
            PortSet::all(),
            PortSet::of([(5, 9), (0, 0), (7, 12), (13, 13), (3, 2)]),
            PortSet::of([(9, 20), (u16::MAX, u16::MAX)]),
        ];
        assert_eq!(sets[2].ranges(), [(0, 0), (5, 13)]);
        for (one, other) in sets
            .iter()
            .flat_map(|one| sets.iter().map(move |other| (one, other)))
        {
            for port in (0..25).chain([u16::MAX - 1, u16::MAX]) {
                let [in_one, in_other] = [one, other].map(|set| set.contains(port));
                assert_eq!(one.union(other).contains(port), in_one || in_other);
                assert_eq!(one.intersection(other).contains(port), in_one && in_other);
                assert_eq!(one.without(other).contains(port), in_one && !in_other);
            }
        }
    }
}
