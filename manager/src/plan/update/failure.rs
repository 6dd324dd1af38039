//! Detects failed tasks of an update, and applies the failure action if there are too many. Pure.

use std::sync::Arc;
use std::time::Duration;

use skep_proto::level::Feature;
use skep_proto::service::{AUTO_ROLLBACK_AUTHOR, Service, Update, UpdateCondition, UpdateState};
use skep_proto::spec::{FailureAction, RestartCondition};
use skep_proto::task::{Slot, Task, TaskState};
use skep_proto::time::ClusterTime;

use super::revise::{self, Author};
use super::tolerance::watched_for;
use super::{Reversal, SlotTasks, conversion, regression, revoked, rotation};
use crate::plan::attempt;
use crate::plan::claim::{Claim, claim};
use crate::plan::draft::Draft;
use crate::plan::routes::requested;
use crate::plan::routes::sites::withdrawal_warnings;
use crate::plan::routes::trial::Trial;
use crate::state::{Change, STEADY_AFTER, State, update_condition};

/// Crashes that are further apart are unrelated, as in a canary that is held for days.
const CRASH_WINDOW: Duration = Duration::from_secs(600);

/// Records the slots whose new task failed. Returns the reason for the last one.
pub(super) fn note(
    draft: &mut Draft<'_>,
    service: &Service,
    slots: &[SlotTasks],
    update: &mut Update,
) -> Option<String> {
    let mut found = None;
    for slot_tasks in slots {
        let Some(task) = &slot_tasks.current else {
            continue;
        };
        draft.watch_ports(service, task);
        if update.failed.contains(&slot_tasks.slot) {
            continue;
        }
        if let Some(why) = failed(draft, service, task, update) {
            update.failed.insert(slot_tasks.slot);
            found = Some(format!(
                "task {}.{} ({}) {why}",
                service.spec.name, task.slot, task.id
            ));
        }
    }
    found
}

/// Records that the new tasks have exceeded the error rate, which is that of all of them together.
pub(super) fn note_error_rate(slots: &[SlotTasks], update: &mut Update) {
    if update.config.failure_action == FailureAction::Continue {
        return;
    }
    let new = slots.iter().filter_map(|slot| slot.current.as_ref());
    let running = new.filter(|task| task.status.state == TaskState::Running);
    update.failed.extend(running.map(|task| task.slot));
}

/// Returns why a new task counts as failed, if it does.
fn failed(
    draft: &mut Draft<'_>,
    service: &Service,
    task: &Task,
    update: &Update,
) -> Option<String> {
    let times = draft.state.times(task.id);
    // The only stopped task that stands for its slot is one that is never started again.
    let interrupted = task.desired > TaskState::Running;
    if interrupted || ended_while_watched(&draft.state, service, task, update) {
        return Some(attempt::end_with_advice(service, task));
    }
    if keeps_crashing(draft, service, task, update) {
        return Some(format!(
            "{}, after another new task had crashed",
            attempt::end_of(task)
        ));
    }
    if let Trial::Failed(why) = draft.route_trial(service, task) {
        return Some(why);
    }
    if let Some(why) = regression::failure(draft, service, task, update) {
        return Some(why);
    }
    let deadline = update.config.progress_deadline?;
    if times.running.is_some() || task.status.state.ended() {
        return None;
    }
    let until = task.created.after(deadline);
    if until > draft.now {
        draft.wake(until);
        return None;
    }
    let error = &task.status.error;
    let state = task.status.state;
    Some(if error.is_empty() {
        format!("does not run after {deadline:?}: it is {state}")
    } else {
        format!("does not run after {deadline:?}: it is {state}: {error}")
    })
}

/// Whether a task could not start, or crashed or exited against its policy while it was watched. One that failed without
/// an exit code was lost with its machine.
fn ended_while_watched(state: &State, service: &Service, task: &Task, update: &Update) -> bool {
    let by_itself = match task.status.state {
        TaskState::Rejected => true,
        TaskState::Failed => task.status.exit_code.is_some(),
        TaskState::Complete => !attempt::succeeded(state, service, task),
        _ => false,
    };
    by_itself && attempt::monitored_time(state, task).is_none_or(|time| time < watched_for(update))
}

