//! Where a task with data goes, or why it waits. Pure.

use skep_proto::ids::NodeId;
use skep_proto::time::ClusterTime;

/// What a pending task does for the sake of its volumes.
pub(in crate::plan) enum Placement {
    /// It goes to any node.
    Anywhere,
    /// It goes to this node.
    Node(NodeId),
    Wait(Wait),
}

/// Why a task stays pending.
#[derive(Default)]
pub(in crate::plan) struct Wait {
    pub(in crate::plan) volume: String,
    pub(in crate::plan) reason: String,
    /// Each is a way to end the wait.
    pub(in crate::plan) advice: Vec<String>,
    /// The only node that can take it.
    pub(in crate::plan) node: Option<NodeId>,
    /// When it gives its data up.
    pub(in crate::plan) until: Option<ClusterTime>,
}

impl Wait {
    /// Returns the text for the task's status.
    pub(in crate::plan) fn text(&self) -> String {
        let parts = std::iter::once(&self.reason).chain(&self.advice);
        parts.map(String::as_str).collect::<Vec<_>>().join("; ")
    }
}
