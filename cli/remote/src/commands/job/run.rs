//! `skep job run`: starts a run, and shows the output of its tasks until it has ended.

use std::collections::BTreeSet;
use std::process::ExitCode;
use std::time::Duration;

use anyhow::Context;
use futures_util::StreamExt;
use skep_client::rpc;
use skep_deploy::rollout::RolloutResult;
use skep_proto::wire::{self, RunStatus};
use tokio::sync::mpsc;
use tokio_stream::wrappers::UnboundedReceiverStream;

use crate::args::read::Tail;
use crate::commands::client::Client;
use crate::commands::logs::args::LogsArgs;
use crate::commands::logs::{self, LogTarget};
use crate::output;

/// The shortest time between two requests that find the run unchanged. The manager waits for a change itself.
const MIN_INTERVAL: Duration = Duration::from_millis(250);
/// How long the output of a finished run may take. A task on a lost node never ends its own.
const OUTPUT_TIMEOUT: Duration = Duration::from_secs(60);
/// Tasks whose output is read at a time.
const MAX_STREAMS: usize = 64;

pub(super) async fn run(client: &Client, job: String, detach: bool) -> anyhow::Result<ExitCode> {
    let message = wire::RunJobRequest {
        job,
        ..Default::default()
    };
    let started = client.call(rpc::RUN_JOB, &message).await?;
    if detach {
        output::line(&started.number.to_string())?;
        return Ok(ExitCode::SUCCESS);
    }
    let (job, (tasks, queue)) = (&message.job, mpsc::unbounded_channel());
    let mut shown = Box::pin(
        UnboundedReceiverStream::new(queue)
            .for_each_concurrent(MAX_STREAMS, |task| show_output(client, task)),
    );
    let run = tokio::select! {
        run = wait(client, &started, &tasks) => run,
        () = &mut shown => anyhow::bail!("the output of job {job} ended early"),
    };
    let run = run.with_context(|| {
        format!(
            "run {} has started, but its outcome is unknown; see: skep job history {job}",
            started.number
        )
    })?;
    drop(tasks);
    if tokio::time::timeout(OUTPUT_TIMEOUT, shown).await.is_err() {
        output::notice(&format!(
            "Warning: the output is incomplete; see: skep service logs {job}"
        ));
    }
    let (verdict, result) = match run.status() {
        RunStatus::Succeeded => ("succeeded", RolloutResult::Converged),
        RunStatus::TimedOut => ("timed out: ", RolloutResult::TimedOut(String::new())),
        RunStatus::Replaced => ("was stopped: ", RolloutResult::Superseded(String::new())),
        _ => ("failed: ", RolloutResult::Paused(String::new())),
    };
    output::notice(&format!(
        "Run {} of job {job} {verdict}{}",
        run.number, run.message
    ));
    Ok(result.code().into())
}

/// Waits for the end of a run, and sends the id of each of its tasks.
async fn wait(
    client: &Client,
    started: &wire::RunJobResponse,
    tasks: &mpsc::UnboundedSender<String>,
) -> anyhow::Result<wire::JobRun> {
    let mut request = wire::ListJobsRequest {
        job: started.job_id.clone(),
        seen: None,
    };
    let (mut known, mut notice) = (BTreeSet::new(), String::new());
    loop {
        let asked_at = tokio::time::Instant::now();
        let listed = client.call(rpc::LIST_JOBS, &request).await?;
        let run = listed
            .jobs
            .into_iter()
            .flat_map(|it| it.runs)
            .find(|it| it.number == started.number);
        let run = run.context("it is no longer in the history")?;
        for task in &run.tasks {
            if known.insert(task.clone()) {
                tasks.send(task.clone())?;
            }
        }
        if run.ended_ms.is_some() {
            return Ok(run);
        }
        if !run.message.is_empty() && run.message != notice {
            notice.clone_from(&run.message);
            output::notice(&notice);
        }
        if request.seen.as_ref() == Some(&run) {
            tokio::time::sleep_until(asked_at + MIN_INTERVAL).await;
        }
        request.seen = Some(run);
    }
}

async fn show_output(client: &Client, task: String) {
    let args = LogsArgs {
        objects: vec![task.clone()],
        follow: true,
        tail: Tail(None),
        since: None,
        until: None,
        timestamps: false,
        details: false,
        no_task_ids: false,
        no_resolve: false,
        no_trunc: false,
        raw: true,
    };
    if let Err(error) = logs::run(client, args, LogTarget::Tasks).await {
        output::notice(&format!(
            "Warning: cannot read the output of task {task}: {error:#}"
        ));
    }
}
