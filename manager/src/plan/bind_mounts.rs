//! Keeps a slot on the node where it has written to a bind mount, as far as that node can run its next task. Pure.
//!
//! Managers cannot tell a local directory from one that all nodes share. So this is a preference: only a single writer waits
//! for a node that is away, and only as long as after its loss.

use skep_proto::ids::NodeId;
use skep_proto::service::Service;
use skep_proto::spec::TaskSpec;
use skep_proto::task::{Task, TaskState};
use skep_proto::time::ClusterTime;

use super::draft::Draft;
use super::filter::{self, Unfit};
use super::{data, stateful};
use crate::state::{FAILURES_KEPT, State, slot_volumes};

/// Returns a directory that tasks with both specs write to.
pub(super) fn kept_path<'a>(old: &TaskSpec, new: &'a TaskSpec) -> Option<&'a str> {
    let mut paths = new.container.written_paths();
    paths.find(|path| {
        old.container
            .written_paths()
            .any(|earlier| earlier == *path)
    })
}

/// Returns the node for a pending task, or why it waits for that node. Returns `None` if any node will do.
pub(super) fn place(
    draft: &Draft<'_>,
    service: &Service,
    spec: &TaskSpec,
    task: &Task,
) -> Option<Result<NodeId, Unfit>> {
    let state = &draft.state;
    service.spec.mode.replicas()?;
    let last = slot_volumes::last_run(state, task.service, task.slot)?;
    kept_path(
        state
            .template(last.service, last.template)
            .map_or(spec, |old| old),
        spec,
    )?;

    let node = state.node(last.node?)?;
    if draft.shutting_down.contains(&node.id) || keeps_rejecting(state, task, node.id) {
        return None;
    }
    let Some(unfit) = filter::unfit(state, service, spec, node)
        .or_else(|| filter::unfit_for_task(state, task, node))
    else {
        return Some(Ok(node.id));
    };

    // The predecessor is about to free its ports and reservations.
    let is_stopping = last.desired > TaskState::Running && !last.status.state.ended();
    let is_occupied = unfit == Unfit::Former
        || Some(&unfit) == filter::occupied(state, service, spec, node).as_ref();
    (is_stopping && is_occupied).then_some(Err(Unfit::Former))
}

/// Returns until when a pending task waits for the down node on which its slot has written to a directory.
pub(super) fn awaited_until(
    draft: &Draft<'_>,
    spec: &TaskSpec,
    task: &Task,
) -> Option<ClusterTime> {
    let state = &draft.state;
    let last = slot_volumes::last_run(state, task.service, task.slot)
        .filter(|_| data::has_directory(state, task))?;
    kept_path(
        state
            .template(last.service, last.template)
            .map_or(spec, |old| old),
        spec,
    )?;
    stateful::awaited_until(state, spec, task, state.node(last.node?)?)
        .filter(|until| *until > draft.now)
}

/// Whether a node cannot start the slot's tasks any more, for example because the directory is gone.
fn keeps_rejecting(state: &State, task: &Task, node: NodeId) -> bool {
    let placed = state
        .tasks_in(task.service, task.slot)
        .filter(|other| other.node.is_some());
    let newest = placed.max_by_key(|other| (other.created, other.id));
    newest.is_some_and(|newest| newest.status.state == TaskState::Rejected)
        && state.failures(task.service, node).len() >= FAILURES_KEPT
}
