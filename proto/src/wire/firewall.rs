//! Wire conversions for the firewall of a node.

use super::{WireError, number};
use crate::firewall::{ClosedPorts, Firewall, FirewallProgram, InputFilter, PortSet};
use crate::wire;

fn write_ports(ports: &PortSet) -> Vec<wire::PortRange> {
    let range = |&(first, last): &(u16, u16)| wire::PortRange {
        first: first.into(),
        last: last.into(),
    };
    ports.ranges().iter().map(range).collect()
}

fn read_ports(ranges: &[wire::PortRange]) -> Result<PortSet, WireError> {
    let mut read = Vec::new();
    for range in ranges {
        read.push((number(range.first, "first")?, number(range.last, "last")?));
    }
    Ok(PortSet::of(read))
}

fn write(ports: &ClosedPorts) -> Option<wire::ClosedPorts> {
    Some(wire::ClosedPorts {
        blocked: write_ports(&ports.blocked),
        restricted: write_ports(&ports.restricted),
    })
}

fn read(ports: Option<wire::ClosedPorts>) -> Result<ClosedPorts, WireError> {
    let ports = ports.unwrap_or_default();
    Ok(ClosedPorts {
        blocked: read_ports(&ports.blocked)?,
        restricted: read_ports(&ports.restricted)?,
    })
}

impl From<&InputFilter> for wire::InputFilter {
    fn from(filter: &InputFilter) -> Self {
        let (program, chain) = match &filter.program {
            FirewallProgram::Ufw => (wire::FirewallProgram::Ufw, ""),
            FirewallProgram::Firewalld => (wire::FirewallProgram::Firewalld, ""),
            FirewallProgram::Iptables => (wire::FirewallProgram::Iptables, ""),
            FirewallProgram::Ip6tables => (wire::FirewallProgram::Ip6tables, ""),
            FirewallProgram::LegacyIptables => (wire::FirewallProgram::LegacyIptables, ""),
            FirewallProgram::LegacyIp6tables => (wire::FirewallProgram::LegacyIp6tables, ""),
            FirewallProgram::Nftables(chain) => (wire::FirewallProgram::Nftables, chain.as_str()),
        };
        Self {
            program: program.into(),
            chain: chain.to_owned(),
            tcp: write(&filter.tcp),
            udp: write(&filter.udp),
        }
    }
}

impl TryFrom<wire::InputFilter> for InputFilter {
    type Error = WireError;

    fn try_from(from: wire::InputFilter) -> Result<Self, WireError> {
        // A node chooses this text, and an administrator is told to run it in a shell.
        let is_special = |letter: char| !letter.is_ascii_alphanumeric() && !" _-.".contains(letter);
        let program = match from.program() {
            wire::FirewallProgram::Ufw => FirewallProgram::Ufw,
            wire::FirewallProgram::Firewalld => FirewallProgram::Firewalld,
            wire::FirewallProgram::Iptables | wire::FirewallProgram::Unspecified => {
                FirewallProgram::Iptables
            }
            wire::FirewallProgram::Ip6tables => FirewallProgram::Ip6tables,
            wire::FirewallProgram::LegacyIptables => FirewallProgram::LegacyIptables,
            wire::FirewallProgram::LegacyIp6tables => FirewallProgram::LegacyIp6tables,
            wire::FirewallProgram::Nftables => {
                FirewallProgram::Nftables(from.chain.replace(is_special, "_"))
            }
        };
        Ok(Self {
            program,
            tcp: read(from.tcp)?,
            udp: read(from.udp)?,
        })
    }
}

impl From<&Firewall> for wire::Firewall {
    fn from(firewall: &Firewall) -> Self {
        Self {
            ipv4: Some((&firewall.ipv4).into()),
            ipv6: Some((&firewall.ipv6).into()),
            ipv6_only: firewall.is_ipv6_only,
        }
    }
}

impl TryFrom<wire::Firewall> for Firewall {
    type Error = WireError;

    fn try_from(from: wire::Firewall) -> Result<Self, WireError> {
        Ok(Self {
            ipv4: from.ipv4.unwrap_or_default().try_into()?,
            ipv6: from.ipv6.unwrap_or_default().try_into()?,
            is_ipv6_only: from.ipv6_only,
        })
    }
}
