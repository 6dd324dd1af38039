//! Summarizes a service: its running, desired and completed tasks. Pure.

use std::sync::Arc;

use skep_proto::node::NodeState;
use skep_proto::service::{Service, Update};
use skep_proto::spec::Mode;
use skep_proto::task::{Slot, Task, TaskState};

use super::claim::{self, Claim, claim};
use super::{attempt, restart_policy};
use crate::state::State;

/// The task counts and convergence of a service.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct ServiceSummary {
    /// Tasks that are running and desired to run, on nodes that are not down.
    pub running: u32,
    /// Tasks that should be running now. For a job: those that have yet to succeed, up to its concurrency limit.
    pub desired: u32,
    /// For a job: tasks that succeeded.
    pub completed: Option<u32>,
    /// For a job: tasks that failed and will not be retried.
    pub given_up: Vec<Arc<Task>>,
    /// All desired tasks are running with the newest spec, and none is stopping. For a job: every task has succeeded or
    /// failed for good.
    pub converged: bool,
}

/// Summarizes a service.
pub fn service_summary(state: &State, service: &Service) -> ServiceSummary {
    let there = |task: &Task| task.node.is_none_or(|id| !state.is_down(id));
    let runs = |task: &Task| {
        let (is, wants) = (task.status.state, task.desired);
        is == TaskState::Running && wants == TaskState::Running && there(task)
    };
    let mut summary = task_counts(state, service);
    if service.spec.mode.is_job() {
        return summary;
    }
    // An update skips a paused node, so its task counts as up to date until the node is active again.
    let passed_over = |task: &Task| claim(state, service, task.slot) == Claim::Keep;
    let settled = |task: &Arc<Task>| {
        let done = task.status.state.ended() || !there(task);
        done || (runs(task) && (is_up_to_date(service, task) || passed_over(task)))
    };
    summary.converged =
        summary.running == summary.desired && state.tasks_of(service.id).all(settled);
    summary
}

/// Like [`service_summary`], but sets `converged` only for a job. That saves a visit to every task.
pub(crate) fn task_counts(state: &State, service: &Service) -> ServiceSummary {
    let mut summary = ServiceSummary {
        running: number(state.running_tasks(service.id)),
        ..ServiceSummary::default()
    };
    match service.spec.mode {
        Mode::Replicated { replicas } => summary.desired = replicas,
        Mode::Global => summary.desired = number(global_slots(state, service)),
        Mode::ReplicatedJob { .. } | Mode::GlobalJob => job(state, service, &mut summary),
    }
    summary
}

/// Like [`task_counts`], for users. A global task that waits for its lost node is missing, although no rollout waits for it.
pub(crate) fn shown_counts(state: &State, service: &Service) -> ServiceSummary {
    let mut summary = task_counts(state, service);
    if service.spec.mode == Mode::Global {
        let lost = state.down_nodes().filter(|node| {
            let mut tasks = state.tasks_in(service.id, Slot::Node(node.id));
            tasks.any(|task| task.desired <= TaskState::Running && !task.status.state.ended())
        });
        summary.desired = summary.desired.saturating_add(number(lost.count()));
    }
    summary
}

/// Whether a task has the newest spec, or an update kept it because its replacement failed.
fn is_up_to_date(service: &Service, task: &Task) -> bool {
    let left = |update: &Update| update.state.finished() && update.failed.contains(&task.slot);
    task.template == service.template || service.update.as_ref().is_some_and(left)
}

/// Counts the nodes on which a global service should have a task, or keeps an existing one.
fn global_slots(state: &State, service: &Service) -> usize {
    let mut count = 0usize;
    for node in state.nodes() {
        let slot = Slot::Node(node.id);
        // A task that terminated there is not restarted until the node is active again.
        let stays =
            |task: &Arc<Task>| task.desired <= TaskState::Running && !task.status.state.ended();
        let wanted = match claim(state, service, slot) {
            Claim::Fill => true,
            Claim::Empty => false,
            Claim::Keep => {
                node.status.state == NodeState::Up && state.tasks_in(service.id, slot).any(stays)
            }
        };
        if wanted {
            count = count.saturating_add(1);
        }
    }
    count
}

fn job(state: &State, service: &Service, summary: &mut ServiceSummary) {
    let (mut completed, mut left) = (0u32, 0u32);
    for slot in claim::all_slots(state, service) {
        if claim(state, service, slot) != Claim::Fill {
            continue;
        }
        let own = |task: &&Arc<Task>| {
            task.template == service.template && task.desired <= TaskState::Running
        };
        let interrupted = attempt::interrupted(state, service, slot);
        let interrupted = interrupted.filter(|task| task.template == service.template);
        match state.tasks_in(service.id, slot).find(own).or(interrupted) {
            Some(task) if task.status.state == TaskState::Complete => {
                completed = completed.saturating_add(1);
            }
            Some(task)
                if interrupted.is_some() || !restart_policy::still_counts(state, service, task) =>
            {
                summary.given_up.push(task.clone());
            }
            _ => left = left.saturating_add(1),
        }
    }
    summary.completed = Some(completed);
    summary.desired = match service.spec.mode {
        Mode::ReplicatedJob { max_concurrent, .. } => left.min(max_concurrent),
        _ => left,
    };
    summary.converged = left == 0;
}

fn number(count: usize) -> u32 {
    u32::try_from(count).unwrap_or(u32::MAX)
}
