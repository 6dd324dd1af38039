//! Addresses of devices and routes.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::net::{IpAddr, Ipv4Addr};

use ipnet::Ipv4Net;
use netlink_packet_route::address::{AddressAttribute, AddressMessage};
use netlink_packet_route::route::{
    RouteAddress, RouteAttribute, RouteMessage, RouteProtocol, RouteScope, RouteType,
};
use netlink_packet_route::rule::{RuleAction, RuleAttribute, RuleMessage};
use netlink_packet_route::{AddressFamily, RouteNetlinkMessage};
use rtnetlink::packet_core::{NLM_F_CREATE, NLM_F_EXCL, NLM_F_REPLACE};
use rtnetlink::{AddressMessageBuilder, RouteMessageBuilder};

use super::socket::{Handle, change, dump};
use crate::names::{EGRESS_BRIDGE, GATEWAY, MARK, ROUTE_TABLE};
use crate::step::{MAIN_TABLE, NamespaceSnapshot, Route, RouteKind, RoutingPolicy, TableRoute};

const PUT: u16 = NLM_F_CREATE | NLM_F_REPLACE;
/// The priority of the rule for marked packets: before those of VPNs, which may route everything.
const MARKED_PRIORITY: u32 = 100;
/// The priority of the source rule in a container: just before the main table. Without one, a repeated request would
/// add a second rule.
const SOURCE_PRIORITY: u32 = 32_765;
/// The priority of the fallback rule: after the kernel's main and default tables.
const FALLBACK_PRIORITY: u32 = 32_768;

pub(super) async fn add_address(handle: &Handle, index: u32, address: Ipv4Net) -> io::Result<()> {
    let message = AddressMessageBuilder::<Ipv4Addr>::new()
        .ifindex(index)
        .address(address.addr(), address.prefix_len())
        .build();
    change(handle, RouteNetlinkMessage::NewAddress(message), PUT).await
}

pub(super) async fn add(handle: &Handle, index: u32, route: &Route) -> io::Result<()> {
    let mut message = RouteMessageBuilder::<Ipv4Addr>::new_static()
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
    let route = RouteMessageBuilder::<Ipv4Addr>::new_static()
        .output_interface(index)
        .destination_prefix(Ipv4Addr::UNSPECIFIED, 0)
        .gateway(via)
        .onlink()
        .table_id(ROUTE_TABLE);
    change(handle, RouteNetlinkMessage::NewRoute(route.build()), PUT).await?;
    put_policy(handle, RoutingPolicy::From(from)).await
}

pub(super) async fn put_in_table(
    handle: &Handle,
    index: u32,
    route: &TableRoute,
) -> io::Result<()> {
    change(
        handle,
        RouteNetlinkMessage::NewRoute(table_route(index, route)),
        PUT,
    )
    .await
}

pub(super) async fn drop_from_table(
    handle: &Handle,
    index: u32,
    route: &TableRoute,
) -> io::Result<()> {
    let mut message = table_route(index, route);
    // These values match a route of any scope and origin.
    message.header.scope = RouteScope::Nowhere;
    message.header.protocol = RouteProtocol::Unspec;
    ignoring(
        libc::ESRCH,
        change(handle, RouteNetlinkMessage::DelRoute(message), 0).await,
    )
}

fn table_route(index: u32, route: &TableRoute) -> RouteMessage {
    let (kind, scope) = match route.kind {
        RouteKind::Unicast => (RouteType::Unicast, RouteScope::Link),
        RouteKind::Local => (RouteType::Local, RouteScope::Host),
        RouteKind::Broadcast => (RouteType::Broadcast, RouteScope::Link),
    };
    let message = RouteMessageBuilder::<Ipv4Addr>::new_static()
        .output_interface(index)
        .destination_prefix(route.to.network(), route.to.prefix_len())
        .table_id(route.table)
        .kind(kind);
    match route.via {
        Some(via) => message.gateway(via).build(),
        None => message.scope(scope).build(),
    }
}

pub(super) async fn put_policy(handle: &Handle, policy: RoutingPolicy) -> io::Result<()> {
    let message = RouteNetlinkMessage::NewRule(rule(policy));
    ignoring(
        libc::EEXIST,
        change(handle, message, NLM_F_CREATE | NLM_F_EXCL).await,
    )
}

pub(super) async fn drop_policy(handle: &Handle, policy: RoutingPolicy) -> io::Result<()> {
    ignoring(
        libc::ENOENT,
        change(handle, RouteNetlinkMessage::DelRule(rule(policy)), 0).await,
    )
}

