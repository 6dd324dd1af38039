//! Commands for services.

use std::sync::Arc;

use skep_proto::ids::{RequestId, ServiceId};
use skep_proto::level::Feature;
use skep_proto::login::Logins;
use skep_proto::spec::{FailureAction, PortSpec, Protocol, STACK_LABEL, ServiceSpec};
use skep_proto::wire::{self, WireId};
use skep_proto::{option, validate};
use tonic::Status;

use super::images::ImageOptions;
use super::{Control, files, require};
use crate::access::Access;
use crate::plan::cluster_ports;
use crate::plan::{Author, new_service, templated};
use crate::rpc::{errors, limits};
use crate::state::{Answer, Change, State};

impl Control {
    /// Creates a service, and returns its id with a warning if its image is unresolved. A repeated request returns the same id.
    pub(super) async fn create(
        &self,
        request: RequestId,
        mut spec: ServiceSpec,
        image: ImageOptions,
        author: Author,
    ) -> Result<(ServiceId, Option<String>), Status> {
        let state = self.read().await?;
        if let Some(id) = answered(&state, request)? {
            return Ok((id, None));
        }
        // The next step repeats names in its errors.
        validate::service_sizes(&spec, None).map_err(|error| errors::invalid(&error))?;
        Access::current(&state)?.check_spec(&spec, None)?;
        files::pin(&state, &mut spec, None)?;
        spec.keep_autoscaled_count(None);
        spec.take_end_of_backups();
        fit_to_level(&state, &mut spec);
        checked(&state, &spec)?;
        let resolution = self.resolve_image(&state, &mut spec, &image).await?;
        let warning = resolution.warning();
        self.note_image_port(&state, &mut spec, None, image.auth.as_ref())
            .await?;
        if spec.options().routing.needs_image_port {
            validate_spec(&state, &spec, None)?;
        }
        let mut logins = Logins::default();
        if let Some(auth) = image.auth {
            logins.give(&spec.task.container.image.name, auth);
        }
        let id = ServiceId::new(rand::random());
        let service = new_service(id, Arc::new(spec), logins, author);
        let changes = vec![Change::PutService(Arc::new(service))];
        self.commit(request, Answer::Service(id), changes).await?;
        Ok((self.answer_of(request).await?, warning))
    }

    /// Marks a service as removed. It is deleted once its tasks have stopped.
    pub(super) async fn remove(
        &self,
        request: RequestId,
        reference: &str,
    ) -> Result<wire::RemoveServiceAnswer, Status> {
        let state = self.read().await?;
        if let Some(id) = answered(&state, request)? {
            return Ok(removed(&state, id));
        }
        let old = Access::current(&state)?.service(reference)?;
        let changes = crate::jobs::removal(&state, &old, self.store.now());
        self.commit(request, Answer::Service(old.id), changes)
            .await?;
        Ok(removed(&state, old.id))
    }

    async fn answer_of(&self, request: RequestId) -> Result<ServiceId, Status> {
        // If two repeats of a request raced, both get the result of the first.
        answered(&self.store.stale(), request)?.ok_or_else(|| {
            Status::unavailable("the result is not known on this manager yet; try again")
        })
    }
}

/// Builds the response for the removal of a service and its job. A repeated request gets the same response while they
/// still exist.
fn removed(state: &State, id: ServiceId) -> wire::RemoveServiceAnswer {
    let service = state.service(id);
    let before = service.and_then(|it| it.update.as_ref()?.before);
    let job = before.and_then(|before| state.service(before.job));
    wire::RemoveServiceAnswer {
        id: id.to_bytes(),
        job: job.map(|job| job.id.to_bytes()).unwrap_or_default(),
        job_name: job.map(|job| job.spec.name.clone()).unwrap_or_default(),
    }
}

