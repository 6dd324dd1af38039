//! Checks for a firewall that drops forwarded packets, which would block container egress and published ports.

use std::io;

pub(super) use skep_netd::firewall::{
    Chain, FIREWALLD, Rules, accepts_whole_hosts, read, read_ipv6,
};
use skep_netd::firewall::{FIX_COMMAND, blocked_forwarding};

use super::connectivity::Connectivity;
use super::finding::Finding;
use crate::address;

const CHECK: &str = "forwarding";

/// Reads the rules that the packets of other nodes pass: those for IPv6 if the machine has no IPv4 address.
pub(super) fn read_for_nodes(ports: &[u16]) -> io::Result<Rules> {
    let candidates = address::candidates().unwrap_or_default();
    let outward = address::preferred(&candidates);
    if !outward.is_empty() && outward.iter().all(|each| each.address.is_ipv6()) {
        read_ipv6(ports)
    } else {
        read(ports)
    }
}

/// Reads the rules that containers depend on: those for IPv4, and if these block nothing, those for IPv6 on a machine
/// that has no other egress.
pub(super) fn read_for_containers() -> io::Result<Rules> {
    let rules = read(&[])?;
    if blocked_forwarding(&rules).is_none() && Connectivity::of_machine() == Connectivity::Ipv6Only
    {
        return read_ipv6(&[]);
    }
    Ok(rules)
}

/// Evaluates the forward chains.
pub(super) fn judge(rules: io::Result<Rules>) -> Finding {
    match rules.map(|rules| blocked_forwarding(&rules)) {
        Err(error) => {
            let found = format!("cannot read the nftables rules: {error}");
            Finding::degraded(CHECK, found, "check with: nft list ruleset")
        }
        Ok(Some((found, fix))) if fix == FIX_COMMAND => {
            Finding::missing(CHECK, found, fix_command())
        }
        Ok(Some((found, fix))) => Finding::missing(CHECK, found, fix),
        Ok(None) => Finding::ok(CHECK, "not blocked by a firewall"),
    }
}

/// Returns `skep check --fix` with the path of this executable, which root's `PATH` may lack.
pub(super) fn fix_command() -> String {
    let program = std::env::current_exe().unwrap_or_else(|_| "skep".into());
    format!("{} check --fix", program.display())
}
