//! Allocates subnets and VXLAN ids for networks. Pure.
//!
//! A subnet of the pool is skipped if a network has it or any node has a route to it. The search continues after the
//! subnet allocated last, so that a subnet is reused as late as possible.

use std::net::{IpAddr, Ipv4Addr};

use ipnet::Ipv4Net;
use skep_proto::ids::NetworkId;
use skep_proto::network::{Network, NetworkSpec};
use skep_proto::time::WallTime;

use crate::state::State;

/// Lowest and highest VXLAN identifier.
const VNIS: (u32, u32) = (4096, (1 << 24) - 1);
/// The ingress network holds every node and every published task, so its subnet is this many bits larger than the
/// others.
const INGRESS_BITS: u8 = 4;
/// In a small pool, ingress takes at most a quarter, or one normal subnet, so that other networks still fit.
const POOL_BITS: u8 = 2;
/// Prefix length of the largest networks that cloud providers assign. A node that joins later may be in a part of the
/// first node's network that none of its routes shows.
const CLOUD_PREFIX_LEN: u8 = 16;

/// Why a network cannot be created.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
pub enum NetworkError {
    /// The subnet overlaps that of another network.
    #[error("{subnet} overlaps {other} of network \"{network}\"; choose another --subnet")]
    Overlaps {
        /// The requested subnet.
        subnet: Ipv4Net,
        /// The existing subnet.
        other: Ipv4Net,
        /// Name of its network.
        network: String,
    },
    /// The subnet overlaps a route of a node.
    #[error("{subnet} overlaps the route {route} of node \"{node}\"; choose another --subnet")]
    Routed {
        /// The requested subnet.
        subnet: Ipv4Net,
        /// The node's route.
        route: Ipv4Net,
        /// Hostname of the node.
        node: String,
    },
    /// The pool has no free subnet.
    #[error(
        "no /{prefix} of the pool {pool} is free; remove a network, specify a --subnet, or add a pool with: skep swarm update --default-addr-pool-add SUBNET"
    )]
    PoolEmpty {
        /// The cluster's pool.
        pool: Ipv4Net,
        /// The requested prefix length.
        prefix: u8,
    },
    /// All VXLAN identifiers are in use.
    #[error("all VXLAN identifiers are in use; remove a network")]
    NoIdentifier,
    /// There is no cluster, and so no pool.
    #[error("this node is not in a cluster; create one with \"skep swarm init\"")]
    NoCluster,
}

/// Builds a network from `spec`, with a subnet, gateway and VXLAN id that are free in `state`.
///
/// # Errors
/// Names the conflicting subnet, or the resource that is exhausted.
pub fn new_network(
    state: &State,
    id: NetworkId,
    spec: NetworkSpec,
    created: WallTime,
) -> Result<Network, NetworkError> {
    let subnet = match spec.subnet {
        Some(subnet) => free_of_others(state, subnet)?,
        None => allocate_subnet(state, &spec)?,
    };
    let first = u32::from(subnet.network()).saturating_add(1);
    let gateway = spec.gateway.unwrap_or_else(|| Ipv4Addr::from(first));
    let vni = free_vni(state).ok_or(NetworkError::NoIdentifier)?;
    Ok(Network {
        id,
        version: 0,
        created,
        spec,
        subnet,
        gateway,
        vni,
        last_given: gateway,
    })
}

fn free_of_others(state: &State, subnet: Ipv4Net) -> Result<Ipv4Net, NetworkError> {
    free_of_networks(state, subnet)?;
    for node in state.nodes() {
        let routes = &node.description.routes;
        if let Some(route) = routes.iter().find(|route| overlap(subnet, **route)) {
            let node = node.description.hostname.clone();
            return Err(NetworkError::Routed {
                subnet,
                route: *route,
                node,
            });
        }
    }
    Ok(subnet)
}

