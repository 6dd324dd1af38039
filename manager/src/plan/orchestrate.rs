//! Reconciles the slots of each service, and keeps one task desired to run in each slot. Pure.

use std::collections::BTreeSet;
use std::sync::Arc;

use skep_proto::ids::{ServiceId, TaskId};
use skep_proto::service::{Service, Update};
use skep_proto::spec::{Mode, UpdateOrder};
use skep_proto::task::{Slot, Task, TaskState};

use super::claim::{Claim, all_slots, claim};
use super::draft::{Draft, Slots};
use super::routes::trial;
use super::stop::{self, Purpose};
use super::task_edits::{empty, end, put_from, put_new, start_new_task};
use super::{MAX_PASS_OBJECTS, attempt, cron, job, scale_down, slot_template, update};
use crate::state::State;

pub(super) fn fill_slots(draft: &mut Draft<'_>) {
    let mut services = draft.services();
    for id in scale_down::waiting_services(&draft.state) {
        services
            .entry(id)
            .or_insert_with(|| Slots::These(BTreeSet::new()));
    }
    for (id, slot) in trial::handovers(&draft.state).chain(timed_handovers(&draft.state)) {
        let slots = services
            .entry(id)
            .or_insert_with(|| Slots::These(BTreeSet::new()));
        if let Slots::These(slots) = slots {
            slots.insert(slot);
        }
    }
    for (id, slots) in services {
        let Some(service) = draft.state.service(id).cloned() else {
            continue;
        };
        if service.spec.is_scheduled() && service.removed.is_none() {
            cron::advance(draft, &service);
            continue;
        }
        let job = matches!(service.spec.mode, Mode::ReplicatedJob { .. });
        if job && service.removed.is_none() {
            job::advance(draft, &service);
            continue;
        }
        let slots: Vec<Slot> = match slots {
            Slots::These(slots) => slots.into_iter().collect(),
            Slots::All => match service.spec.mode {
                Mode::Replicated { replicas } if !draft.everywhere() => {
                    open_slots(&draft.state, &service, replicas)
                }
                // The full pass is the test oracle, so it uses no index.
                _ => all_slots(&draft.state, &service),
            },
        };
        let mut surplus = BTreeSet::new();
        for slot in slots {
            if draft.full() {
                return;
            }
            match claim(&draft.state, &service, slot) {
                Claim::Fill => fill(draft, &service, slot),
                Claim::Keep => {}
                Claim::Empty => drop(surplus.insert(slot)),
            }
        }
        if let Some(replicas) = service.spec.mode.replicas() {
            // A slot that was spared goes after a change in another.
            let first = Slot::Replica(replicas.saturating_add(1));
            surplus.extend(draft.state.slots_from(id, first));
        }
        for slot in scale_down::slots_to_empty(draft, id, surplus) {
            if draft.full() {
                return;
            }
            empty(draft, id, slot);
        }
    }
}

/// Returns the slots of a replicated service that need work, in ascending order: those with no task, with several, or
/// with one that is being displaced, and surplus slots. Empty slots are limited to what one pass can fill.
fn open_slots(state: &State, service: &Service, replicas: u32) -> Vec<Slot> {
    let wanted = if service.removed.is_some() {
        0
    } else {
        replicas
    };
    let mut filled = state.filled(service.id).peekable();
    let lacking = (1..=wanted)
        .map(Slot::Replica)
        .filter(|slot| filled.next_if_eq(slot).is_none());
    let mut slots: Vec<Slot> = lacking.take(MAX_PASS_OBJECTS.saturating_add(1)).collect();
    slots.extend(state.doubled(service.id));
    slots.extend(state.giving_way(service.id));
    let first = Slot::Replica(wanted.saturating_add(1));
    slots.extend(state.slots_from(service.id, first));
    slots.sort_unstable();
    slots.dedup();
    slots
}

/// Returns the slots in which time alone may let a task take over.
fn timed_handovers(state: &State) -> impl Iterator<Item = (ServiceId, Slot)> {
    state.all_doubled().filter(|(id, slot)| {
        state.service(*id).is_some_and(|service| {
            state
                .tasks_in(*id, *slot)
                .any(|task| state.is_draining(task) || state.port_wait(service, task).is_some())
        })
    })
}

