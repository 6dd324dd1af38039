//! The services, tasks and nodes on a network, in the format of `docker network inspect --verbose`.

use std::collections::BTreeSet;

use serde_json::{Map, Value};
use skep_deploy::query;
use skep_docker::model::{NetworkService, NetworkTask};
use skep_proto::endpoint::ContainerEndpoint;
use skep_proto::ids::NetworkId;
use skep_proto::network::Network;
use skep_proto::node::Node;
use skep_proto::service::Service;
use skep_proto::spec::PublishMode;
use skep_proto::task::Task;
use skep_proto::wire;

use crate::commands::client::Client;
use crate::commands::models::{self, to_json};

/// The objects of the cluster that may be on a network.
pub(super) struct Members {
    nodes: Vec<Node>,
    services: Vec<Service>,
    /// Those that hold their addresses.
    tasks: Vec<Task>,
}

/// Returns all nodes, ascending by host name.
pub(super) async fn nodes(client: &Client) -> anyhow::Result<Vec<Node>> {
    let mut nodes: Vec<Node> = query::nodes(client)
        .await?
        .into_iter()
        .map(|(node, _)| node)
        .collect();
    nodes.sort_by(|a, b| a.description.hostname.cmp(&b.description.hostname));
    Ok(nodes)
}

/// Returns the value of `Containers`: the standalone ones, and for an overlay those of all nodes.
pub(super) fn containers(entry: &wire::NetworkEntry) -> anyhow::Result<Value> {
    let network: Network = wire::message(entry.network.clone(), "network")?;
    let containers: Vec<ContainerEndpoint> = wire::list(entry.containers.clone(), "containers")?;
    let shown = containers.iter().map(|it| {
        let address = format!("{}/{}", it.address, network.subnet.prefix_len());
        let shown = models::NetworkContainer {
            name: it.name.clone(),
            address,
            aliases: it.aliases.clone(),
            node: (!network.is_bridge()).then(|| it.node.to_string()),
        };
        (it.container.to_string(), to_json(&shown))
    });
    Ok(Value::Object(shown.collect()))
}

impl Members {
    pub(super) async fn fetch(client: &Client) -> anyhow::Result<Self> {
        let mut tasks = query::tasks(client).await?;
        tasks.retain(|task| !task.status.state.ended());
        Ok(Self {
            nodes: nodes(client).await?,
            services: query::services(client).await?,
            tasks,
        })
    }

    /// Returns the values of `Services` and `Peers`.
    pub(super) fn of(&self, network: NetworkId) -> (Value, Value) {
        let (mut services, mut peers) = (Map::new(), BTreeSet::new());
        for service in &self.services {
            let mut tasks = Vec::new();
            for task in self.tasks.iter().filter(|task| task.service == service.id) {
                let attachment = task.attachments.iter().find(|at| at.network == network);
                let node = self.nodes.iter().find(|node| Some(node.id) == task.node);
                let Some((attachment, node)) = attachment.zip(node) else {
                    continue;
                };
                peers.insert((&node.description.hostname, node.address));
                tasks.push(NetworkTask::new(
                    &service.spec.name,
                    task,
                    attachment.address,
                    Some(node.address),
                ));
            }
            let vip = service.vips.get(&network);
            if vip.is_some() || !tasks.is_empty() {
                let ports = service
                    .ports
                    .iter()
                    .filter(|port| port.mode == PublishMode::Ingress);
                let ports: Vec<_> = ports
                    .map(|port| format!("Target: {}, Publish: {}", port.target, port.published))
                    .collect();
                let vip = vip.map(ToString::to_string).unwrap_or_default();
                let mut shown = NetworkService::default();
                (shown.vip, shown.ports, shown.tasks) = (vip, ports, tasks);
                services.insert(service.spec.name.clone(), to_json(&shown));
            }
        }
        let peers = peers.into_iter().map(|(name, address)| {
            to_json(&models::NetworkPeer {
                name: name.clone(),
                address: address.to_string(),
            })
        });
        (Value::Object(services), peers.collect())
    }
}
