//! Reads the MTU of the paths to other nodes from the routing tables, for IPv4 and IPv6.

use std::collections::BTreeSet;
use std::io;
use std::net::IpAddr;

use netlink_packet_route::address::{AddressAttribute, AddressMessage};
use netlink_packet_route::link::{LinkAttribute, LinkFlags, LinkMessage};
use netlink_packet_route::route::{RouteAttribute, RouteFlags, RouteMessage, RouteMetric};
use netlink_packet_route::{AddressFamily, RouteNetlinkMessage};

use super::socket::{Handle, dump, get};

/// See [`super::Kernel::path_mtu`].
pub(super) async fn mtu(
    handle: &Handle,
    source: IpAddr,
    peers: &[IpAddr],
) -> io::Result<Option<u32>> {
    let mut devices = devices_with(handle, source).await?;
    let mut limits = Vec::new();
    for peer in peers {
        // A peer without a route gets no packets of any size.
        let Ok(RouteNetlinkMessage::NewRoute(route)) = get(handle, lookup(source, *peer)).await
        else {
            continue;
        };
        for attribute in route.attributes {
            match attribute {
                RouteAttribute::Oif(index) => devices.extend([index]),
                RouteAttribute::MultiPath(hops) => {
                    devices.extend(hops.iter().map(|hop| hop.interface_index));
                }
                RouteAttribute::Metrics(metrics) => limits.extend(metrics.iter().filter_map(limit)),
                _ => {}
            }
        }
    }

    for index in devices {
        limits.extend(device_mtu(handle, index).await);
    }
    Ok(limits.into_iter().min())
}

fn limit(metric: &RouteMetric) -> Option<u32> {
    match metric {
        RouteMetric::Mtu(mtu) if *mtu > 0 => Some(*mtu),
        _ => None,
    }
}

/// Returns the family of an address, and its length in bits.
fn family(address: IpAddr) -> (AddressFamily, u8) {
    match address {
        IpAddr::V4(_) => (AddressFamily::Inet, 32),
        IpAddr::V6(_) => (AddressFamily::Inet6, 128),
    }
}

/// Requests the route as it is configured. What the kernel has learned from ICMP errors expires, and anyone can send those.
fn lookup(source: IpAddr, peer: IpAddr) -> RouteNetlinkMessage {
    let (address_family, bits) = family(peer);
    let mut request = RouteMessage::default();
    request.header.address_family = address_family;
    request.header.flags = RouteFlags::FibMatch;
    request.header.destination_prefix_length = bits;
    request
        .attributes
        .push(RouteAttribute::Destination(peer.into()));
    if !source.is_unspecified() {
        request.header.source_prefix_length = bits;
        request
            .attributes
            .push(RouteAttribute::Source(source.into()));
    }
    RouteNetlinkMessage::GetRoute(request)
}

/// Returns the indexes of the devices that have an address.
async fn devices_with(handle: &Handle, address: IpAddr) -> io::Result<BTreeSet<u32>> {
    let mut request = AddressMessage::default();
    request.header.family = family(address).0;
    // A device with a peer has its own address in the first attribute.
    let forms = [
        AddressAttribute::Local(address),
        AddressAttribute::Address(address),
    ];

    let all = dump(handle, RouteNetlinkMessage::GetAddress(request)).await?;
    let devices = all.into_iter().filter_map(|message| match message {
        RouteNetlinkMessage::NewAddress(found) => forms
            .iter()
            .any(|form| found.attributes.contains(form))
            .then_some(found.header.index),
        _ => None,
    });
    Ok(devices.collect())
}

/// Returns `None` for the loopback device, which carries no tunnel, and for a device that has just been deleted.
async fn device_mtu(handle: &Handle, index: u32) -> Option<u32> {
    let mut request = LinkMessage::default();
    request.header.index = index;
    let response = get(handle, RouteNetlinkMessage::GetLink(request)).await;
    let Ok(RouteNetlinkMessage::NewLink(link)) = response else {
        return None;
    };
    if link.header.flags.contains(LinkFlags::Loopback) {
        return None;
    }
    link.attributes
        .iter()
        .find_map(|attribute| match attribute {
            LinkAttribute::Mtu(mtu) => Some(*mtu),
            _ => None,
        })
}
