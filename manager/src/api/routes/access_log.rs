//! Reads the access logs of all proxies.

use std::time::Duration;

use futures_util::future::join_all;
use skep_proto::ids::NodeId;
use skep_proto::wire;
use skep_proto::wire::node_proxy_client::NodeProxyClient;
use tonic::Status;

use crate::routes;
use crate::state::State;
use crate::streams::NodeChannels;

/// Entries of the greatest size then still fit into a message of 4 MiB.
const MAX_ENTRIES: usize = 1400;
const NODE_TIMEOUT: Duration = Duration::from_secs(3);

pub(super) async fn read(
    state: &State,
    channels: &NodeChannels,
    request: wire::ReadAccessLogsRequest,
) -> Result<wire::ReadAccessLogsResponse, Status> {
    if !state.route_settings().logs_requests() {
        return Err(Status::failed_precondition(
            "the access log is off; turn it on with: skep route config --access-log on",
        ));
    }
    let nodes = Vec::from_iter(routes::proxy_nodes(state));
    let limit = (MAX_ENTRIES / nodes.len().max(1)).max(1);
    let mut calls = Vec::new();
    for node in &nodes {
        let mut query = request.query.clone().unwrap_or_default();
        query.from = request.from.get(&node.id.to_string()).copied().unwrap_or(0);
        query.limit = u32::try_from(limit).unwrap_or(u32::MAX);
        calls.push(tokio::time::timeout(
            NODE_TIMEOUT,
            call(channels, node.id, query),
        ));
    }

    let mut response = wire::ReadAccessLogsResponse::default();
    for (node, result) in nodes.iter().zip(join_all(calls).await) {
        let name = &node.description.hostname;
        let why = match result {
            Ok(Ok(mut page)) => {
                page.node.clone_from(name);
                response.pages.insert(node.id.to_string(), page);
                continue;
            }
            Ok(Err(status)) => status.message().to_owned(),
            Err(_) => "it does not respond".to_owned(),
        };
        response
            .warnings
            .push(format!("cannot read the access log of node {name}: {why}"));
    }
    let down = state
        .nodes()
        .filter(|node| state.is_down(node.id) && routes::runs_proxy(state, node));
    for node in down {
        let name = &node.description.hostname;
        response.warnings.push(format!(
            "cannot read the access log of node {name}: it is down"
        ));
    }
    Ok(response)
}

async fn call(
    channels: &NodeChannels,
    node: NodeId,
    query: wire::AccessLogQuery,
) -> Result<wire::AccessLogPage, Status> {
    let mut client = NodeProxyClient::new(channels.open(node).await?);
    Ok(client.read_access_log(query).await?.into_inner())
}
