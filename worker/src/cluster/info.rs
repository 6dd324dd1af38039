//! What a node knows about its cluster besides its assignment.

use std::net::SocketAddr;

use skep_proto::ids::NodeId;
use skep_proto::node::{NodeMembership, Roots};

/// The message that a removed node logs and shows.
pub const REMOVED: &str = "this node was removed from its cluster, so its containers were told to stop: other nodes run its tasks. Its named \
 volumes are kept. To join again: skep swarm leave --force, then skep swarm join";

/// Cluster information that managers send to a node besides its assignment.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct ClusterInfo {
    /// The managers' addresses.
    pub managers: Vec<SocketAddr>,
    /// The managers' node ids; empty until a manager has reported them.
    pub nodes: Vec<NodeId>,
    /// This node's cluster membership; `None` until a manager has reported it.
    pub place: Option<NodeMembership>,
    /// The roots that its identity should chain to; `None` until a manager has reported them.
    pub roots: Option<Roots>,
    /// Another machine has this node's identity, and the managers keep that one. This machine stops requesting
    /// sessions, because it would take over whenever the other's daemon restarts.
    pub rival: bool,
    /// Managers report that this node was removed, and its tasks were told to stop. It keeps requesting a session,
    /// since a restored cluster may include it again.
    pub removed: bool,
}

impl ClusterInfo {
    /// Returns whether a node that presents a manager certificate is still a manager, as far as is known here.
    pub fn manages(&self, node: NodeId) -> bool {
        self.nodes.is_empty() || self.nodes.contains(&node)
    }
}
