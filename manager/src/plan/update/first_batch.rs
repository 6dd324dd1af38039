//! Holds an update back until its first batch has survived the monitor time. Pure.
//!
//! Nothing is stored: the tasks of the new spec show how far it is. A slot whose failure is tolerated proves nothing, so
//! another takes its place in the batch.

use skep_proto::service::{Service, Update};
use skep_proto::spec::FailureAction;
use skep_proto::task::{Task, TaskState};
use skep_proto::time::ClusterTime;

use super::{SlotTasks, inherit};
use crate::plan::draft::Draft;
use crate::plan::routes::trial::Trial;
use crate::plan::slot_template::parallelism;
use crate::plan::{attempt, restart_policy};

/// Returns how many more working tasks may be replaced before the new spec is proven; unlimited once it is.
pub(super) fn remaining_slots(
    draft: &mut Draft<'_>,
    service: &Service,
    slots: &[SlotTasks],
    update: &Update,
) -> usize {
    // A canary is a trial of the size that the user chose, and with `continue` no result would change anything.
    let is_exempt = update.state.rolls_back() && !has_new_contents(service, update)
        || update.canary_of().is_some()
        || update.config.failure_action == FailureAction::Continue;
    if is_exempt || slots.iter().all(|it| it.current.is_some()) {
        return usize::MAX;
    }
    // When each slot survived, and when the task was created in each that has yet to.
    let (mut survived, mut on_trial) = (Vec::new(), Vec::new());
    for slot_tasks in slots.iter().filter(|it| !update.failed.contains(&it.slot)) {
        let Some(task) = &slot_tasks.current else {
            on_trial.extend(
                update
                    .replacing
                    .contains(&slot_tasks.slot)
                    .then_some(draft.now),
            );
            continue;
        };
        // The trial of a task on a paused node goes on when that returns.
        let has_no_node = task.node.is_none()
            && !task.status.error.is_empty()
            && !(draft.state.tasks_in(service.id, slot_tasks.slot))
                .any(|lost| draft.state.can_return(lost));
        match survives_at(draft, service, task, update) {
            Some(_) if draft.route_trial(service, task) != Trial::Passed => {
                on_trial.push(task.created);
            }
            Some(at) if at <= draft.now => survived.push(at),
            Some(at) => {
                draft.wake(at);
                on_trial.push(task.created);
            }
            None if has_no_node || !restart_policy::still_counts(&draft.state, service, task) => {}
            None => on_trial.push(task.created),
        }
    }
    let size = parallelism(update);
    // A batch may be smaller than the parallelism, as after a canary. A task created since belongs to a later one.
    let first = survived.iter().min();
    let is_over = first.is_some_and(|at| on_trial.iter().all(|created| created >= at));
    if is_over || survived.len() >= size {
        return usize::MAX;
    }
    size.saturating_sub(survived.len())
        .saturating_sub(on_trial.len())
}

/// Whether a rollback has kept a rotation, so that its tasks have a content that the version has never run with.
fn has_new_contents(service: &Service, update: &Update) -> bool {
    let earlier = || service.history.iter().filter(|it| it.number < update.to);
    earlier().all(|it| it.spec.task != service.spec.task)
        && earlier().any(|it| inherit::only_rotates(&it.spec, &service.spec))
}

/// When a new task, or the attempt before it, has run for the monitor time or has succeeded.
fn survives_at(
    draft: &Draft<'_>,
    service: &Service,
    task: &Task,
    update: &Update,
) -> Option<ClusterTime> {
    let state = &draft.state;
    let of = |task: &Task| {
        let times = state.times(task.id);
        let monitored = draft
            .monitor_start(service, task)
            .map(|at| at.after(update.config.monitor));
        match task.status.state {
            TaskState::Running => monitored,
            _ if attempt::succeeded(state, service, task) => {
                monitored.into_iter().chain(times.ended).min()
            }
            _ => monitored.filter(|at| Some(*at) <= times.ended),
        }
    };
    attempt::previous(state, task)
        .and_then(|it| of(it))
        .or_else(|| of(task))
}
