//! Shows the progress of one service and reports the outcome of a request as a sentence and an exit code.

pub(crate) mod args;

use std::process::ExitCode;

use anyhow::bail;
use serde::Serialize;
use skep_deploy::rollout::{RolloutResult, Snapshot, explain, follow, result_of_error};
use skep_proto::rollout::{OutcomeState, Request};

use super::client::Client;
use crate::commands::models::{self, to_json};
use crate::output::progress::Progress;
use args::{OutputArg, WaitArgs};

/// As [`rollout`], for a service that was created or scaled: it also fails when another program holds one of its ports.
///
/// # Errors
/// When the service cannot be reached, or no manager answers any more.
pub(crate) async fn until_converged(
    client: &Client,
    service: &str,
    request: Request,
    wait: WaitArgs,
) -> anyhow::Result<ExitCode> {
    let mut watch = Watch::new(wait);
    let end = watch.run(client, service, request).await?;
    let problems = watch.problems.join("; ");
    watch.finish(service, &end)?;
    if end == RolloutResult::Converged && !problems.is_empty() {
        bail!("{problems}");
    }
    Ok(ExitCode::from(end.code()))
}

/// Shows how a rollout gets on and reports its outcome, on the standard error output and as exit code.
///
/// # Errors
/// When nothing can be written.
pub(crate) async fn rollout(
    client: &Client,
    service: &str,
    request: Request,
    wait: WaitArgs,
) -> anyhow::Result<ExitCode> {
    let end = result(client, service, request, wait).await?;
    Ok(ExitCode::from(end.code()))
}

/// As [`rollout`], for a command that follows several services.
pub(super) async fn result(
    client: &Client,
    service: &str,
    request: Request,
    wait: WaitArgs,
) -> anyhow::Result<RolloutResult> {
    let mut watch = Watch::new(wait);
    let end = watch.run(client, service, request).await;
    let end = end.unwrap_or_else(|error| result_of_error(&error));
    watch.finish(service, &end)?;
    Ok(end)
}

struct Watch {
    wait: WaitArgs,
    progress: Progress,
    problems: Vec<String>,
    /// What the request waits for, once that was shown.
    obstacle: Option<String>,
    /// The output of the task that failed, and the next step.
    explanation: Vec<String>,
}

impl Watch {
    fn new(wait: WaitArgs) -> Self {
        let progress = match wait.output {
            _ if wait.quiet => Progress::new(true),
            None => Progress::new(false),
            Some(OutputArg::Json) => Progress::new(true),
            Some(OutputArg::Lines) => Progress::lines(),
            Some(OutputArg::Tty) => Progress::bars(),
        };
        Self {
            wait,
            progress,
            problems: Vec::new(),
            obstacle: None,
            explanation: Vec::new(),
        }
    }

    async fn run(
        &mut self,
        client: &Client,
        service: &str,
        request: Request,
    ) -> anyhow::Result<RolloutResult> {
        let deadline = super::deadline::after(self.wait.timeout);
        let mut show = |snapshot: &Snapshot| {
            if let Some(warning) = snapshot.warning() {
                self.progress.notice(&format!("Warning: {warning}"));
            }
            self.show(snapshot)
        };
        let end = follow(client, service, request, deadline, &mut show).await?;
        self.explanation = explain(client, service, &end).await;
        Ok(end)
    }

    fn show(&mut self, snapshot: &Snapshot) -> anyhow::Result<()> {
        self.problems.clone_from(&snapshot.problems);
        let count = |number: u32| usize::try_from(number).unwrap_or(usize::MAX);
        let (done, wanted) = snapshot.counts();
        let verifies = snapshot.outcome.state == OutcomeState::Verifying;
        let verifies = verifies.then_some(snapshot.service.spec.update.monitor);
        // A scheduled job has no tasks until it is due.
        if !snapshot.service.spec.is_scheduled() {
            self.progress
                .show(count(done), count(wanted), &snapshot.slots, verifies);
        }
        let obstacle = snapshot.obstacle();
        if self.obstacle.as_deref() != obstacle {
            self.obstacle = obstacle.map(str::to_owned);
            obstacle.into_iter().for_each(|it| self.progress.notice(it));
        }
        if self.wait.output == Some(OutputArg::Json) && !self.wait.quiet {
            print_json(&Event::of(snapshot))?;
        }
        Ok(())
    }

    fn finish(self, service: &str, end: &RolloutResult) -> anyhow::Result<()> {
        if !self.explanation.is_empty() {
            self.progress.notice(&self.explanation.join("\n"));
        }
        if self.wait.output == Some(OutputArg::Json) {
            return report_json(service, end);
        }
        let text = end.text();
        let text = match end {
            RolloutResult::Converged if self.problems.is_empty() => format!("verify: {text}"),
            RolloutResult::Converged => {
                "verify: Service runs, but cannot be reached everywhere".to_owned()
            }
            _ => text,
        };
        if self.wait.quiet && *end != RolloutResult::Converged {
            crate::output::notice(&text);
        }
        self.progress.finish(&text);
        Ok(())
    }
}

/// Reports a result that is known without watching the rollout.
///
/// # Errors
/// Fails if the output cannot be written.
pub(crate) fn report(
    service: &str,
    end: &RolloutResult,
    wait: WaitArgs,
) -> anyhow::Result<ExitCode> {
    if wait.output == Some(OutputArg::Json) {
        report_json(service, end)?;
    } else {
        let wrong = matches!(end, RolloutResult::Refused(_) | RolloutResult::NoAnswer(_));
        let text = end.text();
        crate::output::notice(&if wrong {
            format!("Error: {text}")
        } else {
            text
        });
    }
    Ok(ExitCode::from(end.code()))
}

fn report_json(service: &str, end: &RolloutResult) -> anyhow::Result<()> {
    let last = to_json(&models::RolloutEnd {
        service: Some(service.to_owned()),
        stack: None,
        end: end.word(),
        code: end.code(),
        message: end.text(),
    });
    print_json(&last)
}

fn print_json<T: Serialize>(event: &T) -> anyhow::Result<()> {
    Ok(crate::output::line(&serde_json::to_string(event)?)?)
}

/// A snapshot for programs.
#[derive(Serialize)]
struct Event<'a> {
    service: &'a str,
    revision: u64,
    state: String,
    message: &'a str,
    running: u32,
    desired: u32,
    failed: usize,
}

impl<'a> Event<'a> {
    fn of(snapshot: &'a Snapshot) -> Self {
        let service = &snapshot.service;
        let update = service.update.as_ref();
        Self {
            service: &service.spec.name,
            revision: service.revision,
            state: update.map_or_else(String::new, |update| update.state.to_string()),
            message: update.map_or("", |update| &update.message),
            running: snapshot.running,
            desired: snapshot.desired,
            failed: update.map_or(0, |update| update.failed.len()),
        }
    }
}

/// Waits until the service has converged, unless detached.
pub(super) async fn unless_detached(
    client: &Client,
    service: &str,
    request: Request,
    wait: WaitArgs,
) -> anyhow::Result<ExitCode> {
    if wait.detach {
        return Ok(ExitCode::SUCCESS);
    }
    until_converged(client, service, request, wait).await
}
