//! Explains a failed rollout beyond its cause: the last output of the task that failed, and what to do next.

use std::time::Duration;

use futures_util::future::BoxFuture;
use skep_proto::ids::ServiceId;
use skep_proto::service::{PreUpdateJob, Service};
use skep_proto::task::{Task, TaskState};
use skep_proto::wire::v1;
use skep_proto::wire::v1::logs_answer::What;

use super::exit::RolloutResult;
use crate::client::Client;
use crate::query;

/// The number of lines of output that are shown.
const LINES: u16 = 20;
/// Longer lines are cut to this many characters.
const MAX_LINE: usize = 500;
/// The result is known by now, so a node that does not respond must not hold it up for long.
const TIMEOUT: Duration = Duration::from_secs(3);

/// Returns the lines to show with the result of the service `name`; none if it has not failed. The output is left out if
/// the caller may not read logs.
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
        let service = tokio::time::timeout(TIMEOUT, query::service(client, name)).await;
        let service = service.ok().and_then(Result::ok);
        let name = service.as_ref().map_or(name, |it| &it.spec.name);
        let next = match result {
            RolloutResult::Paused(_) => format!(
                "deploy a fixed version, or return to the last one with: skep rollout undo {name}"
            ),
            _ => format!("see all attempts with: skep service ps {name}"),
        };
        let output = tokio::time::timeout(TIMEOUT, last_output(client, name)).await;
        let mut lines = output.ok().flatten().unwrap_or_default();
        // Without tasks that failed, as after an aborted canary or a pause by hand, the result says it all.
        if !lines.is_empty() || matches!(result, RolloutResult::Stuck(_)) {
            lines.push(format!("Next: {next}"));
        }
        lines
    })
}

/// Returns `None` if no task has failed.
async fn last_output(client: &Client, name: &str) -> Option<Vec<String>> {
    let service = query::service(client, name).await.ok()?;
    let (owner, task) = failed_task(client, &service).await?;
    let task_name = format!("{owner}.{} ({})", task.slot, task.id);
    let output = read_log(client, &task).await.unwrap_or_default();
    if output.trim().is_empty() {
        return Some(vec![format!("No output of task {task_name} is available")]);
    }
    let mut lines = vec![format!("Last output of task {task_name}:")];
    // The prefix keeps a CI system from taking a line for a command.
    let shown = |line: &str| format!("  | {}", String::from_iter(line.chars().take(MAX_LINE)));
    lines.extend(output.lines().take(LINES.into()).map(shown));
    Some(lines)
}

/// Returns the last task that failed in the `--before-update` job or else in the service, with the name of that.
async fn failed_task(client: &Client, service: &Service) -> Option<(String, Task)> {
    let name = &service.spec.name;
    let update = service.update.as_ref();
    if let Some(before) = update.and_then(|it| it.before) {
        let tasks = tasks_of(client, before.job).await;
        let newest = tasks.iter().map(|it| it.template).max();
        let tasks = Vec::from_iter(tasks.into_iter().filter(|it| Some(it.template) == newest));
        if tasks
            .iter()
            .all(|it| it.status.state != TaskState::Complete)
            && let Some(task) = last_failed(tasks)
        {
            return Some((format!("{name}{}", PreUpdateJob::SUFFIX), task));
        }
    }
    let mut tasks = tasks_of(client, service.id).await;
    let undone = service.undoing().filter(|it| it.failed.is_empty());
    let template = undone.map_or(service.template, |it| it.from);
    tasks.retain(|it| it.template == template);
    Some((name.clone(), last_failed(tasks)?))
}

/// Returns the newest task that crashed or was rejected, or else one that exited with 0 or never became healthy.
fn last_failed(tasks: Vec<Task>) -> Option<Task> {
    let rank = |task: &Task| match task.status.state {
        TaskState::Failed | TaskState::Rejected => Some(2),
        TaskState::Complete | TaskState::Starting => Some(1),
        _ => None,
    };
    let failed = tasks.into_iter().filter(|it| rank(it).is_some());
    failed.max_by_key(|it| (rank(it), it.created))
}

async fn tasks_of(client: &Client, service: ServiceId) -> Vec<Task> {
    let request = v1::ListTasksRequest {
        services: vec![service.to_string()],
        ..Default::default()
    };
    let response = query::task_pages(client, request).await;
    let entries = response.into_iter().flat_map(|it| it.into_inner().tasks);
    entries
        .filter_map(|it| Task::try_from(it.task?).ok())
        .collect()
}

async fn read_log(client: &Client, task: &Task) -> Option<String> {
    let request = v1::LogsRequest {
        references: vec![task.id.to_string()],
        range: Some(v1::LogRange {
            tail: Some(LINES.into()),
            ..Default::default()
        }),
        tasks: true,
    };
    let mut responses = client
        .streams
        .clone()
        .logs(request)
        .await
        .ok()?
        .into_inner();
    let mut output = Vec::new();
    while let Ok(Some(response)) = responses.message().await {
        if let Some(What::Records(records)) = response.what {
            output.extend(records.records.into_iter().flat_map(|it| it.line));
        }
    }
    Some(String::from_utf8_lossy(&output).into_owned())
}
