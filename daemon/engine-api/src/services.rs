//! Services.
//!
//! `Version.Index` is the revision of the spec. The stored version also changes with the progress of a rollout, which
//! would refuse updates that conflict with nothing.

use std::sync::Arc;

use http::StatusCode;
use serde_json::Value;
use skep_docker::model::{self, given, to_json};
use skep_docker::read::{self, Reader, ServiceSource};
use skep_docker::{Defaults, omit_empty};
use skep_proto::ids::ServiceId;
use skep_proto::service::{Service, UpdateState};
use skep_proto::spec::{Mode, ServiceSpec};
use skep_proto::wire;

use crate::access::Access;
use crate::cluster::{self, Networks};
use crate::error::{Error, Result};
use crate::models::{CreatedInSwarm, Updated};
use crate::phrases::Phrase;
use crate::request::Call;
use crate::response::{JSON, Reply, created, empty, ok, with_body, without_nulls};
use crate::rpc::pages::ServiceEntry;
use crate::rpc::{self, Backend};
use crate::specs;
use crate::summary::Listed;

/// The reason in the revision of a rollback. It is the only trace of one that replaces no task.
const ROLLBACK: &str = "rollback by a Docker client";

fn mode_name(mode: Mode) -> &'static str {
    match mode {
        Mode::Replicated { .. } => "replicated",
        Mode::Global => "global",
        Mode::ReplicatedJob { .. } => "replicated-job",
        Mode::GlobalJob => "global-job",
    }
}

/// Swarm reports a rollback as one also if it replaces no task, or only continues an earlier rollout.
fn show_rollback(shown: &mut model::Service) {
    let status = shown.update.get_or_insert_default();
    match status.state.as_str() {
        "" => {
            "rollback_completed".clone_into(&mut status.state);
            status.completed = Some(shown.updated.clone());
            status.message = Some("rollback completed".to_owned());
        }
        "updating" => "rollback_started".clone_into(&mut status.state),
        "paused" => "rollback_paused".clone_into(&mut status.state),
        _ => return,
    }
    status.started.clone_from(&shown.updated);
}

fn shown(service: &Service, networks: &Networks, access: Access, defaults: Defaults) -> Value {
    let mut shown = model::Service::from(service);
    shown.version = service.revision.into();
    for (vip, (network, address)) in shown.endpoint.vips.iter_mut().zip(&service.vips) {
        vip.address = networks.cidr(*network, *address);
    }
    if let Some((update, status)) = service.update.as_ref().zip(shown.update.as_mut()) {
        if update.state == UpdateState::Canary {
            "paused".clone_into(&mut status.state);
        }
        // Docker clears the status with each change, and its CLI does not wait for a service that has `completed`.
        if update.state.finished() && update.to != service.revision {
            shown.update = None;
        }
    }
    if service.spec.mode.is_job() {
        let job = shown.job.get_or_insert_default();
        (job.iteration, job.last_execution) = (service.template.into(), shown.updated.clone());
    } else if service
        .kept(service.revision)
        .is_some_and(|it| it.why == ROLLBACK)
    {
        show_rollback(&mut shown);
    }
    let mut shown = to_json(&shown);
    crate::discovery::restrict(access, "UpdateStatus", &mut shown["UpdateStatus"]);
    omit_empty(&mut shown["Endpoint"]);
    shown["Spec"] = specs::service(&service.spec, access, defaults);
    if let Some(previous) = service.before_last_request() {
        shown["PreviousSpec"] = specs::service(&previous.spec, access, Defaults::Omitted);
    }
    without_nulls(shown)
}

/// Converts the services of a list, unless they are cached.
pub async fn listed(call: &Call, entries: &[ServiceEntry]) -> Result<Vec<Arc<Listed>>> {
    let (cache, access) = (&call.caches.services, call.access);
    let (mut all, mut networks) = (Vec::new(), None);
    for entry in entries {
        if let Some(known) = cache.get(access, &entry.service) {
            all.push(known);
            continue;
        }
        // Only the prefix length of a network is used, which never changes.
        let networks = match &networks {
            Some(networks) => networks,
            None => networks.insert(Networks::read(&call.backend).await?),
        };
        let service = Service::try_from(rpc::decode::<wire::Service>(entry.service.clone())?)?;
        let json = shown(&service, networks, access, Defaults::Omitted).to_string();
        let bytes = json.len();
        let listed = Listed {
            summary: Arc::new((&service).into()),
            json: json.into_bytes(),
        };
        all.push(cache.put(access, &entry.service, listed, bytes));
    }
    Ok(all)
}

