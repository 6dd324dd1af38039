//! Follows a service until the outcome of a request is final. Everything that waits for a rollout uses this.

use std::time::{Duration, Instant};

use anyhow::Context;
use futures_util::future::BoxFuture;
use skep_client::{Client, Code, RpcError, rpc};
use skep_proto::rollout::{Outcome, OutcomeState, Request, RequestKind};
use skep_proto::service::Service;
use skep_proto::spec::Mode;
use skep_proto::task::{Task, TaskState, TaskStatus};
use skep_proto::wire;

use super::exit::RolloutResult;

/// The steps of a progress bar, from a new task to a running one.
const STEPS: u64 = 8;

/// The progress of one slot of a service.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct SlotProgress {
    /// Slot number or node name.
    pub slot: String,
    /// Steps completed, out of eight.
    pub rung: u64,
    /// The task's state, and the reason if there is one.
    pub message: String,
}

/// Receives each snapshot of a followed service. An error ends the wait.
pub type OnSnapshot<'a> = dyn FnMut(&Snapshot) -> anyhow::Result<()> + Send + 'a;

/// A service at one moment.
pub struct Snapshot {
    /// The service.
    pub service: Service,
    /// The progress of each slot's new task.
    pub slots: Vec<SlotProgress>,
    /// The number of running tasks.
    pub running: u32,
    /// The desired number of tasks.
    pub desired: u32,
    /// What keeps the service from being reached.
    pub problems: Vec<String>,
    /// The outcome so far.
    pub outcome: Outcome,
    completed: Option<u32>,
}

impl Snapshot {
    /// How many tasks run, or of a job have succeeded, and how many should.
    pub fn counts(&self) -> (u32, u32) {
        let wanted = wanted(
            &self.service,
            self.completed,
            self.desired,
            self.slots.len(),
        );
        // A start-first update runs more for a moment.
        (self.completed.unwrap_or(self.running).min(wanted), wanted)
    }

    /// Why the first task that does not run does not, in parentheses; empty if all run.
    pub fn waiting(&self) -> String {
        let slot = self.slots.iter().find(|slot| slot.rung < STEPS);
        slot.map_or_else(String::new, |it| format!(" ({}: {})", it.slot, it.message))
    }

    /// What the request waits for, if neither the tasks nor the update show it.
    pub fn obstacle(&self) -> Option<&str> {
        let waits = self.outcome.state == OutcomeState::InProgress;
        let reason = &*self.outcome.reason;
        (waits && self.service.unfinished().is_none() && !reason.is_empty()).then_some(reason)
    }

    /// What may still fail although the request has succeeded.
    pub fn warning(&self) -> Option<&str> {
        let reason = &*self.outcome.reason;
        (self.outcome.state == OutcomeState::Succeeded && !reason.is_empty()).then_some(reason)
    }

    fn at_timeout(&self) -> RolloutResult {
        if self.outcome.state == OutcomeState::Stalled {
            return RolloutResult::Unschedulable(self.outcome.reason.clone());
        }
        let (done, wanted) = self.counts();
        let verb = if self.completed.is_some() {
            "are done"
        } else {
            "run"
        };
        let update = self.service.unfinished().map(|it| &it.message);
        let why = update
            .or(Some(&self.outcome.reason))
            .filter(|it| !it.is_empty());
        let update = why.map_or_else(String::new, |why| format!(": {why}"));
        RolloutResult::TimedOut(format!(
            "{done} of {wanted} tasks {verb}{update}{}",
            self.waiting()
        ))
    }
}

/// Passes each snapshot of `service` to `show` until the outcome of `request` is final or `deadline` has passed. A lost
/// connection to the leader is taken up again. A repeated request that is decided at once shows nothing.
///
/// # Errors
/// When there is no such service, no manager answers, or `show` fails.
pub fn follow<'a>(
    client: &'a Client,
    service: &'a str,
    request: Request,
    deadline: Option<Instant>,
    show: &'a mut OnSnapshot<'a>,
) -> BoxFuture<'a, anyhow::Result<RolloutResult>> {
    Box::pin(until_final(client, service, request, deadline, show))
}

async fn until_final(
    client: &Client,
    service: &str,
    request: Request,
    deadline: Option<Instant>,
    show: &mut OnSnapshot<'_>,
) -> anyhow::Result<RolloutResult> {
    let message = wire::WatchServiceRequest {
        reference: service.to_owned(),
        rollout: Some(request.into()),
    };
    let removed = || RolloutResult::Superseded("the service was removed".to_owned());
    let mut last: Option<Snapshot> = None;
    loop {
        let stream = client.stream(rpc::WATCH_SERVICE, &message);
        let mut stream = match stream.await {
            Err(error) if last.is_some() && error.code == Code::NotFound => return Ok(removed()),
            stream => stream?,
        };
        loop {
            let left = deadline.map(|it| it.saturating_duration_since(Instant::now()));
            let next = tokio::time::timeout(left.unwrap_or(Duration::MAX), stream.message()).await;
            let progress = match next {
                Ok(Ok(Some(progress))) => progress,
                // The leader changed, or the manager went away: ask again.
                Ok(Ok(None)) => break,
                Ok(Err(error)) if broken(&error) => break,
                Ok(Err(error)) if error.code == Code::NotFound && request.revision.is_some() => {
                    return Ok(removed());
                }
                Ok(Err(error)) => return Err(error.into()),
                Err(_) => {
                    let silent = || RolloutResult::TimedOut("no status received yet".to_owned());
                    return Ok(last.as_ref().map_or_else(silent, Snapshot::at_timeout));
                }
            };

            let snapshot = read(progress)?;
            let end = RolloutResult::of_outcome(&snapshot.outcome);
            let decided = last.is_none() && end.is_some() && request.kind == RequestKind::Repeat;
            if !decided {
                show(&snapshot)?;
            }
            match end {
                Some(RolloutResult::Converged) if decided => return Ok(RolloutResult::NothingToDo),
                Some(end) => return Ok(end),
                None if deadline.is_some_and(|it| Instant::now() >= it) => {
                    return Ok(snapshot.at_timeout());
                }
                None => last = Some(snapshot),
            }
        }
    }
}

