//! Rolling updates: replaces the tasks of a service with those of a new spec, a few at a time. Pure.
//!
//! All progress is stored in the service's update and in its tasks, so a new leader resumes at exactly the same point.
//! With stop-first, the new task is prepared and held until the old one has stopped; with start-first, it runs
//! alongside the old one. A task lost with its node is not a failure of the update, and its slot gets the spec that it
//! had.

mod adopt;
mod batch;
mod canary;
mod condition;
mod conflicts;
pub(super) mod conversion;
mod create;
mod failure;
mod fallback;
mod first_batch;
mod inherit;
mod job_state;
mod pre_update_job;
mod prepare;
pub(super) mod regression;
mod revise;
mod revoked;
mod rollback_target;
pub(super) mod rotation;
mod start_order;
mod tolerance;
pub(crate) mod version;

use std::collections::BTreeMap;
use std::sync::Arc;

use skep_proto::ids::ServiceId;
use skep_proto::service::{Service, Update, UpdateCondition, UpdateState};
use skep_proto::spec::UpdateOrder;
use skep_proto::task::{Slot, Task, TaskState, TaskStatus};
use skep_proto::time::ClusterTime;

use super::claim::{Claim, claim};
use super::draft::Draft;
use super::routes::trial::Trial;
use super::slot_template::parallelism;
use super::{attempt, restart_policy, scale_down};
use crate::state::{Change, State};

pub(super) use adopt::adopt;
pub use canary::{CanaryError, aborted, promoted, with_canary};
pub(crate) use condition::condition_after;
pub(crate) use create::new_service;
pub(super) use failure::has_unnoticed_failure;
pub(super) use fallback::{delays_drain, withdraw_unprepared};
pub use pre_update_job::{BeforeError, job_before, run_again, stuck, waits_again, waits_for};

pub(crate) use revise::resumed_in;
pub use revise::{
    Author, first_revision, paused, resumed, reverted, revised, rolled_back, stop_failed_tasks,
};
pub use revoked::revoked;
pub use rollback_target::{RollbackError, earlier};

pub(super) use tolerance::too_many;

/// The tasks of a slot that are desired to run.
struct SlotTasks {
    slot: Slot,
    /// The task of the current template.
    current: Option<Arc<Task>>,
    /// The tasks of other templates.
    old: Vec<Arc<Task>>,
    /// A task of another template was lost with its node, and goes on if that was only paused.
    may_return: bool,
}

impl SlotTasks {
    fn running(&self) -> Option<&Arc<Task>> {
        let runs = |task: &&Arc<Task>| task.status.state == TaskState::Running;
        self.old.iter().find(runs)
    }

    /// Whether no old task is running or about to run, so that replacing them costs no availability.
    fn idle(&self) -> bool {
        !self.may_return
            && self.old.iter().all(|task| {
                let status = &task.status;
                let placeless = task.node.is_none() && !status.error.is_empty();
                let tries_again = task.start_at.is_some() && status.state < TaskState::Running;
                status.state.ended() || placeless || tries_again
            })
    }
}

pub(super) fn advance_all(draft: &mut Draft<'_>) {
    start_order::stop_superfluous(draft);
    let updating: Vec<ServiceId> = draft.state.updating().map(|service| service.id).collect();
    for id in updating {
        if draft.full() {
            return;
        }
        let Some(service) = draft.state.service(id).cloned() else {
            continue;
        };
        let reversal = advance(draft, &service);
        // After a failure, so that the slot of a new task that was being prepared is left to its old task.
        scale_down::end_moves_of(draft, id);
        if reversal == Reversal::Back
            && let Some(service) = draft.state.service(id).cloned()
        {
            advance(draft, &service);
        }
    }
    start_order::start(draft);
}

/// Whether an update changed direction.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Reversal {
    No,
    /// It failed and is now rolling back.
    Back,
}