pub async fn list(call: Call) -> Reply {
    let filters = call.filters(&["id", "name", "label", "mode", "runtime"])?;
    filters.check(
        "mode",
        &["replicated", "global", "replicated-job", "global-job"],
    )?;
    let counts = call.flag("status");
    let entries = cluster::services(&call.backend, counts).await?;
    let all = listed(&call, &entries).await?;
    let mut body = Vec::with_capacity(all.iter().map(|it| it.json.len() + 1).sum::<usize>() + 3);
    body.push(b'[');
    for (entry, listed) in entries.iter().zip(all) {
        let service = &listed.summary;
        if !(filters.any("id", |it| service.id.to_string().starts_with(it))
            && filters.prefix("name", &service.name)
            && filters.labels("label", &service.labels)
            && filters.exact("mode", mode_name(service.mode))
            && filters.exact("runtime", "container"))
        {
            continue;
        }
        if body.len() > 1 {
            body.push(b',');
        }
        body.extend_from_slice(&listed.json);
        if counts {
            // Reopens the object.
            body.pop();
            let status = format!(
                r#","ServiceStatus":{{"RunningTasks":{},"DesiredTasks":{},"CompletedTasks":{}}}}}"#,
                entry.running, entry.desired, entry.completed
            );
            body.extend_from_slice(status.as_bytes());
        }
    }
    body.extend(b"]\n");
    Ok(with_body(StatusCode::OK, JSON, body.into()))
}

pub async fn inspect(call: Call) -> Reply {
    let service = cluster::service(&call.backend, &call.name).await?;
    let networks = Networks::read(&call.backend).await?;
    let defaults = match call.flag("insertDefaults") {
        true => Defaults::Inserted,
        false => Defaults::Omitted,
    };
    ok(&shown(&service, &networks, call.access, defaults))
}

/// Reads a spec, and returns it with what else was learned from the request.
async fn read_spec(
    call: &Call,
    json: Value,
    current: Option<&ServiceSpec>,
) -> Result<(ServiceSpec, Reader)> {
    let networks = Networks::read(&call.backend).await?;
    let mut reader = Reader::new(call.version);
    let spec = {
        let source = ServiceSource {
            current,
            network: &|reference| Ok(networks.find(reference)?),
        };
        read::service(&mut reader, json, &source)?
    };
    Ok((spec, reader))
}

/// Docker's clients resolve tags themselves, and one that leaves a tag wants each node to resolve it. For a digest, the
/// manager asks the registry which platforms the image has.
fn resolves(spec: &ServiceSpec) -> bool {
    spec.task.container.image.digest.is_some()
}

/// Docker accepts an image that its registry does not confirm, since the nodes may have it.
const UNRESOLVED: &str = "the image could not be checked at its registry; tasks may be scheduled on nodes that cannot run it";

pub async fn create(mut call: Call) -> Reply {
    let json = call.json().await?;
    let (mut spec, reader) = read_spec(&call, json, None).await?;
    let mut notes = reader.warnings;
    if spec.name.is_empty() {
        spec.name = format!("service_{:08x}", rand::random::<u32>());
    }
    let mut request = wire::CreateServiceRequest {
        spec: Some((&spec).into()),
        registry_auth: call.registry_auth()?,
        no_resolve_image: !resolves(&spec),
        keep_platforms: reader.names_platforms,
        ..Default::default()
    };
    let response = match call.backend.call(rpc::CREATE_SERVICE, &request).await {
        Err(error) if error.is_refusal() && resolves(&spec) => {
            request.no_resolve_image = true;
            notes.push(UNRESOLVED.to_owned());
            call.backend.call(rpc::CREATE_SERVICE, &request).await
        }
        response => response,
    }
    .map_err(|error| Phrase::taken("service", &spec.name).start(error))?;
    notes.extend(response.warnings);
    let id = wire::id::<ServiceId>(&response.id, "id")?;
    created(&CreatedInSwarm {
        id: id.to_string(),
        warnings: given(notes),
    })
}

