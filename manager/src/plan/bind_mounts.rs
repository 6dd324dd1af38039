//! Keeps a slot on its node while it has not written to its bind mounts and anonymous volumes, as far as that node can run its
//! next task. Pure.
//!
//! Its last task may yet write to them when it stops. Once it has, [`super::volumes`] decides.

use skep_proto::ids::NodeId;
use skep_proto::service::Service;
use skep_proto::spec::TaskSpec;
use skep_proto::task::{Task, TaskState};

use super::draft::Draft;
use super::filter;
use super::suitability::{self, Unfit};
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
    let old = state
        .template(last.service, last.template)
        .map_or(spec, |old| old);
    let is_anonymous = |name: &String| {
        state
            .volume(name)
            .is_some_and(|volume| volume.anonymous.is_some())
    };
    let may_write = service.spec.mode.replicas() == Some(1)
        && state.volumes_of(last.id).iter().any(is_anonymous);
    // A directory that has got another name is most likely still on that node.
    let is_renamed = service.spec.is_single_writer(old)
        && old.container.written_paths().next().is_some()
        && spec.container.written_paths().next().is_some();
    if kept_path(old, spec).is_none() && !may_write && !is_renamed {
        return None;
    }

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
        || Some(&unfit) == suitability::occupied(state, service, spec, node).as_ref();
    (is_stopping && is_occupied).then_some(Err(Unfit::Former))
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