fn advance(draft: &mut Draft<'_>, service: &Service) -> Reversal {
    let Some(before) = service.updating() else {
        return Reversal::No;
    };
    let mut update = before.clone();
    if let Some(turned) = pre_update_job::holds(draft, service, &mut update) {
        return turned;
    }
    let slots = slots_of(&draft.state, service);
    if update.canary_of().is_none() && adopt_all(draft, service, &slots) {
        // A report of the worker may overtake that change, so the update goes on once it is committed.
        return Reversal::No;
    }
    if regression::place_again(draft, service, &slots) {
        return Reversal::No;
    }
    drop_removed_slots(&mut update, &slots);
    let found = failure::note(draft, service, &slots, &mut update);
    let errors = draft.too_many_errors(service);
    if errors.is_some() {
        failure::note_error_rate(&slots, &mut update);
    }
    if (tolerance::too_many(&update) || errors.is_some())
        && let Some(turned) =
            failure::stop(draft, service, &mut update, errors.or(found).as_deref())
    {
        return turned;
    }
    release(draft, service, &slots, &mut update);
    let capacity = canary::remaining_slots(&draft.state, service, &update);
    let unproven = first_batch::remaining_slots(draft, service, &slots, &update);
    let replacing = update.replacing.clone();
    let batch = batch::choose(draft, service, &slots, &mut update, (capacity, unproven));
    let batch =
        batch.and_then(|it| batch::watch_pulls(draft, service, &it, &mut update).map(|()| it));
    let (chosen, waits) = match batch {
        Ok(batch) => (
            batch.chosen,
            batch.awaits_restart || !batch.pulling.is_empty(),
        ),
        Err(reason) => {
            update.replacing = replacing;
            return failure::stop_now(draft, service, &mut update, &reason);
        }
    };
    let nowhere = slots.is_empty() && has_tasks(&draft.state, service);
    if !chosen.is_empty() {
        resume_canary(&mut update);
    } else if !(nowhere || waits) && finished(draft, service, &slots, &update) {
        match update.canary_of() {
            Some(_) => canary::hold(&draft.state, service, &mut update),
            None => complete(draft, service, &mut update),
        }
    }
    if update != *before {
        draft.change(Change::Progressed {
            service: service.id,
            version: service.version,
            update: Arc::new(update.clone()),
        });
    }
    let kept = prepare::keep_old_tasks(draft, service, &update, &chosen);
    for it in chosen {
        if draft.full() {
            return Reversal::No;
        }
        let is_kept = kept.contains(&it.tasks.slot);
        replace(draft, service, &update, it.tasks, is_kept);
    }
    batch::stop_old_tasks(draft, service, &slots, &update);
    Reversal::No
}

/// Keeps the tasks that need no new container; says whether there were any.
fn adopt_all(draft: &mut Draft<'_>, service: &Service, slots: &[SlotTasks]) -> bool {
    let mut any = false;
    for slot_tasks in slots.iter().filter(|it| it.current.is_none()) {
        if let [only] = slot_tasks.old.as_slice() {
            if any && draft.full() {
                break;
            }
            any |= adopt(draft, service, only);
        }
    }
    any
}

/// Returns the service's desired slots, in ascending order, with their tasks that are desired to run. A slot on a
/// paused, drained or down node is skipped, and gets the new spec when the node is available again.
fn slots_of(state: &State, service: &Service) -> Vec<SlotTasks> {
    let mut slots: BTreeMap<Slot, SlotTasks> = BTreeMap::new();
    for task in state.tasks_of(service.id) {
        if task.desired > TaskState::Running || claim(state, service, task.slot) != Claim::Fill {
            continue;
        }
        let slot_tasks = slots.entry(task.slot).or_insert_with(|| SlotTasks {
            slot: task.slot,
            current: None,
            old: Vec::new(),
            may_return: false,
        });
        if task.template == service.template && slot_tasks.current.is_none() {
            slot_tasks.current = Some(task.clone());
        } else {
            slot_tasks.old.push(task.clone());
        }
    }
    for it in slots.values_mut().filter(|it| it.current.is_none()) {
        it.current = attempt::interrupted_beside(state, service, it.slot).cloned();
        it.may_return = state.down_nodes().next().is_some()
            && state
                .tasks_in(service.id, it.slot)
                .any(|task| task.template != service.template && state.can_return(task));
    }
    slots.into_values().collect()
}

/// Whether the service has tasks that are desired to run. If none of their nodes is available, the new spec is untested
/// and the update waits.
fn has_tasks(state: &State, service: &Service) -> bool {
    let mut tasks = state.tasks_of(service.id);
    tasks.any(|task| task.desired <= TaskState::Running)
}

fn drop_removed_slots(update: &mut Update, slots: &[SlotTasks]) {
    let there = |slot: &Slot| {
        slots
            .binary_search_by_key(slot, |slot_tasks| slot_tasks.slot)
            .is_ok()
    };
    update.replacing.retain(there);
    update.failed.retain(there);
}

