//! Decides which of several tasks in a slot stays, and when a held task may start. Pure.

use std::cmp::Reverse;
use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use skep_proto::ids::TaskId;
use skep_proto::node::NodeState;
use skep_proto::service::{Service, Update};
use skep_proto::spec::UpdateOrder;
use skep_proto::task::{Slot, Task, TaskState};
use skep_proto::time::ClusterTime;

use crate::plan::draft::{Draft, SlotFilter};
use crate::plan::routes::trial::Trial;
use crate::plan::slot_template::{is_done, is_on_hold, target_revision, template_before};
use crate::plan::stop::{self, Purpose};
use crate::plan::{fence, stateful};
use crate::state::{Change, State};

/// Without a health check, a program with a wrong flag or a missing file is reported as running before it exits.
const FIRST_START: Duration = Duration::from_secs(1);
/// Peers probe a node from its first backend on, and report a failure with their next heartbeat.
const FIRST_PROBE: Duration = Duration::from_millis(2500);

/// In a slot with two tasks desired to run, stops the old one once the new one runs. A task that was started and is no
/// longer wanted is stopped immediately.
pub(super) fn stop_superfluous(draft: &mut Draft<'_>) {
    let mut slots = draft.slots(SlotFilter::Several);
    let mut unproven = BTreeSet::new();
    // Neither a heartbeat nor the report of a proxy marks a slot.
    for service in Vec::from_iter(draft.state.updating().cloned()) {
        slots.extend(
            draft
                .state
                .doubled(service.id)
                .map(|slot| (service.id, slot)),
        );
        if may_exit_at_once(draft, &service) {
            unproven.insert(service.id);
        }
    }
    for (id, slot) in slots {
        let Some(service) = draft.state.service(id).cloned() else {
            continue;
        };
        if service.spec.mode.is_job() {
            continue;
        }
        let done = draft
            .state
            .tasks_in(id, slot)
            .any(|it| is_done(&draft.state, &service, it));
        for task in superfluous(&draft.state, &service, slot) {
            if task.status.state == TaskState::Running && !done {
                if !unproven.contains(&id)
                    && !awaits_proxies(draft, &service, slot)
                    && draft.guard().check(&task, Purpose::Handover).is_ok()
                {
                    draft.replace(task.id, target_revision(&service));
                }
            } else {
                draft.change(Change::SetDesired {
                    task: task.id,
                    desired: TaskState::Shutdown,
                });
            }
        }
    }
}

/// Whether a start-first update has running tasks, and none has outlasted [`FIRST_START`] or a shorter monitor time.
fn may_exit_at_once(draft: &mut Draft<'_>, service: &Service) -> bool {
    let Some(update) = service.updating().filter(|update| {
        update.config.order == UpdateOrder::StartFirst && !update.state.rolls_back()
    }) else {
        return false;
    };
    let state = &draft.state;
    let oldest = state
        .tasks_of(service.id)
        .filter(|task| {
            task.template == service.template
                && task.desired == TaskState::Running
                && task.status.state == TaskState::Running
        })
        .filter_map(|task| Some((state.times(task.id).running?, task.clone())))
        .min_by_key(|(since, _)| *since);
    oldest.is_some_and(|(since, task)| {
        let time = if is_first_backend(&draft.state, &task, since) {
            FIRST_PROBE
        } else {
            FIRST_START
        };
        !draft.confirms(&task, since.after(time.min(update.config.monitor)))
    })
}

/// Whether no peer has probed the node of a task before that ran.
fn is_first_backend(state: &State, task: &Task, since: ClusterTime) -> bool {
    let was_probed = |other: &Arc<Task>| {
        !other.attachments.is_empty()
            && state
                .times(other.id)
                .running
                .is_some_and(|at| at.after(FIRST_PROBE) <= since)
    };
    !task.attachments.is_empty()
        && task
            .node
            .is_some_and(|node| !state.tasks_on(node).any(was_probed))
}

/// Whether the new task of a slot runs, but is not known to serve the requests of its routes.
fn awaits_proxies(draft: &Draft<'_>, service: &Service, slot: Slot) -> bool {
    let tasks = draft.state.tasks_in(service.id, slot);
    tasks
        .filter(|task| task.template == service.template && task.desired <= TaskState::Running)
        .any(|task| match service.updating() {
            Some(update) => !can_take_over(draft, service, update, task),
            None => is_on_hold(&draft.state, service, task),
        })
}

/// Whether the proxies let a new task take its slot. Beside an old task, it must also have passed its error rate.
pub(super) fn can_take_over(
    draft: &Draft<'_>,
    service: &Service,
    update: &Update,
    task: &Task,
) -> bool {
    let trial = draft.route_trial(service, task);
    match update.config.order {
        UpdateOrder::StartFirst => trial == Trial::Passed,
        UpdateOrder::StopFirst => trial.is_reached(),
    }
}

