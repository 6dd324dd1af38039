//! Reads all objects of a kind from the cluster, for commands that compute something from them.

use skep_proto::limits::SERVICE_PAGE;
use skep_proto::node::Node;
use skep_proto::service::Service;
use skep_proto::task::Task;
use skep_proto::wire::v1;
use tonic::{Response, Status};

use super::client::{Client, with_retries};

/// All nodes, each with whether it is a manager that the leader reaches.
pub(super) async fn nodes(client: &Client) -> anyhow::Result<Vec<(Node, bool)>> {
    let answer = with_retries(|| {
        let mut control = client.control.clone();
        async move { control.list_nodes(v1::ListNodesRequest::default()).await }
    })
    .await?;
    let nodes = answer
        .nodes
        .into_iter()
        .filter_map(|it| Some((it.node?, it.reachable)));
    nodes
        .map(|(node, reachable)| Ok((Node::try_from(node)?, reachable)))
        .collect()
}

/// All services.
pub(super) async fn services(client: &Client) -> anyhow::Result<Vec<Service>> {
    let answer = with_retries(|| service_pages(client, v1::ListServicesRequest::default())).await?;
    let services = answer
        .services
        .into_iter()
        .filter_map(|entry| entry.service);
    services.map(|it| Ok(Service::try_from(it)?)).collect()
}

/// Reads all pages of a service list.
pub(super) async fn service_pages(
    client: &Client,
    mut request: v1::ListServicesRequest,
) -> Result<Response<v1::ListServicesAnswer>, Status> {
    request.page_size = u32::try_from(SERVICE_PAGE.max).unwrap_or(u32::MAX);
    let (mut control, mut all) = (client.control.clone(), v1::ListServicesAnswer::default());
    loop {
        let page = control.list_services(request.clone()).await?.into_inner();
        all.services.extend(page.services);
        request.page_token = page.next_page_token;
        if request.page_token.is_empty() {
            return Ok(Response::new(all));
        }
    }
}

/// All tasks, with those that have ended.
pub(super) async fn tasks(client: &Client) -> anyhow::Result<Vec<Task>> {
    let answer =
        with_retries(|| super::task::fetch(client, v1::ListTasksRequest::default())).await?;
    let tasks = answer.tasks.into_iter().filter_map(|entry| entry.task);
    tasks.map(|it| Ok(Task::try_from(it)?)).collect()
}