/// The previous release cannot store that a user has chosen to pause. Until it is gone, the default pauses too.
pub(super) fn fit_to_level(state: &State, spec: &mut ServiceSpec) {
    for config in [&mut spec.update, &mut spec.rollback] {
        if config.failure_action == FailureAction::Pause && !state.has(Feature::Rollbacks) {
            config.failure_action = FailureAction::Auto;
        }
    }
}

/// Refuses a client of the previous release that has written a spec back without the fields that it does not know.
pub(super) fn check_client(level: u32, old: &ServiceSpec, new: &ServiceSpec) -> Result<(), Status> {
    let has_new_fields = |spec: &ServiceSpec| {
        let actions = [spec.update.failure_action, spec.rollback.failure_action];
        actions.contains(&FailureAction::Pause) || spec.task.container.hooks().next().is_some()
    };
    if !Feature::Hooks.is_at(level) && has_new_fields(old) && !has_new_fields(new) {
        return Err(errors::outdated_client());
    }
    Ok(())
}

pub(super) fn answered(state: &State, request: RequestId) -> Result<Option<ServiceId>, Status> {
    match state.answered(request).map(|answered| &answered.answer) {
        None => Ok(None),
        Some(Answer::Service(id)) => Ok(Some(*id)),
        Some(_) => Err(Status::invalid_argument(
            "the request id was used for another command",
        )),
    }
}

/// Validates a new service, returning the first error.
fn checked(state: &State, spec: &ServiceSpec) -> Result<(), Status> {
    validate_spec(state, spec, None)?;
    if state.service_named(&spec.name).is_some() {
        return Err(Status::already_exists(format!(
            "a service named \"{0}\" exists already; choose another --name, or remove it with: skep service rm {0}",
            spec.name
        )));
    }
    Ok(())
}

/// Unlike other options, these are also checked if they stay: a change to the rest of the spec must not end their protection.
fn check_standby(
    state: &State,
    spec: &ServiceSpec,
    old: Option<&ServiceSpec>,
    refused: impl Fn(&option::ServiceOption, String) -> Status,
) -> Result<(), Status> {
    for option in [option::STANDBY, option::STANDBY_FAILOVER] {
        let before = old.filter(|old| old.labels.contains_key(option.label));
        if before.is_none() && spec.labels.contains_key(option.label) {
            require(state, Feature::Standby)?;
        }
        if before.is_some_and(|old| option.check_in(old).is_ok()) {
            option.check_in(spec).map_err(|why| refused(&option, why))?;
        }
    }
    Ok(())
}

/// Validates a spec that may replace `old`, returning the first error. Does not check that the name is unique.
pub(super) fn validate_spec(
    state: &State,
    spec: &ServiceSpec,
    old: Option<&ServiceSpec>,
) -> Result<(), Status> {
    validate::changed_service(spec, old)
        .map_err(|error| Status::invalid_argument(format!("service {:?}: {error}", spec.name)))?;
    if spec.task.container.hooks().next().is_some() {
        require(state, Feature::Hooks)?;
    }
    limits::specs_in_use(state, spec)?;
    files::check_variables(state, spec, old)?;
    if templated(state, &spec.task) {
        files::check_templates(state, spec)?;
    }
    let refused = |option: &option::ServiceOption, why: String| {
        Status::invalid_argument(format!(
            "service {:?}: label {}: {why}",
            spec.name, option.label
        ))
    };
    for (option, _) in option::changed(&spec.labels, old.map(|old| &*old.labels)) {
        option.check_in(spec).map_err(|why| refused(option, why))?;
    }
    check_standby(state, spec, old, refused)?;
    if let Some(why) = super::labels::without_effect(spec, old) {
        return Err(Status::invalid_argument(format!(
            "service {:?}: {why}",
            spec.name
        )));
    }
    if old.is_none() {
        let new = new_service(
            ServiceId::new(u128::MAX),
            Arc::new(spec.clone()),
            Logins::default(),
            Author::default(),
        );
        crate::plan::volumes::check_new(state, &new)
            .map_err(|conflict| Status::failed_precondition(conflict.to_string()))?;
    }
    check_affinity(state, spec, old).map_err(|why| refused(&option::AFFINITY, why))?;
    check_lost_after(state, spec)?;
    check_reserved_ports(state, spec, old)?;
    crate::plan::routes::validate::check_count(spec, old)
        .map_err(|error| errors::invalid(&error))?;
    crate::routes::check_service(state, spec, old).map_err(Status::failed_precondition)?;
    if let Some(why) = old.and_then(|old| crate::plan::routes::validate::outage(state, spec, old)) {
        return Err(Status::failed_precondition(why));
    }
    super::networks::check_service(state, spec)
}

