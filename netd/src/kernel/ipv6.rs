//! IPv6 addresses, routes and neighbour entries.

use std::collections::BTreeMap;
use std::io;
use std::net::{IpAddr, Ipv6Addr};

use ipnet::Ipv6Net;
use netlink_packet_route::address::{
    AddressAttribute, AddressHeaderFlags, AddressMessage, AddressScope,
};
use netlink_packet_route::route::{RouteAddress, RouteAttribute, RouteMessage, RouteType};
use netlink_packet_route::{AddressFamily, RouteNetlinkMessage};
use rtnetlink::packet_core::{NLM_F_CREATE, NLM_F_REPLACE};
use rtnetlink::{AddressMessageBuilder, RouteMessageBuilder};

use super::neighbour;
use super::socket::{Handle, change, dump};
use crate::ipv6::{Ipv6Route, Ipv6Snapshot, is_container_subnet};

const PUT: u16 = NLM_F_CREATE | NLM_F_REPLACE;

/// Adds a /128 that is usable at once, without duplicate address detection.
pub(super) async fn add_address(handle: &Handle, index: u32, address: Ipv6Addr) -> io::Result<()> {
    let mut message = AddressMessageBuilder::<Ipv6Addr>::new()
        .ifindex(index)
        .address(address, 128)
        .build();
    message.header.flags = AddressHeaderFlags::NoDad;
    change(handle, RouteNetlinkMessage::NewAddress(message), PUT).await
}

pub(super) async fn put_route(handle: &Handle, index: u32, route: &Ipv6Route) -> io::Result<()> {
    let mut message = RouteMessageBuilder::<Ipv6Addr>::new_static()
        .output_interface(index)
        .destination_prefix(route.to.network(), route.to.prefix_len())
        .table_id(route.table);
    if let Some(via) = route.via {
        message = message.gateway(via);
    }
    change(handle, RouteNetlinkMessage::NewRoute(message.build()), PUT).await
}

pub(super) async fn list(
    handle: &Handle,
    names: &BTreeMap<u32, String>,
) -> io::Result<Ipv6Snapshot> {
    let mut seen = Ipv6Snapshot::default();
    let request = RouteMessageBuilder::<Ipv6Addr>::new().build();
    for message in dump(handle, RouteNetlinkMessage::GetRoute(request)).await? {
        if let RouteNetlinkMessage::NewRoute(found) = message {
            let routes = routes_of(&found, names).into_iter();
            seen.routes
                .extend(routes.filter(|route| route.is_default() || is_container_subnet(route.to)));
        }
    }
    // This spares the namespaces of networks, and all on a node without IPv6, two more dumps.
    if seen.routes.is_empty() {
        return Ok(seen);
    }

    let mut request = AddressMessage::default();
    request.header.family = AddressFamily::Inet6;
    for message in dump(handle, RouteNetlinkMessage::GetAddress(request)).await? {
        if let RouteNetlinkMessage::NewAddress(found) = message {
            let device = names.get(&found.header.index).cloned();
            seen.addresses.extend(device.zip(global_address(&found)));
        }
    }
    seen.neighbours = neighbour::list_ipv6(handle, names).await?;
    Ok(seen)
}

/// Returns a route for each next hop of a unicast route.
fn routes_of(found: &RouteMessage, names: &BTreeMap<u32, String>) -> Vec<Ipv6Route> {
    // A kernel without IPv6 dumps the routes of all other families.
    let header = &found.header;
    if header.address_family != AddressFamily::Inet6 || header.kind != RouteType::Unicast {
        return Vec::new();
    }

    let mut table = u32::from(header.table);
    let mut to = Ipv6Net::default();
    let mut via = None;
    let mut indexes = Vec::new();
    for attribute in &found.attributes {
        match attribute {
            RouteAttribute::Table(number) => table = *number,
            RouteAttribute::Destination(RouteAddress::Inet6(address)) => {
                to = Ipv6Net::new(*address, header.destination_prefix_length).unwrap_or(to);
            }
            RouteAttribute::Gateway(RouteAddress::Inet6(address)) => via = Some(*address),
            RouteAttribute::Oif(index) => indexes.push(*index),
            RouteAttribute::MultiPath(hops) => {
                indexes.extend(hops.iter().map(|hop| hop.interface_index));
            }
            _ => {}
        }
    }

    let devices = indexes.iter().filter_map(|index| names.get(index).cloned());
    devices
        .map(|dev| Ipv6Route {
            table,
            to,
            dev,
            via,
        })
        .collect()
}

fn global_address(found: &AddressMessage) -> Option<Ipv6Addr> {
    if found.header.scope != AddressScope::Universe {
        return None;
    }
    let mut attributes = found.attributes.iter();
    attributes.find_map(|attribute| match attribute {
        AddressAttribute::Address(IpAddr::V6(address)) => Some(*address),
        _ => None,
    })
}
