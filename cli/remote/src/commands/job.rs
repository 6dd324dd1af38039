//! `skep job`: the runs of scheduled jobs.

pub(crate) mod args;
mod run;

use std::process::ExitCode;
use std::time::Duration;

use serde::Serialize;
use skep_client::rpc;
use skep_proto::time::WallTime;
use skep_proto::unit::duration_text;
use skep_proto::wire;

use super::client::Client;
use super::objects::for_each;
use super::rows::{self, ago};
use crate::output::{self, Column};
use args::JobCommand;

/// A job in a list. Times are in RFC 3339, or empty.
#[derive(Serialize, Debug)]
struct JobRow {
    id: String,
    name: String,
    schedule: String,
    suspended: bool,
    /// Of the newest run that was not skipped.
    status: String,
    last_success: String,
    next_run: String,
}

const JOB_COLUMNS: &[Column<JobRow>] = &[
    ("NAME", |row, _| row.name.clone()),
    ("SCHEDULE", |row, _| row.schedule.clone()),
    ("STATUS", |row, _| row.status.clone()),
    ("LAST SUCCESS", |row, _| ago(&row.last_success)),
    ("NEXT RUN", |row, _| {
        if row.suspended {
            "suspended".to_owned()
        } else {
            row.next_run.clone()
        }
    }),
];

/// A run in a list.
#[derive(Serialize, Debug)]
struct RunRow {
    run: String,
    status: String,
    /// Empty if a user started it.
    scheduled: String,
    started: String,
    duration: String,
    message: String,
    tasks: Vec<String>,
}

const RUN_COLUMNS: &[Column<RunRow>] = &[
    ("RUN", |row, _| row.run.clone()),
    ("STATUS", |row, _| row.status.clone()),
    ("SCHEDULED", |row, _| {
        if row.scheduled.is_empty() {
            "manual".to_owned()
        } else {
            row.scheduled.clone()
        }
    }),
    ("STARTED", |row, _| ago(&row.started)),
    ("DURATION", |row, _| row.duration.clone()),
    ("MESSAGE", |row, width| width.reason(&row.message)),
];

pub(super) async fn run(client: &Client, command: JobCommand) -> anyhow::Result<ExitCode> {
    match command {
        JobCommand::Ls(args) => {
            let rows = Vec::from_iter(list(client, "").await?.into_iter().map(job_row));
            output::named(&rows, JOB_COLUMNS, |row| &row.name, &args)?;
        }
        JobCommand::History { job, list: args } => {
            let runs = list(client, &job).await?.into_iter().flat_map(|it| it.runs);
            output::named(
                &Vec::from_iter(runs.map(run_row)),
                RUN_COLUMNS,
                |row| &row.run,
                &args,
            )?;
        }
        JobCommand::Run { job, detach } => return run::run(client, job, detach).await,
        JobCommand::Suspend(args) => return suspend(client, &args.jobs, true).await,
        JobCommand::Resume(args) => return suspend(client, &args.jobs, false).await,
    }
    Ok(ExitCode::SUCCESS)
}

async fn list(client: &Client, job: &str) -> anyhow::Result<Vec<wire::Job>> {
    let message = wire::ListJobsRequest {
        job: job.to_owned(),
        seen: None,
    };
    Ok(client.call(rpc::LIST_JOBS, &message).await?.jobs)
}

async fn suspend(client: &Client, jobs: &[String], suspended: bool) -> anyhow::Result<ExitCode> {
    for_each(jobs, |job| async move {
        let message = wire::SuspendJobRequest {
            job,
            suspended,
            ..Default::default()
        };
        client.call(rpc::SUSPEND_JOB, &message).await?;
        Ok(output::line(&message.job)?)
    })
    .await
}

fn time(millis: Option<u64>) -> String {
    millis
        .map(WallTime::from_unix_millis)
        .map(rows::time)
        .unwrap_or_default()
}

fn job_row(job: wire::Job) -> JobRow {
    JobRow {
        id: job.id,
        name: job.name,
        schedule: job.schedule,
        suspended: job.suspended,
        status: job
            .runs
            .first()
            .map(|it| it.status().word())
            .unwrap_or_default(),
        last_success: time(job.last_success_ms),
        next_run: time(job.next_run_ms),
    }
}

fn run_row(run: wire::JobRun) -> RunRow {
    let started = (run.status() != wire::RunStatus::Skipped).then_some(run.started_ms);
    let seconds = started
        .zip(run.ended_ms)
        .map(|(start, end)| end.saturating_sub(start).div_ceil(1000));
    RunRow {
        run: run.number.to_string(),
        status: run.status().word(),
        scheduled: time(run.scheduled_ms),
        started: time(started),
        duration: seconds
            .map(Duration::from_secs)
            .map(duration_text)
            .unwrap_or_default(),
        message: run.message,
        tasks: run.tasks,
    }
}
