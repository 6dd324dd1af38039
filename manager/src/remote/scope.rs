//! Inspects the requests of a deploy token and passes on those within its bounds.
//!
//! References are replaced by ids, and a change is pinned to the revision that it was checked against, so that either
//! exactly the checked change is applied, or nothing.

mod failure_logs;
mod stacks;

use std::sync::Arc;
use std::time::Duration;

use http_body_util::{BodyExt, Full, Limited};
use prost::Message;
use skep_proto::limits::{IMAGE, REFERENCE, REQUEST};
use skep_proto::service::Service;
use skep_proto::spec::ServiceSpec;
use skep_proto::token::DeployScope;
use skep_proto::wire;
use tonic::Status;
use tonic::body::Body;
use tonic::codegen::Bytes;
use tonic::codegen::http::Request;

use super::deploy_scope::{BoundsError, DigestCheck, check_digest, check_job, check_update};
use crate::plan::version;
use crate::rpc::{limits, resolve};
use crate::state::{Answer, State};

/// Maximum message size in bytes, the same as for the inner services.
const MAX_MESSAGE_BYTES: usize = REQUEST.max;
/// Timeout for receiving a message of that size over a slow link.
const MESSAGE_TIMEOUT: Duration = Duration::from_secs(30);
/// Length of the gRPC message prefix: the compression flag and the message length.
const PREFIX: usize = 5;

/// A deploy token, with the state that its requests are checked against.
pub struct Bearer<'a> {
    /// Its name.
    pub name: &'a str,
    /// What it allows.
    pub bounds: &'a DeployScope,
    /// The committed state.
    pub state: &'a State,
}

