//! The control API calls for the services and networks of a stack.

use std::collections::BTreeMap;

use anyhow::Context;
use skep_client::{Client, Code, rpc};
use skep_proto::ids::{NetworkId, ServiceId};
use skep_proto::network::{Network, NetworkSpec};
use skep_proto::service::Service;
use skep_proto::spec::ServiceSpec;
use skep_proto::wire;

use super::call::{RejectReason, rejected};
use super::origin::Origin;
use super::session::Session;
use super::stored;
use crate::stack::desired::{DesiredStack, NAMESPACE};
use crate::stack::plan::{ExistingObjects, ExistingService};

/// Returns the anonymous volumes that the only replica of a service waits for; none if the token may not list them.
pub(super) async fn anonymous_data(client: &Client, service: &str) -> anyhow::Result<Vec<String>> {
    let slot = format!("{service}.1");
    let is_awaited =
        |user: &wire::VolumeUser| user.name == slot && user.on_loss() == wire::VolumeLoss::Wait;
    let listed = match client.query(rpc::LIST_COPIES).await {
        Err(error) if error.code == Code::PermissionDenied => return Ok(Vec::new()),
        listed => listed.map_err(rejected)?,
    };
    let copies = listed.copies.into_iter();
    let copies = copies.filter(|copy| copy.is_anonymous && copy.users.iter().any(is_awaited));
    Ok(copies.map(|copy| copy.name).collect())
}

/// How an update is applied.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum ApplyMode {
    /// Apply the update.
    Change,
    /// Apply only changes to the image and its login; secrets and configs keep their content.
    Look,
    /// Dry run: only report what would change.
    Try,
}

/// Lists the services of one stack, or all services.
pub async fn services(
    client: &Client,
    stack: Option<&str>,
) -> anyhow::Result<Vec<wire::ServiceEntry>> {
    let labels: BTreeMap<String, String> = stack
        .map(|stack| (NAMESPACE.to_owned(), stack.to_owned()))
        .into_iter()
        .collect();
    let message = wire::ListServicesRequest {
        labels,
        ..Default::default()
    };
    let response = client.list_services(message).await.map_err(rejected)?;
    Ok(response.services)
}

/// All networks.
pub async fn networks(client: &Client) -> anyhow::Result<Vec<Network>> {
    let response = client.query(rpc::LIST_NETWORKS).await.map_err(rejected)?;
    let networks = response.networks.into_iter().map(|entry| {
        let network = entry.network.context("the response has no network")?;
        Ok(Network::try_from(network)?)
    });
    networks.collect()
}

/// Fetches the cluster's networks, secrets, configs and services.
pub async fn present(client: &Client) -> anyhow::Result<ExistingObjects> {
    let (networks, files, entries) = tokio::try_join!(
        networks(client),
        stored::all(client),
        services(client, None)
    )?;
    let mut services = Vec::new();
    for entry in entries {
        services.extend(existing_service(entry)?);
    }
    Ok(ExistingObjects {
        networks,
        files,
        services,
    })
}

/// Converts a service for planning; `None` if it is being removed.
pub fn existing_service(entry: wire::ServiceEntry) -> anyhow::Result<Option<ExistingService>> {
    let service = Service::try_from(entry.service.context("the response has no service")?)?;
    let left = match service.spec.mode.is_job() {
        true => entry.desired > 0 && !service.spec.is_scheduled(),
        false => entry.running < entry.desired,
    };
    let there = service.removed.is_none();
    Ok(there.then(|| ExistingService {
        id: service.id,
        version: service.version,
        revision: service.revision,
        unsettled: left || service.unfinished().is_some(),
        canary: service
            .unfinished()
            .is_some_and(|update| update.canary_of().is_some()),
        spec: service.spec,
    }))
}

