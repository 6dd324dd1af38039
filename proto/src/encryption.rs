//! The encryption of all traffic between nodes: its stages, and what the leader and a node tell each other about it.

use std::collections::BTreeSet;
use std::net::IpAddr;

use crate::ids::{NetworkId, NodeId};

/// How far a cluster is from cleartext to WireGuard. A node accepts what a node in the stage before or after its own sends,
/// so the nodes need not change at the same moment.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub enum EncryptionStage {
    /// Only the networks with the option `encrypted` use WireGuard.
    #[default]
    Off,
    /// Nodes send cleartext, and accept both.
    Receiving,
    /// Nodes send through WireGuard, and accept both.
    Sending,
    /// Nodes send and accept only through WireGuard.
    On,
}

impl EncryptionStage {
    /// Returns the stage with these two properties.
    pub fn new(sends_encrypted: bool, accepts_both: bool) -> Self {
        match (sends_encrypted, accepts_both) {
            (false, false) => Self::Off,
            (false, true) => Self::Receiving,
            (true, true) => Self::Sending,
            (true, false) => Self::On,
        }
    }

    /// Whether nodes send the traffic of every network through WireGuard.
    pub fn sends_encrypted(self) -> bool {
        matches!(self, Self::Sending | Self::On)
    }

    /// Whether networks have both a cleartext and an encrypted tunnel.
    pub fn accepts_both(self) -> bool {
        matches!(self, Self::Receiving | Self::Sending)
    }

    /// Whether all nodes are WireGuard peers of each other.
    pub fn has_full_mesh(self) -> bool {
        self != Self::Off
    }
}

/// What the leader tells a node about the encryption of all traffic.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct EncryptionPolicy {
    /// The log index at which the setting or the stage last changed; 0 if never.
    pub version: u64,
    /// The cluster's stage.
    pub stage: EncryptionStage,
    /// The networks that have both tunnels. The view says which of the two sends.
    pub changing: BTreeSet<NetworkId>,
}

/// A node's confirmation of a stage that accepts both.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct EncryptionReport {
    /// The version of the policy that it has applied.
    pub version: u64,
    /// The nodes with which it has had no WireGuard handshake.
    pub awaited: BTreeSet<NodeId>,
    /// Why it could not apply all of the policy; empty if it could.
    pub error: String,
}

/// Whether traffic to an address may cross the internet. The ranges for documentation count as public.
pub fn is_public(address: IpAddr) -> bool {
    let is_local = match address.to_canonical() {
        IpAddr::V4(address) => {
            // Carrier-grade NAT, which VPNs use too, and the range for benchmarks.
            let is_shared = matches!(address.octets(), [100, 64..=127, ..] | [198, 18..=19, ..]);
            address.is_private() || address.is_link_local() || is_shared
        }
        IpAddr::V6(address) => address.is_unique_local() || address.is_unicast_link_local(),
    };
    !(is_local || address.to_canonical().is_loopback() || address.is_unspecified())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_addresses_that_the_internet_routes_are_public() {
        for (address, expected) in [
            ("203.0.113.1", true),
            ("100.128.0.1", true),
            ("172.32.0.1", true),
            ("2001:db8::1", true),
            ("10.1.2.3", false),
            ("172.31.0.1", false),
            ("192.168.0.1", false),
            ("100.64.0.1", false),
            ("198.19.0.1", false),
            ("169.254.0.1", false),
            ("127.0.0.1", false),
            ("::ffff:10.0.0.1", false),
            ("fd00::1", false),
            ("fe80::1", false),
            ("::1", false),
        ] {
            assert_eq!(is_public(address.parse().unwrap()), expected, "{address}");
        }
    }
}
