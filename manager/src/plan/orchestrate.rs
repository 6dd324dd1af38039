//! Reconciles the slots of each service, and keeps one task desired to run in each slot. Pure.

use std::collections::BTreeSet;
use std::sync::Arc;

use skep_proto::ids::{NodeId, ServiceId, TaskId};
use skep_proto::node::{Availability, NodeState};
use skep_proto::service::{Service, Update};
use skep_proto::spec::{Mode, UpdateOrder};
use skep_proto::task::{Slot, Task, TaskState, TaskStatus};
use skep_proto::time::ClusterTime;

use super::data;
use super::draft::{Draft, Slots};
use super::routes::trial;
use super::stop::{self, Purpose};
use super::{MAX_PASS_OBJECTS, attempt, cron, filter, job, scale_down, update};
use crate::state::owners::Owner;
use crate::state::{Change, State};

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

/// The desired state of a slot.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Claim {
    /// One task that is desired to run, or has run to completion.
    Fill,
    /// Existing tasks stay and no new ones are created: the slot's node is paused, drained or not up, or its
    /// scheduled job has no run in it.
    Keep,
    /// No tasks.
    Empty,
}

/// Returns the desired state of a slot of the service.
pub(super) fn claim(state: &State, service: &Service, slot: Slot) -> Claim {
    if service.spec.is_scheduled() && service.removed.is_none() {
        return match (state.run_in(service.id, slot), slot) {
            (_, Slot::Node(node)) if state.node(node).is_none() => Claim::Empty,
            (None, _) => Claim::Keep,
            (Some(_), Slot::Replica(_)) => Claim::Fill,
            (Some(_), Slot::Node(node)) => claim_on(state, service, node),
        };
    }
    let (Mode::Replicated { replicas: wanted } | Mode::ReplicatedJob { total: wanted, .. }) =
        service.spec.mode
    else {
        return match slot {
            Slot::Node(node) if service.removed.is_none() => claim_on(state, service, node),
            _ => Claim::Empty,
        };
    };
    match slot {
        Slot::Replica(number) if service.removed.is_none() && (1..=wanted).contains(&number) => {
            Claim::Fill
        }
        _ => Claim::Empty,
    }
}

/// A global service has a slot on every node that meets the constraints and platform of its newest spec. Resources and
/// ports are ignored here: a task that lacks them stays pending with that reason.
fn claim_on(state: &State, service: &Service, id: NodeId) -> Claim {
    let (Some(node), Some(spec)) = (state.node(id), service.templates.get(&service.template))
    else {
        return Claim::Empty;
    };
    if filter::unsuitable(spec, node).is_some() {
        return Claim::Empty;
    }
    if node.status.state == NodeState::Up && node.spec.availability == Availability::Active {
        Claim::Fill
    } else {
        Claim::Keep
    }
}

/// Returns the desired and the existing slots of the service, in ascending order.
pub(super) fn all_slots(state: &State, service: &Service) -> Vec<Slot> {
    let mut slots: Vec<Slot> = match service.spec.mode {
        _ if service.removed.is_some() => Vec::new(),
        Mode::Replicated { replicas: wanted } | Mode::ReplicatedJob { total: wanted, .. } => {
            (1..=wanted).map(Slot::Replica).collect()
        }
        Mode::Global | Mode::GlobalJob => state.nodes().map(|node| Slot::Node(node.id)).collect(),
    };
    let there = slots.len();
    for task in state.tasks_of(service.id) {
        let known = slots.get(..there).unwrap_or_default();
        if slots.last() != Some(&task.slot) && known.binary_search(&task.slot).is_err() {
            slots.push(task.slot);
        }
    }
    slots.sort_unstable();
    slots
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
            draft.replace(task.id, update::target_revision(service));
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
    let is_unproven = |task: &&Arc<Task>| update::is_on_hold(state, service, task);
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

pub(super) fn end(draft: &mut Draft<'_>, task: TaskId) {
    draft.change(Change::SetDesired {
        task,
        desired: TaskState::Shutdown,
    });
}

pub(super) fn empty(draft: &mut Draft<'_>, service: ServiceId, slot: Slot) {
    let tasks = draft.state.tasks_in(service, slot);
    let tasks: Vec<TaskId> = tasks
        .filter(|task| task.desired < TaskState::Remove)
        .map(|task| task.id)
        .collect();
    for task in tasks {
        draft.change(Change::SetDesired {
            task,
            desired: TaskState::Remove,
        });
    }
}

/// Creates a task. One with `start_at` is a restart of a task that exited by itself.
pub(super) fn create_task(
    draft: &mut Draft<'_>,
    service: &Service,
    slot: Slot,
    start_at: Option<ClusterTime>,
) {
    let waits = start_at.is_some_and(|at| at > draft.now);
    let desired = if waits {
        TaskState::Ready
    } else {
        TaskState::Running
    };
    put_new(draft, service, slot, (desired, start_at));
}

/// A new task. It is held until the one before it in its slot is over where two at once could spoil something: what a
/// job does, or files; and where an update that stops first is at this slot.
///
/// A slot whose task was interrupted and is never restarted stays empty until the service has another spec; says whether
/// there is a new task.
pub(super) fn start_new_task(draft: &mut Draft<'_>, service: &Service, slot: Slot) -> bool {
    if let Some(last) = attempt::interrupted(&draft.state, service, slot) {
        let waits = service
            .unfinished()
            .is_some_and(|it| it.state.paused() || it.holds_back());
        if waits || last.template == service.template {
            return false;
        }
        put_from(
            draft,
            service,
            service.template,
            slot,
            (TaskState::Ready, None),
        );
        return true;
    }
    let job = service.spec.mode.is_job();
    let stops_first =
        |it: &Update| it.config.order == UpdateOrder::StopFirst && it.replacing.contains(&slot);
    let stops = |task: &Task| {
        task.desired > TaskState::Running && service.unfinished().is_some_and(stops_first)
    };
    let in_the_way = {
        let state = &draft.state;
        let mut before = state.tasks_in(service.id, slot);
        before.any(|task| {
            !task.status.state.ended() && (job || stops(task) || data::writes(state, task))
        })
    };
    if in_the_way {
        put_new(draft, service, slot, (TaskState::Ready, None));
    } else {
        create_task(draft, service, slot, None);
    }
    true
}

fn put_new(
    draft: &mut Draft<'_>,
    service: &Service,
    slot: Slot,
    start: (TaskState, Option<ClusterTime>),
) {
    let template = update::template_for(&draft.state, service, slot);
    put_from(draft, service, template, slot, start);
}

fn put_from(
    draft: &mut Draft<'_>,
    service: &Service,
    template: u64,
    slot: Slot,
    (desired, start_at): (TaskState, Option<ClusterTime>),
) {
    // A command that a user has run by hand is never repeated, whatever has ended it.
    if matches!(draft.base.owner(service), Some(Owner::Run(_)))
        && draft.base.tasks_of(service.id).next().is_some()
    {
        return;
    }
    let task = Task {
        id: draft.ids.task(),
        version: 0,
        service: service.id,
        template,
        slot,
        node: None,
        desired,
        status: TaskStatus::of(TaskState::New, draft.wall),
        created: draft.now,
        start_at,
        lease_end: None,
        attachments: Vec::new(),
    };
    draft.change(Change::PutTask(Arc::new(task)));
}
