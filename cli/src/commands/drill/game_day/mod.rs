//! `skep drill game-day`: runs the drills of a file in order and writes one report.

mod script;

use std::process::ExitCode;
use std::time::Duration;

use anyhow::Context;
use skep_deploy::drill::{GameDay, StepEnd, StepReport, game_html};
use skep_proto::time::WallTime;
use skep_proto::wire::v1;

use self::script::{Script, Step};
use super::args::{GameDayArgs, ReportFormat};
use super::run::{self, Ending};
use super::{OVER_BUDGET, REFUSED, asked, code, fetch_plan, show, writable, write_text};
use crate::commands::client::Client;
use crate::commands::rows::time;
use crate::commands::watch;
use crate::output;

/// The interval between checks of a drill that would be refused.
const RECHECK_INTERVAL: Duration = Duration::from_secs(1);

/// The result of a step, and whether to continue.
struct StepOutcome {
    step: StepReport,
    /// The exit code of the game day, unless an earlier step has failed.
    code: u8,
    /// Whether the user pressed Ctrl-C.
    interrupted: bool,
}

/// Runs `skep drill game-day FILE`.
///
/// # Errors
/// Fails if the file is invalid or the report cannot be written.
pub async fn run(client: &Client, args: GameDayArgs) -> anyhow::Result<ExitCode> {
    let script = script::load(&args.file)?;
    if args.plan {
        return plan(client, &script, args.output).await;
    }
    if let Some(file) = &args.report {
        writable(file)?;
    }
    let begun = time(WallTime::from_unix_millis(super::clock::Clock::new().now()));
    let (steps, code) = run_steps(client, &script, args.keep_going).await;
    let day = GameDay::new(script.name, begun, steps);
    if let Some(file) = &args.report {
        write_text(
            file,
            || Ok(serde_json::to_string_pretty(&day)?),
            || game_html(&day),
        )?;
    }
    match args.output {
        ReportFormat::Json => output::line(&serde_json::to_string_pretty(&day)?)?,
        ReportFormat::Text => output::line(&day.text())?,
    }
    Ok(ExitCode::from(code))
}

async fn run_steps(client: &Client, script: &Script, keep_going: bool) -> (Vec<StepReport>, u8) {
    let count = script.steps.len();
    let (mut told, mut code) = (Vec::new(), 0);
    let mut over = false;
    for (place, step) in script.steps.iter().enumerate() {
        let number = place.saturating_add(1);
        if over {
            told.push(skipped(number, step));
            continue;
        }
        let kind = step.wanted.kind;
        output::notice(&format!("step {number} of {count}: drill {kind}"));
        let held = match place {
            0 => run_step(client, number, step).await,
            _ => match paused(step.pause).await {
                true => run_step(client, number, step).await,
                false => StepOutcome {
                    step: skipped(number, step),
                    code: OVER_BUDGET,
                    interrupted: true,
                },
            },
        };
        code = if code == 0 { held.code } else { code };
        over = held.interrupted || (held.code != 0 && !keep_going);
        told.push(held.step);
    }
    (told, code)
}

/// Sleeps for `pause`. Returns `false` if interrupted.
async fn paused(pause: Duration) -> bool {
    if !pause.is_zero() {
        output::notice(&format!(
            "pausing for {}",
            humantime::format_duration(pause)
        ));
    }
    tokio::select! {
        () = tokio::time::sleep(pause) => true,
        _ = tokio::signal::ctrl_c() => false,
    }
}

fn skipped(number: usize, step: &Step) -> StepReport {
    StepReport {
        number,
        drill: step.wanted.kind.to_string(),
        target: step.wanted.target.clone(),
        end: StepEnd::Skipped,
        refused: None,
        report: None,
    }
}

async fn run_step(client: &Client, number: usize, step: &Step) -> StepOutcome {
    let ended = skipped(number, step);
    if !wait_until_allowed(client, step).await {
        return StepOutcome {
            step: ended,
            code: OVER_BUDGET,
            interrupted: true,
        };
    }
    let (report, ending) = match run::run_drill(client, step.wanted.clone()).await {
        Ok(held) => held,
        Err(error) => {
            output::error(&error);
            return StepOutcome {
                step: StepReport {
                    end: StepEnd::Refused,
                    refused: Some(format!("{error:#}")),
                    ..ended
                },
                code: watch::end_of(&error).code(),
                interrupted: false,
            };
        }
    };
    let code = code(&report, ending);
    let end = match code {
        0 => StepEnd::Passed,
        REFUSED => StepEnd::Refused,
        _ => StepEnd::Failed,
    };
    output::notice(&format!("step {number}: {}", end.word()));
    StepOutcome {
        step: StepReport {
            end,
            report: Some(report),
            ..ended
        },
        code,
        interrupted: ending == Ending::Interrupted,
    }
}

async fn plan_step(client: &Client, step: &Step) -> anyhow::Result<v1::DrillPlan> {
    let message = asked(client, &step.wanted.asked()).await?;
    fetch_plan(client, &message).await
}

/// Waits up to the step's `wait` time until it would not be refused; the drill itself reports any remaining refusal.
/// Returns `false` if interrupted.
async fn wait_until_allowed(client: &Client, step: &Step) -> bool {
    let end = tokio::time::Instant::now() + step.wait;
    let mut said = false;
    loop {
        match plan_step(client, step).await {
            Ok(plan) if plan.refusals.is_empty() => return true,
            Ok(plan) if !said => {
                said = true;
                let wait = humantime::format_duration(step.wait);
                output::notice(&format!(
                    "the drill would be refused; retrying for {wait}: {}",
                    plan.refusals.join("; ")
                ));
            }
            Ok(_) => {}
            // The error may be temporary, such as a service that has not been created yet.
            Err(_) if said => {}
            Err(error) => {
                said = true;
                output::notice(&format!("the drill cannot run yet: {error:#}"));
            }
        }
        tokio::select! {
            () = tokio::time::sleep_until(end) => return true,
            () = tokio::time::sleep(RECHECK_INTERVAL) => {}
            _ = tokio::signal::ctrl_c() => return false,
        }
    }
}

async fn plan(client: &Client, script: &Script, form: ReportFormat) -> anyhow::Result<ExitCode> {
    let mut refused = false;
    let (mut texts, mut values) = (Vec::new(), Vec::new());
    for (place, step) in script.steps.iter().enumerate() {
        let (number, kind) = (place.saturating_add(1), step.wanted.kind);
        let plan = match plan_step(client, step).await {
            Ok(plan) => plan,
            Err(error) => {
                let code = watch::end_of(&error).code();
                output::notice(&format!("Error: step {number} ({kind}): {error:#}"));
                return Ok(ExitCode::from(code));
            }
        };
        refused |= !plan.refusals.is_empty();
        let pause = match place {
            0 => Duration::ZERO,
            _ => step.pause,
        };
        let warnings = super::census::warnings(client, kind, &plan).await?;
        match form {
            ReportFormat::Json => {
                values.push(serde_json::to_value(show::planned(&plan, &warnings))?)
            }
            ReportFormat::Text => texts.push(format!(
                "Step {number} of {}, after a pause of {}\n{}",
                script.steps.len(),
                humantime::format_duration(pause),
                show::plan_text(kind, &plan, &warnings)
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