pub async fn update(mut call: Call) -> Reply {
    let json = call.json().await?;
    let revision = call.object_version()?;
    let service = cluster::service(&call.backend, &call.name).await?;
    if revision != service.revision {
        return Err(Error::out_of_sequence());
    }
    let notes = match call.param("rollback") {
        None | Some("none") => replace(&call, &service, json).await,
        Some("previous") => roll_back(&call.backend, &service).await,
        Some(other) => Err(Error::invalid(format!(
            "rollback: \"{other}\" is not supported; use previous"
        ))),
    };
    let warnings = given(notes.map_err(Error::of_update)?);
    retry_rollout(&call.backend, &service).await?;
    ok(&Updated { warnings })
}

async fn roll_back(backend: &Backend, service: &Service) -> Result<Vec<String>> {
    // Scripts look for Docker's words.
    let missing = || {
        Error::invalid(format!(
            "service {} does not have a previous spec",
            service.id
        ))
    };
    let request = wire::RollbackServiceRequest {
        to: Some(service.before_last_request().ok_or_else(missing)?.number),
        why: ROLLBACK.to_owned(),
        reference: service.id.to_string(),
        revision: Some(service.revision),
        ..Default::default()
    };
    Ok(backend
        .call(rpc::ROLLBACK_SERVICE, &request)
        .await?
        .warnings)
}

async fn replace(call: &Call, service: &Service, json: Value) -> Result<Vec<String>> {
    let (spec, reader) = read_spec(call, json, Some(&service.spec)).await?;
    let mut notes = reader.warnings;
    if spec.name != service.spec.name {
        return Err(Error::unsupported("renaming services is not supported"));
    }
    if mode_name(spec.mode) != mode_name(service.spec.mode) {
        return Err(Error::unsupported("service mode change is not allowed"));
    }
    let from = match call.param("registryAuthFrom") {
        None | Some("spec") => wire::RegistryAuthFrom::Spec,
        Some("previous-spec") => wire::RegistryAuthFrom::PreviousSpec,
        Some(_) => {
            return Err(Error::invalid(
                "registryAuthFrom: use spec or previous-spec",
            ));
        }
    };
    let mut request = wire::UpdateServiceRequest {
        client_level: skep_proto::level::KNOWN,
        reference: service.id.to_string(),
        revision: Some(service.revision),
        spec: Some((&spec).into()),
        registry_auth: call.registry_auth()?,
        registry_auth_from: from.into(),
        no_resolve_image: !resolves(&spec),
        keep_platforms: reader.names_platforms,
        ..Default::default()
    };
    let response = match call.backend.call(rpc::UPDATE_SERVICE, &request).await {
        Err(error) if error.is_refusal() && resolves(&spec) => {
            request.no_resolve_image = true;
            notes.push(UNRESOLVED.to_owned());
            call.backend.call(rpc::UPDATE_SERVICE, &request).await
        }
        response => response,
    }?;
    notes.extend(response.warnings);
    Ok(notes)
}

/// Returns the revision whose rollout failures have paused.
fn failed_rollout(service: &Service) -> Option<u64> {
    let update = service.unfinished()?;
    (update.state.paused() && !update.failed.is_empty()).then_some(update.to)
}

/// Resumes the rollout that was paused before an update, unless that has replaced it. In Swarm, every update tries again.
async fn retry_rollout(backend: &Backend, service: &Service) -> Result<()> {
    let failed = failed_rollout(service);
    if failed.is_some()
        && failed == failed_rollout(&cluster::service(backend, &service.id.to_string()).await?)
    {
        let request = wire::ChangeRolloutRequest {
            reference: service.id.to_string(),
            action: wire::RolloutAction::Resume.into(),
            ..Default::default()
        };
        backend.call(rpc::CHANGE_ROLLOUT, &request).await?;
    }
    Ok(())
}

pub async fn remove(call: Call) -> Reply {
    let request = wire::RemoveServiceRequest {
        reference: call.name.clone(),
        ..Default::default()
    };
    call.backend.call(rpc::REMOVE_SERVICE, &request).await?;
    empty(StatusCode::OK)
}
