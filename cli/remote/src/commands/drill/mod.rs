//! `skep drill`.

pub(crate) mod args;
mod capacity;
mod game_day;
mod host;
pub(crate) mod probe;
mod report_file;
mod show;

use std::process::ExitCode;
use std::time::Duration;

use skep_deploy::drill::driver::{self, DrillOptions, DrillParams, REFUSED};
use skep_deploy::rollout::result_of_error;
use skep_proto::drill::{DrillKind, Fill};

use super::client::Client;
use crate::output;
use args::{DrillCommand, MeasureArgs, ReportFormat, StopArgs};
use report_file::{writable, write_report};

/// Runs a `skep drill` command.
pub(crate) async fn run(client: &Client, command: DrillCommand) -> anyhow::Result<ExitCode> {
    let (mut fill, instant) = (None, Duration::ZERO);
    let (kind, target, lasts, measure) = match command {
        DrillCommand::Task(args) => (DrillKind::Task, args.target, instant, args.measure),
        DrillCommand::RestartDaemon(args) => {
            (DrillKind::RestartDaemon, args.node, instant, args.measure)
        }
        DrillCommand::Node(args) => (DrillKind::Node, args.node, args.lasts, args.measure),
        DrillCommand::Link(args) => (DrillKind::Link, args.node, args.lasts, args.measure),
        DrillCommand::Disk(args) => {
            fill = Some(args.fill.into());
            (DrillKind::Disk, args.node, args.lasts, args.measure)
        }
        DrillCommand::Leader(args) => (DrillKind::Leader, None, args.lasts, args.measure),
        DrillCommand::GameDay(args) => return game_day::run(client, args).await,
        DrillCommand::Plan(mut args) => {
            let kind = DrillKind::from(args.kind);
            args.measure.plan = true;
            fill = (kind == DrillKind::Disk).then(|| args.fill.into());
            let lasts = if kind.lasts() { args.lasts } else { instant };
            (kind, args.target, lasts, args.measure)
        }
        DrillCommand::Ls(args) => return show::ls(client, args).await,
        DrillCommand::Inspect(args) => return show::inspect(client, args).await,
        DrillCommand::Stop(args) => return stop(client, args).await,
        // Each of these two is another kind with a duration.
        DrillCommand::Reboot(args) => (
            DrillKind::RestartDaemon,
            args.node,
            args.lasts,
            args.measure,
        ),
        DrillCommand::Pause(args) => (DrillKind::Task, args.node, args.lasts, args.measure),
        DrillCommand::Capacity(args) => return capacity::run(client, args).await,
        DrillCommand::Restore(args) => return super::backup::restore::drill(client, args).await,
    };
    if measure.plan {
        let params = DrillParams {
            kind,
            target: target.as_deref(),
            lasts,
            fill,
            max_recovery: Duration::ZERO,
        };
        return show_plan(client, params, measure.output.format).await;
    }
    measure_drill(client, kind, target, (lasts, fill), measure).await
}

async fn measure_drill(
    client: &Client,
    kind: DrillKind,
    target: Option<String>,
    (lasts, fill): (Duration, Option<Fill>),
    measure: MeasureArgs,
) -> anyhow::Result<ExitCode> {
    let (page, form) = (measure.output.report.clone(), measure.output.format);
    if let Some(file) = &page {
        writable(file)?;
    }
    let wanted = DrillOptions {
        kind,
        target,
        lasts,
        fill,
        measure: measure.into(),
    };
    let (report, ending) = match driver::run_drill(client, &host::terminal(), &wanted).await {
        Ok(report) => report,
        Err(error) => return Ok(report_error(&error)),
    };
    if let Some(file) = &page {
        write_report(file, &report)?;
    }
    match form {
        ReportFormat::Json => output::line(&serde_json::to_string_pretty(&report)?)?,
        ReportFormat::Text => output::line(&skep_deploy::drill::text(&report))?,
    }
    Ok(ExitCode::from(driver::exit_code(&report, ending)))
}

/// Prints why a drill was not started, and returns the exit code: refused, or no manager responds.
fn report_error(error: &anyhow::Error) -> ExitCode {
    output::error(error);
    ExitCode::from(result_of_error(error).code())
}

async fn show_plan(
    client: &Client,
    params: DrillParams<'_>,
    format: ReportFormat,
) -> anyhow::Result<ExitCode> {
    let (kind, lasts) = (params.kind, params.lasts);
    let message = driver::drill_request(client, params).await?;
    let plan = match driver::plan(client, &message).await {
        Ok(plan) => plan,
        Err(error) => return Ok(report_error(&error)),
    };
    let warnings = driver::plan_warnings(client, kind, lasts, &plan).await?;
    match format {
        ReportFormat::Json => output::line(&serde_json::to_string_pretty(&show::planned(
            &plan, &warnings,
        ))?)?,
        ReportFormat::Text => output::line(&show::plan_text(&kind.name(lasts), &plan, &warnings))?,
    }
    Ok(match plan.refusals.is_empty() {
        true => ExitCode::SUCCESS,
        false => ExitCode::from(REFUSED),
    })
}

async fn stop(client: &Client, args: StopArgs) -> anyhow::Result<ExitCode> {
    let drill = driver::stop(client, args.drill).await?;
    output::line(&drill.id.to_string())?;
    let undone = drill.undone();
    if drill.kind.is_reboot(drill.lasts) && !undone {
        output::notice(&format!(
            "{} starts again by itself, {:?} after its tasks have stopped",
            drill.target, drill.lasts
        ));
    } else if drill.kind.effect(drill.lasts).cuts() && !undone {
        output::notice(&format!(
            "{} may still be cut off; it reconnects by itself {:?} after the fault started",
            drill.target, drill.lasts
        ));
    }
    Ok(ExitCode::SUCCESS)
}
