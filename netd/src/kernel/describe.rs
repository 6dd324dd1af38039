//! Steps as text. Pure.

use crate::names::{SHARED_PARENT, SHARED_PORT};
use crate::step::Step;

/// Describes a step for error messages and events.
pub(crate) fn describe(step: &Step) -> String {
    match step {
        Step::AddBridge { name, .. } => format!("create bridge {name}"),
        Step::AddVxlan { name, tunnel, .. } => {
            format!(
                "create {name} (VNI {}, UDP port {})",
                tunnel.vni, tunnel.port
            )
        }
        Step::AddWireguard { name, port, .. } => {
            format!("create {name} (WireGuard, UDP port {port})")
        }
        Step::PutWireguardPeer { dev, config, .. } => match config.endpoint {
            Some(endpoint) => format!("set the WireGuard peer {endpoint} on {dev}"),
            None => format!("set a WireGuard peer on {dev}"),
        },
        Step::DropWireguardPeer { dev, .. } => format!("delete a WireGuard peer on {dev}"),
        Step::AddVeth { name, peer, .. } => format!("create {name} with peer {}", peer.name),
        Step::AddSharedPort { .. } => format!("create {SHARED_PORT}"),
        Step::AddMacvlan { peer, .. } => {
            format!("create the macvlan device {} on {SHARED_PARENT}", peer.name)
        }
        Step::DeleteLink { name } => format!("delete {name}"),
        Step::SetUp { name } => format!("set {name} up"),
        Step::AwaitCarrier { name } => format!("wait for a carrier on {name}"),
        Step::SetMtu { name, mtu } => format!("set the MTU of {name} to {mtu}"),
        Step::AddAddress { dev, address } => format!("assign the address {address} to {dev}"),
        Step::SetMac { name, mac } => format!("set the MAC of {name} to {mac}"),
        Step::JoinBridge { name, .. } => format!("attach {name} to its bridge"),
        Step::PutTableRoute(route) => format!("add a route to {} on {}", route.to, route.dev),
        Step::DropTableRoute(route) => format!("delete the route to {} on {}", route.to, route.dev),
        Step::PutPolicy(_) => "add a routing policy rule".to_owned(),
        Step::DropPolicy(_) => "delete a routing policy rule".to_owned(),
        Step::AddRoute(route) => format!("add a route to {} on {}", route.to, route.dev),
        Step::AnswerBy { dev, from, .. } => format!("route traffic from {from} through {dev}"),
        Step::PutForwarding(entry) => format!("add FDB entry {} on {}", entry.mac, entry.dev),
        Step::DropForwarding(entry) => format!("delete FDB entry {} on {}", entry.mac, entry.dev),
        Step::PutNeighbour(entry) => {
            format!(
                "add neighbour entry {} ({}) on {}",
                entry.address, entry.mac, entry.dev
            )
        }
        Step::DropNeighbour(entry) => {
            format!("delete neighbour entry {} on {}", entry.address, entry.dev)
        }
        Step::AddIpv6Address { dev, address } => format!("assign the address {address} to {dev}"),
        Step::PutIpv6Route(route) => format!("add a route to {} on {}", route.to, route.dev),
        Step::PutIpv6Neighbour(entry) => {
            format!("add neighbour entry {} on {}", entry.address, entry.dev)
        }
        Step::DropIpv6Neighbour(entry) => {
            format!("delete neighbour entry {} on {}", entry.address, entry.dev)
        }
        Step::Sysctl { key, value } => format!("set net/{key} to {value}"),
        Step::Raise { key, least } => format!("raise net/{key} to {least}"),
        Step::Rules(_) => "change nftables".to_owned(),
    }
}
