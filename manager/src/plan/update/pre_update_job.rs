//! Updates that wait for a pre-update job to succeed. Pure.
//!
//! The job is a separate service, committed in the same entry as the update that waits for it. So a new leader keeps
//! waiting, and users see the job's task, error and logs like those of any other service.

use skep_proto::image::ImageRef;
use skep_proto::service::{PreUpdateJob, Service, Update};
use skep_proto::spec::{ContainerSpec, Mode, ServiceSpec, TaskSpec};

use super::job_state::{JobState, job_state};
use super::revise::{Author, resumed, revised};
use super::start_order::keep_before;
use super::{Reversal, failure};
use crate::plan::draft::Draft;
use crate::state::State;

/// Why a job cannot run before an update.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
pub enum BeforeError {
    /// The service is itself a job, whose work is done only once.
    #[error(
        "--before-update: service \"{0}\" is a job, whose tasks are not replaced; update it without --before-update"
    )]
    Job(String),
    /// The update replaces no task.
    #[error(
        "--before-update: nothing changes for the tasks of service \"{0}\", so none is replaced; update it without \
         --before-update"
    )]
    NothingReplaced(String),
}

/// Returns the spec of the job that runs before an update to `spec`: the same container with another image and command,
/// run once, without published ports or the service's DNS aliases.
pub fn job_before(spec: &ServiceSpec, image: ImageRef, args: Vec<String>) -> ServiceSpec {
    let container = ContainerSpec {
        image,
        args,
        entrypoint: Vec::new(),
        hostname: None,
        // They belong to the service's program.
        post_start: Vec::new(),
        pre_stop: Vec::new(),
        ..spec.task.container.clone()
    };
    let mut task = TaskSpec {
        container,
        max_per_node: None,
        ..spec.task.clone()
    };
    task.run_once();
    for used in &mut task.networks {
        used.aliases.clear();
    }
    ServiceSpec {
        mode: Mode::ReplicatedJob {
            total: 1,
            max_concurrent: 1,
        },
        lost_after: spec.lost_after,
        ..ServiceSpec::new(format!("{}{}", spec.name, PreUpdateJob::SUFFIX), task)
    }
}

/// Makes the update of `new`, whose last revision was just created, wait for a job.
///
/// # Errors
/// Fails if there is no update that could wait.
pub fn waits_for(mut new: Service, job: &Service) -> Result<Service, BeforeError> {
    let name = new.spec.name.clone();
    if new.spec.mode.is_job() {
        return Err(BeforeError::Job(name));
    }
    let revision = new.revision;
    let begun = new.update.as_mut().filter(|update| update.to == revision);
    wait(begun.ok_or(BeforeError::NothingReplaced(name))?, job);
    keep_before(&mut new);
    Ok(new)
}

/// Makes a [`stuck`] update wait for this job: a rerun of the same job, or another one.
pub fn waits_again(service: Service, job: &Service) -> Service {
    let mut new = resumed(&service, String::new()).unwrap_or(service);
    if let Some(update) = &mut new.update {
        wait(update, job);
    }
    new
}

fn wait(update: &mut Update, job: &Service) {
    update.before = Some(PreUpdateJob {
        job: job.id,
        done: false,
    });
    update.message = format!("job {} runs first", job.spec.name);
}

/// Returns the job revised to run again, with the same or another spec.
pub fn run_again(state: &State, job: &Service, mut spec: ServiceSpec, author: Author) -> Service {
    spec.task.force = job.spec.task.force.saturating_add(1);
    revised(state, job, spec, author)
}

/// Whether a service's update waits for a job that has failed or was removed.
pub fn stuck(state: &State, service: &Service) -> bool {
    let job = service.unfinished().and_then(Update::waits_for);
    job.is_some_and(|job| matches!(job_state(state, job), JobState::Failed(_)))
}

/// Holds an update while its job runs, and stops it if the job failed. Returns `None` if the update can proceed.
pub(super) fn holds(
    draft: &mut Draft<'_>,
    service: &Service,
    update: &mut Update,
) -> Option<Reversal> {
    let job = update.waits_for()?;
    match job_state(&draft.state, job) {
        JobState::Runs => Some(Reversal::No),
        JobState::Failed(why) => Some(failure::stop_now(draft, service, update, &why)),
        JobState::Done => {
            update.before = Some(PreUpdateJob { job, done: true });
            "update in progress".clone_into(&mut update.message);
            None
        }
    }
}