fn fill(draft: &mut Draft<'_>, service: &Service, slot: Slot) {
    match service.spec.mode {
        Mode::GlobalJob => end_older(draft, service, slot),
        Mode::Global if service.unfinished().is_none() => catch_up(draft, service, slot),
        _ => {}
    }
    keep_working_version(draft, service, slot);

    let to_run = |task: &&Arc<Task>| task.desired <= TaskState::Running;
    let tasks = draft.state.tasks_in(service.id, slot).filter(to_run);
    let (mut leaving, steady): (Vec<Arc<Task>>, Vec<Arc<Task>>) =
        tasks.cloned().partition(|task| draft.state.gives_way(task));
    for task in steady.iter().filter(|_| !leaving.is_empty()) {
        draft.watch_ports(service, task);
    }
    if steady.is_empty() {
        if !leaving.iter().any(|it| stop::stops_first(&draft.state, it)) {
            start_new_task(draft, service, slot);
        }
    } else if steady.iter().any(|task| {
        task.status.state == TaskState::Running && draft.route_trial(service, task).is_reached()
    }) {
        leaving.retain(|old| {
            !steady
                .iter()
                .all(|new| draft.is_still_needed(service, old, new))
        });
        let is_proven = !leaving.iter().any(|old| draft.state.is_draining(old))
            || steady
                .iter()
                .any(|new| has_proved_itself(draft, service, new));
        let mut guard = draft.guard();
        leaving.retain(|task| {
            (is_proven || !(draft.state.is_draining(task) && guard.is_healthy(task)))
                && guard.check(task, Purpose::Handover).is_ok()
        });
        for task in leaving {
            draft.replace(task.id, slot_template::target_revision(service));
        }
    }
}

/// Whether a task has outlasted the monitor time. A drain waits for that, because it cannot be rolled back.
fn has_proved_itself(draft: &mut Draft<'_>, service: &Service, task: &Task) -> bool {
    attempt::stable_at(&draft.state, service, task).is_some_and(|at| {
        if at > draft.now {
            draft.wake(at);
            return false;
        }
        draft.confirms(task, at)
    })
}

/// Where a paused update has left a new task beside an old one, only the old one is known to serve. If that has to go,
/// a task of its own version replaces both.
fn keep_working_version(draft: &mut Draft<'_>, service: &Service, slot: Slot) {
    let starts_first = |update: &Update| update.config.order == UpdateOrder::StartFirst;
    if !service.unfinished().is_some_and(starts_first) {
        return;
    }

    let state = &draft.state;
    let is_unproven = |task: &&Arc<Task>| slot_template::is_on_hold(state, service, task);
    let Some(new) = state.tasks_in(service.id, slot).find(is_unproven) else {
        return;
    };
    let others = state.tasks_in(service.id, slot);
    let old = Vec::from_iter(others.filter(|task| task.template != service.template));
    let is_wanted = |task: &Task| task.desired <= TaskState::Running;
    let has_to_go = |task: &Task| {
        let times = state.times(task.id);
        let is_lost = times.lost && !times.drained && !task.status.state.ended();
        is_lost || is_wanted(task) && (task.status.state.ended() || state.gives_way(task))
    };
    let stays = old.iter().any(|task| is_wanted(task) && !has_to_go(task));
    // One that was lost before the new task existed has never been its neighbour.
    let leaving = old.iter().find(|task| {
        has_to_go(task)
            && state
                .times(task.id)
                .stopping
                .is_none_or(|at| at > new.created)
    });
    let Some(leaving) =
        leaving.filter(|task| !stays && service.templates.contains_key(&task.template))
    else {
        return;
    };

    let (new, leaving) = (new.id, Arc::clone(leaving));
    end(draft, new);
    if leaving.status.state.ended() {
        end(draft, leaving.id);
    }
    put_from(
        draft,
        service,
        leaving.template,
        slot,
        (TaskState::Running, None),
    );
}

/// Updates the task of a node that was unavailable during the service's update. The new task is prepared and held until
/// the old one has stopped. An old task that the update kept because its replacement failed stays.
fn catch_up(draft: &mut Draft<'_>, service: &Service, slot: Slot) {
    let failed = |update: &Update| update.failed.contains(&slot);
    if service.update.as_ref().is_some_and(failed) {
        return;
    }
    let to_run = |task: &&Arc<Task>| task.desired <= TaskState::Running;
    let tasks = draft.state.tasks_in(service.id, slot).filter(to_run);
    let tasks: Vec<Arc<Task>> = tasks.cloned().collect();
    let stale = |task: &Arc<Task>| task.template != service.template;
    if tasks.is_empty() || !tasks.iter().all(stale) {
        return;
    }
    if let [only] = tasks.as_slice()
        && update::adopt(draft, service, only)
    {
        return;
    }
    for task in &tasks {
        end(draft, task.id);
    }
    put_new(draft, service, slot, (TaskState::Ready, None));
}

/// Stops the tasks of a job that are not of its newest spec.
fn end_older(draft: &mut Draft<'_>, service: &Service, slot: Slot) {
    let older = draft
        .state
        .tasks_in(service.id, slot)
        .filter(|task| task.desired <= TaskState::Running && task.template != service.template);
    let older: Vec<TaskId> = older.map(|task| task.id).collect();
    for task in older {
        end(draft, task);
    }
}