/// Whether a task has crashed after its monitor time, and is not the first of its update to do so.
///
/// A rollback goes on, because there is no better version to stop at.
fn keeps_crashing(draft: &Draft<'_>, service: &Service, task: &Task, update: &Update) -> bool {
    let state = &draft.state;
    let age = Duration::from_millis(
        draft
            .wall
            .unix_millis()
            .saturating_sub(update.started.unix_millis()),
    );
    let has_crashed = |task: &Task| {
        let times = state.times(task.id);
        task.template == service.template
            && (task.status.state == TaskState::Failed
                || has_left_its_clients(state, service, task))
            && task.status.exit_code.is_some()
            && times.stopping.is_none_or(|at| Some(at) >= times.ended)
            && times
                .ended
                .is_some_and(|at| draft.now.since(at) <= age.min(CRASH_WINDOW))
            && !state.killed_by_drill(task, times.ended)
    };
    // Resuming an update forgives the failures within the monitor time.
    let is_late =
        |task: &Task| has_crashed(task) && !ended_while_watched(state, service, task, update);
    !update.state.rolls_back()
        && is_late(task)
        && state
            .tasks_of(service.id)
            .any(|other| other.id != task.id && is_late(other))
}

/// Whether a server with a published port or a route has exited with 0 soon after its start. A queue worker may do that.
fn has_left_its_clients(state: &State, service: &Service, task: &Task) -> bool {
    task.status.state == TaskState::Complete
        && attempt::is_server(service, task)
        && attempt::lifetime(state, task).is_some_and(|lifetime| lifetime < STEADY_AFTER)
        && !(service.spec.ports.is_empty() && requested(state, &service.spec).is_empty())
}

/// Whether the next plan will find a failure that the update does not list yet.
pub(in crate::plan) fn has_unnoticed_failure(
    state: &State,
    service: &Service,
    update: &Update,
) -> bool {
    state.tasks_of(service.id).any(|task| {
        task.template == service.template
            && task.desired <= TaskState::Running
            && !update.failed.contains(&task.slot)
            && claim(state, service, task.slot) == Claim::Fill
            && ended_while_watched(state, service, task, update)
    })
}

/// When the first new task in this slot ended. Counted from a later one, a delay would never pass for a task that keeps
/// restarting; so it counts as passed once the task history has dropped the first.
pub(super) fn first_end(state: &State, service: &Service, slot: Slot) -> ClusterTime {
    let tasks = state.tasks_in(service.id, slot);
    let (new, old): (Vec<_>, Vec<_>) = tasks.partition(|it| it.template == service.template);
    let restarts = new.first().and_then(|task| attempt::restarts(state, task));
    let complete =
        restarts.is_none_or(|it| usize::try_from(it.total).is_ok_and(|it| it < new.len()));
    let since = old.iter().map(|task| task.created).max();
    let attempts = new
        .iter()
        .filter(|task| complete && Some(task.created) >= since);
    let ends = attempts.filter_map(|task| state.times(task.id).ended);
    ends.min().unwrap_or(ClusterTime::ZERO)
}

/// Pauses or rolls back a failed update. Returns `None` if its failure action is to continue.
pub(super) fn stop(
    draft: &mut Draft<'_>,
    service: &Service,
    update: &mut Update,
    found: Option<&str>,
) -> Option<Reversal> {
    let reason = found.unwrap_or("too many new tasks failed");
    let action = update.config.failure_action;
    let goes_back = match action {
        FailureAction::Continue => return None,
        _ if update.state == UpdateState::RollbackStarted => false,
        FailureAction::Pause => false,
        FailureAction::Rollback => true,
        // The earlier version of a migration would run again.
        FailureAction::Auto => {
            draft.state.has(Feature::Rollbacks) && !repeats_work(&draft.state, service, update)
        }
    };
    if !goes_back {
        pause(draft, service, update, reason);
        return Some(Reversal::No);
    }

    let risk = service
        .kept(update.from)
        .filter(|_| action == FailureAction::Auto)
        .and_then(|target| conversion::rollback_risk(&draft.state, service, &target.spec));
    let why = match risk {
        Some(risk) => format!("it is not rolled back, because {risk}"),
        None => match roll_back(draft, service, update, reason) {
            Ok(()) => return Some(Reversal::Back),
            Err(why) => why,
        },
    };
    pause(draft, service, update, &format!("{reason}; {why}"));
    Some(Reversal::No)
}

