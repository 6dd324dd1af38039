//! Reads nodes, services and tasks from the cluster.

use anyhow::Context;
use skep_client::{Client, rpc};
use skep_proto::node::Node;
use skep_proto::service::Service;
use skep_proto::task::Task;
use skep_proto::wire;

/// All nodes, each with whether it is a manager that the leader reaches.
pub async fn nodes(client: &Client) -> anyhow::Result<Vec<(Node, bool)>> {
    let response = client.query(rpc::LIST_NODES).await?;
    let nodes = response
        .nodes
        .into_iter()
        .filter_map(|it| Some((it.node?, it.reachable)));
    nodes
        .map(|(node, reachable)| Ok((Node::try_from(node)?, reachable)))
        .collect()
}

/// All services.
pub async fn services(client: &Client) -> anyhow::Result<Vec<Service>> {
    let response = client
        .list_services(wire::ListServicesRequest::default())
        .await?;
    let services = response
        .services
        .into_iter()
        .filter_map(|entry| entry.service);
    services.map(|it| Ok(Service::try_from(it)?)).collect()
}

/// All tasks, with those that have ended.
pub async fn tasks(client: &Client) -> anyhow::Result<Vec<Task>> {
    let response = client.list_tasks(wire::ListTasksRequest::default()).await?;
    let tasks = response.tasks.into_iter().filter_map(|entry| entry.task);
    tasks.map(|it| Ok(Task::try_from(it)?)).collect()
}

/// Fetches a service with its task counts.
pub async fn service_entry(client: &Client, reference: &str) -> anyhow::Result<wire::ServiceEntry> {
    let message = wire::GetRequest {
        reference: reference.to_owned(),
        read: None,
    };
    Ok(client.call(rpc::GET_SERVICE, &message).await?)
}

/// Fetches a service by ID, ID prefix or name.
pub async fn service(client: &Client, reference: &str) -> anyhow::Result<Service> {
    service_of(service_entry(client, reference).await?)
}

/// Converts the service of an entry from its wire format.
pub fn service_of(entry: wire::ServiceEntry) -> anyhow::Result<Service> {
    let service = entry.service.context("the response has no service")?;
    Ok(Service::try_from(service)?)
}