impl Bearer<'_> {
    /// Checks a request against the bounds and returns it for forwarding.
    ///
    /// # Errors
    /// Fails if the request exceeds the bounds.
    pub async fn looked_at(&self, request: Request<Body>) -> Result<Request<Body>, Status> {
        let (mut head, body) = request.into_parts();
        // With it, a rollback would also change settings, which are not checked below.
        head.headers.remove(skep_proto::engine_api::HEADER);
        let body = Limited::new(body, MAX_MESSAGE_BYTES).collect();
        let body = tokio::time::timeout(MESSAGE_TIMEOUT, body).await;
        let body = body.map_err(|_| {
            Status::deadline_exceeded("timed out waiting for the request message; try again")
        })?;
        let body = body.map_err(|error| match error.downcast::<Status>() {
            Ok(status) => *status,
            Err(error) => Status::invalid_argument(error.to_string()),
        })?;
        let bytes = body.to_bytes();
        let call = head.uri.path().rsplit('/').next().unwrap_or_default();
        let sent = match call {
            "GetService" => framed(&self.get_service(message(&bytes)?)?),
            "GetNetwork" => framed(&self.get_network(message(&bytes)?)?),
            "WatchService" => framed(&self.watch_service(message(&bytes)?)?),
            "ListTasks" => framed(&self.list_tasks(message(&bytes)?)?),
            "Logs" => framed(&self.logs(message(&bytes)?)?),
            "GetTask" => framed(&self.get_task(message(&bytes)?)?),
            "AnonymousVolumes" => framed(&self.anonymous_volumes(message(&bytes)?)?),
            "UpdateService" => framed(&self.update_service(message(&bytes)?)?),
            "RollbackService" => framed(&self.rollback_service(message(&bytes)?)?),
            "ChangeRollout" => framed(&self.change_rollout(message(&bytes)?)?),
            "BeginRelease" => framed(&self.begin_release(message(&bytes)?)?),
            "CheckChanges" | "SubmitRelease" => self.submission(&bytes)?,
            "ListReleases" => framed(&self.list_releases(message(&bytes)?)?),
            // Only the client that began a release knows its ID.
            "AdvanceRelease" => bytes,
            _ => return Err(self.refused("may not do this")),
        };
        Ok(Request::from_parts(head, Body::new(Full::new(sent))))
    }

    fn refused(&self, what: impl std::fmt::Display) -> Status {
        Status::permission_denied(format!("token \"{}\" {what}", self.name))
    }

    fn beyond(&self, beyond: &BoundsError) -> Status {
        self.refused(beyond)
    }

    /// Resolves a service that the token covers. For other services, the error does not reveal whether they exist.
    fn service(&self, reference: &str) -> Result<Arc<Service>, Status> {
        limits::check(REFERENCE, "reference", reference.len())?;
        let foreign = || {
            let services = &self.bounds.services;
            let names: Vec<String> = services.iter().map(|it| format!("\"{it}\"")).collect();
            self.refused(format_args!(
                "is for service {} and not for \"{reference}\"",
                names.join(", ")
            ))
        };
        match resolve::service(self.state, reference) {
            Ok(found) if self.bounds.services.contains(&found.spec.name) => Ok(found),
            Err(status) if self.bounds.services.contains(reference) => Err(status),
            _ => Err(foreign()),
        }
    }

    fn get_service(&self, mut message: wire::GetRequest) -> Result<wire::GetRequest, Status> {
        message.reference = self.service(&message.reference)?.id.to_string();
        Ok(message)
    }

    fn anonymous_volumes(
        &self,
        mut message: wire::AnonymousVolumesRequest,
    ) -> Result<wire::AnonymousVolumesRequest, Status> {
        message.service = self.service(&message.service)?.id.to_string();
        Ok(message)
    }

    /// Allows a network that one of the token's services uses: comparing a stack with its files needs the name.
    fn get_network(
        &self,
        mut message: wire::GetNetworkRequest,
    ) -> Result<wire::GetNetworkRequest, Status> {
        limits::check(REFERENCE, "reference", message.reference.len())?;
        let found = resolve::network(self.state, &message.reference).ok();
        let names = self.bounds.services.iter();
        let mut ours = names.filter_map(|name| self.state.service_named(name));
        let network = found.filter(|network| {
            let on_it = |it: &Arc<Service>| {
                let mut used = it.spec.task.networks.iter();
                used.any(|used| used.network == network.id)
            };
            ours.any(on_it)
        });
        let network = network.ok_or_else(|| {
            let reference = &message.reference;
            self.refused(format_args!(
                "has no access to a network \"{reference}\": none of its services uses one"
            ))
        })?;
        message.reference = network.id.to_string();
        // Do not reveal the other services on the network.
        message.alone = true;
        Ok(message)
    }

    fn watch_service(
        &self,
        mut message: wire::WatchServiceRequest,
    ) -> Result<wire::WatchServiceRequest, Status> {
        // The watch itself reports a service that has been removed meanwhile.
        let id = message.reference.parse();
        let gone = id.ok().and_then(|id| self.state.service(id));
        let gone = gone.filter(|it| self.bounds.services.contains(&it.spec.name));
        if gone.is_none() {
            message.reference = self.service(&message.reference)?.id.to_string();
        }
        Ok(message)
    }

    fn list_tasks(
        &self,
        mut message: wire::ListTasksRequest,
    ) -> Result<wire::ListTasksRequest, Status> {
        if message.services.is_empty() {
            return Err(
                self.refused("may list only the tasks of its own services; name the services")
            );
        }
        limits::filters("services", &message.services)?;
        for reference in &mut message.services {
            *reference = self.service_or_job(reference)?.id.to_string();
        }
        Ok(message)
    }

    fn get_task(&self, mut message: wire::GetRequest) -> Result<wire::GetRequest, Status> {
        limits::check(REFERENCE, "reference", message.reference.len())?;
        let found = resolve::task(self.state, &message.reference).ok();
        let of_ours = |service: &&Arc<Service>| self.bounds.services.contains(&service.spec.name);
        let ours = found.filter(|task| self.state.service(task.service).filter(of_ours).is_some());
        let task = ours.ok_or_else(|| {
            let reference = &message.reference;
            self.refused(format_args!(
                "has no access to a task \"{reference}\": none of its services has one"
            ))
        })?;
        message.reference = task.id.to_string();
        Ok(message)
    }

    fn update_service(
        &self,
        mut message: wire::UpdateServiceRequest,
    ) -> Result<wire::UpdateServiceRequest, Status> {
        let old = self.service(&message.reference)?;
        message.reference = old.id.to_string();
        if self.repeats(&message.request, &old)? {
            message.revision = Some(earlier_revision(&old, message.revision));
            return Ok(message);
        }
        message.revision = Some(base_revision(&old, message.revision)?);
        message.keep_platforms = false;
        let spec = message.spec.clone();
        let new: ServiceSpec = wire::message(spec, "spec").map_err(malformed)?;
        let job = message.before.as_ref().map_or(0, |job| job.image.len());
        limits::check(IMAGE, "IMAGE", new.task.container.image.name.len().max(job))?;
        let has_other_login = has_other_login(&old, &new, message.registry_auth.as_ref())
            || message.registry_auth_from() == wire::RegistryAuthFrom::PreviousSpec;
        self.check_spec(
            &old.spec,
            &new,
            has_other_login,
            digest_check(message.no_resolve_image),
        )?;
        if let Some(job) = &message.before {
            let check = digest_check(message.no_resolve_image);
            check_job(self.bounds, self.state, &new, &job.image, check)
                .map_err(|it| self.beyond(&it))?;
        }
        Ok(message)
    }

    fn check_spec(
        &self,
        old: &ServiceSpec,
        new: &ServiceSpec,
        has_other_login: bool,
        check: DigestCheck,
    ) -> Result<(), Status> {
        check_update(self.bounds, old, new).map_err(|error| self.beyond(&error))?;
        if has_other_login {
            return Err(self.refused(format_args!(
                "may not change the registry credentials of service \"{}\" (--with-registry-auth); the service \
                 keeps its current ones",
                old.name
            )));
        }
        if new.task.container.image != old.task.container.image {
            check_digest(self.bounds, self.state, new, check)
                .map_err(|error| self.beyond(&error))?;
        }
        Ok(())
    }

    fn rollback_service(
        &self,
        mut message: wire::RollbackServiceRequest,
    ) -> Result<wire::RollbackServiceRequest, Status> {
        let old = self.service(&message.reference)?;
        message.reference = old.id.to_string();
        if self.repeats(&message.request, &old)? {
            message.revision = Some(earlier_revision(&old, message.revision));
            return Ok(message);
        }
        message.revision = Some(base_revision(&old, message.revision)?);
        let back = version::target(self.state, &old, message.to)
            .map_err(|error| Status::failed_precondition(error.to_string()))?;
        message.to = Some(back.number);
        let mut new = version::with_version(self.state, &old.spec, &back.spec);
        // A manager derived the platforms from that revision's image.
        new.task.platforms.clone_from(&old.spec.task.platforms);
        check_update(self.bounds, &old.spec, &new).map_err(|it| self.beyond(&it))?;
        Ok(message)
    }

    /// Allows promoting or aborting a canary if everything that its update changes is within the bounds.
    fn change_rollout(
        &self,
        mut message: wire::ChangeRolloutRequest,
    ) -> Result<wire::ChangeRolloutRequest, Status> {
        let old = self.service(&message.reference)?;
        message.reference = old.id.to_string();
        let action = wire::RolloutAction::try_from(message.action);
        if !matches!(
            action,
            Ok(wire::RolloutAction::Promote | wire::RolloutAction::Abort)
        ) {
            return Err(
                self.refused("may promote and abort a canary, not pause or resume an update")
            );
        }
        if self.repeats(&message.request, &old)? {
            message.revision = Some(earlier_revision(&old, message.revision));
            return Ok(message);
        }
        message.revision = Some(base_revision(&old, message.revision)?);
        if let Some(update) = old.unfinished() {
            let revision = |number| {
                let kept = old.kept(number).map(|it| ServiceSpec::clone(&it.spec));
                kept.ok_or_else(|| {
                    self.refused(format_args!(
                        "cannot be checked against revision {number}: it is not kept in the history"
                    ))
                })
            };
            let (from, mut to) = (revision(update.from)?, revision(update.to)?);
            // A manager derived the platforms from the image.
            to.task.platforms.clone_from(&from.task.platforms);
            check_update(self.bounds, &from, &to).map_err(|it| self.beyond(&it))?;
        }
        Ok(message)
    }

    /// Whether this request has already changed the service. A repeat gets the first response and is not inspected, so
    /// it must name an older revision: a manager that has forgotten the request then rejects it.
    fn repeats(&self, request: &[u8], service: &Service) -> Result<bool, Status> {
        let request = wire::request_id(request).map_err(malformed)?;
        let response = self.state.answered(request).map(|it| &it.answer);
        Ok(response == Some(&Answer::Service(service.id)))
    }
}

