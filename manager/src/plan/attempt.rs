//! What the attempts in a slot did: which succeeded, which has proved itself, and which is never repeated. Pure.

use std::sync::Arc;
use std::time::Duration;

use skep_proto::service::{Service, Update};
use skep_proto::spec::{RestartCondition, RestartPolicy};
use skep_proto::task::{Slot, Task, TaskState};
use skep_proto::time::ClusterTime;

use crate::state::{Restarts, Run, STEADY_AFTER, State};

/// A task outlives a point in time when it runs for at least this much longer: reports of starts and ends lag a little.
const LEAST_MARGIN: Duration = Duration::from_secs(1);

/// How long a new task has to stay up.
pub(crate) fn monitor(service: &Service) -> Duration {
    let current = |update: &&Update| !update.state.finished() || update.to == service.revision;
    let update = service.update.as_ref().filter(current);
    update.map_or(service.spec.update.monitor, |it| it.config.monitor)
}

/// How long a task ran; `None` unless it was seen running and has ended.
pub(super) fn lifetime(state: &State, task: &Task) -> Option<Duration> {
    let times = state.times(task.id);
    Some(times.ended?.since(times.running?))
}

/// The part of [`lifetime`] that counts towards the monitor time of an update.
pub(super) fn monitored_time(state: &State, task: &Task) -> Option<Duration> {
    Some(state.times(task.id).ended?.since(state.ready_since(task)?))
}

/// Whether a task is meant to keep running. With the condition `any`, a restart delay above the default marks periodic work.
pub(crate) fn is_server(service: &Service, task: &Task) -> bool {
    let policy = service.templates.get(&task.template).map(|it| &it.restart);
    !service.spec.mode.is_job()
        && policy.is_some_and(|it| {
            it.condition == RestartCondition::Any && it.delay <= RestartPolicy::default().delay
        })
}

/// Whether a task exited with 0 as its restart policy allows. A server has to outlive the monitor time first.
pub(crate) fn succeeded(state: &State, service: &Service, task: &Task) -> bool {
    let has_lasted = || {
        lifetime(state, task).unwrap_or_default() >= monitor(service).saturating_add(LEAST_MARGIN)
    };
    task.status.state == TaskState::Complete
        && service.templates.contains_key(&task.template)
        && (!is_server(service, task) || has_lasted())
}

/// The attempt that `task` is a restart of, while the task history has it.
pub(super) fn previous<'a>(state: &'a State, task: &Task) -> Option<&'a Arc<Task>> {
    task.start_at?;
    let others = state.tasks_in(task.service, task.slot);
    let ended = others.filter(|it| it.id != task.id && it.status.state.ended());
    let ended = ended.filter(|it| it.template == task.template && it.created <= task.created);
    ended.max_by_key(|it| (it.created, state.times(it.id).ended))
}

/// Whether a task succeeded, or is the next run after one that did.
pub(super) fn has_done_its_work(state: &State, service: &Service, task: &Task) -> bool {
    match task.status.state.ended() {
        true => succeeded(state, service, task),
        false => previous(state, task).is_some_and(|it| succeeded(state, service, it)),
    }
}

/// From when a running task counts as stable. After an early crash it also has to get past that point, or a program that
/// always crashes just after the monitor time would pass with each attempt.
pub(super) fn stable_at(state: &State, service: &Service, task: &Task) -> Option<ClusterTime> {
    let runs = task.status.state == TaskState::Running;
    let since = state.times(task.id).running.filter(|_| runs)?;
    let crashed_after = previous(state, task).and_then(|it| lifetime(state, it));
    Some(since.after(match crashed_after {
        Some(lived) if lived < STEADY_AFTER => {
            lived.saturating_add(monitor(service).max(LEAST_MARGIN))
        }
        _ => monitor(service),
    }))
}

/// The restarts in the slot of `task` with its task spec.
pub(super) fn restarts<'a>(state: &'a State, task: &Task) -> Option<&'a Arc<Restarts>> {
    let restarts = state.restarts(task.service, task.slot);
    restarts.filter(|it| it.template == task.template)
}

/// Whether a task that is desired to run was ended by its machine's shutdown or power loss.
pub(super) fn ended_with_machine(task: &Task) -> bool {
    task.status.state == TaskState::Shutdown && task.desired <= TaskState::Running
}