/// Pauses or rolls back an update, even if its failure action is to continue.
pub(super) fn stop_now(
    draft: &mut Draft<'_>,
    service: &Service,
    update: &mut Update,
    reason: &str,
) -> Reversal {
    stop(draft, service, update, Some(reason)).unwrap_or_else(|| {
        pause(draft, service, update, reason);
        Reversal::No
    })
}

fn pause(draft: &mut Draft<'_>, service: &Service, update: &mut Update, reason: &str) {
    let (state, what) = match update.state {
        UpdateState::RollbackStarted => (UpdateState::RollbackPaused, "rollback"),
        _ => (UpdateState::Paused, "update"),
    };
    update.state = state;
    update.message = format!("{what} paused due to failure or early termination: {reason}");

    let has_closed_port = draft.state.tasks_of(service.id).any(|task| {
        update.failed.contains(&task.slot)
            && matches!(draft.route_trial(service, task), Trial::Failed(_))
    });
    let condition = UpdateCondition {
        has_closed_port,
        waits_for_image: false,
        ..update_condition(service)
    };
    draft.update_conditions.insert(service.id, condition);
    draft.change(Change::Progressed {
        service: service.id,
        version: service.version,
        update: Arc::new(update.clone()),
    });
}

/// Rolls back to the previous revision, or returns why that is impossible.
fn roll_back(
    draft: &mut Draft<'_>,
    service: &Service,
    update: &Update,
    reason: &str,
) -> Result<(), String> {
    let author = Author {
        by: AUTO_ROLLBACK_AUTHOR.to_owned(),
        why: format!("revision {} failed: {reason}", update.to),
        at: draft.wall,
    };
    let old = Service {
        update: Some(update.clone()),
        ..service.clone()
    };
    let Some(mut new) = revise::undone(&draft.state, &old, update, author) else {
        return Err("there is no other version to roll back to".to_owned());
    };
    // The reason of the revision is what `service update` and `rollout history` print.
    let mut warnings = revoked(&draft.state, &old, &new.spec);
    warnings.extend(withdrawal_warnings(
        &draft.state,
        &new.spec,
        Some(&old.spec),
    ));
    if let Some(revision) = new.history.last_mut() {
        let warnings = warnings.iter().map(|it| format!("; warning: {it}"));
        revision.why.extend(warnings);
    }
    if let Some(update) = &mut new.update {
        update.message =
            format!("update rolled back due to failure or early termination: {reason}");
    }
    let fits = revise::check_size(draft.base, &new);
    let new = Arc::new(new);
    let back = fits.and_then(|()| draft.attempt(Change::PutService(Arc::clone(&new))));
    back.map_err(|rejection| format!("it cannot be rolled back: {rejection}"))?;

    for (job, spec) in rotation::jobs_to_return(&draft.state, &service.spec, &new.spec) {
        let author = Author {
            by: AUTO_ROLLBACK_AUTHOR.to_owned(),
            why: format!("the rotation has failed in {}", service.spec.name),
            at: draft.wall,
        };
        let returned = revise::revised(&draft.state, &job, spec, author);
        draft.change(Change::PutService(Arc::new(returned)));
    }
    Ok(())
}

/// Whether a rollback would run again what has run to its end, such as an earlier migration.
fn repeats_work(state: &State, service: &Service, update: &Update) -> bool {
    let target = service
        .kept(update.from)
        .map(|revision| &revision.spec.task);
    let target = target.filter(|target| target.restart.condition != RestartCondition::Any);
    let is_of_target = |task: &&Arc<Task>| {
        target.is_some() && service.templates.get(&task.template).map(AsRef::as_ref) == target
    };
    let last = state
        .tasks_of(service.id)
        .filter(is_of_target)
        .max_by_key(|task| task.created);

    // A server may also exit with 0 when it is told to stop.
    let has_completed = last.is_some_and(|task| {
        let times = state.times(task.id);
        task.status.state == TaskState::Complete
            && times
                .stopping
                .is_none_or(|stopping| Some(stopping) >= times.ended)
    });
    service.spec.runs_once() || has_completed
}
