//! Networks.

use std::collections::BTreeMap;

use futures_util::FutureExt;
use futures_util::future::join_all;
use http::StatusCode;
use skep_client::Prune;
use skep_docker::model::{NetworkService, NetworkTask};
use skep_proto::container_id;
use skep_proto::endpoint::{BRIDGE_ID, is_default_bridge};
use skep_proto::ids::NetworkId;
use skep_proto::network::{Network, Predefined};
use skep_proto::node::Node;
use skep_proto::standalone::{BRIDGE, find_bridge};
use skep_proto::task::{Task, TaskState};
use skep_proto::wire::{self, WireId};

use crate::error::{Error, Result};
use crate::models::{self, Created, NetworkMember, Pruned};
use crate::phrases::Phrase;
use crate::request::Call;
use crate::response::{Reply, created, empty, list_or_null, ok};
use crate::rpc::{self, Backend};
use crate::standalone::conflict;
use crate::{cluster, containers};

fn shown(network: &Network) -> models::Network {
    let mut shown = models::Network {
        network: network.into(),
        ..Default::default()
    };
    let spec = &mut shown.network.spec;
    spec.ipv4 = Some(true);
    if Predefined::of(network.id).is_some() {
        "local".clone_into(&mut spec.scope);
    }
    shown
}

/// Lists the networks, each with whether a service or a container uses it. Only a manager knows the overlays.
async fn all(backend: &Backend) -> Result<Vec<(Network, bool)>> {
    let mut networks = bridges(backend).await?;
    if !rpc::is_manager(&backend.status().await?) {
        return Ok(networks);
    }
    for entry in backend.query(rpc::LIST_NETWORKS).await?.networks {
        let network: Network = wire::message(entry.network, "network")?;
        let used =
            network.spec.ingress || !entry.services.is_empty() || !entry.containers.is_empty();
        networks.push((network, used));
    }
    Ok(networks)
}

fn is_predefined(network: &Network) -> bool {
    network.id == BRIDGE_ID || Predefined::of(network.id).is_some()
}

/// Returns the default bridge, or an attachable overlay on any node.
async fn find(backend: &Backend, reference: &str) -> Result<wire::NetworkEntry> {
    let request = wire::GetNetworkRequest {
        reference: reference.to_owned(),
        ..Default::default()
    };
    backend.call(rpc::FIND_NETWORK, &request).await
}

/// Returns a network, and the entry that names its users if it is an overlay.
async fn get(call: &Call) -> Result<(Network, wire::NetworkEntry)> {
    if call.param("scope") != Some("swarm") {
        let mut own = Vec::from_iter(Predefined::ALL.map(Predefined::network));
        own.extend(bridges(&call.backend).await?.into_iter().map(|(it, _)| it));
        if let Some(found) = find_bridge(own.iter(), &call.name) {
            return Ok((found.clone(), wire::NetworkEntry::default()));
        }
    }
    let request = wire::GetNetworkRequest {
        reference: call.name.clone(),
        ..Default::default()
    };
    let entry = match is_default_bridge(&call.name) {
        true => find(&call.backend, &call.name).await,
        false => call.backend.call(rpc::GET_NETWORK, &request).await,
    };
    let mut entry = match entry {
        Err(error) if error.code.is_none() && error.status == StatusCode::SERVICE_UNAVAILABLE => {
            // Without the words of that error, which clients would take for the cause.
            let missing = |_| {
                Error::not_found(format!(
                    "network {} not found: this node has no such network; overlays are managed on a manager",
                    call.name
                ))
            };
            find(&call.backend, &call.name).await.map_err(missing)
        }
        entry => entry,
    }?;
    Ok((wire::message(entry.network.take(), "network")?, entry))
}

/// As in Docker, a worker or a manager without a leader lists the overlays that it has itself.
async fn listed(backend: &Backend) -> Result<Vec<(Network, bool)>> {
    if rpc::is_manager(&backend.status().await?) {
        match all(backend).await {
            Err(error) if error.status == StatusCode::SERVICE_UNAVAILABLE => {}
            networks => return networks,
        }
    }
    let mut networks = bridges(backend).await?;
    networks.extend(
        local_overlays(backend)
            .await?
            .into_iter()
            .map(|it| (it, true)),
    );
    Ok(networks)
}

pub async fn list(call: Call) -> Reply {
    let filters = call.filters(&["id", "name", "label", "driver", "scope", "type", "dangling"])?;
    filters.check("type", &["custom", "builtin"])?;
    let dangling = filters.flag("dangling")?;
    let mut networks = listed(&call.backend).await?;
    let default = wire::message(find(&call.backend, BRIDGE).await?.network, "network")?;
    let predefined = Predefined::ALL
        .map(Predefined::network)
        .into_iter()
        .chain([default]);
    networks.extend(predefined.map(|it| (it, true)));
    networks.retain(|(it, used)| {
        let shown = shown(it).network.spec;
        filters.part("id", &it.id.to_string())
            && filters.part("name", &it.spec.name)
            && filters.labels("label", &it.spec.labels)
            && filters.exact("driver", &shown.driver)
            && filters.exact("scope", &shown.scope)
            && filters.exact(
                "type",
                if is_predefined(it) {
                    "builtin"
                } else {
                    "custom"
                },
            )
            && dangling != Some(*used)
    });
    ok(&Vec::from_iter(
        networks.iter().map(|(it, _)| as_written(it, &shown(it))),
    ))
}