/// Whether a task has the restart condition `none`.
pub(super) fn runs_once(state: &State, task: &Task) -> bool {
    let spec = state.template(task.service, task.template);
    spec.is_some_and(|spec| spec.restart.condition == RestartCondition::None)
}

/// The task that keeps its slot empty: it has the restart condition `none`, had started, and was stopped because of its
/// node. A second start could repeat its work.
pub(crate) fn interrupted<'a>(
    state: &'a State,
    service: &Service,
    slot: Slot,
) -> Option<&'a Arc<Task>> {
    let tasks = || state.tasks_in(service.id, slot);
    if tasks().any(|it| it.desired <= TaskState::Running) {
        return None;
    }
    let last = tasks().max_by_key(|it| (state.times(it.id).stopping, it.created, it.id))?;
    let times = state.times(last.id);
    if state
        .run_in(service.id, slot)
        .is_some_and(|run| !belongs_to(state, last, run))
    {
        return None;
    }
    // Resuming an update retries what had failed by itself: the user asks for that.
    let retried = matches!(last.status.state, TaskState::Failed | TaskState::Rejected)
        && times.ended <= times.stopping;
    (!retried && is_spent(state, last)).then_some(last)
}

/// As [`interrupted`], for the new task of an unfinished start-first update: the old task of its slot is still wanted.
pub(super) fn interrupted_beside<'a>(
    state: &'a State,
    service: &Service,
    slot: Slot,
) -> Option<&'a Arc<Task>> {
    // Tasks of a spec that was taken up again may have been stopped by an earlier update.
    service
        .unfinished()
        .filter(|it| it.to == service.template)?;
    let tasks = state.tasks_in(service.id, slot);
    let new = tasks.filter(|it| it.template == service.template);
    let last = new.max_by_key(|it| (it.desired <= TaskState::Running, it.created, it.id))?;
    let node = last.node.and_then(|id| state.node(id));
    let by_node = state.times(last.id).lost || node.is_none_or(|it| it.spec.availability.drains());
    // The update never stops a running task of its own. A shutdown does, and leaves no trace on the node.
    let times = state.times(last.id);
    let was_running =
        times.running.is_some() && times.ended.is_none_or(|it| Some(it) > times.stopping);
    ((by_node || was_running) && is_spent(state, last)).then_some(last)
}

/// Whether a task with the restart condition `none` was stopped after it had started.
fn is_spent(state: &State, task: &Task) -> bool {
    let times = state.times(task.id);
    let started = match task.status.state {
        TaskState::Starting | TaskState::Complete => true,
        // A node that is cut off goes on with what it has accepted.
        TaskState::Accepted | TaskState::Preparing | TaskState::Orphaned if times.lost => true,
        _ => times.running.is_some() || task.status.exit_code.is_some(),
    };
    task.desired == TaskState::Shutdown && started && runs_once(state, task)
}

/// Like [`end_of`] for a task that counts as failed. One that has exited with 0 may be work that is meant to run once.
pub(super) fn end_with_advice(service: &Service, task: &Task) -> String {
    let end = end_of(task);
    if task.status.state != TaskState::Complete || !is_server(service, task) {
        return end;
    }
    format!(
        "{end}; if it is meant to run once, set restart: \"no\" in its stack file, or --restart-condition none"
    )
}

/// How a task ended, to follow its name in a sentence.
pub(crate) fn end_of(task: &Task) -> String {
    let status = &task.status;
    // The output of a health check may have several lines.
    let error = Vec::from_iter(status.error.lines().map(str::trim)).join(" ");
    match (&*error, status.exit_code) {
        _ if !status.state.ended() || status.state == TaskState::Shutdown => {
            "was stopped because its node is down, drained or no longer suitable".to_owned()
        }
        ("", Some(code)) => format!("ended with exit code {code}"),
        ("", None) => format!("is {}", status.state),
        (error, Some(code)) if !error.contains(&code.to_string()) => {
            format!("{}: {error} (exit code {code})", status.state)
        }
        (error, _) => format!("{}: {error}", status.state),
    }
}

/// Whether a task is or was one of a run's.
pub(crate) fn belongs_to(state: &State, task: &Task, run: &Run) -> bool {
    run.has(task.slot)
        && state
            .times(task.id)
            .stopping
            .is_none_or(|at| at > run.started.0)
        && run.ended.is_none_or(|(at, _)| task.created < at)
}
