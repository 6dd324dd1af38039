//! Keeps a restore from restarting a slot with a version that it has not run yet. Pure.

use skep_proto::service::Service;
use skep_proto::task::{Slot, TaskState};

use crate::state::State;

/// Fails if a slot still runs a former version. Its next task may have the new one, which is not known to start.
pub(super) fn check_updated(
    state: &State,
    service: &Service,
    slots: &[Slot],
) -> Result<(), String> {
    let mut tasks = slots
        .iter()
        .flat_map(|slot| state.tasks_in(service.id, *slot));
    let runs_former = tasks.any(|task| {
        let is_up = task.node.is_some_and(|node| !state.is_down(node));
        is_up && task.status.state == TaskState::Running && task.template != service.template
    });
    if service.unfinished().is_none() || !runs_former {
        return Ok(());
    }
    Err(format!(
        "an update of {0} has not finished; wait for it, or undo it with: skep service rollback {0}",
        service.spec.name
    ))
}
