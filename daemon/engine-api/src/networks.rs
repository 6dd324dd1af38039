//! Networks.

use futures_util::{FutureExt, TryFutureExt};
use http::StatusCode;
use serde_json::{Map, Value, json};
use skep_proto::ids::NetworkId;
use skep_proto::level::Feature;
use skep_proto::network::Network;
use skep_proto::wire::{self, WireId, v1};

use crate::error::{Error, Result};
use crate::request::Call;
use crate::response::{Reply, created, empty, ok, without_nulls};
use crate::rpc::{self, Backend, request_id};
use crate::{cluster, containers};

fn shown(network: &Network) -> Value {
    let mut shown = skep_docker::network_of(network);
    shown["ID"] = Value::Null;
    shown["EnableIPv4"] = true.into();
    shown["ConfigFrom"] = json!({ "Network": "" });
    shown["ConfigOnly"] = false.into();
    without_nulls(shown)
}

/// Lists the networks, each with whether a service uses it. A node that is not a manager knows none; Docker lists the
/// node's own there.
async fn all(backend: &Backend) -> Result<Vec<(Network, bool)>> {
    if !rpc::is_manager(&backend.status().await?) {
        return Ok(Vec::new());
    }
    let mut networks = Vec::new();
    for entry in backend
        .call(rpc::LIST_NETWORKS, &Default::default())
        .await?
        .networks
    {
        let network: Network = wire::message(entry.network, "network")?;
        let used = network.spec.ingress || !entry.services.is_empty();
        networks.push((network, used));
    }
    Ok(networks)
}

async fn get(call: &Call) -> Result<(Network, Vec<String>)> {
    let request = v1::GetNetworkRequest {
        reference: call.name.clone(),
        ..Default::default()
    };
    let entry = match call.backend.call(rpc::GET_NETWORK, &request).await {
        Err(error) if error.code.is_none() && error.status == StatusCode::SERVICE_UNAVAILABLE => {
            Err(Error::not_found(format!(
                "network {} not found: {error}",
                call.name
            )))
        }
        entry => entry,
    }?;
    Ok((wire::message(entry.network, "network")?, entry.services))
}

pub async fn list(call: Call) -> Reply {
    let filters = call.filters(&["id", "name", "label", "driver", "scope", "type", "dangling"])?;
    filters.check("type", &["custom", "builtin"])?;
    let dangling = filters.flag("dangling")?;
    let mut networks = all(&call.backend).await?;
    networks.retain(|(it, used)| {
        filters.part("id", &it.id.to_string())
            && filters.part("name", &it.spec.name)
            && filters.labels("label", &it.spec.labels)
            && filters.exact("driver", "overlay")
            && filters.exact("scope", "swarm")
            && filters.exact("type", "custom")
            && dangling != Some(*used)
    });
    ok(&networks.iter().map(|(it, _)| shown(it)).collect())
}

pub async fn inspect(call: Call) -> Reply {
    if call.param("scope").is_some_and(|it| it != "swarm") {
        return Err(Error::not_found(format!(
            "network {} not found in this scope",
            call.name
        )));
    }
    let (network, _) = get(&call).await?;
    let mut attached = Map::new();
    for container in containers::all(&call.backend).await? {
        if let Some(it) = container
            .networks
            .iter()
            .find(|it| it.id == network.id.to_bytes())
        {
            let endpoint = json!({
                "Name": container.name,
                "EndpointID": "",
                "MacAddress": it.mac,
                "IPv4Address": format!("{}/{}", it.address, it.prefix),
                "IPv6Address": "",
            });
            attached.insert(container.id, endpoint);
        }
    }
    let mut shown = shown(&network);
    shown["Containers"] = attached.into();
    ok(&shown)
}

pub async fn create(mut call: Call) -> Reply {
    let spec = skep_docker::read::network(call.json().await?)?;
    // An older leader would ignore the field and create a network without encryption.
    if spec.encrypted {
        let level = crate::swarm::cluster(&call.backend).await?.feature_level;
        if level < Feature::EncryptedNetworks.level() {
            let text = "not all managers support encrypted networks yet: upgrade them first";
            return Err(tonic::Status::failed_precondition(text).into());
        }
    }
    let request = v1::CreateNetworkRequest {
        request: request_id(),
        spec: Some((&spec).into()),
    };
    let response = call.backend.call(rpc::CREATE_NETWORK, &request).await?;
    let id = wire::id::<NetworkId>(&response.id, "id")?;
    created(&json!({ "Id": id.to_string(), "Warning": response.warnings.join("; ") }))
}

fn removal(network: &Network) -> v1::RemoveNetworkRequest {
    v1::RemoveNetworkRequest {
        request: request_id(),
        reference: network.id.to_string(),
    }
}

pub async fn remove(call: Call) -> Reply {
    let (network, users) = get(&call).await?;
    let remove = || {
        call.backend
            .call(rpc::REMOVE_NETWORK, &removal(&network))
            .map_ok(drop)
            .boxed()
    };
    match network.spec.ingress {
        true => remove()
            .await
            .map_err(|it| it.refused_as(StatusCode::FORBIDDEN))?,
        false => cluster::remove_when_released(&call.backend, &users, &remove).await?,
    }
    empty(StatusCode::NO_CONTENT)
}

pub async fn prune(call: Call) -> Reply {
    let filters = call.filters(&["label", "label!", "until"])?;
    let until = filters.until_ms()?.unwrap_or(u64::MAX);
    let mut deleted = Vec::new();
    for (network, used) in all(&call.backend).await? {
        if used || network.created.unix_millis() >= until || !filters.prunes(&network.spec.labels) {
            continue;
        }
        match call
            .backend
            .call(rpc::REMOVE_NETWORK, &removal(&network))
            .await
        {
            Ok(_) => deleted.push(network.spec.name),
            // It is in use after all, or gone.
            Err(error) if error.status.is_client_error() => {}
            Err(error) => return Err(error),
        }
    }
    ok(&json!({ "NetworksDeleted": deleted }))
}
