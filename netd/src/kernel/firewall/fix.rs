//! Decides whether another firewall blocks the traffic of containers, and names the fix. Pure.

use super::{Chain, FIREWALLD, Rules};

/// The fix for the firewalls whose rules cannot be made permanent with one command.
pub const FIX_COMMAND: &str = "skep check --fix";

/// A program that drops forwarded packets by default.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Program {
    /// ufw.
    Ufw,
    /// firewalld.
    Firewalld,
    /// Docker, where it turned forwarding on.
    Docker,
}

/// Returns the programs that drop forwarded packets unless a rule accepts them.
pub fn programs(rules: &Rules) -> Vec<Program> {
    let mut found = Vec::new();
    for program in rules.chains.iter().filter_map(|it| program(it, rules)) {
        if !found.contains(&program) {
            found.push(program);
        }
    }
    found
}

/// ufw and Docker share a chain. ufw comes first, because the fix for Docker would bypass it.
fn program(chain: &Chain, rules: &Rules) -> Option<Program> {
    let has = |name: &str| {
        rules
            .names
            .contains(&(chain.table.clone(), name.to_owned()))
    };
    if chain.table == FIREWALLD {
        Some(Program::Firewalld)
    } else if !chain.drops || chain.iptables().is_none() {
        None
    } else if has("ufw-user-input") || has("ufw6-user-input") {
        Some(Program::Ufw)
    } else {
        has("DOCKER-USER").then_some(Program::Docker)
    }
}

/// Returns what drops the forwarded packets of containers, and the commands that allow them.
pub fn blocked_forwarding(rules: &Rules) -> Option<(String, String)> {
    // firewalld rejects in its last rule, whatever the policy.
    let blocks =
        |it: &&Chain| (it.drops || it.table == FIREWALLD) && !rules.ours.contains(&it.table);
    let chain = rules.chains.iter().find(blocks)?;
    let Chain {
        family,
        table,
        name,
        ..
    } = chain;
    let (version, blocked) = if *family == "ip6" {
        ("v6", "IPv6 egress of containers")
    } else {
        ("v4", "container egress and published ports")
    };
    let (owner, fix) = match program(chain, rules) {
        Some(Program::Firewalld) => {
            let found = "firewalld rejects forwarded traffic that no zone allows, which blocks container egress and \
                         published ports";
            let fix = "firewall-cmd --permanent --zone=trusted --add-interface=skep0 --add-interface=skep-in0 && \
                       firewall-cmd --reload";
            return Some((found.to_owned(), fix.to_owned()));
        }
        Some(Program::Ufw) => (" (ufw)", FIX_COMMAND.to_owned()),
        Some(Program::Docker) => (" (Docker)", FIX_COMMAND.to_owned()),
        None if let Some(iptables) = chain.iptables() => (
            "",
            format!(
                "{iptables} -I FORWARD -i skep+ -j ACCEPT && {iptables} -I FORWARD -o skep+ -j ACCEPT \
                 # add both to the rules that are loaded at boot, such as /etc/iptables/rules.{version}"
            ),
        ),
        None => (
            "",
            format!(
                "nft insert rule {family} {table} {name} iifname '\"skep*\"' accept && \
                 nft insert rule {family} {table} {name} oifname '\"skep*\"' accept \
                 # add both to the rules that are loaded at boot, such as /etc/nftables.conf"
            ),
        ),
    };
    let found = format!(
        "chain {name} of table {family} {table}{owner} drops forwarded packets, which blocks {blocked}"
    );
    Some((found, fix))
}
