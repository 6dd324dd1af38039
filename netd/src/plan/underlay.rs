//! The node's own interfaces, as far as overlays and egress depend on them.
//!
//! Pure.

use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, Ipv4Addr};

use skep_proto::view::NodeView;

use crate::rules::NodeRules;
use crate::step::{LinkKind, NamespaceSnapshot};

/// Minimum and maximum egress MTU: the IPv6 minimum and the Ethernet default.
const EGRESS_MTU_RANGE: (u32, u32) = (1280, 1500);
/// The bytes that VXLAN adds to a packet over IPv4 and over IPv6.
const OVERHEAD: (u32, u32) = (50, 70);
/// The routes are looked up at each check of the node, and few nodes reach their peers in many ways.
const MAX_SAMPLED_PEERS: usize = 64;

/// Returns the addresses of the other nodes whose routes decide the MTU of a node with the address `own`.
#[must_use]
pub fn sampled_peers(nodes: &[NodeView], own: IpAddr) -> Vec<IpAddr> {
    let addresses = nodes.iter().map(|node| node.address);
    addresses
        .filter(|peer| *peer != own && peer.is_ipv4() == own.is_ipv4())
        .take(MAX_SAMPLED_PEERS)
        .collect()
}

/// A summary of the node's interfaces.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Underlay {
    /// Each IPv4 address with the MTU of its device; `None` on loopback, which carries no tunnel.
    addresses: BTreeMap<Ipv4Addr, Option<u32>>,
    /// The smallest MTU of the devices of default routes.
    uplink_mtu: Option<u32>,
    uplink_address: Option<Ipv4Addr>,
    /// The smallest MTU of the devices of IPv6 default routes; `None` if the node has no IPv6.
    ipv6_mtu: Option<u32>,
    /// The smallest MTU of the tunnels' device and of the routes to other nodes, if the kernel knows any.
    pub path_mtu: Option<u32>,
    /// The bridges of other programs that the forwarding rules name.
    pub bridges: BTreeSet<String>,
}

impl Underlay {
    /// Summarises the node's namespace.
    #[must_use]
    pub fn of(seen: &NamespaceSnapshot) -> Self {
        let mtu = |name: &String| {
            seen.links
                .get(name)
                .filter(|_| name != "lo")
                .map(|link| link.mtu)
        };
        let mut on_uplinks = seen
            .addresses
            .iter()
            .filter(|(dev, _)| seen.uplinks.contains(dev));
        let bridges = seen
            .links
            .iter()
            .filter(|(_, link)| link.kind == LinkKind::Bridge);
        Self {
            addresses: seen
                .addresses
                .iter()
                .map(|(dev, net)| (net.addr(), mtu(dev)))
                .collect(),
            uplink_mtu: seen.uplinks.iter().filter_map(mtu).min(),
            uplink_address: on_uplinks.next().map(|(_, net)| net.addr()),
            ipv6_mtu: seen.ipv6.uplinks().filter_map(mtu).min(),
            path_mtu: None,
            bridges: bridges
                .map(|(name, _)| name.clone())
                .filter(|name| NodeRules::names_bridge(name))
                .collect(),
        }
    }

    /// Returns whether the node has an IPv6 default route, and an address to use it with.
    #[must_use]
    pub fn has_ipv6(&self) -> bool {
        self.ipv6_mtu.is_some()
    }

    /// Returns whether the node has a default route for IPv6, and none for IPv4.
    #[must_use]
    pub fn is_ipv6_only(&self) -> bool {
        self.has_ipv6() && self.uplink_mtu.is_none()
    }

    /// Returns whether a node's address is on none of its interfaces, as behind NAT.
    fn is_translated(&self, own: IpAddr) -> bool {
        matches!(own, IpAddr::V4(own) if !self.addresses.contains_key(&own))
    }

    /// Returns the source address of tunnel packets. Behind NAT it is unspecified, and the routes choose one.
    #[must_use]
    pub fn tunnel_source(&self, own: IpAddr) -> IpAddr {
        match self.is_translated(own) {
            true => Ipv4Addr::UNSPECIFIED.into(),
            false => own,
        }
    }

    /// Returns the local address at which packets to the node's address `own` arrive.
    #[must_use]
    pub fn local_address(&self, own: IpAddr) -> IpAddr {
        let uplink = self.uplink_address.filter(|_| self.is_translated(own));
        uplink.map_or(own, IpAddr::V4)
    }

    /// Returns the largest overlay MTU for tunnels from the address `own`, if it is known.
    #[must_use]
    pub fn overlay_mtu(&self, own: IpAddr) -> Option<u32> {
        let (device, overhead) = match own {
            IpAddr::V4(own) => (self.addresses.get(&own).copied().flatten(), OVERHEAD.0),
            IpAddr::V6(_) => (None, OVERHEAD.1),
        };
        let path = device.into_iter().chain(self.path_mtu).min();
        path.or(self.uplink_mtu)?.checked_sub(overhead)
    }

    /// Returns the egress MTU: that of the node's uplinks. Containers advertise it to their peers. Otherwise peers
    /// would send larger packets, and connections would hang where a router drops them and its ICMP errors are ignored.
    #[must_use]
    pub fn egress_mtu(&self) -> u32 {
        let (smallest, largest) = EGRESS_MTU_RANGE;
        let uplinks = self.uplink_mtu.into_iter().chain(self.ipv6_mtu);
        uplinks.min().unwrap_or(largest).clamp(smallest, largest)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_path_to_the_peers_counts_before_the_default_route() {
        let local = Ipv4Addr::new(192, 0, 2, 1);
        for (own, uplink_mtu, path_mtu, expected) in [
            ("192.0.2.1", Some(1300), None, Some(1450)),
            ("192.0.2.1", Some(1500), Some(1420), Some(1370)),
            ("203.0.113.1", None, Some(1400), Some(1350)),
            ("203.0.113.1", Some(1400), None, Some(1350)),
            ("fd00::1", Some(1500), Some(1280), Some(1210)),
            ("fd00::1", Some(1280), Some(1500), Some(1430)),
            ("fd00::1", None, None, None),
        ] {
            let underlay = Underlay {
                addresses: [(local, Some(1500))].into(),
                uplink_mtu,
                path_mtu,
                ..Underlay::default()
            };
            let mtu = underlay.overlay_mtu(own.parse().unwrap());
            assert_eq!(mtu, expected, "{own} {underlay:?}");
        }
    }
}
