//! Selects the slots that an update replaces next, and the old tasks that it stops. Pure.

use std::cmp::Reverse;

use skep_proto::ids::TaskId;
use skep_proto::service::{Service, Update, UpdateState};
use skep_proto::spec::UpdateOrder;
use skep_proto::task::TaskState;
use skep_proto::time::ClusterTime;

use super::prepare::{self, Chosen};
use super::{SlotTasks, fallback};
use crate::plan::draft::Draft;
use crate::plan::slot_template::{parallelism, previous_template};
use crate::plan::stop::{Purpose, Refusal};
use crate::plan::{PullProgress, silent_peers};
use crate::state::sentences::WAITING_FOR_IMAGE;
use crate::state::update_condition;

/// What an update does next.
#[derive(Default)]
pub(super) struct Batch<'a> {
    pub(super) chosen: Vec<Chosen<'a>>,
    /// For each slot that waits for a pull: the node, when the pull began, and its last error.
    pub(super) pulling: Vec<(String, ClusterTime, Option<String>)>,
    /// A slot gets its turn once its old task, or that of another slot, runs again.
    pub(super) awaits_restart: bool,
}

/// Selects the slots to replace now, including at most `capacity` that have not been started on. Idle slots count
/// neither against the parallelism nor against `unproven`, the rest of the first batch.
///
/// # Errors
/// Fails with the reason why the update cannot go on.
pub(super) fn choose<'a>(
    draft: &Draft<'_>,
    service: &Service,
    slots: &'a [SlotTasks],
    update: &mut Update,
    (mut capacity, mut unproven): (usize, usize),
) -> Result<Batch<'a>, String> {
    let (mut guard, max) = (draft.guard(), parallelism(update));
    let mut batch = Batch::default();
    for tasks in in_turn(service, slots, update) {
        let (has_begun, idle) = (update.replacing.contains(&tasks.slot), tasks.idle());
        let begun = update.replacing.len().saturating_add(batch.pulling.len());
        let has_turn = capacity > 0 && (idle || unproven > 0 && begun < max);
        if !has_begun && !has_turn {
            continue;
        }
        let old = tasks.running().or(tasks.old.first());
        let recovering = old.filter(|task| fallback::recovers(draft, service, update, task));
        if fallback::is_being_drained(&draft.state, &tasks.old)
            || recovering.is_some_and(|task| fallback::lacks_place(&guard, service, update, task))
        {
            batch.awaits_restart = true;
            continue;
        }
        let can_keep = prepare::can_keep(service, update, tasks.slot);
        let needs_place = match old.map_or(Ok(()), |old| guard.check(old, Purpose::Update)) {
            Ok(()) | Err(Refusal::NotReplaced) => false,
            // A task with data is placed where that is, or once its predecessor has stopped.
            Err(Refusal::Unprepared) => can_keep && !service.spec.task.is_stateful(),
            Err(Refusal::NoPlace(_)) if can_keep => true,
            Err(refusal @ (Refusal::Unavailable(_) | Refusal::NodeFault)) => {
                batch.awaits_restart |= refusal != Refusal::NodeFault;
                // The slots that it waits for may need its turn.
                update.replacing.remove(&tasks.slot);
                continue;
            }
            Err(Refusal::DataUnreachable(reason)) => return Err(reason),
            Err(refusal) => return Err(format!("{}.{} {refusal}", service.spec.name, tasks.slot)),
        };
        let working = old.filter(|it| guard.is_healthy(it)).or(recovering);
        if !has_begun
            && !update.state.rolls_back()
            && let Some(reason) =
                working.and_then(|old| silent_peers::obstacle(&draft.state, service, old))
        {
            return Err(reason);
        }
        match working.and_then(|old| prepare::pending_pull(draft, service, update, old)) {
            Some((host, PullProgress::Failed(error))) => {
                return Err(format!(
                    "{host} cannot prepare {}.{}: {error}",
                    service.spec.name, tasks.slot
                ));
            }
            Some((host, PullProgress::Running(since, error))) => {
                (capacity, unproven) = (capacity.saturating_sub(1), unproven.saturating_sub(1));
                batch.pulling.push((host, since, error));
                continue;
            }
            Some((_, PullProgress::Done)) | None => {}
        }
        if let Some(old) = old.filter(|_| update.config.order == UpdateOrder::StopFirst) {
            guard.count(old);
        }
        if !has_begun {
            capacity = capacity.saturating_sub(1);
            if !idle {
                unproven = unproven.saturating_sub(1);
                update.replacing.insert(tasks.slot);
            }
        }
        batch.chosen.push(Chosen { tasks, needs_place });
    }
    Ok(batch)
}

