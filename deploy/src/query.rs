//! Reads nodes, services, tasks and problems from the cluster.

use std::collections::BTreeMap;
use std::time::Duration;

use anyhow::Context;
use skep_proto::limits::{SERVICE_PAGE, TASK_PAGE};
use skep_proto::message;
use skep_proto::node::Node;
use skep_proto::service::Service;
use skep_proto::task::Task;
use skep_proto::wire::{v1, v2};
use tonic::{Code, Response, Status};

use crate::client::{Client, Connection, with_retries};

/// Longer than an election, and shorter than the usual timeout of a monitoring check.
const LEADER_WAIT: Duration = Duration::from_secs(4);
/// A manager takes up to 3 s to find that it has no quorum, and as long to call the others.
const LOCAL_STATUS_TIMEOUT: Duration = Duration::from_secs(15);

/// Fetches the cluster's problems from the leader. If there is none, fetches what the connected manager knows.
///
/// # Errors
/// Fails if that manager does not respond either, or refuses the call.
pub async fn status(
    connection: &Connection,
    service_statuses: bool,
) -> Result<v2::GetStatusResponse, Status> {
    let request = message!(v2::GetStatusRequest { service_statuses });
    let from_leader = skep_proto::channel::retry(|| {
        let mut monitoring = connection.monitoring.clone();
        async move { monitoring.get_status(request).await }
    });
    match tokio::time::timeout(LEADER_WAIT, from_leader).await {
        Ok(Err(status)) if status.code() != Code::Unavailable => return Err(status),
        Ok(Ok(response)) => return Ok(response),
        Ok(Err(_)) | Err(_) => {}
    }

    let mut monitoring = connection.monitoring.clone();
    match tokio::time::timeout(LOCAL_STATUS_TIMEOUT, monitoring.get_local_status(request)).await {
        Ok(response) => response.map(Response::into_inner),
        Err(_) => Err(Status::unavailable("the manager does not respond")),
    }
}

/// All nodes, each with whether it is a manager that the leader reaches.
pub async fn nodes(client: &Client) -> anyhow::Result<Vec<(Node, bool)>> {
    let response = with_retries(|| {
        let mut control = client.control.clone();
        async move { control.list_nodes(v1::ListNodesRequest::default()).await }
    })
    .await?;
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
    let response =
        with_retries(|| service_pages(client, v1::ListServicesRequest::default())).await?;
    let services = response
        .services
        .into_iter()
        .filter_map(|entry| entry.service);
    services.map(|it| Ok(Service::try_from(it)?)).collect()
}

/// Reads all pages of a service list.
pub async fn service_pages(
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
pub async fn tasks(client: &Client) -> anyhow::Result<Vec<Task>> {
    let response = with_retries(|| task_pages(client, v1::ListTasksRequest::default())).await?;
    let tasks = response.tasks.into_iter().filter_map(|entry| entry.task);
    tasks.map(|it| Ok(Task::try_from(it)?)).collect()
}

/// Reads all pages of a task list. The specs are in `specs`, except from an older manager, which sends one page with a
/// spec in each task.
///
/// # Errors
/// The status of the first call that fails.
pub async fn task_pages(
    client: &Client,
    mut request: v1::ListTasksRequest,
) -> Result<Response<v1::ListTasksAnswer>, Status> {
    request.page_size = u32::try_from(TASK_PAGE.max).unwrap_or(u32::MAX);
    let (mut control, mut tasks, mut specs) = (client.control.clone(), Vec::new(), BTreeMap::new());
    loop {
        let page = control.list_tasks(request.clone()).await?.into_inner();
        tasks.extend(page.tasks);
        let listed = page.specs.into_iter();
        specs.extend(listed.map(|it| ((it.service.clone(), it.template), it)));
        request.page_token = page.next_page_token;
        if request.page_token.is_empty() {
            return Ok(Response::new(v1::ListTasksAnswer {
                tasks,
                specs: specs.into_values().collect(),
                next_page_token: Vec::new(),
            }));
        }
    }
}

/// Fetches a service with its task counts.
pub async fn service_entry(client: &Client, reference: &str) -> anyhow::Result<v1::ServiceEntry> {
    let message = v1::GetRequest {
        reference: reference.to_owned(),
        read: None,
    };
    with_retries(|| {
        let (mut control, message) = (client.control.clone(), message.clone());
        async move { control.get_service(message).await }
    })
    .await
}

/// Fetches a service by ID, ID prefix or name.
pub async fn service(client: &Client, reference: &str) -> anyhow::Result<Service> {
    service_of(service_entry(client, reference).await?)
}

/// Converts the service of an entry from its wire format.
pub fn service_of(entry: v1::ServiceEntry) -> anyhow::Result<Service> {
    let service = entry.service.context("the response has no service")?;
    Ok(Service::try_from(service)?)
}
