//! How far a pre-update job has come, and whether an update waits for it. Pure.

use skep_proto::ids::ServiceId;
use skep_proto::service::{PreUpdateJob, Service, Update};
use skep_proto::spec::Mode;

use crate::plan::attempt;
use crate::plan::summary::service_summary;
use crate::state::State;

pub(super) fn job_state(state: &State, job: ServiceId) -> JobState {
    let there = state.service(job).filter(|job| job.removed.is_none());
    let Some(job) = there else {
        let why = "the pre-update job was removed; repeat the update with --before-update";
        return JobState::Failed(why.to_owned());
    };
    if matches!(job.spec.mode, Mode::ReplicatedJob { total: 0, .. }) {
        return JobState::Failed(format!(
            "job {} was scaled to 0 before it had succeeded",
            job.spec.name
        ));
    }
    let summary = service_summary(state, job);
    if !summary.converged {
        return JobState::Runs;
    }
    summary.given_up.first().map_or(JobState::Done, |task| {
        JobState::Failed(format!(
            "job {0} {1}; on a manager, skep service logs {0} shows its output",
            job.spec.name,
            attempt::end_of(task)
        ))
    })
}

/// Returns the pre-update job that an update inherits from the previous one, and whether it waits for it.
///
/// A change requested while the job runs builds on the job's result. After a failure, it waits if it has the version
/// that `held` holds back, or if it `retries` a version that never ran.
pub(super) fn inherited_job(
    state: &State,
    old: &Service,
    held: Option<&Update>,
    retries: bool,
) -> Option<PreUpdateJob> {
    let before = old.update.as_ref()?.before?;
    let was_awaited = old.unfinished().and_then(Update::waits_for).is_some();
    let exists = state
        .service(before.job)
        .is_some_and(|job| job.removed.is_none());
    let waits = match job_state(state, before.job) {
        JobState::Done => false,
        JobState::Runs => was_awaited || retries,
        JobState::Failed(_) => was_awaited && held.is_some() || retries && exists,
    };
    Some(PreUpdateJob {
        done: !waits,
        ..before
    })
}

/// The state of a pre-update job.
pub(super) enum JobState {
    Runs,
    Done,
    /// It failed for this reason.
    Failed(String),
}
