//! The job that runs before an update (`--before-update`).

use std::sync::Arc;

use skep_proto::ids::ServiceId;
use skep_proto::image::ImageRef;
use skep_proto::service::{Service, Update};
use skep_proto::spec::{ContainerSpec, Platform, ServiceSpec, TaskSpec};
use skep_proto::task::TaskState;
use skep_proto::validate;
use skep_proto::wire;
use tonic::Status;

use super::Control;
use super::images::ImageOptions;
use super::services::validate_spec;
use crate::plan::{Author, job_before, new_service, run_again, stuck, waits_again, waits_for};
use crate::rpc::errors;
use crate::state::{State, slot_volumes};

/// A pre-update job as requested by the user.
#[derive(Clone)]
pub(super) struct PreUpdateJob {
    image: ImageRef,
    args: Vec<String>,
    /// The image's platforms, once it is resolved.
    platforms: Vec<Platform>,
}

impl From<wire::JobBefore> for PreUpdateJob {
    fn from(from: wire::JobBefore) -> Self {
        Self {
            image: ContainerSpec::new(from.image).image,
            args: from.args,
            platforms: Vec::new(),
        }
    }
}

impl PreUpdateJob {
    /// Returns the name of its image.
    pub(super) fn image(&self) -> &str {
        &self.image.name
    }

    fn spec_for(self, service: &Service) -> ServiceSpec {
        let mut job = job_before(&service.spec, self.image, self.args);
        job.task.platforms = self.platforms;
        slot_volumes::name_as_in(service, &mut job.task);
        job
    }
}

/// The objects that a service change writes.
pub(super) struct ServiceWrite {
    pub(super) service: Service,
    /// The job that its update waits for, if this change starts one.
    pub(super) job: Option<Service>,
}

impl From<Service> for ServiceWrite {
    fn from(service: Service) -> Self {
        Self { service, job: None }
    }
}

impl Control {
    /// Resolves a job's image in the same way as the image of `spec`. Returns a warning about it.
    pub(super) async fn resolve_job(
        &self,
        state: &State,
        spec: &ServiceSpec,
        job: &mut PreUpdateJob,
        image: &ImageOptions,
    ) -> Result<Option<String>, Status> {
        let mut container = ContainerSpec::new(job.image.name.clone());
        container.pull = spec.task.container.pull;
        let mut found = ServiceSpec::new(spec.name.clone(), TaskSpec::new(container));
        let resolution = self.resolve_image(state, &mut found, image).await?;
        let warning = resolution.warning();
        resolution.required()?;
        job.image = found.task.container.image;
        job.platforms = found.task.platforms;
        Ok(warning)
    }
}

/// Makes `new`, which is derived from `old`, wait for a job. If the spec is unchanged, an update whose job failed or
/// was removed runs it again, and one that still waits for a different job waits for this one instead.
pub(super) fn first(
    state: &State,
    old: &Service,
    new: Service,
    options: PreUpdateJob,
    author: Author,
) -> Result<ServiceWrite, Status> {
    let job = options.spec_for(&new);
    let name = validate::name("--before-update: the job", &job.name);
    name.map_err(|error| errors::invalid(&error))?;
    validate_spec(state, &job, Some(&new.spec))?;
    let same = new.spec == old.spec;
    if same && !stuck(state, old) && !waits_for_another(state, old, &job) {
        return Ok(new.into());
    }
    let job = match of(state, old) {
        // To repeat the same update with another command is to correct that command.
        Some(there) if !same && is_running(state, there) => {
            return Err(Status::failed_precondition(format!(
                "--before-update: the job \"{0}\" of the previous update is still running, and is not interrupted; wait \
                 for it with: skep rollout status {1}, or stop it on a manager with: skep service rm {0}",
                job.name, old.spec.name
            )));
        }
        Some(there) => restarted_job(state, there, job, &new, author),
        None if state.service_named(&job.name).is_some() => {
            return Err(Status::failed_precondition(format!(
                "--before-update: the job needs the name \"{0}\", which another service has; remove it with: skep \
                 service rm {0}",
                job.name
            )));
        }
        None => {
            let id = ServiceId::new(rand::random());
            new_service(id, Arc::new(job), new.logins.clone(), author)
        }
    };
    let service = match same {
        true => Ok(waits_again(new, &job)),
        false => waits_for(new, &job),
    };
    let service = service.map_err(|error| Status::invalid_argument(error.to_string()))?;
    let job = Some(job);
    Ok(ServiceWrite { service, job })
}

/// Whether a job has begun its work. One that cannot start may be replaced.
fn is_running(state: &State, job: &Service) -> bool {
    let mut tasks = state.tasks_of(job.id);
    tasks.any(|task| (task.status.state, task.desired) == (TaskState::Running, TaskState::Running))
}

/// Returns whether an update waits for a job that differs from the one now requested.
fn waits_for_another(state: &State, old: &Service, wanted: &ServiceSpec) -> bool {
    let job = old.unfinished().and_then(Update::waits_for);
    let job = job.and_then(|job| state.service(job));
    let what = |spec: &ServiceSpec| {
        let container = &spec.task.container;
        (container.image.name.clone(), container.args.clone())
    };
    job.is_some_and(|job| what(&job.spec) != what(wanted))
}

/// Resumes an update, rerunning its job if the update was stuck on it. The job gets the service's current settings,
/// because a later change may have fixed them.
pub(super) fn again(state: &State, old: &Service, new: Service, author: Author) -> ServiceWrite {
    let job = of(state, old).filter(|_| stuck(state, old)).map(|job| {
        let container = &job.spec.task.container;
        let options = PreUpdateJob {
            image: container.image.clone(),
            args: container.args.clone(),
            platforms: job.spec.task.platforms.clone(),
        };
        restarted_job(state, job, options.spec_for(&new), &new, author)
    });
    ServiceWrite { job, service: new }
}

/// Returns the job set to run again, with its service's current registry credentials.
fn restarted_job(
    state: &State,
    job: &Service,
    spec: ServiceSpec,
    of: &Service,
    author: Author,
) -> Service {
    Service {
        logins: of.logins.clone(),
        ..run_again(state, job, spec, author)
    }
}

/// Returns a service's pre-update job.
fn of<'a>(state: &'a State, service: &Service) -> Option<&'a Arc<Service>> {
    let before = service.update.as_ref()?.before?;
    let job = state.service(before.job);
    job.filter(|job| job.removed.is_none())
}
