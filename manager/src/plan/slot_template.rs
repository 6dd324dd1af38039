//! Decides which spec a slot gets if it loses its task during an update. Pure.

use std::collections::BTreeSet;

use skep_proto::service::{Service, Update, UpdateState};
use skep_proto::spec::FailureAction;
use skep_proto::task::{Slot, Task, TaskState};

use super::routes::{is_routed, trial};
use super::{attempt, regression};
use crate::state::{State, update_condition};

/// Whether a paused update has interrupted or failed the trial of a new task. The proxies no longer report on it.
pub(in crate::plan) fn is_on_hold(state: &State, service: &Service, task: &Task) -> bool {
    let paused = service
        .unfinished()
        .filter(|update| update.state == UpdateState::Paused)
        .filter(|update| !trial::changes_only_routes(service, update));
    paused.is_some_and(|update| {
        update.replacing.contains(&task.slot) || update.failed.contains(&task.slot)
    }) && task.template == service.template
        && task.desired <= TaskState::Running
        && (is_routed(state, task) || regression::of(state, service, task).is_some())
}

/// Returns the target revision of a service's last update, or 0 if there was none.
pub(in crate::plan) fn target_revision(service: &Service) -> u64 {
    service.update.as_ref().map_or(0, |update| update.to)
}

/// Whether a new task has succeeded. It may do so before it is seen running.
pub(super) fn is_done(state: &State, service: &Service, task: &Task) -> bool {
    let new = task.template == service.template && task.desired <= TaskState::Running;
    new && attempt::succeeded(state, service, task)
}

/// Returns the template for a new task of a slot. During an unfinished update a slot keeps its template: only the
/// update decides what is replaced, and when.
pub(in crate::plan) fn template_for(state: &State, service: &Service, slot: Slot) -> u64 {
    if service.unfinished().is_none() {
        return service.template;
    }
    let before = template_before(service);
    let tasks = state.tasks_in(service.id, slot);
    let last = tasks
        .filter(|task| service.templates.contains_key(&task.template))
        // A slot that was scaled away and is created again does not become a canary because of its old task.
        .filter(|task| before.is_none() || task.desired < TaskState::Remove)
        .max_by_key(|task| {
            // In a paused update, an old task that has outlasted its replacement shows that the slot was never updated.
            let stopping = state.times(task.id).stopping;
            let outlasts = service
                .updating()
                .is_none()
                .then_some((stopping.is_none(), stopping));
            // A new task that was withdrawn has never run.
            let stays = task.desired < TaskState::Remove;
            (
                stays,
                state.gives_way(task),
                outlasts,
                task.created,
                task.id,
            )
        });
    match (last.map(|task| task.template), before) {
        (Some(last), Some(before)) if last == service.template => {
            match is_still_canary(state, service, slot) {
                true => last,
                false => before,
            }
        }
        (None, None) if awaits_first_batch(state, service, slot) => {
            previous_template(service).unwrap_or(service.template)
        }
        (last, before) => last.or(before).unwrap_or(service.template),
    }
}

/// Returns the previous template if new slots get it: while a canary is not promoted, a pre-update job runs, or the update
/// is paused by its failures.
pub(super) fn template_before(service: &Service) -> Option<u64> {
    let update = service.unfinished()?;
    let has_failed = update.state == UpdateState::Paused && !update.failed.is_empty();
    previous_template(service).filter(|_| update.holds_back() || has_failed)
}

/// Returns the template that an unfinished update falls back to.
pub(in crate::plan) fn previous_template(service: &Service) -> Option<u64> {
    let update = service.unfinished().filter(|it| !it.state.rolls_back())?;
    let before = &service.kept(update.from)?.spec.task;
    let same = service
        .templates
        .iter()
        .rev()
        .find(|(number, spec)| **number != service.template && ***spec == *before);
    same.map(|(number, _)| *number)
}

/// Whether a terminated task is not restarted, because its update is not progressing and the task that it was to
/// replace still exists. A task displaced by a drain does not count, as it must be replaced anyway: giving up here
/// would cause attempts without the service's restart delay.
pub(in crate::plan) fn given_up(state: &State, service: &Service, task: &Task) -> bool {
    if service.updating().is_some() {
        return false;
    }
    let mut others = state.tasks_in(service.id, task.slot);
    others.any(|other| {
        let stays = other.desired <= TaskState::Running && !state.gives_way(other);
        other.id != task.id && stays && !other.status.state.ended()
    })
}

/// Whether an update is preparing `new` while `old` runs. A rejected task stays until the update has counted it.
pub(in crate::plan) fn is_prepared_beside(service: &Service, old: &Task, new: &Task) -> bool {
    let update = service.updating();
    let replaces =
        update.is_some_and(|it| it.replacing.contains(&old.slot) && !it.failed.contains(&old.slot));
    replaces
        && old.template != service.template
        && new.template == service.template
        && (!new.status.state.ended() || new.status.state == TaskState::Rejected)
}

pub(super) fn new_slots<'a>(
    state: &'a State,
    service: &'a Service,
) -> impl Iterator<Item = Slot> + 'a {
    let tasks = state.tasks_of(service.id);
    let new = tasks
        .filter(|task| task.desired <= TaskState::Running && task.template == service.template);
    new.map(|task| task.slot)
}

/// Whether a slot that had the new spec gets it again. While its node was drained, other slots may have taken its place
/// in the canary.
pub(super) fn is_still_canary(state: &State, service: &Service, slot: Slot) -> bool {
    let Some(update) = service.unfinished() else {
        return true;
    };
    let Some(first) = update.canary_of() else {
        return true;
    };
    let mut others: BTreeSet<Slot> = new_slots(state, service).collect();
    others.extend(&update.replacing);
    others.remove(&slot);
    others.len() < usize::try_from(first).unwrap_or(usize::MAX)
}

/// Whether a new slot was added by a later command than the version, which has yet to get beyond its first batch.
pub(super) fn awaits_first_batch(state: &State, service: &Service, slot: Slot) -> bool {
    let Some(update) = service.unfinished() else {
        return false;
    };
    let replicas = service
        .kept(update.to)
        .and_then(|revision| revision.spec.mode.replicas());
    let is_added = replicas.is_some_and(|replicas| slot > Slot::Replica(replicas));
    if !(is_added || update_condition(service).needs_request)
        || update.config.failure_action == FailureAction::Continue
        || update.config.parallelism == 0
    {
        return false;
    }

    let mut updated = state
        .tasks_of(service.id)
        .filter(|task| task.template == service.template && task.desired <= TaskState::Running);
    updated.nth(parallelism(update)).is_none()
}

pub(super) fn parallelism(update: &Update) -> usize {
    match update.config.parallelism {
        0 => usize::MAX,
        some => usize::try_from(some).unwrap_or(usize::MAX),
    }
}