/// Fetches the services in `desired` and their networks one by one, skipping services that do not exist.
pub async fn present_of(
    client: &Client,
    desired: &DesiredStack,
) -> anyhow::Result<ExistingObjects> {
    let (mut services, mut networks) = (Vec::new(), BTreeMap::new());
    for service in &desired.services {
        let entry = client.call(rpc::GET_SERVICE, &get(&service.spec.name));
        match entry.await.map_err(rejected) {
            Ok(entry) => services.extend(existing_service(entry)?),
            Err(error) if error.downcast_ref() == Some(&RejectReason::Missing) => {}
            Err(error) => return Err(error),
        }
    }
    let used = services
        .iter()
        .flat_map(|service| &service.spec.task.networks);
    for used in used.collect::<Vec<_>>() {
        if networks.contains_key(&used.network) {
            continue;
        }
        let message = wire::GetNetworkRequest {
            reference: used.network.to_string(),
            alone: true,
            ..Default::default()
        };
        let entry = client.call(rpc::GET_NETWORK, &message);
        let network = entry
            .await
            .map_err(rejected)?
            .network
            .context("the response has no network")?;
        networks.insert(used.network, Network::try_from(network)?);
    }
    let networks = networks.into_values().collect();
    Ok(ExistingObjects::of_services(
        &desired.stack,
        services,
        networks,
    ))
}

fn get(reference: &str) -> wire::GetRequest {
    wire::GetRequest {
        reference: reference.to_owned(),
        read: None,
    }
}

/// Creates a network.
pub async fn create_network(session: Session<'_>, spec: &NetworkSpec) -> anyhow::Result<NetworkId> {
    let client = session.client;
    let message = wire::CreateNetworkRequest {
        spec: Some(wire::NetworkSpec::from(spec)),
        ..Default::default()
    };
    let response = client
        .call(rpc::CREATE_NETWORK, &message)
        .await
        .map_err(rejected)?;
    warn(session, &response.warnings);
    Ok(wire::id(&response.id, "id")?)
}

/// Creates a service.
pub async fn create_service(
    session: Session<'_>,
    spec: &ServiceSpec,
    origin: Origin,
) -> anyhow::Result<ServiceId> {
    let client = session.client;
    let message = wire::CreateServiceRequest {
        keep_platforms: false,
        registry_auth: origin.auth,
        no_resolve_image: origin.no_resolve_image,
        spec: Some(wire::ServiceSpec::from(spec)),
        by: session.user.to_owned(),
        why: String::new(),
        ..Default::default()
    };
    let response = client
        .call(rpc::CREATE_SERVICE, &message)
        .await
        .map_err(rejected)?;
    warn(session, &response.warnings);
    Ok(wire::id(&response.id, "id")?)
}

/// Updates the service `old`, or does a dry run.
pub async fn update_service(
    session: Session<'_>,
    old: &ExistingService,
    spec: &ServiceSpec,
    origin: Origin,
    run: ApplyMode,
) -> anyhow::Result<wire::UpdateServiceAnswer> {
    let client = session.client;
    let message = wire::UpdateServiceRequest {
        client_level: skep_proto::level::KNOWN,
        registry_auth: origin.auth,
        no_resolve_image: origin.no_resolve_image,
        only_try: run == ApplyMode::Try,
        reference: old.id.to_string(),
        revision: Some(old.revision),
        spec: Some(wire::ServiceSpec::from(spec)),
        by: session.user.to_owned(),
        newest_files: run == ApplyMode::Change,
        ..Default::default()
    };
    let response = client
        .call(rpc::UPDATE_SERVICE, &message)
        .await
        .map_err(rejected)?;
    warn(session, &response.warnings);
    Ok(response)
}

/// Removes a service.
pub async fn remove_service(client: &Client, reference: &str) -> anyhow::Result<()> {
    let message = wire::RemoveServiceRequest {
        reference: reference.to_owned(),
        ..Default::default()
    };
    client
        .call(rpc::REMOVE_SERVICE, &message)
        .await
        .map_err(rejected)?;
    Ok(())
}

/// Whether a standalone container is on a network.
pub async fn has_containers(client: &Client, id: NetworkId) -> bool {
    let message = wire::GetNetworkRequest {
        reference: id.to_string(),
        ..Default::default()
    };
    let entry = client.once().call(rpc::GET_NETWORK, &message).await;
    entry.is_ok_and(|entry| !entry.containers.is_empty())
}

/// Removes a network.
pub async fn remove_network(client: &Client, id: NetworkId) -> anyhow::Result<()> {
    let message = wire::RemoveNetworkRequest {
        reference: id.to_string(),
        ..Default::default()
    };
    client
        .call(rpc::REMOVE_NETWORK, &message)
        .await
        .map_err(rejected)?;
    Ok(())
}

fn warn(session: Session<'_>, warnings: &[String]) {
    for warning in warnings {
        session.observer.notice(&format!("Warning: {warning}"));
    }
}
