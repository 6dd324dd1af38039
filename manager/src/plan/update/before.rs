//! Updates that wait until a job has ended well. Pure.
//!
//! The job is a service of its own, written in one entry with the update that waits for it. So a new leader waits on, and
//! users see its task, its reason and its output as those of any other.

use skep_proto::ids::ServiceId;
use skep_proto::image::ImageRef;
use skep_proto::service::{Before, Service, Update};
use skep_proto::spec::{
    ContainerSpec, HealthCheck, HealthTest, Mode, RestartCondition, RestartPolicy, ServiceSpec,
    TaskSpec,
};

use super::Turned;
use super::failure;
use super::held::keep_before;
use super::revise::{Author, resumed, revised};
use crate::plan::attempt;
use crate::plan::draft::Draft;
use crate::plan::standing::standing;
use crate::state::State;

/// Why no job can run before an update.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
pub enum BeforeError {
    /// What a job does is done once.
    #[error(
        "--before-update: service \"{0}\" is a job, whose tasks are not replaced; update it without --before-update"
    )]
    Job(String),
    /// No task is replaced.
    #[error(
        "--before-update: nothing changes in what the tasks of service \"{0}\" run, so none is replaced; update it \
         without --before-update"
    )]
    NothingReplaced(String),
}

/// The job that runs before an update to `spec`: the same container with another image and command, once, behind no port
/// and under none of the service's names.
pub fn job_before(spec: &ServiceSpec, image: ImageRef, args: Vec<String>) -> ServiceSpec {
    let container = ContainerSpec {
        image,
        args,
        entrypoint: Vec::new(),
        hostname: None,
        // It has to end, not to answer.
        health: Some(HealthCheck {
            test: Some(HealthTest::None),
            ..HealthCheck::default()
        }),
        ..spec.task.container.clone()
    };
    let mut task = TaskSpec {
        container,
        restart: RestartPolicy {
            condition: RestartCondition::None,
            ..RestartPolicy::default()
        },
        max_per_node: None,
        ..spec.task.clone()
    };
    for used in &mut task.networks {
        used.aliases.clear();
    }
    ServiceSpec {
        mode: Mode::ReplicatedJob {
            total: 1,
            max_concurrent: 1,
        },
        lost_after: spec.lost_after,
        ..ServiceSpec::new(format!("{}{}", spec.name, Before::SUFFIX), task)
    }
}

/// `new`, whose last revision was just made, with its update waiting for a job.
///
/// # Errors
/// When there is no update to wait.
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

/// A service whose update is [`stuck`], waiting for this job: the same one, running anew, or another.
pub fn waits_again(service: Service, job: &Service) -> Service {
    let mut new = resumed(&service, String::new()).unwrap_or(service);
    if let Some(update) = &mut new.update {
        wait(update, job);
    }
    new
}

fn wait(update: &mut Update, job: &Service) {
    update.before = Some(Before {
        job: job.id,
        done: false,
    });
    update.message = format!("job {} runs first", job.spec.name);
}

/// The job with another spec, or the same, running anew.
pub fn run_again(state: &State, job: &Service, mut spec: ServiceSpec, author: Author) -> Service {
    spec.task.force = job.spec.task.force.saturating_add(1);
    revised(state, job, spec, author)
}

/// Whether a service's update waits for a job in vain: it has failed, or was removed.
pub fn stuck(state: &State, service: &Service) -> bool {
    let job = service.unfinished().and_then(Update::waits_for);
    job.is_some_and(|job| matches!(look(state, job), Job::Failed(_)))
}

/// What an update takes on from the one before it. What is asked for while a job runs builds on what that is for, and
/// waits as well.
pub(super) fn taken_on(state: &State, old: &Service) -> Option<Before> {
    let before = old.update.as_ref()?.before?;
    let waits = old.unfinished().and_then(Update::waits_for);
    let runs = waits.is_some_and(|job| matches!(look(state, job), Job::Runs));
    Some(Before {
        done: !runs,
        ..before
    })
}

/// How an update ends for now that waits for a job; `None` if it goes on.
pub(super) fn holds(
    draft: &mut Draft<'_>,
    service: &Service,
    update: &mut Update,
) -> Option<Turned> {
    let job = update.waits_for()?;
    match look(&draft.state, job) {
        Job::Runs => Some(Turned::No),
        Job::Failed(why) => Some(failure::stop_now(draft, service, update, &why)),
        Job::Done => {
            update.before = Some(Before { job, done: true });
            "update in progress".clone_into(&mut update.message);
            None
        }
    }
}

/// Where a job stands.
enum Job {
    Runs,
    Done,
    /// Why.
    Failed(String),
}

fn look(state: &State, job: ServiceId) -> Job {
    let there = state.service(job).filter(|job| job.removed.is_none());
    let Some(job) = there else {
        let why = "the job that runs first was removed; repeat the update with --before-update";
        return Job::Failed(why.to_owned());
    };
    let standing = standing(state, job);
    if !standing.converged {
        return Job::Runs;
    }
    standing.given_up.first().map_or(Job::Done, |task| {
        Job::Failed(format!(
            "job {0} {1}; see what it said with: skep service logs {0}",
            job.spec.name,
            attempt::end_of(task)
        ))
    })
}