pub async fn inspect(call: Call) -> Reply {
    let (network, users) = match get(&call).await {
        // Unless a leader has said that there is no such network, this node may have it.
        Err(error) if error.code != Some(tonic::Code::NotFound) => {
            let own = local(&call.backend).await?;
            let found = find_bridge(own.iter().map(|(it, _)| it), &call.name).ok_or(error)?;
            (found.clone(), wire::NetworkEntry::default())
        }
        found => found?,
    };
    let mut shown = shown(&network);
    // Services can use `host` and `none`, so these are in both scopes.
    let is_other =
        |scope| scope != shown.network.spec.scope && Predefined::of(network.id).is_none();
    if call.param("scope").is_some_and(is_other) {
        return Err(Error::not_found(format!(
            "network {} not found in this scope",
            call.name
        )));
    }
    if call.backend.is_for_stacks {
        return ok(&as_written(&network, &shown));
    }
    let mut attached = BTreeMap::new();
    for container in containers::all(&call.backend).await? {
        if let Some(it) = container
            .networks
            .iter()
            .find(|it| it.id == network.id.to_bytes() && !it.address.is_empty())
        {
            let endpoint = NetworkMember {
                name: container.name,
                mac: it.mac.clone(),
                ipv4: format!("{}/{}", it.address, it.prefix),
                ..Default::default()
            };
            attached.insert(container_id::for_docker(&container.id), endpoint);
        }
    }
    shown.containers = Some(attached);
    if call.flag("verbose") && !users.services.is_empty() {
        shown.services = Some(services(&call.backend, &network).await?);
    }
    ok(&as_written(&network, &shown))
}

fn as_written(network: &Network, shown: &models::Network) -> serde_json::Value {
    let mut json = skep_docker::model::to_json(shown);
    skep_docker::network_as_written(network, &mut json);
    json
}

/// Describes the services that have running tasks on an overlay.
async fn services(
    backend: &Backend,
    network: &Network,
) -> Result<BTreeMap<String, NetworkService>> {
    let mut all = BTreeMap::<String, NetworkService>::new();
    let mut hosts = BTreeMap::new();
    for entry in backend.query(rpc::LIST_NODES).await?.nodes {
        let node: Node = wire::message(entry.node, "node")?;
        hosts.insert(node.id, node.address);
    }
    let request = wire::ListTasksRequest {
        ..Default::default()
    };
    let mut pages = backend.pages(rpc::LIST_TASKS, request);
    while let Some(page) = pages.next().await? {
        for entry in page.tasks {
            let task: Task = wire::message(entry.task, "task")?;
            let attached = task.attachments.iter().find(|it| it.network == network.id);
            if let Some(it) = attached.filter(|_| {
                task.status.state == TaskState::Running && task.desired == TaskState::Running
            }) {
                let host = task.node.and_then(|it| hosts.get(&it)).copied();
                let shown = NetworkTask::new(&entry.service_name, &task, it.address, host);
                all.entry(entry.service_name).or_default().tasks.push(shown);
            }
        }
    }
    for (name, shown) in &mut all {
        let service = cluster::service(backend, name).await?;
        shown
            .vip
            .extend(service.vips.get(&network.id).map(ToString::to_string));
        let ports = service.ports.iter().filter(|_| network.spec.ingress);
        shown
            .ports
            .extend(ports.map(|it| format!("Target: {}, Publish: {}", it.target, it.published)));
    }
    Ok(all)
}

fn created_with(id: NetworkId, warnings: &[String]) -> Reply {
    created(&Created {
        warning: Some(warnings.join("; ")),
        ..Created::new(id)
    })
}

pub async fn create(mut call: Call) -> Reply {
    let json = call.json().await?;
    let driver = skep_docker::DockerFields::new(json.clone()).text("Driver");
    let spec = skep_docker::read::network(json)?;
    if driver.is_none_or(|it| it.eq_ignore_ascii_case("bridge")) {
        if call.backend.is_for_stacks {
            return Err(crate::stack_routes::refusal("a bridge network"));
        }
        let spec = wire::NetworkSpec::from(&spec);
        let response = call.backend.call(rpc::CREATE_BRIDGE, &spec).await;
        let id = wire::id::<NetworkId>(&response.map_err(conflict)?.id, "id")?;
        return created_with(id, &[]);
    }
    let request = wire::CreateNetworkRequest {
        spec: Some((&spec).into()),
        ..Default::default()
    };
    let response = call.backend.call(rpc::CREATE_NETWORK, &request).await;
    let response = response.map_err(|error| Phrase::taken_by_network(&spec.name).start(error))?;
    let id = wire::id::<NetworkId>(&response.id, "id")?;
    let mut warnings = response.warnings;
    if spec.labels.keys().any(|it| it.ends_with(".vxlanid_list")) {
        warnings.push("vxlanid_list has no effect: the cluster chooses the VXLAN ID, which skep network inspect shows".to_owned());
    }
    created_with(id, &warnings)
}

