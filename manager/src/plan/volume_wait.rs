//! Where a task with data goes, or why it waits. Pure.

use skep_proto::ids::NodeId;
use skep_proto::time::ClusterTime;

/// What a pending task does for the sake of its volumes.
pub(super) enum Placement {
    /// It goes to any node.
    Anywhere,
    /// It goes to this node.
    Node(NodeId),
    Wait(Wait),
}

/// Why a task stays pending.
#[derive(Default)]
pub(super) struct Wait {
    pub(super) volume: String,
    pub(super) reason: String,
    /// Each is a way to end the wait.
    pub(super) advice: Vec<String>,
    /// The only node that can take it.
    pub(super) node: Option<NodeId>,
    /// When it gives its data up.
    pub(super) until: Option<ClusterTime>,
}

impl Wait {
    /// Returns the text for the task's status.
    pub(super) fn text(&self) -> String {
        let parts = std::iter::once(&self.reason).chain(&self.advice);
        parts.map(String::as_str).collect::<Vec<_>>().join("; ")
    }
}

/// Nodes that one message names.
pub(crate) const MAX_NAMED: usize = 5;
