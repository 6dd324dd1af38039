//! Explains a failed rollout beyond its cause: the last output of the task that failed, and what to do next.

use std::time::Duration;

use futures_util::future::BoxFuture;
use skep_client::{Client, Code, RpcError, rpc};
use skep_proto::ids::ServiceId;
use skep_proto::service::{AUTO_ROLLBACK_AUTHOR, PreUpdateJob, Service};
use skep_proto::task::{Task, TaskState};
use skep_proto::wire;
use skep_proto::wire::logs_answer::What;

use super::exit::RolloutResult;
use crate::query;

/// The number of lines of output that are shown.
const LINES: u16 = 20;
/// Longer lines are cut to this many characters.
const MAX_LINE: usize = 500;
/// The result is known by now, so a node that does not respond must not hold it up for long.
const TIMEOUT: Duration = Duration::from_secs(3);

/// Returns the lines to show with the result of the service `name`; none if it has not failed. If the output cannot be
/// read, they say why.
pub fn explain<'a>(
    client: &'a Client,
    name: &'a str,
    result: &'a RolloutResult,
) -> BoxFuture<'a, Vec<String>> {
    Box::pin(async move {
        if !matches!(
            result,
            RolloutResult::Paused(_) | RolloutResult::RolledBack(_) | RolloutResult::Stuck(_)
        ) {
            return Vec::new();
        }
        // The caller may know the service only by its ID.
        let service = in_time(query::service(client, name)).await;
        let service = service.ok().and_then(Result::ok);
        let name = service.as_ref().map_or(name, |it| &it.spec.name);

        let output = async {
            match &service {
                Some(service) => last_output(client, service).await,
                None => Vec::new(),
            }
        };
        let next = next_step(client, name, result);
        let (mut lines, next) = futures_util::future::join(output, next).await;
        // Without tasks that failed, as after an aborted canary or a pause by hand, the result says it all.
        if !lines.is_empty() || matches!(result, RolloutResult::Stuck(_)) {
            lines.push(format!("Next: {next}"));
        }
        lines
    })
}

async fn in_time<T>(work: impl Future<Output = T>) -> Result<T, RpcError> {
    let result = tokio::time::timeout(TIMEOUT, work).await;
    result.map_err(|_| {
        RpcError::new(
            Code::DeadlineExceeded,
            format!("no response within {TIMEOUT:?}"),
        )
    })
}

/// Returns a step that the caller may take. Whoever can follow a rollout can list its tasks.
async fn next_step(client: &Client, name: &str, result: &RolloutResult) -> String {
    let attempts = format!("see all attempts with: skep service ps {name}");
    if !matches!(result, RolloutResult::Paused(_)) {
        return attempts;
    }

    let dry_run = wire::RollbackServiceRequest {
        reference: name.to_owned(),
        only_try: true,
        ..Default::default()
    };
    match in_time(client.once().call(rpc::ROLLBACK_SERVICE, &dry_run)).await {
        Ok(Ok(_)) => format!(
            "deploy a fixed version, or return to the last one with: skep service rollback {name}"
        ),
        _ => format!("deploy a fixed version; {attempts}"),
    }
}

/// Returns nothing if no task has failed.
async fn last_output(client: &Client, service: &Service) -> Vec<String> {
    let unreadable =
        |what: &str, error: &RpcError| vec![format!("Cannot read the output of {what}: {error}")];
    let (owner, task) = match in_time(failed_task(client, service)).await.flatten() {
        Ok(Some(found)) => found,
        Ok(None) => return Vec::new(),
        // Only the tasks of the job can be out of a token's reach.
        Err(error) if error.code == Code::PermissionDenied => {
            return vec![format!(
                "Cannot read the output of job {}{}: a deploy token may do that only if it is created with \
                 --failure-logs",
                service.spec.name,
                PreUpdateJob::SUFFIX
            )];
        }
        Err(error) => return unreadable("the failed task", &error),
    };

    let task_name = format!("task {owner}.{} ({})", task.slot, task.id);
    let output = match in_time(read_log(client, &task)).await.flatten() {
        Ok(output) => output,
        Err(error) => return unreadable(&task_name, &error),
    };
    if output.trim().is_empty() {
        return vec![format!("No output of {task_name} is available")];
    }
    let mut lines = vec![format!("Last output of {task_name}:")];
    // The prefix keeps a CI system from taking a line for a command.
    let shown = |line: &str| format!("  | {}", String::from_iter(line.chars().take(MAX_LINE)));
    lines.extend(output.lines().take(LINES.into()).map(shown));
    lines
}

