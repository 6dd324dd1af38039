//! The endpoint state of tasks on their networks. Pure.

use skep_proto::ids::NodeId;
use skep_proto::node::NodeState;
use skep_proto::task::{Slot, Task, TaskState};
use skep_proto::time::ClusterTime;
use skep_proto::view::EndpointState;

use super::State;

/// Returns a task's endpoint state as its own node sees it, whether or not that node is up; `None` if it has no address
/// in use.
pub fn local_endpoint(task: &Task) -> Option<EndpointState> {
    if task.node.is_none() || task.attachments.is_empty() || task.status.state.ended() {
        return None;
    }
    Some(match (task.status.state, task.desired) {
        (TaskState::Running, TaskState::Running) => EndpointState::Live,
        (TaskState::Running, desired) if desired > TaskState::Running => EndpointState::Draining,
        _ => EndpointState::Starting,
    })
}

impl State {
    /// Returns a task's endpoint state as other nodes see it; `None` if they should have no endpoint for it.
    ///
    /// A down node may only be unreachable, with its containers still running. They get no new connections. Existing
    /// connections last until the task is replaced and are then reset, so that clients move to the replacement. A task
    /// that is bound to its node is never replaced, so its endpoint is removed at once. A task that returns with its
    /// node serves until its replacement runs. So does one whose node is down for a disk fault, or is still reached by its peers.
    pub fn endpoint(&self, task: &Task) -> Option<EndpointState> {
        let at_home = local_endpoint(task)?;
        let node = self.nodes.get(&task.node?)?;
        if node.status.state == NodeState::Up {
            let times = self.times(task.id);
            let runs_on = at_home == EndpointState::Draining
                && task.desired < TaskState::Remove
                && times.lost
                && !times.drained;
            return Some(match runs_on && !self.has_run_since(task) {
                true => EndpointState::Live,
                false => at_home,
            });
        }
        if self.serves_without_daemon(task, node.id) {
            return Some(EndpointState::Live);
        }
        let stays = at_home != EndpointState::Starting
            && matches!(task.slot, Slot::Replica(_))
            && !self.has_run_since(task);
        let serves = !node.description.disk_fault.is_empty()
            && task.desired < TaskState::Remove
            && task.lease_end.is_none();
        stays.then_some(match serves {
            true => EndpointState::Live,
            false => EndpointState::Draining,
        })
    }

    fn serves_without_daemon(&self, task: &Task, node: NodeId) -> bool {
        let times = self.times(task.id);
        let is_wanted = match task.desired {
            TaskState::Running => true,
            TaskState::Shutdown => {
                matches!(task.slot, Slot::Replica(_))
                    && times.lost
                    && !times.drained
                    && !self.has_run_since(task)
            }
            _ => false,
        };
        self.serving.contains_key(&node)
            && task.status.state == TaskState::Running
            && is_wanted
            && task.lease_end.is_none()
    }

    /// Returns since when a node is known to serve although its daemon is silent.
    pub(crate) fn serving_since(&self, node: NodeId) -> Option<ClusterTime> {
        self.serving.get(&node).copied()
    }

    pub(crate) fn serving_nodes(&self) -> impl Iterator<Item = (NodeId, ClusterTime)> {
        self.serving.iter().map(|(node, since)| (*node, *since))
    }

    /// Whether a later task of its slot was seen running.
    pub(super) fn has_run_since(&self, task: &Task) -> bool {
        self.tasks_in(task.service, task.slot).any(|other| {
            (other.created, other.id) > (task.created, task.id)
                && self.times(other.id).running.is_some()
        })
    }
}
