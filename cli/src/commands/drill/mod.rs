//! `skep drill`: plans a drill, starts it, watches and probes, ends it and reports the result.
//!
//! A drill ends without this command: its node undoes the fault, and its lease expires. So the command may be killed at
//! any time.

pub mod args;
mod census;
mod clock;
mod game_day;
pub mod probe;
mod prober;
mod run;
mod show;
mod targets;

use std::path::Path;
use std::process::ExitCode;
use std::time::Duration;

use anyhow::{Context, bail};
use skep_deploy::drill::{Budget, Report, Verdict, html};
use skep_proto::drill::{DrillKind, Fill, START_DELAY};
use skep_proto::wire::v1;
use tonic::Code;

use self::run::Ending;
use super::client::{Client, request, said, with_retries};
use crate::output;
use args::{DrillCommand, FillArgs, KindArg, MeasureArgs, PlanArgs, ReportFormat, StopArgs};

/// The time added to the lease, beyond the fault's duration and the recovery budget, for the cluster to settle.
const SETTLE_TIME: Duration = Duration::from_secs(45);
/// Exit code: the drill exceeded its budget.
const OVER_BUDGET: u8 = 1;
/// Exit code: the drill was not started.
const REFUSED: u8 = 15;

/// The options of one drill.
#[derive(Clone, Debug)]
struct DrillOptions {
    kind: DrillKind,
    target: Option<String>,
    lasts: Duration,
    fill: Option<Fill>,
    measure: MeasureArgs,
}

/// The part of the options that is sent to a manager.
struct DrillParams<'a> {
    kind: DrillKind,
    target: Option<&'a str>,
    lasts: Duration,
    fill: Option<Fill>,
    max_recovery: Duration,
}

impl DrillOptions {
    /// Creates the options for a drill without a fault duration.
    fn new(kind: DrillKind, target: Option<String>, measure: MeasureArgs) -> Self {
        Self {
            kind,
            target,
            lasts: Duration::ZERO,
            fill: None,
            measure,
        }
    }

    fn lasts(self, lasts: Duration) -> Self {
        Self { lasts, ..self }
    }

    fn asked(&self) -> DrillParams<'_> {
        DrillParams {
            kind: self.kind,
            target: self.target.as_deref(),
            lasts: self.lasts,
            fill: self.fill,
            max_recovery: self.measure.max_recovery,
        }
    }
}

/// Runs a `skep drill` command.
///
/// # Errors
/// Returns an error to show to the user.
pub async fn run(client: &Client, command: DrillCommand) -> anyhow::Result<ExitCode> {
    let wanted = match command {
        DrillCommand::Task(args) => DrillOptions::new(DrillKind::Task, args.target, args.measure),
        DrillCommand::RestartDaemon(args) => {
            DrillOptions::new(DrillKind::RestartDaemon, args.node, args.measure)
        }
        DrillCommand::Node(args) => {
            DrillOptions::new(DrillKind::Node, args.node, args.measure).lasts(args.lasts)
        }
        DrillCommand::Link(args) => {
            DrillOptions::new(DrillKind::Link, args.node, args.measure).lasts(args.lasts)
        }
        DrillCommand::Disk(args) => DrillOptions {
            fill: Some(fill_of(args.fill)),
            ..DrillOptions::new(DrillKind::Disk, args.node, args.measure).lasts(args.lasts)
        },
        DrillCommand::Leader(args) => {
            DrillOptions::new(DrillKind::Leader, None, args.measure).lasts(args.lasts)
        }
        DrillCommand::GameDay(args) => return game_day::run(client, args).await,
        DrillCommand::Plan(args) => return plan(client, args).await,
        DrillCommand::Ls(args) => return show::ls(client, args).await,
        DrillCommand::Inspect(args) => return show::inspect(client, args).await,
        DrillCommand::Stop(args) => return stop(client, args).await,
    };
    let page = wanted.measure.report.clone();
    if let Some(file) = &page {
        writable(file)?;
    }
    let form = wanted.measure.output;
    let (held, ending) = match run::run_drill(client, wanted).await {
        Ok(held) => held,
        Err(error) => return Ok(report_error(&error)),
    };
    if let Some(file) = &page {
        write_report(file, &held)?;
    }
    match form {
        ReportFormat::Json => output::line(&serde_json::to_string_pretty(&held)?)?,
        ReportFormat::Text => output::line(&skep_deploy::drill::text(&held))?,
    }
    Ok(ExitCode::from(code(&held, ending)))
}

/// Returns the exit code of a drill that was started.
fn code(report: &Report, ending: Ending) -> u8 {
    match (report.verdict, ending) {
        (_, Ending::Refused) => REFUSED,
        (Verdict::Passed, _) => 0,
        (Verdict::Failed, _) => OVER_BUDGET,
    }
}

/// Prints why a drill was not started, and returns the exit code: refused, or no manager responds.
fn report_error(error: &anyhow::Error) -> ExitCode {
    output::error(error);
    ExitCode::from(super::watch::end_of(error).code())
}

fn kind_of(kind: KindArg) -> DrillKind {
    match kind {
        KindArg::Task => DrillKind::Task,
        KindArg::RestartDaemon => DrillKind::RestartDaemon,
        KindArg::Node => DrillKind::Node,
        KindArg::Link => DrillKind::Link,
        KindArg::Leader => DrillKind::Leader,
        KindArg::Disk => DrillKind::Disk,
    }
}

