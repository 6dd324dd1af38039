//! Restarts the old version in a slot whose task ends or is drained while the new version has no node or no image. Pure.
//!
//! An update normally takes such a slot at once. While a registry is down, each exit would then cost a replica.

use std::sync::Arc;
use std::time::Duration;

use skep_proto::ids::TaskId;
use skep_proto::service::{Service, Update};
use skep_proto::task::{Slot, Task, TaskState};
use skep_proto::time::ClusterTime;

use super::prepare;
use crate::plan::claim::{Claim, claim};
use crate::plan::draft::Draft;
use crate::plan::stop::{self, Guard, Refusal};
use crate::plan::{attempt, filter, restart_policy};
use crate::state::{Change, State};

/// A drain waits this long for a new task to be prepared. Then it moves the version that runs.
const DRAIN_TIMEOUT: Duration = Duration::from_secs(10);
/// The same for one that has started, and waits for its health check.
const DRAIN_TIMEOUT_FOR_HEALTH: Duration = Duration::from_secs(120);

/// Removes each new task that cannot start yet and whose predecessor has just exited or lost its node. The slot keeps its
/// turn in the update.
pub(in crate::plan) fn withdraw_unprepared(draft: &mut Draft<'_>) {
    let mut due = Vec::new();
    let mut in_the_way = Vec::new();
    for service in draft.state.updating() {
        let Some(update) = service.updating() else {
            continue;
        };
        let slots = update.replacing.iter();
        due.extend(slots.filter_map(|slot| Some(unprepared(draft, service, update, *slot)?.id)));
        let slots = update.replacing.iter();
        in_the_way.extend(slots.filter_map(|slot| delays_drain(&draft.state, service, *slot)));
    }
    for (task, at) in in_the_way {
        if at > draft.now {
            draft.wake(at);
        } else if !due.contains(&task) {
            due.push(task);
        }
    }
    for task in due {
        draft.change(Change::SetDesired {
            task,
            desired: TaskState::Remove,
        });
    }
}

/// Returns the new task that a drain waits for in a slot, and until when, if the old version could move instead.
pub(in crate::plan) fn delays_drain(
    state: &State,
    service: &Service,
    slot: Slot,
) -> Option<(TaskId, ClusterTime)> {
    let tasks = state.tasks_in(service.id, slot);
    let wanted = tasks.filter(|it| it.desired <= TaskState::Running);
    let (new, old): (Vec<_>, Vec<_>) = wanted.partition(|it| it.template == service.template);
    let ([new], [old]) = (new.as_slice(), old.as_slice()) else {
        return None;
    };
    let spec = service.templates.get(&old.template)?;
    let timeout = match new.status.state {
        TaskState::Starting => DRAIN_TIMEOUT_FOR_HEALTH,
        state if state < TaskState::Ready => DRAIN_TIMEOUT,
        _ => return None,
    };
    let is_due = is_drained(state, old)
        && !stop::stops_first(state, old)
        && claim(state, service, slot) == Claim::Fill
        && state
            .nodes()
            .any(|node| filter::unfit(state, service, spec, node).is_none());
    is_due.then_some((new.id, new.created.after(timeout)))
}

fn is_drained(state: &State, task: &Task) -> bool {
    state.is_draining(task) && state.gives_way(task)
}

/// Whether a drain is moving the old version of a slot, whose wanted tasks of earlier specs are `old`. The update takes
/// the slot after that, or once the move has failed.
pub(super) fn is_being_drained(state: &State, old: &[Arc<Task>]) -> bool {
    let takes_over = |task: &Arc<Task>| {
        !state.gives_way(task)
            && task.start_at.is_none()
            && !task.status.state.ended()
            && (task.node.is_some() || task.status.error.is_empty())
    };
    old.iter().any(|task| is_drained(state, task)) && old.iter().any(takes_over)
}

fn unprepared<'a>(
    draft: &'a Draft<'_>,
    service: &Service,
    update: &Update,
    slot: Slot,
) -> Option<&'a Arc<Task>> {
    let state = &draft.state;
    // This pass may have stopped either of them with its node.
    let tasks = draft.base.tasks_in(service.id, slot);
    let wanted = tasks.filter(|it| it.desired <= TaskState::Running);
    let (new, old): (Vec<_>, Vec<_>) = wanted.partition(|it| it.template == service.template);
    let ([new], [old]) = (new.as_slice(), old.as_slice()) else {
        return None;
    };
    let old = state.task(old.id)?;
    let is_blocked = match new.node.and_then(|id| state.node(id)) {
        Some(node) => prepare::may_lack_image_on(draft, &service.spec.task, node),
        None => !new.status.error.is_empty(),
    };
    let is_due = (old.status.state.ended() || old.desired > TaskState::Running)
        && is_blocked
        && new.status.state < TaskState::Ready
        && new.start_at.is_none()
        && !attempt::runs_once(state, new)
        && claim(state, service, slot) == Claim::Fill
        && is_worth_restarting(draft, service, update, old);
    is_due.then_some(*new)
}

/// Whether the version of `old` worked when it last ran in its slot, and is started again.
fn is_worth_restarting(draft: &Draft<'_>, service: &Service, update: &Update, old: &Task) -> bool {
    let state = &draft.state;
    let tasks = state.tasks_in(service.id, old.slot);
    let tried = tasks.filter(|it| {
        it.template == old.template
            && (it.status.state.ended() || state.times(it.id).running.is_some())
    });
    let has_worked = tried
        .max_by_key(|it| (it.created, it.id))
        .is_some_and(|last| {
            let times = state.times(last.id);
            let ran = times
                .running
                .map(|at| times.ended.unwrap_or(draft.now).since(at));
            ran.is_some_and(|it| it > attempt::monitor(service))
        });
    let is_periodic =
        attempt::has_done_its_work(state, service, old) && !attempt::is_server(service, old);
    has_worked
        && !is_periodic
        && !update.state.rolls_back()
        && prepare::a_failure_stops(update)
        && !attempt::runs_once(state, old)
        && restart_policy::still_counts(state, service, old)
}

/// Whether `old` does not run, but is expected to work again soon.
pub(super) fn recovers(draft: &Draft<'_>, service: &Service, update: &Update, old: &Task) -> bool {
    old.status.state != TaskState::Running
        && (old.node.is_some() || old.status.error.is_empty())
        && is_worth_restarting(draft, service, update, old)
}

/// Whether no node is known to take the successor of a task that [`recovers`]. That cannot be told until it has a node itself.
pub(super) fn lacks_place(
    guard: &Guard<'_>,
    service: &Service,
    update: &Update,
    old: &Task,
) -> bool {
    old.node.is_none() && update.replacing.contains(&old.slot)
        || matches!(
            guard.check_place_for_update(service, old),
            Err(Refusal::NoPlace(_))
        )
}
