//! The endpoint state of tasks on their networks. Pure.

use skep_proto::ids::NodeId;
use skep_proto::node::NodeState;
use skep_proto::task::{Slot, Task, TaskState};
use skep_proto::view::EndpointState;

use super::{Cause, Serving, State};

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
    /// that is bound to its node or is being removed is never replaced, so its endpoint is removed at once.
    pub fn endpoint(&self, task: &Task) -> Option<EndpointState> {
        let at_home = local_endpoint(task)?;
        let node = self.nodes.get(&task.node?)?;

        // Each node avoids by itself the peers that it cannot reach, but cannot see that their backends are outdated.
        let serving = self.serving(task);
        if serving.impaired_by(Cause::Outdated).is_some() && self.has_serving_replica(task) {
            return Some(EndpointState::Draining);
        }
        if serving != Serving::No
            && (self.is_covered_by_predecessor(task) || self.is_covered_by_replica(task))
        {
            return Some(EndpointState::Draining);
        }
        if serving != Serving::No {
            return Some(EndpointState::Live);
        }

        let is_up = node.status.state == NodeState::Up;
        if at_home == EndpointState::Starting {
            return is_up.then_some(at_home);
        }
        let is_gone = task.desired == TaskState::Remove
            && self.serving_since(node.id).is_none()
            && self.rules().drops_endpoints_of_removed_tasks();
        let is_needed = || !self.has_run_since(task) || self.finishes_requests(task, node.id);
        let stays = is_up || matches!(task.slot, Slot::Replica(_)) && is_needed() && !is_gone;
        stays.then_some(EndpointState::Draining)
    }

    /// Whether a replaced task on a silent node got requests until a moment ago, and may still respond to them.
    fn finishes_requests(&self, task: &Task, node: NodeId) -> bool {
        self.serving_since(node).is_some()
            && self.unreported_exit(task).is_none()
            && self
                .condition(node)
                .is_some_and(|condition| condition.open.contains(&task.id))
    }

    /// Whether another task of its service serves on all of its networks. A change of that task renews their views.
    fn has_serving_replica(&self, task: &Task) -> bool {
        self.tasks_of(task.service).any(|other| {
            let is_on = |network| other.attachments.iter().any(|at| at.network == network);
            self.serving(other) == Serving::Yes
                && task.attachments.iter().all(|at| is_on(at.network))
        })
    }

    /// Whether a later task of its slot was seen running.
    pub(super) fn has_run_since(&self, task: &Task) -> bool {
        self.tasks_in(task.service, task.slot).any(|other| {
            (other.created, other.id) > (task.created, task.id)
                && self.times(other.id).running.is_some()
        })
    }
}