/// Removes the request to end a service's backups from a spec. A stack file that merely lacks the schedule is no such request.
pub(super) fn check_end_of_backups(
    spec: &mut ServiceSpec,
    old: Option<&ServiceSpec>,
) -> Result<(), Status> {
    let is_requested = spec.take_end_of_backups();
    let is_scheduled = |spec: &ServiceSpec| spec.options().backup.schedule.is_some();
    if is_requested
        || is_scheduled(spec)
        || !old.is_some_and(is_scheduled)
        || !spec.labels.contains_key(STACK_LABEL)
    {
        return Ok(());
    }
    Err(Status::failed_precondition(format!(
        "{0} would no longer be backed up; keep its label {1}, or end its backups first: skep service update --backup auto {0}",
        spec.name,
        option::BACKUP.label
    )))
}

/// Checks an earlier spec against the objects that may have changed since it was accepted.
pub(super) fn check_rollback(
    state: &State,
    spec: &ServiceSpec,
    old: &ServiceSpec,
) -> Result<(), Status> {
    files::check_exist(state, spec)?;
    crate::plan::affinity::check_consistent(state, spec, Some(old))
        .and_then(|()| crate::routes::check_service(state, spec, Some(old)))
        .map_err(Status::failed_precondition)
}

/// Leaves the contradictions of an update to its caller: a deploy may go on to remove the other rule.
pub(super) fn check_affinity(
    state: &State,
    spec: &ServiceSpec,
    old: Option<&ServiceSpec>,
) -> Result<(), String> {
    match old {
        Some(_) => crate::plan::affinity::check_names(state, spec, old),
        None => crate::plan::check_affinity(state, spec, old),
    }
}

/// Rejects a `lost_after` below the cluster's `down_after`: tasks cannot be considered lost before their node is marked
/// down.
fn check_lost_after(state: &State, spec: &ServiceSpec) -> Result<(), Status> {
    let least = state.cluster().map(|cluster| cluster.spec.down_after);
    match (spec.lost_after, least) {
        (Some(wanted), Some(least)) if wanted < least => Err(Status::invalid_argument(format!(
            "--lost-after: {wanted:?} is less than {least:?}, the time after which the cluster marks a node as \
             down; use a larger value, or first lower that with: skep swarm update --down-after"
        ))),
        _ => Ok(()),
    }
}

/// Rejects publishing a port that the cluster itself uses. Every node routes a published port to tasks, so with the
/// managers' port nothing could be committed any more, not even the removal of the service.
pub(super) fn check_reserved_ports(
    state: &State,
    spec: &ServiceSpec,
    old: Option<&ServiceSpec>,
) -> Result<(), Status> {
    let own = cluster_ports(state);
    let taken = |port: &PortSpec| {
        let own = match port.protocol {
            Protocol::Tcp => &own.tcp,
            Protocol::Udp => &own.udp,
        };
        let published = port.published.filter(|number| own.contains(number));
        published.filter(|_| old.is_none_or(|old| !old.ports.contains(port)))
    };
    spec.ports.iter().find_map(taken).map_or(Ok(()), |port| {
        Err(Status::invalid_argument(format!(
            "--publish: port {port} is used for traffic between the nodes of this cluster, which would be routed \
             to a task; publish another port"
        )))
    })
}
