//! Reads the output of a service, of its last failed task, and of a job's run.

use std::collections::BTreeMap;

use anyhow::Result;
use serde_json::{Value, to_value};
use skep_client::{Client, Code, RpcError, rpc};
use skep_deploy::query;
use skep_proto::task::{Task, TaskState};
use skep_proto::wire;

use crate::views;

/// The newest lines that are shown of a service or a run, and beside a problem.
const LOG_LINES: usize = 200;
const FAILURE_LINES: usize = 15;
/// The clocks of the leader and of a node may differ by this much.
const CLOCK_MARGIN_MS: u64 = 500;

pub(crate) async fn of_service(client: &Client, reference: &str) -> Result<Value> {
    let request = wire::LogsRequest {
        references: vec![reference.to_owned()],
        ..Default::default()
    };
    Ok(to_value(read(client, request, LOG_LINES).await?)?)
}

/// The end of the output of the task that has failed last. In the service's log, the healthy tasks push it out.
pub(crate) async fn of_failure(client: &Client, reference: &str) -> Result<Value> {
    let service = query::service_of(query::service_entry(client, reference).await?)?;
    let request = wire::ListTasksRequest {
        services: vec![service.id.to_string()],
        ..Default::default()
    };
    let mut failed = Vec::new();
    for entry in client.once().list_tasks(request).await?.tasks {
        let task: Task = wire::message(entry.task, "task")?;
        let has_exited = task.status.state == TaskState::Complete && !service.spec.mode.is_job();
        if task.status.state == TaskState::Failed || has_exited {
            failed.push(task);
        }
    }
    let Some(task) = failed.iter().max_by_key(|task| task.status.at) else {
        return Ok(to_value(views::Logs::default())?);
    };
    let request = wire::LogsRequest {
        references: vec![task.id.to_string()],
        range: None,
        tasks: true,
    };
    Ok(to_value(read(client, request, FAILURE_LINES).await?)?)
}

/// The managers forget the tasks of an old run. Their logs stay on the nodes, and are found by their time.
pub(crate) async fn of_run(client: &Client, reference: &str, number: &str) -> Result<Value> {
    let mut runs = crate::queries::job_runs(client, reference)
        .await?
        .into_iter();
    let run = runs.find(|run| run.number.to_string() == number);
    let run = run.ok_or_else(|| RpcError::new(Code::NotFound, "this run is no longer listed"))?;
    let earlier_end =
        runs.find_map(|earlier| earlier.ended_ms.filter(|end| *end <= run.started_ms));
    let since = run
        .started_ms
        .saturating_sub(CLOCK_MARGIN_MS)
        .max(earlier_end.unwrap_or(0));
    let nanos = |millis: u64| millis.saturating_mul(1_000_000);
    let request = if run.tasks.is_empty() {
        wire::LogsRequest {
            references: vec![reference.to_owned()],
            range: Some(wire::LogRange {
                since_ns: Some(nanos(since)),
                until_ns: run.ended_ms.map(nanos),
                ..Default::default()
            }),
            tasks: false,
        }
    } else {
        wire::LogsRequest {
            references: run.tasks,
            range: None,
            tasks: true,
        }
    };
    Ok(to_value(read(client, request, LOG_LINES).await?)?)
}

/// Returns the newest lines, oldest first.
async fn read(
    client: &Client,
    mut request: wire::LogsRequest,
    lines: usize,
) -> Result<views::Logs> {
    use wire::logs_answer::What;

    request.range.get_or_insert_default().tail = u64::try_from(lines).ok();
    let mut stream = client.once().stream(rpc::CLUSTER_LOGS, &request).await?;
    let mut sources = BTreeMap::new();
    let mut records = Vec::new();
    let mut notices = Vec::new();
    while let Some(response) = stream.message().await? {
        match response.what {
            Some(What::Source(source)) => {
                sources.insert(
                    source.number,
                    format!("{}@{}", source.name, source.node_name),
                );
            }
            Some(What::Records(more)) => {
                records.extend(more.records);
                records.sort_by_key(|record| record.at_ns);
                records.drain(..records.len().saturating_sub(lines));
            }
            Some(What::Notice(text)) => notices.push(text),
            None => {}
        }
    }
    let lines = records.iter().map(|record| views::LogLine {
        at: record.at_ns / 1_000_000,
        source: sources.get(&record.source).cloned(),
        text: plain_text(&record.line),
    });
    Ok(views::Logs {
        lines: lines.collect(),
        notices,
    })
}

/// Returns a log line without its end and without terminal escape sequences, such as colours.
fn plain_text(line: &[u8]) -> String {
    let text = String::from_utf8_lossy(line);
    anstream::adapter::strip_str(text.trim_end_matches('\n')).to_string()
}

#[cfg(test)]
mod tests {
    #[test]
    fn a_log_line_loses_its_colours_and_keeps_its_text() {
        assert_eq!(
            super::plain_text("\x1b[1;32mINFO\x1b[0m\t<b>é\n".as_bytes()),
            "INFO\t<b>é"
        );
    }
}