/// Returns the last task that failed in the service or in its `--before-update` job, with the name of that.
async fn failed_task(
    client: &Client,
    service: &Service,
) -> Result<Option<(String, Task)>, RpcError> {
    let (name, update) = (&service.spec.name, service.update.as_ref());
    let undone = service.undoing().filter(|it| it.failed.is_empty());
    let failed = undone.and_then(|it| service.kept(it.from));
    let version = match failed {
        Some(revision) => &revision.spec.task,
        None => &service.spec.task,
    };
    let mut tasks = tasks_of(client, service.id).await?;
    tasks.retain(|task| {
        let spec = service.templates.get(&task.template);
        // The same version may have failed in another way before.
        let is_earlier = task.status.state.ended()
            && failed.is_some_and(|revision| task.status.at < revision.at);
        spec.is_some_and(|spec| **spec == *version) && !is_earlier
    });

    let is_automatic = undone
        .and_then(|it| service.kept(it.to))
        .is_some_and(|it| it.by == AUTO_ROLLBACK_AUTHOR);
    let is_waiting = update.is_some_and(|it| it.waits_for().is_some());
    if let Some(before) = update.and_then(|it| it.before)
        && (is_waiting || is_automatic && tasks.is_empty())
    {
        let mut tasks = tasks_of(client, before.job).await?;
        let newest = tasks.iter().map(|it| it.template).max();
        tasks.retain(|it| Some(it.template) == newest && it.status.state != TaskState::Complete);
        let job = format!("{name}{}", PreUpdateJob::SUFFIX);
        return Ok(last_failed(tasks, |_| false).map(|task| (job, task)));
    }

    let has_failed_update =
        |task: &Task| is_automatic || update.is_some_and(|it| it.failed.contains(&task.slot));
    Ok(last_failed(tasks, has_failed_update).map(|task| (name.clone(), task)))
}

/// Returns the newest task that crashed or was rejected, or else one that exited with 0 or never became healthy, or
/// else one that has failed its update in another way, for example by its responses.
fn last_failed(tasks: Vec<Task>, has_failed_update: impl Fn(&Task) -> bool) -> Option<Task> {
    let rank = |task: &Task| match task.status.state {
        TaskState::Failed | TaskState::Rejected => Some(2),
        TaskState::Complete | TaskState::Starting => Some(1),
        TaskState::Running | TaskState::Shutdown if has_failed_update(task) => Some(0),
        _ => None,
    };
    let failed = tasks.into_iter().filter(|it| rank(it).is_some());
    failed.max_by_key(|it| (rank(it), it.created))
}

async fn tasks_of(client: &Client, service: ServiceId) -> Result<Vec<Task>, RpcError> {
    let request = wire::ListTasksRequest {
        services: vec![service.to_string()],
        ..Default::default()
    };
    let entries = match client.once().list_tasks(request).await {
        Ok(response) => response.tasks,
        Err(error) if error.code == Code::NotFound => Vec::new(),
        Err(error) => return Err(error),
    };
    let tasks = entries.into_iter();
    Ok(tasks
        .filter_map(|it| Task::try_from(it.task?).ok())
        .collect())
}

async fn read_log(client: &Client, task: &Task) -> Result<String, RpcError> {
    let request = wire::LogsRequest {
        references: vec![task.id.to_string()],
        range: Some(wire::LogRange {
            tail: Some(LINES.into()),
            ..Default::default()
        }),
        tasks: true,
    };
    let mut responses = client.once().stream(rpc::CLUSTER_LOGS, &request).await?;
    let mut output = Vec::new();
    while let Some(response) = responses.message().await? {
        match response.what {
            Some(What::Records(records)) => {
                output.extend(records.records.into_iter().flat_map(|it| it.line));
            }
            Some(What::Notice(reason)) if output.is_empty() => {
                return Err(RpcError::new(Code::Unavailable, reason));
            }
            _ => {}
        }
    }
    Ok(String::from_utf8_lossy(&output).into_owned())
}