fn has_other_login(old: &Service, new: &ServiceSpec, given: Option<&wire::RegistryAuth>) -> bool {
    let kept = old.logins.of(&new.task.container.image.name);
    given.is_some_and(|given| kept.is_none_or(|kept| **kept != given.clone().into()))
}

/// Returns whether the images of an update are resolved at a registry.
fn digest_check(no_resolve_image: bool) -> DigestCheck {
    if no_resolve_image {
        DigestCheck::Nobody
    } else {
        DigestCheck::Registry
    }
}

/// Returns the base revision of a change, which must be the one that was checked.
fn base_revision(service: &Service, requested: Option<u64>) -> Result<u64, Status> {
    match requested {
        Some(revision) if revision != service.revision => Err(Status::aborted(format!(
            "service \"{}\" was changed meanwhile: it is at revision {}, but this change is based on revision \
             {revision}; inspect it and try again",
            service.spec.name, service.revision
        ))),
        _ => Ok(service.revision),
    }
}

/// Returns the original base revision of a repeated change, or another one older than the current revision.
fn earlier_revision(service: &Service, requested: Option<u64>) -> u64 {
    let before = service.revision.saturating_sub(1);
    requested.map_or(before, |requested| requested.min(before))
}

fn malformed(error: wire::WireError) -> Status {
    Status::invalid_argument(error.to_string())
}