fn read(progress: wire::ServiceProgress) -> anyhow::Result<Snapshot> {
    let service = Service::try_from(progress.service.context("the response has no service")?)?;
    let outcome = Outcome::try_from(progress.outcome.context("the response has no outcome")?)?;
    let mut tasks = Vec::new();
    for entry in progress.tasks {
        tasks.push(Task::try_from(
            entry.task.context("the response has no task")?,
        )?);
    }

    // A task of another service belongs to the `--before-update` job.
    tasks.retain(|task| task.service != service.id || task.template == service.template);
    tasks.sort_by_key(|task| task.slot);
    let wanted = wanted(&service, progress.completed, progress.desired, tasks.len());
    let slots = tasks.iter().map(|task| SlotProgress {
        slot: if task.service == service.id {
            format!("{}/{wanted}", task.slot)
        } else {
            "before".to_owned()
        },
        rung: rung(task.status.state),
        message: describe(&task.status, outcome.state.is_final()),
    });
    Ok(Snapshot {
        slots: slots.collect(),
        service,
        running: progress.running,
        desired: progress.desired,
        problems: progress.problems,
        outcome,
        completed: progress.completed,
    })
}

/// Returns whether a stream ended because the connection or the manager failed.
fn broken(error: &RpcError) -> bool {
    matches!(
        error.code,
        Code::Unavailable | Code::Unknown | Code::Cancelled | Code::Internal
    )
}

/// How many tasks should run, or of a job should succeed. A job's task that failed for good is no longer `desired`, but is
/// among its `tasks`.
fn wanted(service: &Service, completed: Option<u32>, desired: u32, tasks: usize) -> u32 {
    match (completed, service.spec.mode) {
        (None, _) => desired,
        _ if service.spec.is_scheduled() => 0,
        (Some(_), Mode::ReplicatedJob { total, .. }) => total,
        (Some(done), _) => done
            .saturating_add(desired)
            .max(u32::try_from(tasks).unwrap_or(u32::MAX)),
    }
}

/// Returns a task's state and its reason on one line. Once the outcome is final, that says why a task ended.
fn describe(status: &TaskStatus, is_final: bool) -> String {
    let state = status.state.to_string();
    let reason = if status.error.is_empty() {
        &status.message
    } else {
        &status.error
    };
    // A health check's output may have many lines.
    let reason = reason.lines().next().unwrap_or_default().trim_end();
    let is_plain = status.state == TaskState::Running || is_final && status.state.ended();
    if is_plain || reason.is_empty() || reason == state {
        state
    } else {
        format!("{state}: {reason}")
    }
}

fn rung(state: TaskState) -> u64 {
    match state {
        TaskState::Running | TaskState::Complete => STEPS,
        ended if ended.ended() => 0,
        state => u64::from(state as u8),
    }
}

/// Converts the error of a failed call into a rollout result.
pub fn result_of_error(error: &anyhow::Error) -> RolloutResult {
    let text = format!("{error:#}");
    match error.downcast_ref::<RpcError>().map(|it| it.code) {
        Some(Code::Unavailable | Code::DeadlineExceeded | Code::Unknown) => {
            RolloutResult::NoAnswer(text)
        }
        // A concurrent update of the same revision came first.
        Some(Code::Aborted) => RolloutResult::Superseded(text),
        _ => RolloutResult::Refused(text),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_task_is_described_on_one_line_without_repetition() {
        use TaskState::{Failed, Starting};
        for (state, message, error, is_final, expected) in [
            (Starting, "starting", "", false, "starting"),
            (
                Starting,
                "",
                "not healthy: 503\r\n<html>",
                false,
                "starting: not healthy: 503",
            ),
            (
                Failed,
                "",
                "exited with code 3",
                false,
                "failed: exited with code 3",
            ),
            (Failed, "", "exited with code 3", true, "failed"),
        ] {
            let status = TaskStatus {
                message: message.into(),
                error: error.into(),
                ..TaskStatus::of(state, Default::default())
            };
            assert_eq!(describe(&status, is_final), expected);
        }
    }

    #[test]
    fn a_manager_error_maps_to_its_exit_code() {
        for (cause, code) in [
            (RpcError::new(Code::Aborted, "it was changed meanwhile"), 14),
            (RpcError::new(Code::InvalidArgument, "a wrong word"), 15),
            (RpcError::new(Code::NotFound, "there is none"), 15),
            (RpcError::new(Code::Unavailable, "no leader"), 16),
        ] {
            let error = anyhow::Error::from(cause.clone()).context("service shop_web");
            let end = result_of_error(&error);
            assert_eq!(end.code(), code, "{cause}");
            assert!(end.text().contains(&cause.to_string()), "{end}");
        }
    }
}
