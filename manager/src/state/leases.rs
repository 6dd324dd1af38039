//! The leases that nodes have confirmed for tasks whose specs are not fenced. Pure.

use std::sync::Arc;

use skep_proto::ids::{NodeId, TaskId};
use skep_proto::level::Feature;
use skep_proto::node::Node;

use super::State;

impl State {
    /// Returns the nodes that can prolong such a lease today.
    pub fn witnesses(&self) -> impl Iterator<Item = &Arc<Node>> {
        self.nodes().filter(|node| {
            Feature::SlotData.is_at(node.description.level) && node.listen_addr().is_some()
        })
    }

    /// Returns the witnesses that the node of a task has last confirmed, itself included. Some may have been removed since.
    pub(crate) fn lease_nodes(&self, task: TaskId) -> Option<&[NodeId]> {
        self.leases.get(&task).map(|nodes| &**nodes)
    }

    /// Returns the tasks with a confirmed lease. Some may have ended.
    pub(crate) fn leased_tasks(&self) -> impl Iterator<Item = TaskId> {
        self.leases.keys().copied()
    }

    /// Whether a report would change the record. Only today's list counts, because the node may have forgotten an earlier one.
    pub(super) fn is_new_lease(&self, task: TaskId, nodes: &[NodeId]) -> bool {
        let is_current = || (self.witnesses().map(|node| &node.id)).eq(nodes);
        self.lease_nodes(task).unwrap_or_default() != nodes && (nodes.is_empty() || is_current())
    }

    pub(super) fn confirm_lease(&mut self, task: TaskId, nodes: &[NodeId]) {
        if nodes.is_empty() {
            self.leases.remove(&task);
        } else if self.is_new_lease(task, nodes) {
            self.leases.insert(task, nodes.into());
        }
    }
}
