//! Runs the drills of a game day in order and builds one report.

use std::sync::Arc;
use std::time::Duration;

use futures_util::future::BoxFuture;
use skep_client::Client;
use skep_proto::time::WallTime;
use skep_proto::wire;

use super::host::DrillHost;
use super::options::DrillOptions;
use super::request::{drill_request, plan};
use super::run::{Ending, OVER_BUDGET, REFUSED, exit_code, run_drill};
use crate::clock::rfc3339;
use crate::drill::game::{GameDay, StepEnd, StepReport};
use crate::rollout::result_of_error;

/// The interval between checks of a drill that would be refused.
const RECHECK_INTERVAL: Duration = Duration::from_secs(1);

/// A validated game day.
#[derive(Debug)]
pub struct Script {
    /// Its name; may be empty.
    pub name: String,
    /// The steps in order; at least one.
    pub steps: Vec<Step>,
}

/// A step.
#[derive(Debug)]
pub struct Step {
    /// The drill to run.
    pub wanted: DrillOptions,
    /// The pause before the step.
    pub pause: Duration,
    /// How long a drill that would be refused is retried.
    pub wait: Duration,
}

/// The result of a step, and whether to continue.
struct StepOutcome {
    step: StepReport,
    /// The exit code of the game day, unless an earlier step has failed.
    code: u8,
    /// Whether the user asked to stop.
    interrupted: bool,
}

/// Runs the steps of `script`, and returns the report and the exit code of the first step that did not pass. Without
/// `keep_going`, the steps after that one are skipped.
pub fn run_game_day<'a>(
    client: &'a Client,
    host: &'a Arc<dyn DrillHost>,
    script: Script,
    keep_going: bool,
) -> BoxFuture<'a, (GameDay, u8)> {
    Box::pin(async move {
        let begun = rfc3339(WallTime::now());
        let (steps, code) = run_steps(client, host, &script, keep_going).await;
        (GameDay::new(script.name, begun, steps), code)
    })
}

async fn run_steps(
    client: &Client,
    host: &Arc<dyn DrillHost>,
    script: &Script,
    keep_going: bool,
) -> (Vec<StepReport>, u8) {
    let count = script.steps.len();
    let (mut reports, mut code) = (Vec::new(), 0);
    let mut over = false;
    for (index, step) in script.steps.iter().enumerate() {
        let number = index.saturating_add(1);
        if over {
            reports.push(skipped(number, step));
            continue;
        }
        let kind = step.wanted.kind.name(step.wanted.lasts);
        host.notice(&format!("step {number} of {count}: drill {kind}"));
        let outcome = match index {
            0 => run_step(client, host, number, step).await,
            _ => match paused(&**host, step.pause).await {
                true => run_step(client, host, number, step).await,
                false => StepOutcome {
                    step: skipped(number, step),
                    code: OVER_BUDGET,
                    interrupted: true,
                },
            },
        };
        code = if code == 0 { outcome.code } else { code };
        over = outcome.interrupted || (outcome.code != 0 && !keep_going);
        reports.push(outcome.step);
    }
    (reports, code)
}

/// Sleeps for `pause`. Returns `false` if interrupted.
async fn paused(host: &dyn DrillHost, pause: Duration) -> bool {
    if !pause.is_zero() {
        host.notice(&format!(
            "pausing for {}",
            humantime::format_duration(pause)
        ));
    }
    tokio::select! {
        () = tokio::time::sleep(pause) => true,
        () = host.interrupted() => false,
    }
}

fn skipped(number: usize, step: &Step) -> StepReport {
    StepReport {
        number,
        drill: step.wanted.kind.name(step.wanted.lasts),
        target: step.wanted.target.clone(),
        end: StepEnd::Skipped,
        refused: None,
        report: None,
    }
}

async fn run_step(
    client: &Client,
    host: &Arc<dyn DrillHost>,
    number: usize,
    step: &Step,
) -> StepOutcome {
    let ended = skipped(number, step);
    if !wait_until_allowed(client, &**host, step).await {
        return StepOutcome {
            step: ended,
            code: OVER_BUDGET,
            interrupted: true,
        };
    }
    let (report, ending) = match run_drill(client, host, &step.wanted).await {
        Ok(outcome) => outcome,
        Err(error) => {
            host.error(&error);
            return StepOutcome {
                step: StepReport {
                    end: StepEnd::Refused,
                    refused: Some(format!("{error:#}")),
                    ..ended
                },
                code: result_of_error(&error).code(),
                interrupted: false,
            };
        }
    };
    let code = exit_code(&report, ending);
    let end = match code {
        0 => StepEnd::Passed,
        REFUSED => StepEnd::Refused,
        _ => StepEnd::Failed,
    };
    host.notice(&format!("step {number}: {}", end.word()));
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

impl Step {
    /// Asks a manager what this step would do now.
    ///
    /// # Errors
    /// Fails if its target does not exist or no manager responds.
    pub async fn plan(&self, client: &Client) -> anyhow::Result<wire::DrillPlan> {
        plan(client, &drill_request(client, self.wanted.params()).await?).await
    }
}

/// Waits up to the step's `wait` time until it would not be refused; the drill itself reports any remaining refusal.
/// Returns `false` if interrupted.
async fn wait_until_allowed(client: &Client, host: &dyn DrillHost, step: &Step) -> bool {
    let end = tokio::time::Instant::now() + step.wait;
    let mut reported = false;
    loop {
        match step.plan(client).await {
            Ok(plan) if plan.refusals.is_empty() => return true,
            Ok(plan) if !reported => {
                reported = true;
                let wait = humantime::format_duration(step.wait);
                host.notice(&format!(
                    "the drill would be refused; retrying for {wait}: {}",
                    plan.refusals.join("; ")
                ));
            }
            Ok(_) => {}
            // The error may be temporary, such as a service that has not been created yet.
            Err(_) if reported => {}
            Err(error) => {
                reported = true;
                host.notice(&format!("the drill cannot run yet: {error:#}"));
            }
        }
        tokio::select! {
            () = tokio::time::sleep_until(end) => return true,
            () = tokio::time::sleep(RECHECK_INTERVAL) => {}
            () = host.interrupted() => return false,
        }
    }
}
