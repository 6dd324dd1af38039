//! Up to when the reported state of a task is known to be true. Pure.

use std::collections::BTreeMap;
use std::time::Duration;

use skep_proto::ids::NodeId;
use skep_proto::task::Task;
use skep_proto::time::ClusterTime;

use crate::state::State;

/// A heartbeat starts no pass, so one that is awaited is looked for this often.
pub(super) const POLL_INTERVAL: Duration = Duration::from_millis(100);

/// When this leader got the last message of each node.
#[derive(Clone, Debug, Default)]
pub(crate) struct LastHeard(pub(crate) BTreeMap<NodeId, ClusterTime>);

impl LastHeard {
    /// For callers that have no sessions, and go by the state alone.
    pub(crate) const UNKNOWN: &Self = &Self(BTreeMap::new());

    /// Whether the node of a running task would have reported an exit before `end`.
    pub(super) fn confirms(&self, state: &State, task: &Task, end: ClusterTime) -> bool {
        let heard = task.node.and_then(|node| self.0.get(&node));
        heard.is_none_or(|heard| *heard >= end) || state.ready_since(task) >= Some(end)
    }
}
