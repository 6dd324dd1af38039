//! Reads the tasks of a service slot by slot: which crash, which were killed, and which do not start. Pure.
//!
//! A task that is being started, replaced or moved is no problem until it has had its time.

use std::time::Duration;

use skep_proto::node::Node;
use skep_proto::service::Service;
use skep_proto::task::{Slot, Task, TaskState};
use skep_proto::time::ClusterTime;

use super::report::Report;
use crate::plan::attempt;
use crate::state::{Restarts, STEADY_AFTER, Serving, State, task_condition};

/// This many early exits in a row are a crash loop. Fewer are common while a stack starts.
pub(super) const LOOP_EXITS: usize = 3;
/// That many failures within this time are one too, however long each task ran. A default health check takes 90 s to fail.
const SLOW_LOOP: Duration = Duration::from_secs(600);
/// The time for an image pull, a first health check, or the stop of the previous task.
pub(super) const START_GRACE: Duration = Duration::from_secs(120);
/// The time in which the planner reacts to a change.
pub(super) const PLAN_GRACE: Duration = Duration::from_secs(1);
/// A kill is listed for this long, although the task runs again.
const KILL_LISTED: Duration = Duration::from_secs(600);

/// The tasks of one slot that matter.
pub(super) struct SlotTasks<'a> {
    slot: Slot,
    /// The task that should run; of several, one that does.
    pub(super) current: Option<&'a Task>,
    /// The task that ended last.
    pub(super) ended: Option<&'a Task>,
}

/// Returns the slots of a service that have tasks.
pub(super) fn of<'a>(state: &'a State, service: &Service) -> Vec<SlotTasks<'a>> {
    let tasks = Vec::from_iter(state.tasks_of(service.id).map(|task| &**task));
    let slots = tasks.chunk_by(|one, other| one.slot == other.slot);
    let slots = slots.filter_map(|tasks| {
        let all = || tasks.iter().copied();
        let wanted = all().filter(|task| task.desired <= TaskState::Running);
        let ended = all().filter(|task| task.status.state.ended());
        Some(SlotTasks {
            slot: tasks.first()?.slot,
            current: wanted.max_by_key(|task| (runs(state, task), task.created)),
            ended: ended.max_by_key(|task| (state.times(task.id).ended, task.created)),
        })
    });
    slots.collect()
}

pub(super) fn runs(state: &State, task: &Task) -> bool {
    state.serving(task) != Serving::No
}

/// Whether a planned stop is under way that a pending task may be waiting for.
pub(super) fn is_changing(state: &State, service: &Service) -> bool {
    let mut moves = state
        .cluster()
        .into_iter()
        .flat_map(|cluster| &cluster.volume_moves);
    let is_stopping = |task: &Task| {
        task.desired > TaskState::Running
            && !task.status.state.ended()
            && task.node.is_some_and(|node| !state.is_down(node))
    };
    moves.any(|volume_move| volume_move.phase.holds_tasks())
        || state.tasks_of(service.id).any(|task| is_stopping(task))
}

