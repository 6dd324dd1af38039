//! Reads the state of the cluster and the health of its nodes.

use std::time::Duration;

use anyhow::{Context, ensure};
use skep_client::rpc;
use skep_deploy::query;
use skep_proto::host_problem::HostProblem;
use skep_proto::ids::NodeId;
use skep_proto::node::{Node, NodeState, Role};
use skep_proto::wire;
use tokio::time::Instant;

use crate::commands::client::Client;
use crate::commands::node_lookup;

const POLL_INTERVAL: Duration = Duration::from_millis(250);

pub(super) async fn entry(client: &Client) -> anyhow::Result<wire::ClusterEntry> {
    Ok(client.query(rpc::GET_CLUSTER).await?)
}

pub(super) async fn status(client: &Client) -> anyhow::Result<wire::StatusAnswer> {
    Ok(client.query(rpc::STATUS).await?)
}

/// Checks a node, with whether the leader reaches it.
pub(super) fn check_health((node, reachable): &(Node, bool)) -> anyhow::Result<()> {
    let (about, state) = (&node.description, node.status.state);
    let name = &about.hostname;
    ensure!(state == NodeState::Up, "node {name} is {state}");
    ensure!(
        node.spec.role == Role::Worker || *reachable,
        "manager {name} is unreachable"
    );
    let containers = HostProblem::read(&about.labels)
        .remove(&HostProblem::Containers)
        .unwrap_or_default();
    for fault in [&about.disk_fault, &about.network.fault, &containers] {
        ensure!(fault.is_empty(), "node {name} reports: {fault}");
    }
    Ok(())
}

/// Returns a node, with whether the leader reaches it.
pub(super) async fn node(client: &Client, id: NodeId) -> anyhow::Result<(Node, bool)> {
    let found = query::nodes(client)
        .await?
        .into_iter()
        .find(|entry| entry.0.id == id);
    found.with_context(|| format!("node {id} is not in the cluster"))
}

pub(super) async fn find_node(client: &Client, reference: &str) -> anyhow::Result<Node> {
    let entry = node_lookup::get(client, reference).await?;
    Ok(wire::message(entry.node, "node")?)
}

pub(super) async fn healthy_node(client: &Client, id: NodeId) -> anyhow::Result<Node> {
    let found = node(client, id).await?;
    check_health(&found)?;
    Ok(found.0)
}

/// Returns a version without its commit, as nodes report it to the managers.
pub(super) fn release(version: &str) -> &str {
    version.split_once('+').map_or(version, |parts| parts.0)
}

/// Repeats `check` until it has passed for `stable` without a break. Fails with its last error after `timeout`.
pub(super) async fn wait<T>(
    timeout: Duration,
    stable: Duration,
    check: impl AsyncFn() -> anyhow::Result<T>,
) -> anyhow::Result<T> {
    let (mut last, mut since) = (anyhow::anyhow!("no response"), None);
    let passed = tokio::time::timeout(timeout.saturating_add(stable), async {
        loop {
            match check().await {
                Ok(value) if since.get_or_insert_with(Instant::now).elapsed() >= stable => {
                    return value;
                }
                Ok(_) => {}
                Err(error) => (last, since) = (error, None),
            }
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    })
    .await;
    passed.map_err(|_| {
        last.context(format!(
            "not healthy after {}",
            humantime::format_duration(timeout)
        ))
    })
}
