//! Runs a health check as an exec process and interprets its result.

use std::sync::Arc;
use std::time::Duration;

use skep_netd::Kernel;
use skep_proto::task::TaskState;
use skep_proto::time::WallTime;

use super::exec::TaskRuntime;
use super::{DesiredTask, Driver};
use crate::agent::step::HealthState;
use crate::containers::health::log::{CheckRun, Condition};
use crate::containers::health::run::{MAX_OUTPUT, outcome, plan, test};
use crate::containers::{ExecError, Exit};
use skep_runtime::runtime::RunOutcome;

impl<E: TaskRuntime, K: Kernel> Driver<E, K> {
    /// Runs one health check, unless the task exits or must stop in the meantime.
    pub(super) async fn test(&mut self) {
        let HealthState::By(health) = &self.local.health else {
            return;
        };
        let (exec, check, id) = (
            Arc::clone(&self.tools.exec),
            health.check().clone(),
            self.id,
        );
        let stop = |wanted: &DesiredTask| {
            wanted
                .as_ref()
                .is_none_or(|order| order.task.desired > TaskState::Running)
        };
        let (plan, began) = (plan(&check), WallTime::now());
        enum Ended {
            Exited(Exit),
            Ran(Result<RunOutcome, ExecError>, Stall),
        }
        let result = tokio::select! {
            biased;
            exit = exec.wait(id) => Ended::Exited(exit),
            is_going = async { self.wanted.wait_for(stop).await.is_err() } => {
                if is_going {
                    // The agent is shutting down; do nothing more.
                    std::future::pending::<()>().await;
                }
                return;
            }
            (ran, stall) = noting_stalls(exec.run(id, &plan, check.timeout, MAX_OUTPUT)) => Ended::Ran(ran, stall),
        };
        let paused = self.tools.exec.is_paused(self.id).await;
        match result {
            Ended::Exited(exit) => self.exited(exit).await,
            // A check cannot run in a paused container, which is not its program's fault. Docker skips it too.
            Ended::Ran(..) if paused => self.pass_over(),
            // Neither is the time for which this machine stood still.
            Ended::Ran(Ok(RunOutcome { code: None, .. }), Stall::Seen) => self.pass_over(),
            Ended::Ran(ran, _) => self.tested(began, ran, check.timeout).await,
        }
    }

    fn pass_over(&mut self) {
        let now = self.tools.clock.now();
        if let HealthState::By(health) = &mut self.local.health {
            health.pass_over(now);
        }
    }

    /// Records the result of a finished check.
    async fn tested(
        &mut self,
        began: WallTime,
        ran: Result<RunOutcome, ExecError>,
        timeout: Duration,
    ) {
        let (test, now) = (test(began, &ran), self.tools.clock.now());
        let HealthState::By(health) = &mut self.local.health else {
            return;
        };
        let was_well = health.is_well();
        self.local.unwell = health.record(outcome(ran, timeout), now);
        let is_well = health.is_well();
        self.report_health(Some(test));
        if let Some(reason) = &self.local.unwell {
            self.tools.exec.health_changed(self.id, false);
            tracing::info!(task.id = %self.id, reason, "stopping an unhealthy task");
        } else if !was_well && is_well {
            self.tools.exec.health_changed(self.id, true);
            self.local.since = WallTime::now();
            // Persist this for a later daemon, since a running task must not go back to starting.
            self.keep().await;
        }
    }

    /// Publishes the task's health for inspection.
    pub(super) fn report_health(&self, test: Option<CheckRun>) {
        let HealthState::By(health) = &self.local.health else {
            return;
        };
        let condition = match &self.local.unwell {
            Some(_) => Condition::Unhealthy,
            None if health.is_well() => Condition::Healthy,
            None => Condition::Starting,
        };
        let healths = &self.tools.healths;
        healths.record(self.id, condition, health.failures(), test);
    }
}

/// Whether this daemon stood still during a check.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Stall {
    None,
    Seen,
}

async fn noting_stalls<T>(work: impl Future<Output = T>) -> (T, Stall) {
    const TICK: Duration = Duration::from_millis(250);
    /// A busy machine delays a timer by less.
    const MIN_STALL: Duration = Duration::from_secs(1);

    tokio::pin!(work);
    let mut stall = Stall::None;
    loop {
        let before = tokio::time::Instant::now();
        let done = tokio::time::timeout(TICK, &mut work).await;
        if before.elapsed() > TICK + MIN_STALL {
            stall = Stall::Seen;
        }
        if let Ok(result) = done {
            return (result, stall);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn a_slow_check_is_no_stall_but_a_jump_of_the_clock_is() {
        let duration = Duration::from_secs(6);
        let ((), slow) = noting_stalls(tokio::time::sleep(duration)).await;
        let ((), jump) = noting_stalls(tokio::time::advance(duration)).await;
        assert_eq!((slow, jump), (Stall::None, Stall::Seen));
    }
}
