//! Follows a service until the outcome of a request is final. Everything that waits for a rollout uses this.

use std::time::{Duration, Instant};

use anyhow::Context;
use futures_util::future::BoxFuture;
use skep_proto::rollout::{Outcome, OutcomeState, Request, RequestKind};
use skep_proto::service::Service;
use skep_proto::spec::Mode;
use skep_proto::task::{Task, TaskState};
use skep_proto::wire::v1;
use tonic::Code;

use super::exit::RolloutResult;
use super::fallback::{Fallback, RolloutSnapshot};
use crate::client::{Client, RpcError, is_not_found, rpc_error, with_retries};
use crate::query;

/// How often the outcome is worked out again for a manager that sends none.
const FALLBACK_INTERVAL: Duration = Duration::from_millis(200);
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
        match (self.completed, self.service.spec.mode) {
            (None, _) => (self.running, self.desired),
            (Some(done), Mode::ReplicatedJob { total, .. }) => (done, total),
            (Some(done), _) => (done, done.saturating_add(self.desired)),
        }
    }

    /// Why the first task that does not run does not, in parentheses; empty if all run.
    pub fn waiting(&self) -> String {
        let slot = self.slots.iter().find(|slot| slot.rung < STEPS);
        slot.map_or_else(String::new, |it| format!(" ({}: {})", it.slot, it.message))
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
        let update = self.service.unfinished();
        let update = update.map_or_else(String::new, |it| format!(": {}", it.message));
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
    let message = v1::WatchServiceRequest {
        reference: service.to_owned(),
        rollout: Some(request.into()),
    };
    let removed = || RolloutResult::Superseded("the service was removed".to_owned());
    let (mut fallback, mut began) = (Fallback::new(request), None);
    let mut last: Option<(v1::ServiceProgress, Snapshot)> = None;
    loop {
        let stream = with_retries(|| {
            let (mut control, message) = (client.control.clone(), message.clone());
            async move { control.watch_service(message).await }
        });
        let mut stream = match stream.await {
            Err(error) if last.is_some() && is_not_found(&error) => return Ok(removed()),
            stream => stream?,
        };
        loop {
            let left = deadline.map(|it| it.saturating_duration_since(Instant::now()));
            let older = last.as_ref().is_some_and(|(it, _)| it.outcome.is_none());
            let wait = left
                .into_iter()
                .chain(older.then_some(FALLBACK_INTERVAL))
                .min();
            let next = tokio::time::timeout(wait.unwrap_or(Duration::MAX), stream.message()).await;
            let first = last.is_none();
            let (progress, fresh) = match next {
                Ok(Ok(Some(progress))) => (progress, true),
                // The leader changed, or the manager went away: ask again.
                Ok(Ok(None)) => break,
                Ok(Err(status)) if broken(&status) => break,
                Ok(Err(status))
                    if status.code() == Code::NotFound && request.revision.is_some() =>
                {
                    return Ok(removed());
                }
                Ok(Err(status)) => return Err(rpc_error(&status)),
                Err(_) => match last.take() {
                    Some((progress, _)) => (progress, false),
                    None => {
                        return Ok(RolloutResult::TimedOut("no status received yet".to_owned()));
                    }
                },
            };
            let now = began.map_or(Duration::ZERO, |it: Instant| it.elapsed());
            began.get_or_insert_with(Instant::now);
            let snapshot = read(&progress, &mut fallback, now)?;
            let end = RolloutResult::of_outcome(&snapshot.outcome);
            let decided = first && end.is_some() && request.kind == RequestKind::Repeat;
            if fresh && !decided {
                show(&snapshot)?;
            }
            match end {
                Some(RolloutResult::Converged) if decided => return Ok(RolloutResult::NothingToDo),
                Some(RolloutResult::Stuck(why)) if progress.outcome.is_none() => {
                    return Ok(RolloutResult::Stuck(
                        with_last_error(client, service, why).await,
                    ));
                }
                Some(end) => return Ok(end),
                None if deadline.is_some_and(|it| Instant::now() >= it) => {
                    return Ok(snapshot.at_timeout());
                }
                None => last = Some((progress, snapshot)),
            }
        }
    }
}

