//! The state of each slot as a client can tell it, for managers below feature level 6, which send no outcome. Pure.
//!
//! They send only the tasks that are to run, so times and restarts are those that the client has seen itself.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use skep_proto::ids::TaskId;
use skep_proto::rollout::{Outcome, Request, RequestKind, SlotState, Tasks, outcome};
use skep_proto::service::Service;
use skep_proto::spec::RestartCondition;
use skep_proto::task::{Slot, Task, TaskState};

/// A task that has had no node for this long gets none.
const PLACEMENT_GRACE: Duration = Duration::from_secs(10);
/// A manager records the end of a task first and its restart next, with a leader election in between at worst.
const RESTART_GRACE: Duration = Duration::from_secs(5);
/// With this many tasks in one slot, one after another, the service does not start.
const ATTEMPTS: usize = 6;

/// A snapshot of a service.
#[derive(Clone, Copy, Debug)]
pub struct RolloutSnapshot<'a> {
    /// The service.
    pub service: &'a Service,
    /// Its tasks whose desired state is running.
    pub tasks: &'a [Task],
    /// Number of running tasks.
    pub running: u32,
    /// Desired number of tasks.
    pub desired: u32,
    /// The manager has nothing left to start or stop.
    pub converged: bool,
}

/// How long a task may lack a node and still get one. In an update it may need the port or memory of the task before it,
/// which may use up its grace period.
pub fn placement_timeout(service: &Service) -> Duration {
    let specs = service.updating().map(|_| service.templates.values());
    let graces = specs
        .into_iter()
        .flatten()
        .map(|it| it.container.stop_grace);
    PLACEMENT_GRACE.saturating_add(graces.max().unwrap_or_default())
}

/// What a client has seen of a service's tasks. Times are since the watch began.
#[derive(Clone, Debug)]
pub struct Fallback {
    request: Request,
    /// Since when each task is in its state.
    since: BTreeMap<TaskId, (TaskState, Duration)>,
    attempts: BTreeMap<Slot, BTreeSet<TaskId>>,
}

impl Fallback {
    /// Before the first snapshot.
    pub fn new(request: Request) -> Self {
        Self {
            request,
            since: BTreeMap::new(),
            attempts: BTreeMap::new(),
        }
    }

    /// Returns the outcome at `now`, given the newest snapshot. Call it again as time passes.
    pub fn outcome(&mut self, snapshot: RolloutSnapshot<'_>, now: Duration) -> Outcome {
        let RolloutSnapshot { service, .. } = snapshot;
        let mut slots = BTreeMap::new();
        let mut tasks: Vec<&Task> = snapshot.tasks.iter().collect();
        // Of several in a slot the last one counts. That of another service is the job before the update.
        tasks.sort_by_key(|it| (it.service != service.id, it.template == service.template));
        for task in tasks {
            slots.insert(task.slot, self.slot(snapshot, task, now));
        }
        let lacks_node =
            |it: &SlotState| matches!(it, SlotState::Unplaced(_) | SlotState::Unschedulable(_));
        let mut replacing = service.updating().into_iter().flat_map(|it| &it.replacing);
        let update_advances = replacing.any(|slot| !slots.get(slot).is_some_and(lacks_node));
        let mut slots: Vec<SlotState> = slots.into_values().collect();
        let all_there = snapshot.running == snapshot.desired && service.unfinished().is_none();
        let missing = match service.spec.mode.is_job() {
            true => !snapshot.converged,
            false => usize::try_from(snapshot.desired).is_ok_and(|it| slots.len() < it),
        };
        slots.extend(missing.then_some(SlotState::Queued));
        let tasks = Tasks {
            slots,
            stopping: snapshot.running > snapshot.desired || all_there && !snapshot.converged,
            update_advances,
        };
        outcome(self.request, service, &tasks)
    }

    fn slot(&mut self, snapshot: RolloutSnapshot<'_>, task: &Task, now: Duration) -> SlotState {
        let (service, status) = (snapshot.service, &task.status);
        let name = format!("{}.{}", service.spec.name, task.slot);
        let since = self.since.entry(task.id).or_insert((status.state, now));
        if since.0 != status.state {
            *since = (status.state, now);
        }
        let (from_the_start, elapsed) = (since.1.is_zero(), now.saturating_sub(since.1));
        let (own, job) = (task.service == service.id, service.spec.mode.is_job());
        let counts =
            task.template == service.template || self.request.kind == RequestKind::Scale && !job;
        let update = service.update.as_ref();
        let failed = update.is_some_and(|it| it.failed.contains(&task.slot));
        if own && !counts {
            return match job || service.unfinished().is_some() {
                true => SlotState::Queued,
                false if failed => SlotState::Failed(format!(
                    "{name} still runs the previous version: its new task failed"
                )),
                // Its node is paused, or the manager is about to replace it.
                false => SlotState::Running,
            };
        }
        let attempts = self.attempts.entry(task.slot).or_default();
        attempts.insert(task.id);
        let message = format!("{name}: {}: {}", status.state, status.error);
        let restarts = !job && service.spec.task.restart.condition == RestartCondition::Any;
        // The manager has monitored the tasks of an update that it finished.
        let monitored = attempts.len() == 1
            && from_the_start
            && self.request.kind == RequestKind::Repeat
            || !failed && update.is_some_and(|it| it.state.finished() && it.to == service.revision);
        match status.state {
            _ if task.node.is_none() && !status.error.is_empty() => {
                match elapsed < placement_timeout(service) {
                    true => SlotState::Unplaced(format!("{name}: {}", status.error)),
                    false => SlotState::Unschedulable(format!("{name}: {}", status.error)),
                }
            }
            _ if !own => SlotState::Preparing,
            TaskState::Complete if !restarts => SlotState::Done,
            ended if ended.ended() && job && snapshot.converged => {
                SlotState::Failed(format!("the job failed: {message}"))
            }
            ended if ended.ended() && elapsed >= RESTART_GRACE => {
                SlotState::Failed(format!("not tried again: {message}"))
            }
            TaskState::Running if monitored || elapsed >= service.spec.update.monitor => {
                SlotState::Running
            }
            TaskState::Running => SlotState::Verifying,
            _ if attempts.len() >= ATTEMPTS => SlotState::Failed(format!(
                "the tasks of {name} end again and again, {} so far",
                attempts.len()
            )),
            TaskState::Starting => SlotState::Starting,
            _ => SlotState::Preparing,
        }
    }
}

#[cfg(test)]
#[path = "fallback_tests.rs"]
mod tests;
