//! Stops the tasks of nodes whose machines shut down. Pure.
//!
//! They stop as in a drain, but the node keeps its availability. A replacement that belongs on the node is assigned to it,
//! and starts when the node is back. If that takes too long, it is lost with the node like any other task.

use std::collections::BTreeSet;

use skep_proto::ids::{NodeId, TaskId};
use skep_proto::service::Service;
use skep_proto::spec::TaskSpec;
use skep_proto::task::{Task, TaskState};

use super::draft::Draft;
use super::suitability::Unfit;
use super::{data, filter, node_loss, stateful, task_edits};
use crate::state::State;

/// Stops the running tasks of `nodes`. Other tasks get no traffic, so their node stops them by itself.
pub(super) fn stop_tasks(draft: &mut Draft<'_>, nodes: &BTreeSet<NodeId>) {
    for &node in nodes {
        if draft.state.is_down(node) {
            draft.shutting_down.remove(&node);
            continue;
        }
        let tasks = draft.state.tasks_on(node);
        let running = tasks.filter(|it| it.status.state == TaskState::Running);
        let wanted = running.filter(|task| {
            task.desired <= TaskState::Running && !is_needed(&draft.state, task, node)
        });
        for task in wanted.map(|it| it.id).collect::<Vec<TaskId>>() {
            if draft.full() {
                return;
            }
            task_edits::end(draft, task);
        }
    }
}

/// Whether a task that depends on this one's service still runs on `node`, and may have writes to save. The node limits the wait.
fn is_needed(state: &State, task: &Task, node: NodeId) -> bool {
    let dependents = state
        .service(task.service)
        .map(|service| state.dependents(service));
    let services = dependents
        .into_iter()
        .flatten()
        .filter_map(|name| state.service_named(name));
    services
        .flat_map(|service| state.tasks_of(service.id))
        .any(|other| other.node == Some(node) && other.status.state == TaskState::Running)
}

/// Returns the node for a task whose predecessor's machine shuts down, if its service waits for lost nodes. The error says
/// what the predecessor still holds there.
pub(super) fn awaited_node(
    draft: &Draft<'_>,
    service: &Service,
    spec: &TaskSpec,
    task: &Task,
) -> Option<Result<NodeId, Unfit>> {
    let state = &draft.state;
    let slot = state.tasks_in(task.service, task.slot);
    let placed = slot.filter(|it| it.node.is_some() && it.desired < TaskState::Remove);
    let last = placed.max_by_key(|it| (it.created, it.id))?;
    let node = state.node(last.node.filter(|it| draft.shutting_down.contains(it))?)?;
    // Nobody could tell later whether a new writer of a share has started there.
    if data::share_of(state, last).is_some() {
        return None;
    }
    let waits = stateful::lost_after(state, task) > Some(node_loss::period(state));
    if !waits && stateful::end_of_turn(state, task, node.id).is_none() {
        return None;
    }

    let unfit = filter::unfit(state, service, spec, node);
    match unfit.or_else(|| filter::unfit_for_task(state, task, node)) {
        None => Some(Ok(node.id)),
        Some(unfit) => (!last.status.state.ended()).then_some(Err(unfit)),
    }
}
