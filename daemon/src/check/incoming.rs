//! Checks for a firewall that drops incoming traffic from other nodes, as ufw and firewalld do by default.

use std::io;

use super::finding::Finding;
use super::firewall::{Chain, FIREWALLD, Rules};

const CHECK: &str = "from other nodes";

/// The words of the suggested commands that depend on the IP version.
struct Dialect {
    /// The chain in which ufw keeps user rules.
    ufw: &'static str,
    firewalld: &'static str,
    nft: &'static str,
    /// An example of `RANGE`. The commands never open a port to all sources: access to the data path port is access to
    /// the overlay networks.
    range: &'static str,
}

const IPV4: Dialect = Dialect {
    ufw: "ufw-user-input",
    firewalld: "ipv4",
    nft: "ip",
    range: "10.0.0.0/24",
};
const IPV6: Dialect = Dialect {
    ufw: "ufw6-user-input",
    firewalld: "ipv6",
    nft: "ip6",
    range: "2001:db8::/64",
};

/// A port that other nodes connect to, with its protocol.
type Port = (&'static str, u16);

/// Checks that both ports accept incoming traffic.
pub(super) fn judge(rules: &io::Result<Rules>, control: u16, data_path: u16) -> Finding {
    let Ok(rules) = rules else {
        let found = "cannot read the nftables rules";
        return Finding::degraded(CHECK, found, "check with: nft list ruleset");
    };
    if let Some((_, finding)) = blocked(rules, control, data_path) {
        return finding;
    }
    Finding::ok(CHECK, "not blocked by a firewall")
}

/// Returns the first chain that has no rule for one of the ports, with the finding.
pub(super) fn blocked(rules: &Rules, control: u16, data_path: u16) -> Option<(&Chain, Finding)> {
    let ports: [Port; 2] = [("tcp", control), ("udp", data_path)];
    let shut = |chain: &&Chain| chain.drops || chain.table == FIREWALLD;
    rules.incoming.iter().filter(shut).find_map(|chain| {
        let named = |port: u16| rules.named.contains(&(chain.table.clone(), port));
        let closed = ports.into_iter().filter(|(_, port)| !named(*port));
        let closed: Vec<Port> = closed.collect();
        (!closed.is_empty()).then(|| (chain, closed_to(chain, &closed, rules)))
    })
}

/// Whether the ports may be in a set, which is not read. firewalld puts its ports in rules.
pub(super) fn may_be_in_set(chain: &Chain, rules: &Rules) -> bool {
    rules.with_sets.contains(&chain.table) && chain.table != FIREWALLD
}

fn closed_to(chain: &Chain, closed: &[Port], rules: &Rules) -> Finding {
    let Chain {
        family,
        table,
        name,
        ..
    } = chain;
    let ports: Vec<String> = closed
        .iter()
        .map(|(kind, port)| format!("{port}/{kind}"))
        .collect();
    let each = |command: &dyn Fn(&Port) -> String| {
        let commands: Vec<String> = closed.iter().map(command).collect();
        commands.join(" && ")
    };
    let Dialect {
        ufw,
        firewalld,
        nft,
        range,
    } = if rules.is_ipv6 { IPV6 } else { IPV4 };
    let has = |chain: &str| rules.names.contains(&(table.clone(), chain.to_owned()));
    let (who, fix) = if table == FIREWALLD {
        let allow = |(kind, port): &Port| {
            format!(
                "firewall-cmd --permanent --add-rich-rule='rule family={firewalld} source address=RANGE \
                 port port={port} protocol={kind} accept'"
            )
        };
        let command = format!("{} && firewall-cmd --reload", each(&allow));
        ("firewalld".to_owned(), command)
    } else if has(ufw) {
        let allow =
            |(kind, port): &Port| format!("ufw allow from RANGE to any port {port} proto {kind}");
        ("ufw".to_owned(), each(&allow))
    } else if let Some(iptables) = chain.iptables() {
        let accept = |(kind, port): &Port| {
            format!("{iptables} -I INPUT -s RANGE -p {kind} --dport {port} -j ACCEPT")
        };
        (format!("chain INPUT of {iptables}"), each(&accept))
    } else {
        let accept = |(kind, port): &Port| {
            format!(
                "nft insert rule {family} {table} {name} {nft} saddr RANGE {kind} dport {port} accept"
            )
        };
        (
            format!("chain {name} of table {family} {table}"),
            each(&accept),
        )
    };
    let ports = ports.join(" and ");
    let or_set = if may_be_in_set(chain, rules) {
        ", or a set holds the ports"
    } else {
        ""
    };
    // A rule may accept all traffic from an address, regardless of the port.
    let found = format!(
        "{who} drops by default and has no rule for {ports}: other nodes cannot reach this one, unless a rule \
         accepts their addresses{or_set}"
    );
    Finding::degraded(
        CHECK,
        found,
        format!("{fix} (RANGE: addresses of the nodes, such as {range})"),
    )
}