fn rule(policy: RoutingPolicy) -> RuleMessage {
    let mut rule = RuleMessage::default();
    rule.header.family = AddressFamily::Inet;
    rule.header.action = RuleAction::ToTable;
    // systemd-networkd deletes the rules that it does not manage, except those of the kernel.
    let kept = RuleAttribute::Protocol(RouteProtocol::Kernel);
    rule.attributes = match policy {
        RoutingPolicy::Marked => vec![
            RuleAttribute::Priority(MARKED_PRIORITY),
            RuleAttribute::FwMark(MARK),
            RuleAttribute::FwMask(MARK),
            kept,
        ],
        RoutingPolicy::Fallback => vec![RuleAttribute::Priority(FALLBACK_PRIORITY), kept],
        RoutingPolicy::From(from) => {
            rule.header.src_len = 32;
            vec![
                RuleAttribute::Priority(SOURCE_PRIORITY),
                RuleAttribute::Source(IpAddr::V4(from)),
            ]
        }
    };
    rule.attributes.push(RuleAttribute::Table(ROUTE_TABLE));
    rule
}

/// Returns the rules that look up netd's table.
pub(super) async fn list_policies(handle: &Handle) -> io::Result<BTreeSet<RoutingPolicy>> {
    let mut request = RuleMessage::default();
    request.header.family = AddressFamily::Inet;
    let all = dump(handle, RouteNetlinkMessage::GetRule(request)).await?;
    let policies = all.into_iter().filter_map(|message| {
        let RouteNetlinkMessage::NewRule(found) = message else {
            return None;
        };
        let policy = found
            .attributes
            .iter()
            .find_map(|attribute| match attribute {
                RuleAttribute::Source(IpAddr::V4(from)) => Some(RoutingPolicy::From(*from)),
                RuleAttribute::FwMark(MARK) => Some(RoutingPolicy::Marked),
                RuleAttribute::Priority(FALLBACK_PRIORITY) => Some(RoutingPolicy::Fallback),
                _ => None,
            });
        policy.filter(|_| {
            found
                .attributes
                .contains(&RuleAttribute::Table(ROUTE_TABLE))
        })
    });
    Ok(policies.collect())
}

fn ignoring(errno: i32, result: io::Result<()>) -> io::Result<()> {
    match result {
        Err(error) if error.raw_os_error() == Some(errno) => Ok(()),
        result => result,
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

/// Adds the routes to a snapshot.
pub(super) async fn list(
    handle: &Handle,
    names: &BTreeMap<u32, String>,
    seen: &mut NamespaceSnapshot,
) -> io::Result<()> {
    let request = RouteMessageBuilder::<Ipv4Addr>::new().build();
    for message in dump(handle, RouteNetlinkMessage::GetRoute(request)).await? {
        let RouteNetlinkMessage::NewRoute(found) = message else {
            continue;
        };
        let mut table = u32::from(found.header.table);
        let (mut to, mut dev, mut via) = (Ipv4Net::default(), None, None);
        for attribute in &found.attributes {
            match attribute {
                RouteAttribute::Table(number) => table = *number,
                RouteAttribute::Destination(RouteAddress::Inet(address)) => {
                    to = Ipv4Net::new(*address, found.header.destination_prefix_length)
                        .unwrap_or(to);
                }
                RouteAttribute::Gateway(RouteAddress::Inet(address)) => via = Some(*address),
                RouteAttribute::Oif(index) => dev = names.get(index).cloned(),
                _ => {}
            }
        }
        let is_default = to.prefix_len() == 0;
        if table == MAIN_TABLE && is_default {
            seen.uplinks.extend(dev.clone());
        } else if table == MAIN_TABLE {
            seen.routes.insert(to);
        }
        let kind = match found.header.kind {
            RouteType::Unicast => RouteKind::Unicast,
            RouteType::Local => RouteKind::Local,
            RouteType::Broadcast => RouteKind::Broadcast,
            _ => continue,
        };
        let is_kept = |dev: &String| {
            is_default || table == ROUTE_TABLE || dev == GATEWAY || dev == EGRESS_BRIDGE
        };
        let route = dev.filter(is_kept).map(|dev| TableRoute {
            table,
            kind,
            to,
            dev,
            via,
        });
        seen.table_routes.extend(route);
    }
    Ok(())
}
