//! The inputs of the node's rules.

use std::collections::BTreeSet;

use ipnet::{Ipv4Net, Ipv6Net};

/// The inputs of the node's IPv6 rules.
#[derive(Clone, Debug, PartialEq, Eq, Default)]
pub struct Ipv6Rules {
    /// The container subnets that the node routes, with their devices.
    pub subnets: Vec<(&'static str, Ipv6Net)>,
    /// Set if the node forwards only container traffic.
    pub restricted_forwarding: Option<OtherForwarding>,
    /// Whether the node has no IPv4 default route.
    pub is_only_version: bool,
}

/// What other programs forward on a node that was no router.
#[derive(Clone, Debug, PartialEq, Eq, Default)]
pub struct OtherForwarding {
    /// Their bridges.
    pub bridges: BTreeSet<String>,
    /// The devices with `force_forwarding`, which routed already.
    pub forced: BTreeSet<String>,
}

impl Ipv6Rules {
    /// Returns whether the containers behind this device of the node have IPv6 egress.
    pub fn routes(&self, device: &str) -> bool {
        self.subnets.iter().any(|(name, _)| *name == device)
    }

    /// Returns whether there are any rules.
    pub(super) fn is_used(&self) -> bool {
        !self.subnets.is_empty() || self.restricted_forwarding.is_some()
    }
}

/// The inputs of the node's rules.
#[derive(Clone, Debug, PartialEq, Eq, Default)]
pub struct NodeRules {
    /// The egress subnet.
    pub way_out: Option<Ipv4Net>,
    /// The ingress subnet, while the node has a gateway on it.
    pub ingress: Option<Ipv4Net>,
    /// UDP port of the overlay tunnels; zero if the node has neither tunnels nor container traffic.
    pub tunnels: u16,
    /// Whether the tunnels use IPv6.
    pub ipv6_underlay: bool,
    /// Set if the node forwards only container traffic. Holds the bridges of other programs.
    pub restricted_forwarding: Option<BTreeSet<String>>,
    /// Whether the node has containers, and a firewall that decides about the clients of their ports.
    pub has_firewall: bool,
    pub ipv6: Ipv6Rules,
}
