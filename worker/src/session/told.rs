//! What a node knows of its cluster besides its work.

use std::net::SocketAddr;

use skep_proto::ids::NodeId;
use skep_proto::node::{Place, Roots};

/// What managers tell a node besides its work.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Told {
    /// Where managers are.
    pub managers: Vec<SocketAddr>,
    /// Their nodes; empty until a manager said so.
    pub nodes: Vec<NodeId>,
    /// The cluster's feature level; 0 until a manager has reported it.
    pub feature_level: u32,
    /// What this node is in the cluster; `None` until a manager said so.
    pub place: Option<Place>,
    /// What its identity should lead to; `None` until a manager said so.
    pub roots: Option<Roots>,
    /// Another machine is this node too, and the managers hold on to that one. This one asks for no session any more:
    /// the other's place is free whenever its daemon starts again.
    pub rival: bool,
    /// Managers say that this node was removed from its cluster, and its tasks were told to end. It goes on asking for
    /// a session: a cluster that is restored may have it again.
    pub removed: bool,
}

impl Told {
    /// Whether a node that comes with a manager's certificate is one still, as far as is known here.
    pub(crate) fn manages(&self, node: NodeId) -> bool {
        self.nodes.is_empty() || self.nodes.contains(&node)
    }
}
