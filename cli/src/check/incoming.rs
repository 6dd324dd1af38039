//! Checks for a firewall that drops incoming traffic from other nodes, as ufw and firewalld do by default.

use std::io;

use super::finding::Finding;
use super::firewall::{Chain, FIREWALLD, Rules};

const CHECK: &str = "from other nodes";
/// The chain in which ufw keeps user rules.
const UFW: &str = "ufw-user-input";

/// Explains `RANGE` in the suggested commands. They never open a port to all sources: access to the data path port is
/// access to the overlay networks.
const RANGE: &str = "(RANGE: addresses of the nodes, such as 10.0.0.0/24)";

/// A port that other nodes connect to, with its protocol.
type Port = (&'static str, u16);

/// Checks that both ports accept incoming traffic. `legacy` is whether legacy iptables has a filter table.
pub(super) fn judge(
    rules: &io::Result<Rules>,
    legacy: bool,
    control: u16,
    data_path: u16,
) -> Finding {
    let Ok(rules) = rules else {
        let found = "cannot read the nftables rules";
        return Finding::degraded(CHECK, found, "check with: nft list ruleset");
    };
    let ports: [Port; 2] = [("tcp", control), ("udp", data_path)];
    let shut = |chain: &&Chain| chain.drops || chain.table == FIREWALLD;
    for chain in rules.incoming.iter().filter(shut) {
        let named = |port: u16| rules.named.contains(&(chain.table.clone(), port));
        let closed: Vec<Port> = ports
            .into_iter()
            .filter(|(_, port)| !named(*port))
            .collect();
        if !closed.is_empty() {
            return closed_to(chain, &closed, rules);
        }
    }
    if legacy {
        return Finding::degraded(
            CHECK,
            "legacy iptables has a filter table, which this check cannot read",
            "check whether it drops packets: iptables-legacy -S INPUT",
        );
    }
    Finding::ok(CHECK, "not blocked by a firewall")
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
    let has = |chain: &str| rules.names.contains(&(table.clone(), chain.to_owned()));
    let (who, fix) = if table == FIREWALLD {
        let allow = |(kind, port): &Port| {
            format!(
                "firewall-cmd --permanent --add-rich-rule='rule family=ipv4 source address=RANGE \
                 port port={port} protocol={kind} accept'"
            )
        };
        let command = format!("{} && firewall-cmd --reload", each(&allow));
        ("firewalld".to_owned(), command)
    } else if has(UFW) {
        let allow =
            |(kind, port): &Port| format!("ufw allow from RANGE to any port {port} proto {kind}");
        ("ufw".to_owned(), each(&allow))
    } else if table == "filter" && name == "INPUT" {
        let accept = |(kind, port): &Port| {
            format!("iptables -I INPUT -s RANGE -p {kind} --dport {port} -j ACCEPT")
        };
        ("chain INPUT of iptables".to_owned(), each(&accept))
    } else {
        let accept = |(kind, port): &Port| {
            format!(
                "nft insert rule {family} {table} {name} ip saddr RANGE {kind} dport {port} accept"
            )
        };
        (
            format!("chain {name} of table {family} {table}"),
            each(&accept),
        )
    };
    let ports = ports.join(" and ");
    // The ports may be in sets, which are not read; firewalld puts its ports in rules.
    let or_set = match rules.with_sets.contains(table) && table != FIREWALLD {
        true => ", or a set holds the ports",
        false => "",
    };
    // A rule may accept all traffic from an address, regardless of the port.
    let found = format!(
        "{who} drops by default and has no rule for {ports}: other nodes cannot reach this one, unless a rule \
         accepts their addresses{or_set}"
    );
    Finding::degraded(CHECK, found, format!("{fix} {RANGE}"))
}
