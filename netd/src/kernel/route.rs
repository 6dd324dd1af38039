//! Addresses of devices and routes.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::net::{IpAddr, Ipv4Addr};

use ipnet::Ipv4Net;
use netlink_packet_core::{NLM_F_CREATE, NLM_F_EXCL, NLM_F_REPLACE};
use netlink_packet_route::address::{AddressAttribute, AddressMessage};
use netlink_packet_route::route::{RouteAddress, RouteAttribute, RouteHeader, RouteScope};
use netlink_packet_route::rule::{RuleAction, RuleAttribute, RuleMessage};
use netlink_packet_route::{AddressFamily, RouteNetlinkMessage};
use rtnetlink::{AddressMessageBuilder, Handle, RouteMessageBuilder};

use super::socket::{change, dump};
use crate::step::Route;

const PUT: u16 = NLM_F_CREATE | NLM_F_REPLACE;
/// The routing table for replies to clients, in a container's namespace. The number is large because the container may
/// use small ones itself (the kernel's transparent proxy guide uses 100), and a second default route would be rejected.
const REPLY_TABLE: u32 = 0x736b_6570;

pub(super) async fn add_address(handle: &Handle, index: u32, address: Ipv4Net) -> io::Result<()> {
    let message = AddressMessageBuilder::<Ipv4Addr>::new()
        .index(index)
        .address(address.addr(), address.prefix_len())
        .build();
    change(handle, RouteNetlinkMessage::NewAddress(message), PUT).await
}

pub(super) async fn add(handle: &Handle, index: u32, route: &Route) -> io::Result<()> {
    let mut message = RouteMessageBuilder::<Ipv4Addr>::new()
        .output_interface(index)
        .destination_prefix(route.to.network(), route.to.prefix_len());
    message = match route.via {
        Some(via) => message.gateway(via).onlink(),
        None => message.scope(RouteScope::Link),
    };
    change(handle, RouteNetlinkMessage::NewRoute(message.build()), PUT).await
}

/// Routes all traffic from the address `from` through `via`, using a separate routing table.
pub(super) async fn add_source_route(
    handle: &Handle,
    index: u32,
    from: Ipv4Addr,
    via: Ipv4Addr,
) -> io::Result<()> {
    let route = RouteMessageBuilder::<Ipv4Addr>::new()
        .output_interface(index)
        .destination_prefix(Ipv4Addr::UNSPECIFIED, 0)
        .gateway(via)
        .onlink()
        .table_id(REPLY_TABLE);
    change(handle, RouteNetlinkMessage::NewRoute(route.build()), PUT).await?;
    let mut rule = RuleMessage::default();
    rule.header.family = AddressFamily::Inet;
    rule.header.src_len = 32;
    rule.header.action = RuleAction::ToTable;
    rule.attributes = vec![
        RuleAttribute::Source(IpAddr::V4(from)),
        RuleAttribute::Table(REPLY_TABLE),
    ];
    let new = NLM_F_CREATE | NLM_F_EXCL;
    match change(handle, RouteNetlinkMessage::NewRule(rule), new).await {
        // The rule exists if an attachment is repeated after a crash.
        Err(error) if error.raw_os_error() == Some(libc::EEXIST) => Ok(()),
        done => done,
    }
}

/// Addresses with their devices.
pub(super) async fn list_addresses(
    handle: &Handle,
    names: &BTreeMap<u32, String>,
) -> io::Result<BTreeSet<(String, Ipv4Net)>> {
    let mut request = AddressMessage::default();
    request.header.family = AddressFamily::Inet;
    let all = dump(handle, RouteNetlinkMessage::GetAddress(request)).await?;
    Ok(all
        .into_iter()
        .filter_map(|message| {
            let RouteNetlinkMessage::NewAddress(found) = message else {
                return None;
            };
            let address = found
                .attributes
                .iter()
                .find_map(|attribute| match attribute {
                    AddressAttribute::Local(IpAddr::V4(address)) => Some(*address),
                    _ => None,
                })?;
            let net = Ipv4Net::new(address, found.header.prefix_len).ok()?;
            Some((names.get(&found.header.index)?.clone(), net))
        })
        .collect())
}

/// Returns the routed prefixes of the main table, excluding the default route, and the devices of default routes.
pub(super) async fn list(
    handle: &Handle,
    names: &BTreeMap<u32, String>,
) -> io::Result<(BTreeSet<Ipv4Net>, BTreeSet<String>)> {
    let request = RouteMessageBuilder::<Ipv4Addr>::new().build();
    let (mut prefixes, mut uplinks) = (BTreeSet::new(), BTreeSet::new());
    for message in dump(handle, RouteNetlinkMessage::GetRoute(request)).await? {
        let RouteNetlinkMessage::NewRoute(found) = message else {
            continue;
        };
        if found.header.table != RouteHeader::RT_TABLE_MAIN {
            continue;
        }
        let length = found.header.destination_prefix_length;
        for attribute in &found.attributes {
            match attribute {
                RouteAttribute::Destination(RouteAddress::Inet(address)) => {
                    prefixes.extend(Ipv4Net::new(*address, length));
                }
                RouteAttribute::Oif(index) if length == 0 => {
                    uplinks.extend(names.get(index).cloned());
                }
                _ => {}
            }
        }
    }
    Ok((prefixes, uplinks))
}
