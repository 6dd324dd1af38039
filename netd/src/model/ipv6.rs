//! The IPv6 addresses, routes and neighbours of a namespace, and the addresses that netd derives.
//!
//! Pure. A container's IPv6 address follows from the IPv4 address of its egress, so none is allocated or stored.

use std::collections::BTreeSet;
use std::net::{Ipv4Addr, Ipv6Addr};

use ipnet::{Ipv4Net, Ipv6Net};

use crate::names::Mac;

/// A unique local /96. RFC 6724 makes programs prefer IPv4 to such a source, so a node's broken IPv6 delays none of them.
const PREFIX: Ipv6Addr = Ipv6Addr::new(0xfd73, 0x6b65, 0x7000, 0, 0, 0, 0, 0);
const PREFIX_LENGTH: u8 = 96;
/// The next hop in a container. It only selects a neighbour entry: the node does not have the address.
pub(crate) const NEXT_HOP: Ipv6Addr = Ipv6Addr::new(0xfe80, 0, 0, 0, 0, 0, 0, 1);
/// The kernel removes IPv6 from a device with a smaller MTU.
pub(crate) const MIN_MTU: u32 = 1280;

/// Returns the IPv6 address of the container with this IPv4 address.
#[must_use]
pub fn address_of(address: Ipv4Addr) -> Ipv6Addr {
    Ipv6Addr::from_bits(PREFIX.to_bits() | u128::from(address.to_bits()))
}

/// Returns the IPv6 subnet of the containers in this IPv4 subnet.
#[must_use]
pub(crate) fn subnet_of(subnet: Ipv4Net) -> Ipv6Net {
    let length = PREFIX_LENGTH + subnet.prefix_len();
    Ipv6Net::new_assert(address_of(subnet.network()), length)
}

/// Returns whether a subnet is one of [`subnet_of`].
pub(crate) fn is_container_subnet(subnet: Ipv6Net) -> bool {
    Ipv6Net::new_assert(PREFIX, PREFIX_LENGTH).contains(&subnet)
}

/// A unicast route.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Ipv6Route {
    /// The routing table.
    pub table: u32,
    /// The destination.
    pub to: Ipv6Net,
    /// The outgoing device.
    pub dev: String,
    /// The next hop, unless the destination is on the link.
    pub via: Option<Ipv6Addr>,
}

impl Ipv6Route {
    /// Returns whether it covers all global addresses, as the default route and a VPN's `::/1` do.
    pub(crate) fn is_default(&self) -> bool {
        let global = Ipv6Net::new_assert(Ipv6Addr::new(0x2000, 0, 0, 0, 0, 0, 0, 0), 3);
        self.to.contains(&global)
    }
}

/// A permanent neighbour entry.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Ipv6Neighbour {
    /// The device.
    pub dev: String,
    /// The neighbour's address.
    pub address: Ipv6Addr,
    /// The neighbour's MAC.
    pub mac: Mac,
}

/// The IPv6 part of a namespace's snapshot. It is empty if the namespace has none of these routes.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Ipv6Snapshot {
    /// The default routes of all tables, and the routes to containers.
    pub routes: BTreeSet<Ipv6Route>,
    /// The addresses of global scope, with their devices.
    pub addresses: BTreeSet<(String, Ipv6Addr)>,
    /// The permanent neighbour entries.
    pub neighbours: BTreeSet<Ipv6Neighbour>,
}

impl Ipv6Snapshot {
    /// Returns the devices of the default routes. Without a source address for them there are none.
    pub(crate) fn uplinks(&self) -> impl Iterator<Item = &String> {
        let routes = self.routes.iter();
        routes
            .filter(|route| route.is_default() && route.dev != "lo" && !self.addresses.is_empty())
            .map(|route| &route.dev)
    }
}
