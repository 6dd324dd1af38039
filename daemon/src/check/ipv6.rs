//! Checks that containers can use the machine's IPv6, and that a machine without IPv4 reaches sites that have only IPv4.

use std::net::ToSocketAddrs;

use skep_netd::firewall::{FIX_COMMAND, blocked_forwarding};
use skep_netd::names::{EGRESS_BRIDGE, GATEWAY};

use super::connectivity::Connectivity;
use super::finding::Finding;
use super::firewall::{self, Rules};

const CHECK: &str = "ipv6";
/// This name has only IPv4 addresses, so an IPv6 address for it comes from DNS64 (RFC 7050).
const IPV4_ONLY_NAME: &str = "ipv4only.arpa.";

/// Whether the daemon has given this machine's containers IPv6.
pub(super) fn is_routed() -> bool {
    [EGRESS_BRIDGE, GATEWAY].iter().any(|device| {
        let path = format!("/proc/sys/net/ipv6/conf/{device}/disable_ipv6");
        std::fs::read_to_string(path).is_ok_and(|value| value.trim() == "0")
    })
}

/// Returns `None` on a machine without IPv6.
pub(super) fn finding() -> Option<Finding> {
    let has_dns64 = || {
        let found = (IPV4_ONLY_NAME, 0).to_socket_addrs();
        found.is_ok_and(|mut addresses| addresses.any(|address| address.is_ipv6()))
    };
    // The check of forwarding reports rules that cannot be read.
    let rules = firewall::read_ipv6(&[]).unwrap_or_default();
    judge(Connectivity::of_machine(), &rules, has_dns64)
}

pub(super) fn judge(
    connectivity: Connectivity,
    rules: &Rules,
    has_dns64: impl FnOnce() -> bool,
) -> Option<Finding> {
    let blocked = blocked_forwarding(rules).map(|(found, fix)| {
        let is_ours = fix == FIX_COMMAND;
        (
            found,
            if is_ours {
                firewall::fix_command()
            } else {
                fix
            },
        )
    });
    Some(match (connectivity, blocked) {
        (Connectivity::NoIpv6, _) => return None,
        (Connectivity::DualStack, Some((found, fix))) => Finding::degraded(CHECK, found, fix),
        (Connectivity::DualStack, None) => Finding::ok(CHECK, "containers can use it"),
        // The check of forwarding covers the firewall of such a machine.
        (Connectivity::Ipv6Only, _) if has_dns64() => {
            Finding::ok(CHECK, "no IPv4 route; the resolver has DNS64")
        }
        (Connectivity::Ipv6Only, _) => Finding::degraded(
            CHECK,
            "no IPv4 route and no DNS64: registries and sites that have only IPv4 cannot be reached",
            "put the DNS64 resolvers of a NAT64 service, such as your provider's, into /etc/resolv.conf",
        ),
    })
}
