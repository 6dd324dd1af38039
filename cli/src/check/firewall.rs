//! Checks for a firewall that drops forwarded packets, which would block container egress and published ports.

use std::io;

use skep_netd::firewall::blocked_forwarding;
pub(super) use skep_netd::firewall::{Chain, FIREWALLD, Rules, has_legacy_filter, read};

use super::finding::Finding;

const CHECK: &str = "forwarding";

/// Evaluates the forward chains. `legacy` is whether legacy iptables has a filter table.
pub(super) fn judge(rules: io::Result<Rules>, legacy: bool) -> Finding {
    match rules.map(|rules| blocked_forwarding(&rules)) {
        Err(error) => {
            let found = format!("cannot read the nftables rules: {error}");
            Finding::degraded(CHECK, found, "check with: nft list ruleset")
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