/// Decodes the single message of a unary call.
fn message<M: Message + Default>(mut bytes: &[u8]) -> Result<M, Status> {
    let message = next_message(&mut bytes)?;
    if !bytes.is_empty() {
        return Err(undecodable("it does not have exactly one message"));
    }
    Ok(message)
}

/// Takes one message from the start of `bytes`.
fn next_message<M: Message + Default>(bytes: &mut &[u8]) -> Result<M, Status> {
    let Some((&[compression, length @ ..], rest)) = bytes.split_first_chunk::<PREFIX>() else {
        return Err(undecodable("it has no message"));
    };
    if compression != 0 {
        return Err(undecodable("its message is compressed"));
    }
    let (message, rest) = rest
        .split_at_checked(u32::from_be_bytes(length) as usize)
        .ok_or_else(|| undecodable("its message is cut short"))?;
    *bytes = rest;
    M::decode(message).map_err(|error| undecodable(&error.to_string()))
}

fn undecodable(reason: &str) -> Status {
    Status::invalid_argument(format!("cannot decode the request: {reason}"))
}

/// Encodes a message with its gRPC prefix.
fn framed(message: &impl Message) -> Bytes {
    let length = u32::try_from(message.encoded_len()).unwrap_or(u32::MAX);
    let mut bytes = vec![0];
    bytes.extend(length.to_be_bytes());
    bytes.extend(message.encode_to_vec());
    bytes.into()
}

#[cfg(test)]
mod tests;
