//! Gives a slot back to the task that was lost with its node, if the node returns before a replacement has run. Pure.
//!
//! Stopping that task would only interrupt its work, and often start it again on the same node.

use std::sync::Arc;

use skep_proto::node::NodeState;
use skep_proto::task::{Task, TaskState};

use super::claim::{Claim, claim};
use super::draft::Draft;
use super::{data, suitability, task_edits};
use crate::state::{Change, State};

pub(super) fn take_back_tasks(draft: &mut Draft<'_>) {
    let returning = draft
        .state
        .draining()
        .filter(|task| draft.state.can_return(task) && may_stay(draft, task));
    for task in Vec::from_iter(returning.cloned()) {
        let Some(replacements) = replacements(&draft.state, &task) else {
            continue;
        };

        for replacement in replacements {
            if replacement.status.state.ended() {
                // Its error stays in the task history.
                task_edits::end(draft, replacement.id);
            } else {
                draft.change(Change::SetDesired {
                    task: replacement.id,
                    desired: TaskState::Remove,
                });
            }
        }
        draft.change(Change::SetDesired {
            task: task.id,
            desired: TaskState::Running,
        });
    }
}

/// Whether a task's node is back, and nothing else would stop the task there.
fn may_stay(draft: &Draft<'_>, task: &Task) -> bool {
    let state = &draft.state;
    let node = task.node.and_then(|id| state.node(id));
    let (Some(node), Some(service)) = (node, state.service(task.service)) else {
        return false;
    };
    let suits = |spec: &Arc<_>| suitability::unsuitable(spec, node).is_none();
    let is_updated = match service.unfinished() {
        Some(update) => service.updating().is_some() && update.replacing.contains(&task.slot),
        None => task.template != service.template,
    };

    node.status.state == NodeState::Up
        && !node.spec.availability.drains()
        && !draft.shutting_down.contains(&node.id)
        && service.templates.get(&task.template).is_some_and(suits)
        && service.spec.mode.replicas().is_some()
        && claim(state, service, task.slot) == Claim::Fill
        && !is_updated
}

/// Returns the tasks that were created in place of `lost`, or `None` if there are none or one has to go on.
fn replacements(state: &State, lost: &Task) -> Option<Vec<Arc<Task>>> {
    let others = state.tasks_in(lost.service, lost.slot);
    let wanted = Vec::from_iter(
        others
            .filter(|task| task.desired <= TaskState::Running)
            .cloned(),
    );

    // One that has a node may have begun to write without having reported it yet.
    let writes = data::writes(state, lost);
    let is_impaired = |task: &Task| {
        task.node
            .is_none_or(|node| state.impairment_on(node, task).is_some())
    };
    let can_be_withdrawn = |task: &Arc<Task>| {
        // A replacement that is starting on a better node goes on.
        let is_better = is_impaired(lost) && !is_impaired(task) && task.start_at.is_none();
        task.template == lost.template
            && state.times(task.id).running.is_none()
            && !(writes && task.node.is_some())
            && !is_better
    };
    (!wanted.is_empty() && wanted.iter().all(can_be_withdrawn)).then_some(wanted)
}
