//! Stops the tasks of a machine that shuts down.
//!
//! The leader is told first. It withdraws the running tasks from all nodes and has them stopped, as in a drain. This node
//! stops whatever is left by itself, and everything if no leader responds. Networks, DNS and leases work throughout.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use skep_netd::Kernel;
use skep_proto::assignment::{AssignedTask, Assignment};
use skep_proto::ids::TaskId;
use skep_proto::task::{TaskState, TaskStatus};
use tokio::sync::watch;
use tokio::time::{sleep, timeout};

use super::{Agent, POLL_INTERVAL};
use crate::agent::task::TaskRuntime;

/// How long a leader is waited for; enough for an election.
const LEADER_TIMEOUT: Duration = Duration::from_secs(5);
/// The leader waits 10 s for nodes that do not confirm the removal of a backend.
const WITHDRAW_TIMEOUT: Duration = Duration::from_secs(15);
/// Added to the longest grace period, for queued connections, the kill and unmounting.
const STOP_MARGIN: Duration = Duration::from_secs(15);
/// How long the last report may take to be committed. Until then, tasks that write to files are not replaced.
const REPORT_TIMEOUT: Duration = Duration::from_secs(2);

/// Tells the leader that this machine shuts down. The notice is part of opening a session.
#[derive(Default)]
pub(crate) struct Notice(watch::Sender<NoticeState>);

#[derive(Clone, Copy, PartialEq, Eq, Default)]
enum NoticeState {
    #[default]
    None,
    Due,
    Accepted,
}

impl Notice {
    /// Whether the machine shuts down, which each new session announces.
    pub(crate) fn is_given(&self) -> bool {
        *self.0.borrow() != NoticeState::None
    }

    /// Records that the leader has welcomed a session with the notice.
    pub(crate) fn accept(&self) {
        self.0.send_replace(NoticeState::Accepted);
    }

    /// Waits until a new session is needed for the notice. Cancel-safe.
    pub(crate) async fn due(&self) {
        // `self` holds the sender, so this cannot fail.
        let _ = self
            .0
            .subscribe()
            .wait_for(|it| *it == NoticeState::Due)
            .await;
    }

    /// Returns whether a leader has accepted the notice in time.
    async fn send(&self) -> bool {
        self.0.send_replace(NoticeState::Due);
        let mut state = self.0.subscribe();
        let accepted = state.wait_for(|state| *state == NoticeState::Accepted);
        matches!(timeout(LEADER_TIMEOUT, accepted).await, Ok(Ok(_)))
    }
}

/// Returns a task as its driver is to see it. During a shutdown the tasks in `halting` stop, and no other starts.
pub(super) fn overridden(
    task: &Arc<AssignedTask>,
    halting: Option<&BTreeSet<TaskId>>,
) -> Arc<AssignedTask> {
    let (desired, drained) = match halting {
        Some(ids) if ids.contains(&task.id) => (task.desired.max(TaskState::Shutdown), true),
        Some(_) if task.desired == TaskState::Running => (TaskState::Ready, task.drained),
        _ => return Arc::clone(task),
    };
    Arc::new(AssignedTask {
        desired,
        drained,
        ..AssignedTask::clone(task)
    })
}

/// Whether a task has a process, or is still unmounting its volumes.
fn is_active(status: &TaskStatus) -> bool {
    status.pid.is_some() || status.state == TaskState::Running
}

impl<E: TaskRuntime, K: Kernel> Agent<E, K> {
    /// Returns the notice that the session sends when the machine shuts down.
    pub(crate) fn notice(&self) -> &Notice {
        &self.notice
    }

    /// Stops all running tasks and starts no more. Returns in bounded time; `grace` is the longest stop grace period.
    pub(crate) async fn stop_tasks(&self, grace: Duration) {
        let outbox = &self.tools.outbox;
        self.halt(&[]).await;
        let is_accepted = self.notice.send().await;
        let withdrawn = async {
            while self.has_backends() {
                sleep(POLL_INTERVAL).await;
            }
        };
        if !is_accepted || timeout(WITHDRAW_TIMEOUT, withdrawn).await.is_err() {
            tracing::warn!("the leader has not withdrawn this node's tasks; stopping them anyway");
        }
        let stopped = async {
            while let active @ [_, ..] = outbox.tasks_where(is_active).as_slice() {
                self.halt(active).await;
                sleep(POLL_INTERVAL).await;
            }
        };
        let limit = grace.saturating_add(self.longest_pre_stop());
        let limit = limit.saturating_add(STOP_MARGIN);
        if timeout(limit, stopped).await.is_err() {
            tracing::warn!("some tasks did not stop in {limit:?}");
        }
        let reported = async {
            while is_accepted && outbox.has_uncommitted_tasks() {
                sleep(POLL_INTERVAL).await;
            }
        };
        // The rest is reported after the reboot.
        let _ = timeout(REPORT_TIMEOUT, reported).await;
    }

    /// Returns how long the hooks of a task may delay its stop signal.
    fn longest_pre_stop(&self) -> Duration {
        let assignment = self.assignment.borrow().clone().unwrap_or_default();
        let containers = assignment.tasks.values().map(|task| &task.spec.container);
        let delayed = containers.filter(|container| !container.pre_stop.is_empty());
        delayed
            .map(|container| container.stop_grace)
            .max()
            .unwrap_or_default()
    }

    /// Whether other nodes may still send connections to a task.
    fn has_backends(&self) -> bool {
        let outbox = &self.tools.outbox;
        let running = outbox.tasks_where(|it| it.state == TaskState::Running);
        let assignment = self.assignment.borrow().clone().unwrap_or_default();
        let mut tasks = running.iter().filter_map(|id| assignment.tasks.get(id));
        tasks.any(|task| !task.drained)
    }

    /// Keeps tasks from starting, and stops `tasks` whatever the assignment says.
    async fn halt(&self, tasks: &[TaskId]) {
        // The lock is held while an assignment is saved, which never ends on a disk that hangs.
        let Ok(mut state) = timeout(LEADER_TIMEOUT, self.state.lock()).await else {
            return;
        };
        state.stopped = true;
        let before = state.halting.as_ref().map(BTreeSet::len);
        let halting = state.halting.get_or_insert_default();
        halting.extend(tasks);
        let assignment = self.assignment.borrow().clone();
        if before != Some(halting.len())
            && let Some(assignment) = assignment
        {
            self.spread(&mut state, Assignment::clone(&assignment));
        }
    }
}