/// Frees a slot's share of the parallelism once the update delay has passed since its new task started running or
/// terminated.
fn release(draft: &mut Draft<'_>, service: &Service, slots: &[SlotTasks], update: &mut Update) {
    let delay = update.config.delay;
    for slot_tasks in slots {
        if !update.replacing.contains(&slot_tasks.slot) {
            continue;
        }
        let (state, current) = (&draft.state, slot_tasks.current.as_ref());
        let over = update.failed.contains(&slot_tasks.slot)
            || current.is_some_and(|task| attempt::has_done_its_work(state, service, task));
        let over = over.then(|| failure::first_end(state, service, slot_tasks.slot));
        let reached =
            current.filter(|task| start_order::can_take_over(draft, service, update, task));
        let running = reached.and_then(|task| state.times(task.id).running);
        let ended = current.and_then(|task| {
            let stays =
                task.status.state.ended() && !restart_policy::tries_again(state, service, task);
            state.times(task.id).ended.filter(|_| stays)
        });
        let Some(at) = over.or(ended).or(running) else {
            continue;
        };
        let until = at.after(delay);
        if until <= draft.now {
            update.replacing.remove(&slot_tasks.slot);
        } else {
            draft.wake(until);
        }
    }
}

/// Whether the parallelism and the canary let the update begin with one more slot.
pub(super) fn takes_another_slot(state: &State, service: &Service, update: &Update) -> bool {
    update.replacing.len() < parallelism(update)
        && canary::remaining_slots(state, service, update) > 0
}

/// Creates the new task of a slot. If `is_kept`, the old one runs until the new one is ready.
fn replace(
    draft: &mut Draft<'_>,
    service: &Service,
    update: &Update,
    slot_tasks: &SlotTasks,
    is_kept: bool,
) {
    let first = update.config.order == UpdateOrder::StartFirst;
    let beside = first && slot_tasks.running().is_some();
    let kept = slot_tasks.running().filter(|_| is_kept).map(|it| it.id);
    for task in slot_tasks
        .old
        .iter()
        .filter(|it| !beside && Some(it.id) != kept)
    {
        draft.replace(task.id, update.to);
    }
    let task = Task {
        id: draft.ids.task(),
        version: 0,
        service: service.id,
        template: service.template,
        slot: slot_tasks.slot,
        node: None,
        desired: if beside {
            TaskState::Running
        } else {
            TaskState::Ready
        },
        status: TaskStatus::of(TaskState::New, draft.wall),
        created: draft.now,
        start_at: None,
        lease_end: None,
        condition: None,
        attachments: Vec::new(),
    };
    draft.change(Change::PutTask(Arc::new(task)));
}

/// Whether all tasks, or all canary tasks, have the new spec and have been monitored for long enough.
fn finished(
    draft: &mut Draft<'_>,
    service: &Service,
    slots: &[SlotTasks],
    update: &Update,
) -> bool {
    let all = update.canary_of().is_none();
    let lacks = all && slots.iter().any(|it| it.current.is_none());
    if !update.replacing.is_empty() || lacks {
        return false;
    }
    let mut until = ClusterTime::ZERO;
    for slot_tasks in slots {
        let Some(task) = &slot_tasks.current else {
            continue;
        };
        // A restart is not watched again when the attempt before it has passed.
        let passed = attempt::previous(&draft.state, task).is_some_and(|before| {
            attempt::monitored_time(&draft.state, before)
                .is_some_and(|time| time >= tolerance::watched_for(update))
                || attempt::succeeded(&draft.state, service, before)
        });
        let done = passed || task.status.state.ended() || update.failed.contains(&slot_tasks.slot);
        match draft.monitor_start(service, task) {
            _ if done => {}
            _ if draft.route_trial(service, task) != Trial::Passed => return false,
            Some(at) => {
                let end = at.after(update.config.monitor);
                if draft.state.is_unconfirmed_at(task, end) || !draft.confirms(task, end) {
                    return false;
                }
                until = until.max(end);
            }
            None => return false,
        }
    }
    if until > draft.now {
        draft.wake(until);
    }
    until <= draft.now
}

fn complete(draft: &mut Draft<'_>, service: &Service, update: &mut Update) {
    if draft.leaves_requests_waiting(service) {
        let condition = UpdateCondition {
            revision: service.revision,
            has_unserved_requests: true,
            ..UpdateCondition::default()
        };
        draft.update_conditions.insert(service.id, condition);
    }

    let (state, what) = match update.state {
        UpdateState::RollbackStarted => (UpdateState::RollbackCompleted, "rollback completed"),
        _ => (UpdateState::Completed, "update completed"),
    };
    update.state = state;
    update.ended = Some(draft.wall);
    update.message = match update.failed.len() {
        0 => what.to_owned(),
        1 => format!("{what}; 1 new task failed"),
        more => format!("{what}; {more} new tasks failed"),
    };
}

/// Resumes a holding canary that has something new to prove: it starts on another slot, or has another port.
fn resume_canary(update: &mut Update) {
    if update.state == UpdateState::Canary {
        update.state = UpdateState::Updating;
        "update in progress".clone_into(&mut update.message);
    }
}