/// Adds the error of the task that failed last: the snapshots of an older manager show only tasks that are to run.
pub async fn with_last_error(client: &Client, service: &str, why: String) -> String {
    let message = v1::ListTasksRequest {
        services: vec![service.to_owned()],
        ..Default::default()
    };
    let response = with_retries(|| query::task_pages(client, message.clone()));
    let Ok(response) = response.await else {
        return why;
    };
    let tasks = response.tasks.into_iter().filter_map(|entry| entry.task);
    let tasks = tasks.filter_map(|task| Task::try_from(task).ok());
    let failed = tasks.filter(|task| task.status.state.ended() && !task.status.error.is_empty());
    match failed.max_by_key(|task| task.version) {
        Some(task) if !why.contains(&task.status.error) => {
            format!("{why}; last error: {}", task.status.error)
        }
        _ => why,
    }
}

fn read(
    progress: &v1::ServiceProgress,
    fallback: &mut Fallback,
    now: Duration,
) -> anyhow::Result<Snapshot> {
    let service = progress.service.clone();
    let service = Service::try_from(service.context("the response has no service")?)?;
    let (mut tasks, mut slots) = (Vec::new(), Vec::new());
    for entry in &progress.tasks {
        let task = Task::try_from(entry.task.clone().context("the response has no task")?)?;
        // A task of another service belongs to the `--before-update` job.
        let before = task.service != service.id;
        if before || task.template == service.template {
            let mut shown = slot(&task, progress.desired);
            if before {
                "before".clone_into(&mut shown.slot);
            }
            slots.push((task.slot, shown));
        }
        tasks.push(task);
    }
    slots.sort_by_key(|(slot, _)| *slot);
    let snapshot = RolloutSnapshot {
        service: &service,
        tasks: &tasks,
        running: progress.running,
        desired: progress.desired,
        converged: progress.converged,
    };
    let outcome = match progress.outcome.clone() {
        Some(outcome) => Outcome::try_from(outcome)?,
        None => fallback.outcome(snapshot, now),
    };
    Ok(Snapshot {
        service,
        slots: slots.into_iter().map(|(_, shown)| shown).collect(),
        running: progress.running,
        desired: progress.desired,
        problems: progress.problems.clone(),
        outcome,
        completed: progress.completed,
    })
}

/// Returns whether a stream ended because the connection or the manager failed.
fn broken(status: &tonic::Status) -> bool {
    matches!(
        status.code(),
        Code::Unavailable | Code::Unknown | Code::Cancelled | Code::Internal
    )
}

fn slot(task: &Task, desired: u32) -> SlotProgress {
    let status = &task.status;
    let reason = if status.error.is_empty() {
        &status.message
    } else {
        &status.error
    };
    let message = match status.state {
        TaskState::Running => "running".to_owned(),
        state if reason.is_empty() => state.to_string(),
        state => format!("{state}: {reason}"),
    };
    let rung = match status.state {
        TaskState::Running | TaskState::Complete => STEPS,
        ended if ended.ended() => 0,
        state => u64::from(state as u8),
    };
    SlotProgress {
        slot: format!("{}/{desired}", task.slot),
        rung,
        message,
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
    use tonic::Status;

    use super::*;

    #[test]
    fn a_manager_error_maps_to_its_exit_code() {
        for (status, code) in [
            (Status::aborted("it was changed meanwhile"), 14),
            (Status::invalid_argument("a wrong word"), 15),
            (Status::not_found("there is none"), 15),
            (Status::unavailable("no leader"), 16),
        ] {
            let error = rpc_error(&status).context("service shop_web");
            let end = result_of_error(&error);
            assert_eq!(end.code(), code, "{status}");
            assert!(end.text().contains(status.message()), "{end}");
        }
    }
}