async fn remove_one(backend: &Backend, network: &Network) -> Result<()> {
    let request = wire::RemoveNetworkRequest {
        reference: network.id.to_string(),
        ..Default::default()
    };
    match network.is_bridge() {
        true => backend.call(rpc::REMOVE_BRIDGE, &request).await.map(drop),
        false => backend.call(rpc::REMOVE_NETWORK, &request).await.map(drop),
    }
}

pub async fn remove(call: Call) -> Reply {
    let (network, users) = get(&call).await?;
    if is_predefined(&network) {
        let text = format!(
            "{} is a pre-defined network and cannot be removed",
            network.spec.name
        );
        return Err(Error::new(StatusCode::FORBIDDEN, text));
    }
    let remove = || remove_one(&call.backend, &network).boxed();
    let id = network.id.to_string();
    if network.spec.ingress || network.is_bridge() || !users.containers.is_empty() {
        let phrase = Phrase::active_endpoints(&network.spec.name, &id);
        let removed = remove().await;
        removed.map_err(|error| phrase.start(error.refused_as(StatusCode::FORBIDDEN)))?;
    } else {
        let services = users.services.join(", ");
        let phrase = Phrase::precondition(&format!("network {id} is in use by service {services}"));
        let removed = cluster::remove_when_released(&call.backend, &users.services, &remove).await;
        removed.map_err(|error| phrase.start(error))?;
    }
    empty(StatusCode::NO_CONTENT)
}

pub async fn prune(call: Call) -> Reply {
    let filters = call.filters(&["label", "label!", "until"])?;
    let mut prune = Prune::networks(&call.backend.client, &filters.prune_options()?).await?;

    let mut deleted = Vec::new();
    while let Some(removal) = prune.remove_next().await {
        if removal.error.is_none() {
            deleted.push(removal.name);
        }
    }
    prune.finish()?;
    ok(&Pruned {
        networks: Some(list_or_null(&deleted)),
        ..Pruned::default()
    })
}

/// Returns this node's bridges, each with whether a container runs on it.
async fn bridges(backend: &Backend) -> Result<Vec<(Network, bool)>> {
    let mut networks = local(backend).await?;
    networks.retain(|(it, _)| it.is_bridge());
    Ok(networks)
}

/// Returns the overlays that are on this node. The managers, if they respond, have more details of the attachable ones.
async fn local_overlays(backend: &Backend) -> Result<Vec<Network>> {
    let overlays = local(backend)
        .await?
        .into_iter()
        .filter(|(it, _)| !it.is_bridge());
    let detailed = overlays.map(|(own, _)| async move {
        let entry = find(backend, &own.id.to_string()).await.unwrap_or_default();
        wire::message(entry.network, "network").unwrap_or(own)
    });
    Ok(join_all(detailed).await)
}

async fn local(backend: &Backend) -> Result<Vec<(Network, bool)>> {
    if backend.is_for_stacks {
        return Ok(Vec::new());
    }
    let entries = backend.query(rpc::LIST_BRIDGES).await?.networks;
    let read =
        |it: wire::NetworkEntry| Ok((wire::message(it.network, "network")?, it.addresses > 0));
    entries.into_iter().map(read).collect()
}

pub async fn connect(mut call: Call, connects: bool) -> Reply {
    let mut fields = call.fields().await?;
    let mut used = skep_docker::read::endpoint(call.name.clone(), fields.below("EndpointConfig"))?;
    // A container can be disconnected from a network that was removed.
    if connects {
        let missing = Phrase::missing("network", &call.name);
        let (network, _) = get(&call).await.map_err(|error| missing.start(error))?;
        if !is_predefined(&network) {
            used.network = network.id.to_string();
        }
    }
    let request = wire::ConnectNetworkRequest {
        container: fields.text("Container").unwrap_or_default(),
        endpoint: Some((&used).into()),
        force: fields.flag("Force"),
    };
    skep_docker::read::finish_body(fields, &[])?;
    let method = if connects {
        rpc::CONNECT_NETWORK
    } else {
        rpc::DISCONNECT_NETWORK
    };
    call.backend
        .call(method, &request)
        .await
        .map_err(|error| Phrase::missing_container(&request.container).start(conflict(error)))?;
    empty(StatusCode::OK)
}
