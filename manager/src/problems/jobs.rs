//! The rules for the outcome of a job. Pure.

use std::time::Duration;

use skep_proto::service::Service;

use super::kind;
use super::report::{Report, Subject};
use crate::plan::{attempt, task_counts};
use crate::state::{Job, Run, RunStatus, State};

/// A shorter run is not stuck, although it makes a frequent job skip times.
const MIN_STUCK: Duration = Duration::from_secs(600);

/// `is_stuck` says that the job has that problem already, for a task that does not start.
pub(super) fn examine(report: &mut Report<'_>, service: &Service, is_stuck: bool) {
    let state = report.state;
    if !service.spec.is_scheduled() {
        return single_run(report, service);
    }
    let Some(job) = state.job(service.id) else {
        return;
    };

    failed_run(report, service, job);
    if !is_stuck {
        overlong_run(report, service, job);
    }
}

fn single_run(report: &mut Report<'_>, service: &Service) {
    let (state, name) = (report.state, &service.spec.name);
    // The outcome of a job that runs before an update is that of the update. A `service run` cannot be run again.
    if state
        .owner(service)
        .is_some_and(|owner| owner.service().is_some())
    {
        return;
    }
    let given_up = task_counts(state, service).given_up;
    let Some(task) = given_up.first() else {
        return;
    };

    let cause = format!("{name}.{} {}", task.slot, attempt::end_of(task));
    let advice = format!("see its output with skep service logs {name}; to run it again");
    let mut problem = report.add(kind::JOB_FAILED, Subject::Service(service), &cause);
    problem.advise(&advice, &format!("skep service update --force {name}"));
    if let Some(ended) = state.times(task.id).ended {
        problem.since(ended);
    }
}

fn has_failed(run: &Run) -> bool {
    matches!(run.status, RunStatus::Failed | RunStatus::TimedOut)
}

fn failed_run(report: &mut Report<'_>, service: &Service, job: &Job) {
    let newest_first = job.runs.iter().rev();
    let since_success = newest_first.take_while(|run| run.status != RunStatus::Succeeded);
    let failed = Vec::from_iter(since_success.filter(|run| has_failed(run)));
    let (Some(last), Some(first)) = (failed.first(), failed.last()) else {
        return;
    };

    let name = &service.spec.name;
    let cause = format!("run {} failed: {}", last.number, last.message);
    let advice = format!("see its output with skep service logs {name}; to run it again");
    report
        .add(kind::JOB_FAILED, Subject::Service(service), &cause)
        .since_wall(first.ended.unwrap_or(first.started).1)
        .advise(&advice, &format!("skep job run {name}"));
}

/// Reports a run that keeps later ones from starting, and has taken twice as long as any that succeeded.
fn overlong_run(report: &mut Report<'_>, service: &Service, job: &Job) {
    let Some(run) = job.running().next() else {
        return;
    };
    let is_skipped = |later: &Run| later.number > run.number && later.status == RunStatus::Skipped;
    if !job.runs.iter().any(is_skipped) {
        return;
    }

    let succeeded = job
        .runs
        .iter()
        .filter(|run| run.status == RunStatus::Succeeded);
    let durations = succeeded.filter_map(|run| Some(run.ended?.0.since(run.started.0)));
    let usual = durations.max().unwrap_or_default();
    let since = run.started.0.after(usual.saturating_mul(2).max(MIN_STUCK));
    if report.has_come(since) {
        let cause = format!(
            "run {} has not ended, so later runs are skipped",
            run.number
        );
        let advice = "give the job a --max-run-time, which stops such a run; to see its output";
        let command = format!("skep service logs --tail 20 {}", service.spec.name);
        report
            .add(kind::JOB_STUCK, Subject::Service(service), &cause)
            .since(since)
            .advise(advice, &command);
    }
}

/// Returns one word for a job that has no problem.
pub(super) fn status(state: &State, service: &Service) -> &'static str {
    if !service.spec.is_scheduled() {
        let counts = task_counts(state, service);
        return match (counts.converged, counts.completed) {
            (false, _) => "running",
            (true, _) if !counts.given_up.is_empty() => "failed",
            (true, Some(0)) => "stopped",
            (true, _) => "succeeded",
        };
    }
    match state.job(service.id) {
        Some(job) if job.runs.iter().any(Run::is_active) => "running",
        Some(job) if job.suspended => "suspended",
        Some(job) if job.last_success.is_some() => "succeeded",
        _ => "scheduled",
    }
}