fn free_of_networks(state: &State, subnet: Ipv4Net) -> Result<(), NetworkError> {
    let other = state.networks().find(|other| overlap(subnet, other.subnet));
    other.map_or(Ok(()), |other| {
        Err(NetworkError::Overlaps {
            subnet,
            other: other.subnet,
            network: other.spec.name.clone(),
        })
    })
}

/// Whether the subnet overlaps a node's address, the cloud network around it, or a host route that a node needs, such
/// as that to its resolver.
fn beside_nodes(state: &State, range: Ipv4Net) -> bool {
    let needed = |route: &Ipv4Net| route.prefix_len() == 32 && overlap(range, *route);
    state.nodes().any(|node| {
        let near = match node.address {
            IpAddr::V4(address) => Ipv4Net::new(address, CLOUD_PREFIX_LEN).ok(),
            IpAddr::V6(_) => None,
        };
        near.is_some_and(|near| overlap(range, near)) || node.description.routes.iter().any(needed)
    })
}

fn allocate_subnet(state: &State, spec: &NetworkSpec) -> Result<Ipv4Net, NetworkError> {
    let cluster = state.cluster().ok_or(NetworkError::NoCluster)?;
    let usual = cluster.spec.pool_prefix;
    let mut results = cluster
        .spec
        .pools()
        .map(|pool| allocate_from(state, spec, pool, usual));
    let first = results.next().unwrap_or(Err(NetworkError::NoCluster));
    first.or_else(|error| results.find(Result::is_ok).unwrap_or(Err(error)))
}

fn allocate_from(
    state: &State,
    spec: &NetworkSpec,
    pool: Ipv4Net,
    usual: u8,
) -> Result<Ipv4Net, NetworkError> {
    let prefix = if spec.ingress {
        let quarter = pool.prefix_len().saturating_add(POOL_BITS);
        let max = quarter.min(usual).max(pool.prefix_len());
        usual.saturating_sub(INGRESS_BITS).max(max)
    } else {
        usual
    };
    let empty = NetworkError::PoolEmpty { pool, prefix };
    let ranges = || pool.subnets(prefix).into_iter().flatten();
    let last = state.meta().last_subnet.map(|subnet| subnet.broadcast());
    let is_behind = |range: &Ipv4Net| last.is_some_and(|last| range.network() > last);
    let in_order = || {
        let before = ranges().filter(move |range| !is_behind(range));
        ranges().filter(is_behind).chain(before)
    };
    let free = |range: &Ipv4Net| free_of_others(state, *range).is_ok();
    if !spec.ingress {
        return in_order().find(free).ok_or(empty);
    }
    // An outdated worker may route this whole subnet to containers, which must not cut it off from other hosts.
    // If a node routes the whole pool, for example through a VPN, ports are published anyway.
    let unheld = |range: &Ipv4Net| free_of_networks(state, *range).is_ok();
    let apart = |range: &Ipv4Net| !beside_nodes(state, *range);
    in_order()
        .find(|range| free(range) && apart(range))
        .or_else(|| in_order().find(free))
        .or_else(|| in_order().find(|range| unheld(range) && apart(range)))
        .or_else(|| in_order().find(unheld))
        .ok_or(empty)
}

fn free_vni(state: &State) -> Option<u32> {
    let (lowest, highest) = VNIS;
    let begin = state.meta().last_vni.saturating_add(1);
    let begin = if (lowest..=highest).contains(&begin) {
        begin
    } else {
        lowest
    };
    let free = |vni: &u32| state.network_numbered(*vni).is_none();
    (begin..=highest).chain(lowest..begin).find(free)
}

/// Whether two subnets overlap. A default route does not count, and neither does a /1: VPNs override the default route
/// with two of them, and no network is that large.
fn overlap(one: Ipv4Net, other: Ipv4Net) -> bool {
    let both_real = one.prefix_len() > 1 && other.prefix_len() > 1;
    both_real && (one.contains(&other.network()) || other.contains(&one.network()))
}
