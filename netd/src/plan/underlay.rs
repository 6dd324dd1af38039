//! The node's own interfaces, as far as overlays and egress depend on them.
//!
//! Pure.

use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, Ipv4Addr};

use crate::rules::NodeRules;
use crate::step::{LinkKind, NamespaceSnapshot};

/// Minimum and maximum egress MTU: the IPv6 minimum and the Ethernet default.
const EGRESS_MTU_RANGE: (u32, u32) = (1280, 1500);
/// The bytes that VXLAN adds to a packet over IPv4 and over IPv6.
const OVERHEAD: (u32, u32) = (50, 70);

/// A summary of the node's interfaces.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Underlay {
    /// Each IPv4 address with the MTU of its device; `None` on loopback, which carries no tunnel.
    addresses: BTreeMap<Ipv4Addr, Option<u32>>,
    /// The smallest MTU of the devices of default routes.
    uplink_mtu: Option<u32>,
    uplink_address: Option<Ipv4Addr>,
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
            bridges: bridges
                .map(|(name, _)| name.clone())
                .filter(|name| NodeRules::names_bridge(name))
                .collect(),
        }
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
        device.or(self.uplink_mtu)?.checked_sub(overhead)
    }

    /// Returns the egress MTU: that of the node's uplinks. Containers advertise it to their peers. Otherwise peers
    /// would send larger packets, and connections would hang where a router drops them and its ICMP errors are ignored.
    #[must_use]
    pub fn egress_mtu(&self) -> u32 {
        let (smallest, largest) = EGRESS_MTU_RANGE;
        self.uplink_mtu.unwrap_or(largest).clamp(smallest, largest)
    }
}