fn superfluous(state: &State, service: &Service, slot: Slot) -> Vec<Arc<Task>> {
    // A task displaced by a drain stops when its replacement runs; that is decided elsewhere.
    let to_run = |task: &&Arc<Task>| task.desired <= TaskState::Running && !state.gives_way(task);
    let mut all: Vec<&Arc<Task>> = state.tasks_in(service.id, slot).filter(to_run).collect();
    // A rollback may return to the version of a task that gives way. Its replacement must have that version too.
    let is_wanted_version = |task: &Arc<Task>| {
        task.desired <= TaskState::Running
            && task.template == service.template
            && state.gives_way(task)
    };
    if template_before(service).is_none() && state.tasks_in(service.id, slot).any(is_wanted_version)
    {
        let stale = all.iter().filter(|it| it.template != service.template);
        let stale: Vec<_> = stale
            .filter(|it| it.status.state != TaskState::Running)
            .map(|it| Arc::clone(it))
            .collect();
        if !stale.is_empty() {
            return stale;
        }
    }
    if all.len() < 2 {
        return Vec::new();
    }
    // Best first: not terminated, then furthest along, then oldest.
    all.sort_by_key(|task| {
        let ended = task.status.state.ended();
        (ended, Reverse(task.status.state), task.created, task.id)
    });
    let of_template = |task: &&&Arc<Task>| task.template == service.template;
    let current = all.iter().find(of_template).copied();
    let old = all.iter().find(|task| !of_template(task)).copied();
    let runs = current.is_some_and(|task| {
        task.status.state == TaskState::Running || is_done(state, service, task)
    });
    let old = old.filter(|task| !(runs || current.is_some() && task.status.state.ended()));
    let stays = [current, old].into_iter().flatten();
    let stays: Vec<TaskId> = stays.map(|task| task.id).collect();
    let goes = all.into_iter().filter(|task| !stays.contains(&task.id));
    goes.cloned().collect()
}

/// Starts each held task once no other task of its slot runs on a node that is not down.
pub(super) fn start(draft: &mut Draft<'_>) {
    let held: Vec<Arc<Task>> = draft.state.held().cloned().collect();
    for task in held {
        if draft.full() {
            return;
        }
        let others = draft.state.tasks_in(task.service, task.slot);
        let others = others.filter(|other| other.id != task.id);
        let awaited =
            others.filter_map(|other| stateful::may_run_until(&draft.state, other, draft.now));
        if let Some(until) = awaited.max().filter(|until| *until > draft.now) {
            draft.wake(until);
        } else if alone(draft, &task) {
            draft.change(Change::SetDesired {
                task: task.id,
                desired: TaskState::Running,
            });
        }
    }
}

/// Whether no other task of the slot may hold a lease, or runs on a node that is not down. With start-first, a task that has not been told
/// to stop does not block: it started running just as it was about to be replaced, and stops after this one starts.
fn alone(draft: &Draft<'_>, task: &Task) -> bool {
    let state = &draft.state;
    let starts_first = state.service(task.service).is_some_and(|service| {
        let update = service.updating();
        update.is_some_and(|update| update.config.order == UpdateOrder::StartFirst)
    });
    let mut others = state
        .tasks_in(task.service, task.slot)
        .filter(|other| other.id != task.id && !other.status.state.ended());
    others.all(|other| {
        let node = other.node.and_then(|id| state.node(id));
        let beside = starts_first && other.desired == TaskState::Running;
        let leased = other.node.is_some()
            && (fence::is_fenced(state, other) || fence::holds_back(state, other).is_some());
        // It stops only once this one runs.
        let waits = other.desired == TaskState::Running
            && state.gives_way(other)
            && !stop::stops_first(state, other)
            && state
                .service(task.service)
                .is_some_and(|it| !it.moving.contains(&other.id));
        // Its node may not know it, and would then never report its end.
        let is_withdrawn = other.desired == TaskState::Remove
            && draft.is_refused(other)
            && !stop::stops_first(state, other);
        beside
            || !leased && (waits || is_withdrawn)
            || !leased && node.is_none_or(|node| node.status.state == NodeState::Down)
    })
}

/// Keeps the previous template for new slots, even if no task uses it any more.
pub(super) fn keep_before(service: &mut Service) {
    let holds_back = service.unfinished().filter(|it| it.holds_back());
    let Some(from) = holds_back.map(|update| update.from) else {
        return;
    };
    if template_before(service).is_none()
        && let Some(before) = service.kept(from)
    {
        let before = Arc::new(before.spec.task.clone());
        service.templates.entry(from).or_insert(before);
    }
}
