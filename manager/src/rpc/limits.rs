//! Checks the fields of requests against the limits, before anything is looked up or repeated in an error.

use skep_proto::image::RegistryAuth;
use skep_proto::limits::{self, Limit, task_size};
use skep_proto::service::Service;
use skep_proto::spec::ServiceSpec;
use skep_proto::validate;
use skep_proto::wire;
use tonic::Status;

use super::errors;
use crate::state::State;

/// Checks one measure of a field.
pub(crate) fn check(limit: Limit, field: &'static str, value: usize) -> Result<(), Status> {
    limit.check(field, value).map_err(|it| errors::invalid(&it))
}

/// Checks a list of references or filters.
pub(crate) fn filters<'a>(
    field: &'static str,
    texts: impl IntoIterator<Item = &'a String, IntoIter: ExactSizeIterator>,
) -> Result<(), Status> {
    let mut texts = texts.into_iter();
    check(limits::FILTERS, field, texts.len())?;
    texts.try_for_each(|text| check(limits::REFERENCE, field, text.len()))
}

pub(crate) fn login(auth: Option<&RegistryAuth>) -> Result<(), Status> {
    let size = |it: &RegistryAuth| it.username.len() + it.password.len() + it.identity_token.len();
    check(limits::LOGIN, "--with-registry-auth", auth.map_or(0, size))
}

/// Checks what an update passes to a registry. The rest is checked with the spec, once its image is resolved.
pub(crate) fn images(spec: &ServiceSpec, job: Option<&wire::JobBefore>) -> Result<(), Status> {
    check(limits::NAME, "--name", spec.name.len())?;
    check(limits::IMAGE, "IMAGE", spec.task.container.image.name.len())?;
    let job = job.map(|job| validate::image("--before-update", &job.image));
    job.unwrap_or(Ok(())).map_err(|it| errors::invalid(&it))
}

/// Checks that a service can hold one more task spec. Each stays until the last task that runs it has ended.
pub(crate) fn specs_in_use(state: &State, spec: &ServiceSpec) -> Result<(), Status> {
    let changed = |it: &&Service| it.spec.task != spec.task;
    let stored = state.service_named(&spec.name).map(|it| &**it);
    let Some(stored) = stored.filter(changed) else {
        return Ok(());
    };
    let specs = stored.templates.values().map(|it| &**it);
    let bytes = specs.chain([&spec.task]).map(task_size).sum();
    limits::SPECS_IN_USE.check("tasks", bytes).map_err(|error| {
        Status::failed_precondition(format!(
            "service \"{}\": {error}; let the running update finish, or roll it back",
            spec.name
        ))
    })
}