fn fill_of(args: FillArgs) -> Fill {
    Fill {
        reserve: args.reserve,
        shared: args.allow_shared,
    }
}

fn millis(duration: Duration) -> u64 {
    u64::try_from(duration.as_millis()).unwrap_or(u64::MAX)
}

fn budget(measure: &MeasureArgs) -> Budget {
    Budget {
        max_recovery_ms: millis(measure.max_recovery),
        max_lost: measure.max_lost,
    }
}

/// Returns the ID of the local node; empty with a remote context.
async fn local_node_id(client: &Client) -> anyhow::Result<Vec<u8>> {
    let status = client.local.clone().status(v1::StatusRequest {}).await;
    match status {
        Ok(status) => Ok(status.into_inner().node.unwrap_or_default()),
        Err(status) if status.code() == Code::FailedPrecondition => Ok(Vec::new()),
        Err(status) => Err(said(&status)),
    }
}

async fn asked(client: &Client, asked: &DrillParams<'_>) -> anyhow::Result<v1::DrillRequest> {
    Ok(v1::DrillRequest {
        request: request(),
        kind: v1::DrillKind::from(asked.kind).into(),
        target: asked.target.map(str::to_owned),
        lasts_ms: millis(asked.lasts),
        lease_ms: millis(lease(asked.lasts, asked.max_recovery)),
        asked_on: local_node_id(client).await?,
        fill: asked.fill.map(Into::into),
    })
}

/// Returns the maximum time for which a drill is watched.
fn lease(lasts: Duration, max_recovery: Duration) -> Duration {
    START_DELAY
        .saturating_add(lasts)
        .saturating_add(max_recovery)
        .saturating_add(SETTLE_TIME)
}

async fn fetch_plan(client: &Client, message: &v1::DrillRequest) -> anyhow::Result<v1::DrillPlan> {
    with_retries(|| {
        let (mut drills, message) = (client.drills.clone(), message.clone());
        async move { drills.plan_drill(message).await }
    })
    .await
}

async fn plan(client: &Client, args: PlanArgs) -> anyhow::Result<ExitCode> {
    let kind = kind_of(args.kind);
    let message = asked(
        client,
        &DrillParams {
            kind,
            target: args.target.as_deref(),
            lasts: match kind.lasts() {
                true => args.lasts,
                false => Duration::ZERO,
            },
            fill: (kind == DrillKind::Disk).then(|| fill_of(args.fill)),
            max_recovery: Duration::ZERO,
        },
    )
    .await?;
    let plan = match fetch_plan(client, &message).await {
        Ok(plan) => plan,
        Err(error) => return Ok(report_error(&error)),
    };
    let warnings = census::warnings(client, kind, &plan).await?;
    match args.output {
        ReportFormat::Json => output::line(&serde_json::to_string_pretty(&show::planned(
            &plan, &warnings,
        ))?)?,
        ReportFormat::Text => output::line(&show::plan_text(kind, &plan, &warnings))?,
    }
    Ok(match plan.refusals.is_empty() {
        true => ExitCode::SUCCESS,
        false => ExitCode::from(REFUSED),
    })
}

async fn stop(client: &Client, args: StopArgs) -> anyhow::Result<ExitCode> {
    let message = v1::EndDrillRequest {
        request: request(),
        reference: args.drill,
        verdict: "stopped".to_owned(),
        report: String::new(),
    };
    let answer = with_retries(|| {
        let (mut drills, message) = (client.drills.clone(), message.clone());
        async move { drills.end_drill(message).await }
    })
    .await?;
    let drill = answer.drill.context("the response has no drill")?;
    let drill = skep_proto::drill::Drill::try_from(drill)?;
    output::line(&drill.id.to_string())?;
    let undone = drill.undone();
    if drill.kind.cuts() && !undone {
        output::notice(&format!(
            "{} may still be cut off; it reconnects by itself {:?} after the fault started",
            drill.target, drill.lasts
        ));
    }
    Ok(ExitCode::SUCCESS)
}

/// Validates the report file before the drill starts.
fn writable(file: &Path) -> anyhow::Result<()> {
    let known = file
        .extension()
        .is_some_and(|end| end == "html" || end == "json");
    if !known {
        bail!(
            "--report {}: the file name must end in .html or .json",
            file.display()
        );
    }
    std::fs::OpenOptions::new()
        .create(true)
        .append(true)
        .open(file)
        .map(drop)
        .with_context(|| format!("--report: cannot write {}", file.display()))
}

fn write_report(file: &Path, report: &Report) -> anyhow::Result<()> {
    let json = || Ok(serde_json::to_string_pretty(report)?);
    write_text(file, json, || html(report))
}

/// Writes JSON or HTML, depending on the file extension.
fn write_text(
    file: &Path,
    json: impl FnOnce() -> anyhow::Result<String>,
    page: impl FnOnce() -> String,
) -> anyhow::Result<()> {
    let text = match file.extension().is_some_and(|end| end == "json") {
        true => json()?,
        false => page(),
    };
    std::fs::write(file, text).with_context(|| format!("cannot write {}", file.display()))
}
