//! Secrets that a service has as environment variables. Pure.

use skep_proto::file::{Content, FileId};
use skep_proto::secret_env::{self, variables};
use skep_proto::spec::ServiceSpec;
use tonic::Status;

use crate::state::{State, pins};

/// Checks the variables of a spec that is new or replaces `old`.
pub(in crate::api) fn check_variables(
    state: &State,
    spec: &ServiceSpec,
    old: Option<&ServiceSpec>,
) -> Result<(), Status> {
    let (container, old) = (&spec.task.container, old.map(|it| &it.task.container));
    let invalid = |why| Status::invalid_argument(format!("service {:?}: {why}", spec.name));
    secret_env::check(container, old).map_err(invalid)?;
    for (name, used) in variables(container) {
        if old.is_some_and(|old| variables(old).any(|it| (it.0, it.1.id) == (name, used.id))) {
            continue;
        }
        let id = FileId::from(used.id);
        let revision = state.resolved(id, used.revision);
        if let Some(content) = revision.and_then(|revision| state.content(id, revision)) {
            secret_env::entry(name, content)
                .map_err(|why| invalid(format!("secret {:?}: {why}", used.name)))?;
        }
    }
    Ok(())
}

/// Checks that the variables that a secret sets can hold its new content.
pub(super) fn check_content(spec: &ServiceSpec, id: FileId, new: &Content) -> Result<(), Status> {
    variables(&spec.task.container)
        .filter(|(_, used)| FileId::from(used.id) == id)
        .try_for_each(|(name, _)| secret_env::entry(name, new).map(drop))
        .map_err(Status::invalid_argument)
}

/// Pins the references that set a variable. A job's are not pinned: each task gets the newest content, and a rotation does
/// not run it again. One that has only been a file so far keeps the content that it has reached.
pub(super) fn pin(state: &State, spec: &mut ServiceSpec, old: Option<&ServiceSpec>) {
    let is_job = spec.mode.is_job();
    let sets_variable = state.variable_sources(&spec.task);
    let did_before = old.map(|old| state.variable_sources(&old.task));
    for (id, pinned) in pins(&mut spec.task).filter(|(id, _)| sets_variable(*id)) {
        if is_job {
            *pinned = None;
        } else if did_before.as_ref().is_some_and(|did| !did(id)) {
            *pinned = state.resolved(id, *pinned);
        }
    }
}
