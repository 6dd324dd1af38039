//! Runs the `post_start` and `pre_stop` commands of a task as exec processes.

use std::sync::Arc;
use std::time::Duration;

use skep_netd::Kernel;
use skep_proto::ids::TaskId;
use skep_proto::spec::Hook;
use skep_proto::task::TaskState;
use skep_proto::time::WallTime;
use skep_runtime::runtime::{ExecPlan, Privileges, Streams};
use tokio::time::Instant;

use super::exec::TaskRuntime;
use super::{DesiredTask, Driver, TaskAssignment};
use crate::containers::health::Outcome;
use crate::containers::health::run::{MAX_OUTPUT, outcome};

/// As long as a rollout waits for a task by default.
const POST_START_TIMEOUT: Duration = Duration::from_secs(600);

impl<E: TaskRuntime, K: Kernel> Driver<E, K> {
    /// Runs the hooks, unless the task exits or must stop in the meantime. The next daemon repeats what was interrupted.
    pub(super) async fn post_start(&mut self, order: &TaskAssignment) {
        let exec = Arc::clone(&self.tools.exec);
        let id = self.id;
        let hooks = &order.task.spec.container.post_start;
        let must_stop = |wanted: &DesiredTask| {
            wanted
                .as_ref()
                .is_none_or(|order| order.task.desired > TaskState::Running)
        };
        let ran = tokio::select! {
            biased;
            exit = exec.wait(id) => Err(exit),
            true = async { self.wanted.wait_for(must_stop).await.is_ok() } => return,
            outcome = run(&*exec, id, hooks, POST_START_TIMEOUT) => Ok(outcome),
        };

        match ran {
            Err(exit) => return self.exited(exit).await,
            Ok(Outcome::Failed(reason)) => {
                self.local.unwell = Some(format!("post_start failed: {reason}"));
            }
            Ok(Outcome::Well) => {
                self.local.has_run_post_start = true;
                self.local.since = WallTime::now();
            }
        }
        self.keep().await;
    }

    /// Runs the hooks at most once. The task is stopped whatever their result.
    pub(super) async fn pre_stop(&mut self, order: &TaskAssignment) {
        self.local.has_begun_pre_stop = true;
        self.keep().await;

        let exec = Arc::clone(&self.tools.exec);
        let id = self.id;
        let container = &order.task.spec.container;
        tokio::select! {
            biased;
            exit = exec.wait(id) => self.exited(exit).await,
            outcome = run(&*exec, id, &container.pre_stop, container.stop_grace) => {
                // Its output may hold a password, and the daemon's log is not the task's.
                if matches!(outcome, Outcome::Failed(_)) {
                    tracing::warn!(task.id = %id, "pre_stop failed; stopping the task anyway");
                }
            }
        }
    }
}

/// Runs hooks in order until one fails. They share the timeout.
async fn run<E: TaskRuntime>(exec: &E, task: TaskId, hooks: &[Hook], timeout: Duration) -> Outcome {
    let started = Instant::now();
    for hook in hooks {
        let plan = ExecPlan {
            args: hook.command.clone(),
            env: hook.env.clone(),
            cwd: hook.workdir.as_ref().map(Into::into),
            user: hook.user.clone(),
            privileges: if hook.privileged {
                Privileges::All
            } else {
                Privileges::Container
            },
            streams: Streams::Output,
        };
        let left = timeout.saturating_sub(started.elapsed());
        let ran = exec.run(task, &plan, left, MAX_OUTPUT).await;
        if let failed @ Outcome::Failed(_) = outcome(ran, timeout) {
            return failed;
        }
    }
    Outcome::Well
}
