//! Gives standalone containers their addresses on overlays, and frees them. Pure.
//!
//! A node requests an endpoint and ends it. The planner ends those of a node that is gone, and frees an address once the
//! nodes of the network have acknowledged the end, as it does for a task.

use std::net::Ipv4Addr;
use std::sync::Arc;

use skep_proto::endpoint::ContainerEndpoint;
use skep_proto::ids::{NetworkId, NodeId, TaskId};
use skep_proto::network::Network;

use super::address;
use super::deallocate::{Acknowledged, waited_for};
use super::draft::Draft;
use super::liveness::Liveness;
use crate::state::{Change, Holder, State};

/// Why a container cannot be attached.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
pub enum AttachError {
    /// The network is only for services.
    #[error(
        "network {0} is not attachable; create it with --attachable, or with attachable: true in its stack file"
    )]
    NotAttachable(String),
    /// The node cannot run an encrypted network.
    #[error(
        "network {0} is encrypted, and this node's kernel lacks WireGuard; install the module wireguard"
    )]
    NoWireguard(String),
    /// All addresses are in use.
    #[error("network {0} has no free address")]
    Full(String),
    /// The fixed address is not for containers.
    #[error("{1} is not a host address of network {0}, or is its gateway")]
    Outside(String, Ipv4Addr),
    /// The fixed address is in use.
    #[error("address {1} is already in use on network {0}")]
    Taken(String, Ipv4Addr),
}

/// A node's request for an endpoint.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct AttachRequest {
    /// The node.
    pub node: NodeId,
    /// Its container.
    pub container: TaskId,
    /// The container's name.
    pub name: String,
    /// Its host name, if the user set one.
    pub hostname: Option<String>,
    /// Its other DNS names.
    pub aliases: Vec<String>,
    /// A fixed address.
    pub address: Option<Ipv4Addr>,
}

/// Checks that containers may join a network.
///
/// # Errors
/// Says why not.
pub(crate) fn check_attachable(network: &Network) -> Result<(), AttachError> {
    match network.spec.attachable {
        true => Ok(()),
        false => Err(AttachError::NotAttachable(network.spec.name.clone())),
    }
}

/// Returns the changes that attach a container, which must be applied together. One that is attached keeps its address,
/// and gets a new version, so that a delayed request to detach it has no effect.
///
/// # Errors
/// Says why it cannot be attached.
pub fn attach(
    state: &State,
    network: &Network,
    request: AttachRequest,
) -> Result<Vec<Change>, AttachError> {
    check_attachable(network)?;
    let name = || network.spec.name.clone();
    let encrypts = state
        .node(request.node)
        .is_some_and(|it| it.description.network.wireguard);
    if state.sends_encrypted(network) && !encrypts {
        return Err(AttachError::NoWireguard(name()));
    }
    let own = find(state, network.id, request.node, request.container);
    let kept = own.map(|it| it.address);
    let address = request
        .address
        .or(kept)
        .or_else(|| address::free(state, network.id));
    let address = address.ok_or_else(|| AttachError::Full(name()))?;
    if !network.is_host_address(address) {
        return Err(AttachError::Outside(name(), address));
    }
    let holder = state.container_at(network.id, address);
    let is_free = match state.holder(network.id, address) {
        None => true,
        // A container with a fixed address may follow another at once.
        Some(Holder::Container) => kept == Some(address) || holder.is_some_and(|it| it.ended),
        Some(_) => false,
    };
    if !is_free {
        return Err(AttachError::Taken(name(), address));
    }
    let mut changes = Vec::from_iter(own.filter(|it| it.address != address).map(|it| end(it)));
    changes.push(Change::PutEndpoint(Arc::new(ContainerEndpoint {
        network: network.id,
        address,
        version: holder.map_or(0, |it| it.version),
        node: request.node,
        container: request.container,
        name: request.name,
        hostname: request.hostname,
        aliases: request.aliases,
        ended: false,
    })));
    Ok(changes)
}

/// Returns the endpoint of a node's container on a network.
pub fn find(
    state: &State,
    network: NetworkId,
    node: NodeId,
    container: TaskId,
) -> Option<&Arc<ContainerEndpoint>> {
    let mut own = state.containers_of(node);
    own.find(|it| (it.network, it.container) == (network, container))
}

/// Returns the change that detaches a container that a view of this revision showed, unless it was attached since.
pub fn detach(
    state: &State,
    network: NetworkId,
    (node, container): (NodeId, TaskId),
    revision: u64,
) -> Option<Change> {
    let own = find(state, network, node, container);
    own.filter(|it| it.version <= revision).map(|it| end(it))
}

/// Returns the change that ends an endpoint.
pub fn end(endpoint: &ContainerEndpoint) -> Change {
    Change::PutEndpoint(Arc::new(ContainerEndpoint {
        ended: true,
        ..endpoint.clone()
    }))
}

/// Whether all nodes of a network that are up have programmed this revision of it.
pub(crate) fn is_programmed(
    state: &State,
    seen: &Liveness,
    network: NetworkId,
    revision: u64,
) -> bool {
    let mut nodes = waited_for(state, network).into_iter();
    nodes.all(|node| seen.acknowledged(node, network) >= revision)
}

pub(super) fn release(draft: &mut Draft<'_>) {
    let mut acknowledged = Acknowledged::default();
    let ended: Vec<_> = draft.base.ended_containers().cloned().collect();
    for it in ended {
        if !draft.full() && acknowledged.knows(draft, it.network, it.version) {
            draft.change(Change::DeleteEndpoint {
                network: it.network,
                address: it.address,
                version: it.version,
            });
        }
    }
    let Some(after) = draft.state.cluster().map(|it| it.spec.orphan_after) else {
        return;
    };
    let down = draft.state.down_nodes();
    let down: Vec<_> = down
        .map(|it| (it.id, it.status.since.after(after)))
        .collect();
    for (node, at) in down {
        let endpoints: Vec<_> = draft.state.containers_of(node).cloned().collect();
        for endpoint in endpoints {
            if at > draft.now {
                draft.wake(at);
            } else if !draft.full() {
                draft.change(end(&endpoint));
            }
        }
    }
}

/// Returns what a pass has done to an endpoint.
pub(super) fn difference(
    draft: &Draft<'_>,
    network: NetworkId,
    address: Ipv4Addr,
) -> Option<Change> {
    let old = draft.base.container_at(network, address)?;
    Some(match draft.state.container_at(network, address) {
        Some(_) => end(old),
        None => Change::DeleteEndpoint {
            network,
            address,
            version: old.version,
        },
    })
}
