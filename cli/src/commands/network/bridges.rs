//! The user-defined bridges of this node, and the networks of its containers.

use std::process::ExitCode;

use skep_proto::endpoint::EndpointConfig;
use skep_proto::ids::NetworkId;
use skep_proto::network::{Network, NetworkSpec};
use skep_proto::standalone::find_bridge;
use skep_proto::wire::{self, v1};
use tonic::Code;

use crate::commands::client::{Client, rpc_error};
use crate::output;

/// Returns none from a remote cluster or a daemon of an earlier release.
pub(super) async fn all(client: &Client) -> anyhow::Result<Vec<v1::NetworkEntry>> {
    match client
        .bridges
        .clone()
        .list_bridges(v1::ExecNothing {})
        .await
    {
        Ok(response) => Ok(response.into_inner().networks),
        Err(status)
            if matches!(
                status.code(),
                Code::FailedPrecondition | Code::Unimplemented
            ) =>
        {
            Ok(Vec::new())
        }
        Err(status) => Err(rpc_error(&status)),
    }
}

pub(super) async fn find(
    client: &Client,
    reference: &str,
) -> anyhow::Result<Option<v1::NetworkEntry>> {
    let entries = all(client).await?;
    let networks = entries
        .iter()
        .map(|it| wire::message(it.network.clone(), "network"));
    let networks: Vec<Network> = networks.collect::<Result<_, _>>()?;
    let id = find_bridge(networks.iter(), reference).map(|it| it.id);
    let mut both = networks.iter().zip(entries);
    Ok(both
        .find(|(it, _)| Some(it.id) == id)
        .map(|(_, entry)| entry))
}

/// Whether the daemon is in no cluster. A remote client cannot ask, and always has one.
pub(super) async fn is_alone(client: &Client) -> bool {
    let status = client.local.clone().status(v1::StatusRequest {}).await;
    status.is_ok_and(|it| it.get_ref().state() == v1::LocalState::Inactive)
}

pub(super) async fn create(client: &Client, spec: &NetworkSpec) -> anyhow::Result<ExitCode> {
    let response = client
        .bridges
        .clone()
        .create_bridge(v1::NetworkSpec::from(spec))
        .await;
    let id = response
        .map_err(|status| rpc_error(&status))?
        .into_inner()
        .id;
    output::line(&wire::id::<NetworkId>(&id, "id")?.to_string())?;
    Ok(ExitCode::SUCCESS)
}

pub(super) async fn remove(client: &Client, reference: &str) -> anyhow::Result<()> {
    let request = v1::RemoveNetworkRequest {
        reference: reference.to_owned(),
        ..Default::default()
    };
    let response = client.bridges.clone().remove_bridge(request).await;
    response.map(drop).map_err(|status| rpc_error(&status))
}

pub(super) async fn connect(
    client: &Client,
    endpoint: &EndpointConfig,
    container: String,
) -> anyhow::Result<ExitCode> {
    let request = v1::ConnectNetworkRequest {
        container,
        endpoint: Some(endpoint.into()),
        force: false,
    };
    let response = client.bridges.clone().connect_network(request).await;
    response.map_err(|status| rpc_error(&status))?;
    Ok(ExitCode::SUCCESS)
}

pub(super) async fn disconnect(
    client: &Client,
    network: String,
    container: String,
    force: bool,
) -> anyhow::Result<ExitCode> {
    let request = v1::ConnectNetworkRequest {
        container,
        endpoint: Some((&EndpointConfig::on(network)).into()),
        force,
    };
    let response = client.bridges.clone().disconnect_network(request).await;
    response.map_err(|status| rpc_error(&status))?;
    Ok(ExitCode::SUCCESS)
}
