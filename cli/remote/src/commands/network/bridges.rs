//! The user-defined bridges of this node, and the networks of its containers.

use std::process::ExitCode;

use skep_client::{Code, rpc};
use skep_proto::endpoint::EndpointConfig;
use skep_proto::ids::NetworkId;
use skep_proto::network::{Network, NetworkSpec};
use skep_proto::standalone::find_bridge;
use skep_proto::wire;

use crate::commands::client::Client;
use crate::output;

/// Returns none from a remote cluster.
pub(super) async fn all(client: &Client) -> anyhow::Result<Vec<wire::NetworkEntry>> {
    match client.query(rpc::LIST_BRIDGES).await {
        Ok(response) => Ok(response.networks),
        Err(error) if error.code == Code::FailedPrecondition => Ok(Vec::new()),
        Err(error) => Err(error.into()),
    }
}

pub(super) async fn find(
    client: &Client,
    reference: &str,
) -> anyhow::Result<Option<wire::NetworkEntry>> {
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
    let status = client.query(rpc::STATUS).await;
    status.is_ok_and(|it| it.state() == wire::LocalState::Inactive)
}

pub(super) async fn create(client: &Client, spec: &NetworkSpec) -> anyhow::Result<ExitCode> {
    let id = client
        .call(rpc::CREATE_BRIDGE, &wire::NetworkSpec::from(spec))
        .await?
        .id;
    output::line(&wire::id::<NetworkId>(&id, "id")?.to_string())?;
    Ok(ExitCode::SUCCESS)
}

pub(super) async fn remove(client: &Client, reference: &str) -> anyhow::Result<()> {
    let request = wire::RemoveNetworkRequest {
        reference: reference.to_owned(),
        ..Default::default()
    };
    client.call(rpc::REMOVE_BRIDGE, &request).await?;
    Ok(())
}

pub(super) async fn connect(
    client: &Client,
    endpoint: &EndpointConfig,
    container: String,
) -> anyhow::Result<ExitCode> {
    let request = wire::ConnectNetworkRequest {
        container,
        endpoint: Some(endpoint.into()),
        force: false,
    };
    client.call(rpc::CONNECT_NETWORK, &request).await?;
    Ok(ExitCode::SUCCESS)
}

pub(super) async fn disconnect(
    client: &Client,
    network: String,
    container: String,
    force: bool,
) -> anyhow::Result<ExitCode> {
    let request = wire::ConnectNetworkRequest {
        container,
        endpoint: Some((&EndpointConfig::on(network)).into()),
        force,
    };
    client.call(rpc::DISCONNECT_NETWORK, &request).await?;
    Ok(ExitCode::SUCCESS)
}
