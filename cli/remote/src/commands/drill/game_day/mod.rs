//! `skep drill game-day`.

mod script;

use std::process::ExitCode;
use std::time::Duration;

use anyhow::Context;
use skep_deploy::drill::driver::{self, REFUSED, Script};
use skep_deploy::drill::game_html;
use skep_deploy::rollout::result_of_error;

use super::args::{GameDayArgs, ReportFormat};
use super::report_file::{writable, write_text};
use super::{host, show};
use crate::commands::client::Client;
use crate::output;

/// Runs `skep drill game-day FILE`.
///
/// # Errors
/// Fails if the file is invalid or the report cannot be written.
pub(crate) async fn run(client: &Client, args: GameDayArgs) -> anyhow::Result<ExitCode> {
    let script = script::load(&args.file)?;
    if args.plan {
        return plan(client, &script, args.output.format).await;
    }
    if let Some(file) = &args.output.report {
        writable(file)?;
    }
    let (day, code) =
        driver::run_game_day(client, &host::terminal(), script, args.keep_going).await;
    if let Some(file) = &args.output.report {
        write_text(
            file,
            || Ok(serde_json::to_string_pretty(&day)?),
            || game_html(&day),
        )?;
    }
    match args.output.format {
        ReportFormat::Json => output::line(&serde_json::to_string_pretty(&day)?)?,
        ReportFormat::Text => output::line(&day.text())?,
    }
    Ok(ExitCode::from(code))
}

async fn plan(client: &Client, script: &Script, form: ReportFormat) -> anyhow::Result<ExitCode> {
    let mut refused = false;
    let (mut texts, mut values) = (Vec::new(), Vec::new());
    for (place, step) in script.steps.iter().enumerate() {
        let (number, kind) = (place.saturating_add(1), step.wanted.kind);
        let name = kind.name(step.wanted.lasts);
        let plan = match step.plan(client).await {
            Ok(plan) => plan,
            Err(error) => {
                let code = result_of_error(&error).code();
                output::notice(&format!("Error: step {number} ({name}): {error:#}"));
                return Ok(ExitCode::from(code));
            }
        };
        refused |= !plan.refusals.is_empty();
        let pause = match place {
            0 => Duration::ZERO,
            _ => step.pause,
        };
        let warnings = driver::plan_warnings(client, kind, step.wanted.lasts, &plan).await?;
        match form {
            ReportFormat::Json => {
                values.push(serde_json::to_value(show::planned(&plan, &warnings))?)
            }
            ReportFormat::Text => texts.push(format!(
                "Step {number} of {}, after a pause of {}\n{}",
                script.steps.len(),
                humantime::format_duration(pause),
                show::plan_text(&name, &plan, &warnings)
            )),
        }
    }
    match form {
        ReportFormat::Json => output::line(&serde_json::to_string_pretty(&values)?),
        ReportFormat::Text => output::line(&texts.join("\n\n")),
    }
    .context("cannot print the plan")?;
    Ok(match refused {
        true => ExitCode::from(REFUSED),
        false => ExitCode::SUCCESS,
    })
}
