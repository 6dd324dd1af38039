//! Checks for a firewall that drops forwarded packets, which would block container egress and published ports.

use std::io;

pub(super) use skep_netd::firewall::{
    Chain, FIREWALLD, Rules, accepts_whole_hosts, has_legacy_filter, read,
};
use skep_netd::firewall::{FIX_COMMAND, blocked_forwarding};

use super::finding::Finding;

const CHECK: &str = "forwarding";

/// Evaluates the forward chains. `legacy` is whether legacy iptables has a filter table.
pub(super) fn judge(rules: io::Result<Rules>, legacy: bool) -> Finding {
    match rules.map(|rules| blocked_forwarding(&rules)) {
        Err(error) => {
            let found = format!("cannot read the nftables rules: {error}");
            Finding::degraded(CHECK, found, "check with: nft list ruleset")
        }
        Ok(Some((found, fix))) if fix == FIX_COMMAND => {
            Finding::missing(CHECK, found, fix_command())
        }
        Ok(Some((found, fix))) => Finding::missing(CHECK, found, fix),
        Ok(None) if legacy => Finding::degraded(
            CHECK,
            "legacy iptables has a filter table, which this check cannot read",
            "check whether its policy is DROP: iptables-legacy -S FORWARD",
        ),
        Ok(None) => Finding::ok(CHECK, "not blocked by a firewall"),
    }
}

/// Returns `skep check --fix` with the path of this executable, which root's `PATH` may lack.
pub(super) fn fix_command() -> String {
    let program = std::env::current_exe().unwrap_or_else(|_| "skep".into());
    format!("{} check --fix", program.display())
}