/// Returns the slots that lack their new task. Those that the last unfinished update has reached come first, so that a
/// later change is tried in the same slots and costs no more of the version that works.
fn in_turn<'a>(service: &Service, slots: &'a [SlotTasks], update: &Update) -> Vec<&'a SlotTasks> {
    let mut due = Vec::from_iter(slots.iter().filter(|it| it.current.is_none()));
    let Some(working) = previous_template(service) else {
        return due;
    };
    let on_trial = |slot: &SlotTasks| {
        let templates = slot.old.iter().map(|task| task.template);
        templates.filter(|template| *template != working).max()
    };
    due.sort_by_key(|slot| Reverse(on_trial(slot)));

    // If such a slot has to wait, another one must not take its place in a canary, or get an image that has failed.
    let is_canary = update.canary_of().is_some();
    if (is_canary || update_condition(service).needs_request)
        && due.first().is_some_and(|slot| on_trial(slot).is_some())
    {
        due.retain(|slot| {
            on_trial(slot).is_some()
                || update.replacing.contains(&slot.slot)
                || !is_canary && slot.idle()
        });
    }
    due
}

/// Applies the progress deadline to the pulls that a batch waits for, and shows the error of one that is being repeated.
///
/// # Errors
/// Fails with the reason why the update cannot go on.
pub(super) fn watch_pulls(
    draft: &mut Draft<'_>,
    service: &Service,
    batch: &Batch<'_>,
    update: &mut Update,
) -> Result<(), String> {
    let mut message = None;
    for (host, since, error) in &batch.pulling {
        let error = error.as_ref().map(|it| format!(": {it}"));
        if let Some(deadline) = update.config.progress_deadline {
            if since.after(deadline) <= draft.now {
                return Err(format!(
                    "{host} does not have the image after {deadline:?}{}",
                    error.unwrap_or_default()
                ));
            }
            draft.wake(since.after(deadline));
        }
        message = message.or(error.map(|error| format!("{WAITING_FOR_IMAGE} on {host}{error}")));
    }
    let mut condition = update_condition(service);
    // The message of a rollback holds its cause.
    if update.state == UpdateState::Updating && (message.is_some() || condition.waits_for_image) {
        condition.waits_for_image = message.is_some();
        draft.update_conditions.insert(service.id, condition);
        update.message = message.unwrap_or_else(|| "update in progress".to_owned());
    }
    Ok(())
}

/// Stops each old task whose replacement needs nothing else to start: it is prepared, or lacks the old task's place.
pub(super) fn stop_old_tasks(
    draft: &mut Draft<'_>,
    service: &Service,
    slots: &[SlotTasks],
    update: &Update,
) {
    let mut guard = draft.guard();
    let starts_first = update.config.order == UpdateOrder::StartFirst;
    let begun = slots.iter().filter(|it| {
        let new = it.current.as_ref();
        update.replacing.contains(&it.slot)
            && new.is_some_and(|new| new.desired <= TaskState::Running)
    });
    let due: Vec<TaskId> = begun
        .filter_map(SlotTasks::running)
        .filter(|old| starts_first || service.moving.contains(&old.id))
        .filter(|old| guard.grant(old, Purpose::Update))
        .map(|old| old.id)
        .collect();
    for task in due {
        draft.replace(task, update.to);
    }
}
