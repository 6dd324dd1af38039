//! Starts and stops the tasks of a scheduled job's runs, and gives the result of a run. Pure.
//!
//! A run starts in slots without a wanted task, so each task that is wanted in its slots is its own. A new spec replaces
//! only the tasks that have not started yet.

use std::sync::Arc;

use skep_proto::service::Service;
use skep_proto::spec::Mode;
use skep_proto::task::{Slot, Task, TaskState};

use super::attempt::belongs_to;
use super::claim::{Claim, claim};
use super::{restart_policy, task_edits};
use crate::plan::attempt;
use crate::plan::draft::Draft;
use crate::state::{Run, State};

pub(super) fn advance(draft: &mut Draft<'_>, service: &Service) {
    let Some(job) = draft.state.job(service.id).filter(|it| it.has_run).cloned() else {
        return;
    };
    for task in Vec::from_iter(draft.state.tasks_of(service.id).cloned()) {
        if draft.full() {
            return;
        }
        let is_outdated =
            task.status.state < TaskState::Starting && task.template != service.template;
        if claim(&draft.state, service, task.slot) == Claim::Empty {
            task_edits::empty(draft, service.id, task.slot);
        } else if task.desired <= TaskState::Running
            && (is_outdated || !job.running().any(|it| it.has(task.slot)))
        {
            task_edits::end(draft, task.id);
        }
    }
    let max = match service.spec.mode {
        Mode::ReplicatedJob { max_concurrent, .. } => {
            usize::try_from(max_concurrent).unwrap_or(usize::MAX)
        }
        _ => usize::MAX,
    };
    for run in job.running() {
        let (state, mut slots) = (&draft.state, slots(&draft.state, service, run));
        let tasks = slots
            .iter()
            .filter_map(|slot| wanted(state, service, *slot));
        let mut active = tasks
            .filter(|it| restart_policy::still_counts(state, service, it))
            .count();
        slots.retain(|slot| {
            wanted(state, service, *slot).is_none() && claim(state, service, *slot) == Claim::Fill
        });
        for slot in slots {
            if active >= max || draft.full() {
                break;
            }
            if attempt::interrupted(&draft.state, service, slot).is_none()
                && task_edits::start_new_task(draft, service, slot)
            {
                active = active.saturating_add(1);
            }
        }
    }
}

fn slots(state: &State, service: &Service, run: &Run) -> Vec<Slot> {
    if service.spec.mode.is_global() {
        state.nodes().map(|it| Slot::Node(it.id)).collect()
    } else {
        run.replicas().map(Slot::Replica).collect()
    }
}

fn wanted<'a>(state: &'a State, service: &Service, slot: Slot) -> Option<&'a Arc<Task>> {
    state
        .tasks_in(service.id, slot)
        .find(|it| it.desired <= TaskState::Running)
}

/// Returns `None` while a task of the run may still succeed.
pub(crate) fn result(state: &State, service: &Service, run: &Run) -> Option<Result<(), String>> {
    if matches!(service.spec.mode, Mode::ReplicatedJob { total: 0, .. }) {
        return Some(Err("the job is scaled to 0".to_owned()));
    }
    let (mut failure, mut has_tasks) = (None, false);
    for slot in slots(state, service, run) {
        // A node of a global job may stop taking tasks during the run.
        let is_refilled = claim(state, service, slot) == Claim::Fill;
        let last = match wanted(state, service, slot) {
            Some(task) if is_refilled && restart_policy::still_counts(state, service, task) => {
                return None;
            }
            Some(task)
                if !task.status.state.ended() && task.node.is_some_and(|it| !state.is_down(it)) =>
            {
                return None;
            }
            Some(task) => Some(task),
            None if is_refilled => Some(attempt::interrupted(state, service, slot)?),
            None => state
                .tasks_in(service.id, slot)
                .find(|it| belongs_to(state, it, run)),
        };
        has_tasks |= last.is_some();
        failure = failure.or(last.filter(|it| it.status.state != TaskState::Complete));
    }
    Some(match failure {
        Some(task) => Err(format!(
            "task {}.{} {}",
            service.spec.name,
            task.slot,
            attempt::end_of(task)
        )),
        None if has_tasks => Ok(()),
        None => Err("it has no tasks: no available node suits it".to_owned()),
    })
}

/// Why a task of a run has no node.
pub(crate) fn pending_reason(state: &State, service: &Service, run: &Run) -> Option<String> {
    let mut tasks = state
        .tasks_of(service.id)
        .filter(|it| belongs_to(state, it, run));
    let task = tasks.find(|it| it.node.is_none() && !it.status.error.is_empty())?;
    Some(format!(
        "{}.{} is pending: {}",
        service.spec.name, task.slot, task.status.error
    ))
}
