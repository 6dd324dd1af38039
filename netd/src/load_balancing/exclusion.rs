//! Removes the backends from a view that this node knows to be useless before the managers do.
//!
//! Pure. Everything that balances connections is computed from the result, so self-repair keeps the exclusions.

use std::collections::BTreeSet;
use std::net::Ipv4Addr;
use std::sync::Arc;

use skep_proto::ids::{NetworkId, NodeId, ServiceId, TaskId};
use skep_proto::view::{EndpointState, EndpointView, NetworkView, View};

/// The data path to another node. Encrypted networks use other ports, which can fail separately.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct PeerPath {
    pub node: NodeId,
    pub encrypted: bool,
}

impl PeerPath {
    /// Returns the path to an endpoint.
    pub fn of(network: &NetworkView, endpoint: &EndpointView) -> Self {
        Self {
            node: endpoint.node,
            encrypted: network.encrypted,
        }
    }
}

/// The addresses of excluded backends.
pub type Excluded = BTreeSet<(NetworkId, Ipv4Addr)>;

/// Removes this node's live tasks that are not attached, which means that they have exited.
pub fn without_exited(
    view: &Arc<View>,
    me: NodeId,
    is_attached: impl Fn(TaskId) -> bool,
) -> Arc<View> {
    let has_exited = |it: &EndpointView| {
        it.node == me && it.state == EndpointState::Live && !is_attached(it.task)
    };
    let mut view = Arc::clone(view);
    if view
        .networks
        .iter()
        .flat_map(|it| &it.endpoints)
        .any(has_exited)
    {
        for network in &mut Arc::make_mut(&mut view).networks {
            network.endpoints.retain(|it| !has_exited(it));
        }
    }
    view
}

/// Marks the live tasks behind `unreachable` as draining, unless their service has no other. Also returns them.
pub fn without_unreachable(
    view: &Arc<View>,
    unreachable: &BTreeSet<PeerPath>,
) -> (Arc<View>, Excluded) {
    let mut excluded = Excluded::new();
    for network in view.networks.iter().filter(|_| !unreachable.is_empty()) {
        let live = network
            .endpoints
            .iter()
            .filter(|it| it.state == EndpointState::Live);
        let (lost, reached): (Vec<_>, Vec<_>) =
            live.partition(|it| unreachable.contains(&PeerPath::of(network, it)));
        let served: BTreeSet<ServiceId> = reached.iter().map(|it| it.service).collect();
        let lost = lost.iter().filter(|it| served.contains(&it.service));
        excluded.extend(lost.map(|it| (network.id, it.address)));
    }
    let mut view = Arc::clone(view);
    if !excluded.is_empty() {
        for network in &mut Arc::make_mut(&mut view).networks {
            for endpoint in &mut network.endpoints {
                if excluded.contains(&(network.id, endpoint.address)) {
                    endpoint.state = EndpointState::Draining;
                }
            }
        }
    }
    (view, excluded)
}

/// What the probes have found that changes no backends.
#[derive(Default)]
pub(crate) struct PathFaults {
    pub(crate) lossy: BTreeSet<NodeId>,
    pub(crate) narrow: BTreeSet<NodeId>,
    pub(crate) hears_nobody: bool,
}