impl<'a> SlotTasks<'a> {
    /// The last attempt to run the spec of the current task.
    pub(super) fn last_attempt(&self) -> Option<&'a Task> {
        let current = self.current?;
        self.ended
            .filter(|ended| ended.template == current.template)
    }

    /// Whether it stays empty because its task must not be started twice.
    pub(super) fn is_interrupted(&self, state: &State, service: &Service) -> bool {
        let stopped = attempt::interrupted(state, service, self.slot);
        stopped.is_some_and(|task| {
            task.template == service.template && !attempt::succeeded(state, service, task)
        })
    }

    /// Returns the task in which a process was recently killed for lack of memory, and when.
    pub(super) fn memory_kill(&self, report: &mut Report<'_>) -> Option<(&'a Task, ClusterTime)> {
        let (state, current) = (report.state, self.current?);
        if runs(state, current) && task_condition(current).lost_process {
            // The node does not say when.
            return Some((current, report.facts.now));
        }

        let killed = self.last_attempt();
        let killed = killed.filter(|task| task_condition(task).ended_at_memory_limit)?;
        let at = state.times(killed.id).ended?;
        let is_history = killed.id != current.id && report.has_come(at.after(KILL_LISTED));
        (!is_history).then_some((killed, at))
    }

    /// Returns since when its tasks keep exiting.
    pub(super) fn crash_loop(
        &self,
        report: &mut Report<'_>,
        service: &Service,
    ) -> Option<ClusterTime> {
        let (state, current) = (report.state, self.current?);
        // The count of failures outlives a loop, so it says nothing of a task that a drain or the loss of a node has started.
        current.start_at?;
        let restarts = state.restarts(service.id, self.slot);
        let restarts = restarts.filter(|restarts| restarts.template == current.template)?;
        let failed = usize::try_from(restarts.failed).unwrap_or(usize::MAX);
        let since = *restarts
            .times
            .iter()
            .rev()
            .take(failed.max(LOOP_EXITS))
            .next_back()?;

        // The planner counts no exit with 0 as a failure, but a server that ends at once serves nothing either.
        let exits_at_once = self.last_attempt().is_some_and(|last| {
            last.status.state == TaskState::Complete
                && !attempt::succeeded(state, service, last)
                && restarts.times.len() >= LOOP_EXITS
                && current.created.since(since) < STEADY_AFTER
        });
        let (since, steady_after) = if failed >= LOOP_EXITS || exits_at_once {
            (since, STEADY_AFTER)
        } else {
            self.slow_loop(state, restarts, since)?
        };
        if attempt::succeeded(state, service, current) {
            return None;
        }

        let times = state.times(current.id);
        let steady_at = times.running.map(|at| at.after(steady_after));
        let is_steady = steady_at.is_some_and(|at| match times.ended {
            Some(ended) => at <= ended,
            None => report.has_come(at),
        });
        (!is_steady).then_some(since)
    }

    /// Finds failures that come too late for the planner to count them. `since` is the first of the last [`LOOP_EXITS`]
    /// restarts. Returns the start of the loop, and how long a task must run to end it.
    fn slow_loop(
        &self,
        state: &State,
        restarts: &Restarts,
        since: ClusterTime,
    ) -> Option<(ClusterTime, Duration)> {
        let last = self.last_attempt();
        let last = last.filter(|task| task.status.state == TaskState::Failed)?;
        let times = state.times(last.id);
        let ended = times.ended?;

        // Each new task has the whole grace period again, so a slot that never gets healthy is never late.
        let has_never_run = times.running.is_none() && ended.since(last.created) >= STEADY_AFTER;
        if has_never_run && restarts.times.len() > 1 {
            return Some((last.created, STEADY_AFTER));
        }

        // Periodic work is also restarted after a run that succeeded.
        let has_completed = state
            .tasks_in(last.service, self.slot)
            .any(|task| task.template == last.template && task.status.state == TaskState::Complete);
        if has_completed || restarts.times.len() < LOOP_EXITS || ended.since(since) > SLOW_LOOP {
            return None;
        }
        let lifetime = times.running.map_or(Duration::ZERO, |at| ended.since(at));
        Some((since, lifetime.saturating_mul(2).max(STEADY_AFTER)))
    }

    /// Returns the node of the task that `current` replaces, if it is down.
    fn lost_node(&self, state: &'a State, current: &Task) -> Option<&'a Node> {
        let earlier = state
            .tasks_in(current.service, self.slot)
            .filter(|task| task.id != current.id);
        let previous = earlier.max_by_key(|task| task.created)?;
        let node = state.node(previous.node?)?;
        state.is_down(node.id).then_some(node.as_ref())
    }

    /// Returns since when the slot has lacked a running task, once that is more than the normal course of a start.
    pub(super) fn missing(
        &self,
        report: &mut Report<'_>,
        service: &Service,
        is_changing: bool,
    ) -> Option<ClusterTime> {
        let (state, current) = (report.state, self.current?);
        if runs(state, current) || attempt::succeeded(state, service, current) {
            return None;
        }

        let node = current.node.and_then(|id| state.node(id));
        let (since, grace) = if let Some(ended) = state.times(current.id).ended {
            (ended, PLAN_GRACE)
        } else if let Some(exited) = state.unreported_exit(current) {
            (exited, PLAN_GRACE)
        } else if let Some(node) = node.filter(|node| state.is_down(node.id)) {
            (node.status.since, loss_grace(state, node))
        } else if node.is_none() && !current.status.error.is_empty() && !is_changing {
            self.lost_node(state, current)
                .map_or((current.created, PLAN_GRACE), |node| {
                    (
                        node.status.since.min(current.created),
                        loss_grace(state, node),
                    )
                })
        } else {
            // A delay after a run that succeeded is the pause of periodic work.
            let has_failed = self
                .last_attempt()
                .is_some_and(|last| !attempt::succeeded(state, service, last));
            let due = current.start_at.filter(|_| !has_failed);
            (
                due.unwrap_or(current.created),
                start_grace(service, current),
            )
        };
        report.has_come(since.after(grace)).then_some(since)
    }
}

/// Whether a node last said that it cannot reach a peer that is up.
pub(super) fn lacks_paths(state: &State, node: &Node) -> bool {
    let mut peers = node.description.network.unreachable.iter();
    peers.any(|peer| state.node(*peer).is_some() && !state.is_down(*peer))
}

/// The services of a node that had a problem before it went down stay listed without a gap.
fn loss_grace(state: &State, node: &Node) -> Duration {
    let is_unsteady = state
        .condition(node.id)
        .is_some_and(|condition| condition.unsteady.is_some());
    if is_unsteady || lacks_paths(state, node) {
        Duration::ZERO
    } else {
        PLAN_GRACE
    }
}

/// A service says itself how long its program and its previous task may take.
pub(super) fn start_grace(service: &Service, task: &Task) -> Duration {
    let container = service
        .templates
        .get(&task.template)
        .map(|spec| &spec.container);
    let own = container.map_or(Duration::ZERO, |container| {
        let health = container.health.as_ref();
        let start_period = health
            .and_then(|check| check.start_period)
            .unwrap_or_default();
        start_period.saturating_add(container.stop_grace)
    });
    START_GRACE.saturating_add(own)
}
