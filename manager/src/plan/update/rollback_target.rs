//! Whether the version in force has run successfully, which makes it the target of the next rollback. Pure.

use std::sync::Arc;

use skep_proto::service::{Revision, Service, Update};
use skep_proto::spec::ServiceSpec;
use skep_proto::task::{Task, TaskState};

use super::tolerance;
use crate::plan::attempt;
use crate::plan::claim::{Claim, claim};
use crate::plan::routes::is_routed;
use crate::plan::summary::service_summary;
use crate::state::{STEADY_AFTER, State};

/// Whether the task spec in force has run successfully, at the time of `state`.
pub(super) fn served(state: &State, service: &Service) -> bool {
    if service.spec.is_scheduled() {
        // A run that is active says nothing about the spec yet.
        return true;
    }
    if service.spec.mode.is_job() {
        let summary = service_summary(state, service);
        return summary.converged && summary.given_up.is_empty();
    }
    match &service.update {
        Some(update) if update.state.rolls_back() && update.failed.is_empty() => true,
        Some(update) if !update.state.finished() || tolerance::too_many(update) => {
            took_over(state, service, update)
        }
        _ => !never_worked(state, service),
    }
}

/// Whether the version in force never had a replica, unlike the one before it and `next`. It is then no rollback target.
pub(super) fn passed_over(service: &Service, next: &ServiceSpec) -> bool {
    let empty = |spec: &ServiceSpec| spec.mode.replicas() == Some(0);
    let history = || service.history.iter().rev();
    let same = |it: &&Revision| it.spec.same_tasks(&service.spec);
    !empty(next)
        && empty(&service.spec)
        && history().take_while(same).all(|it| empty(&it.spec))
        && history().any(|it| !it.abandoned && !empty(&it.spec))
}

fn wanted<'a>(state: &'a State, service: &'a Service) -> impl Iterator<Item = &'a Arc<Task>> {
    let tasks = state.tasks_of(service.id);
    tasks.filter(|it| {
        it.desired <= TaskState::Running && claim(state, service, it.slot) == Claim::Fill
    })
}

fn proven(state: &State, service: &Service, task: &Task) -> bool {
    attempt::has_done_its_work(state, service, task)
        || attempt::stable_at(state, service, task).is_some_and(|at| at <= state.time())
}

/// Whether an update that did not complete has replaced every running task by one that works. A replica without a node
/// says nothing about the version.
fn took_over(state: &State, service: &Service, update: &Update) -> bool {
    let mut works = false;
    for task in wanted(state, service).filter(|it| it.node.is_some()) {
        if task.template != service.template {
            if task.status.state == TaskState::Running {
                return false;
            }
        } else if update.failed.contains(&task.slot) && is_routed(state, task) {
            // A task that the proxies have failed keeps running.
            return false;
        } else if proven(state, service, task) {
            works = true;
        } else if update.failed.contains(&task.slot) {
            return false;
        }
    }
    works
}

/// Whether the tasks have done nothing but fail. A version that worked and fails now, perhaps for lack of its database,
/// is still the last one that ran.
fn never_worked(state: &State, service: &Service) -> bool {
    let fails = |task: &Arc<Task>| {
        let unplaced = task.node.is_none() && !task.status.error.is_empty();
        task.start_at.is_some() || task.status.state.ended() || unplaced && service.update.is_none()
    };
    let worked = |task: &Arc<Task>| {
        let times = state.times(task.id);
        let ran = times
            .running
            .map(|at| times.ended.unwrap_or(state.time()).since(at));
        let stopped =
            times.stopping.is_some() && times.ended.is_none_or(|it| Some(it) > times.stopping);
        let restarts = attempt::restarts(state, task);
        // The task history is short; the counters remember a run that was not an early failure.
        let earlier = restarts.is_some_and(|it| it.failed > 0 && it.total > u64::from(it.failed));
        earlier
            || proven(state, service, task)
            || ran.is_some_and(|ran| {
                ran >= STEADY_AFTER || stopped && ran >= attempt::monitor(service)
            })
    };
    let mut own = state
        .tasks_of(service.id)
        .filter(|it| it.template == service.template);
    wanted(state, service).any(fails) && !own.any(worked)
}

/// Why a service cannot be rolled back.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
pub enum RollbackError {
    /// There is no earlier revision.
    #[error(
        "service \"{service}\" has had no other version before revision {current}: there is nothing to roll back to"
    )]
    NoneBefore {
        /// Name of the service.
        service: String,
        /// The current revision.
        current: u64,
    },
    /// The revision before did not run, and no other version that did is left to go to.
    #[error(
        "revision {failed} of service \"{service}\" failed or never ran, so a rollback does not return to it; choose a \
         revision from: skep rollout history {service}, then: skep service rollback --to REVISION {service}"
    )]
    Abandoned {
        /// Name of the service.
        service: String,
        /// The revision before the one in force.
        failed: u64,
    },
    /// The revision is not in the history.
    #[error(
        "revision {wanted} of service \"{service}\" is not kept (available: {kept}); list them with: skep rollout \
         history {service}"
    )]
    NotKept {
        /// Name of the service.
        service: String,
        /// The requested revision.
        wanted: u64,
        /// The numbers of the revisions in the history.
        kept: String,
    },
}

/// The revision that a rollback takes up: `to`, or the last one that ran.
///
/// # Errors
/// When that is not kept.
pub fn earlier(service: &Service, to: Option<u64>) -> Result<&Revision, RollbackError> {
    let name = || service.spec.name.clone();
    if let Some(wanted) = to {
        return service.kept(wanted).ok_or_else(|| {
            let kept = service.history.iter().map(|it| it.number.to_string());
            RollbackError::NotKept {
                service: name(),
                wanted,
                kept: kept.collect::<Vec<_>>().join(", "),
            }
        });
    }
    service.rollback_target().ok_or_else(|| {
        let mut before = service.history.iter().rev();
        match before.find(|it| it.number < service.revision && it.spec != service.spec) {
            Some(failed) => RollbackError::Abandoned {
                service: name(),
                failed: failed.number,
            },
            None => RollbackError::NoneBefore {
                service: name(),
                current: service.revision,
            },
        }
    })
}
