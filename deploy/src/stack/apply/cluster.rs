//! The control API calls for the services and networks of a stack.

use std::collections::BTreeMap;

use anyhow::Context;
use skep_client::{Client, rpc};
use skep_proto::ids::NetworkId;
use skep_proto::network::Network;
use skep_proto::service::Service;
use skep_proto::wire;

use super::call::{RejectReason, rejected};
use super::stored;
use crate::stack::desired::{DesiredStack, NAMESPACE};
use crate::stack::plan::{ExistingObjects, ExistingService};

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
    with_services_of(client, None).await
}

/// Like [`present`], but with only the services of `stack`, if there is one.
pub(super) async fn with_services_of(
    client: &Client,
    stack: Option<&str>,
) -> anyhow::Result<ExistingObjects> {
    let (networks, files, entries) = tokio::try_join!(
        networks(client),
        stored::all(client),
        services(client, stack)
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
fn existing_service(entry: wire::ServiceEntry) -> anyhow::Result<Option<ExistingService>> {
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
