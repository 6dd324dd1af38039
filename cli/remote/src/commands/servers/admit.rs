//! Joins machines as paused workers, which get tasks and votes only once the overlay test has passed. Until then they can
//! be removed without loss. Join tokens travel only inside the RPCs.

use std::net::SocketAddr;
use std::time::{Duration, Instant};

use anyhow::{Context, bail};
use skep_client::rpc;
use skep_proto::ids::NodeId;
use skep_proto::node::{Availability, Node, Role};
use skep_proto::wire;

use super::cluster;
use super::host::Host;
use crate::commands::client::Client;
use crate::commands::network::doctor;
use crate::commands::node;
use crate::node::ports::unspecified;
use crate::output;

/// A new manager first receives the whole state.
const READY_TIMEOUT: Duration = Duration::from_secs(120);
const RETRY_DELAY: Duration = Duration::from_millis(500);
/// The node label by which a later run tells a node that awaits its test from one that a user has paused.
const JOINING: &str = "skep.joining";

/// Returns the node of each host. The first `managers` become managers; no node is demoted.
pub(super) async fn all(
    manager: &Client,
    hosts: &[Host],
    addresses: &[SocketAddr],
    managers: usize,
    timeout: Duration,
) -> anyhow::Result<Vec<NodeId>> {
    let mut nodes = Vec::new();
    for (host, address) in hosts.iter().zip(addresses) {
        nodes.push(
            join(manager, host, *address)
                .await
                .with_context(|| host.stopped())?,
        );
    }
    if let Err(error) = test_overlay(manager, &nodes, timeout).await {
        for (host, id) in hosts.iter().zip(&nodes) {
            if let Err(cause) = withdraw(manager, host, *id).await {
                host.say(&format!("warning: cannot remove node {id}: {cause:#}"));
            }
        }
        bail!(
            "the overlay network fails its test; repair it, and run the command again: {error:#}"
        );
    }
    for (index, (host, id)) in hosts.iter().zip(&nodes).enumerate() {
        let node = activate(manager, *id, index < managers)
            .await
            .with_context(|| host.stopped())?;
        host.say(&format!(
            "ready, as a {} at {}",
            node.spec.role, node.address
        ));
    }
    Ok(nodes)
}

/// Lets the last attempt finish: an abandoned one holds the data path port, and blocks the next for a minute.
pub(super) async fn test_overlay(
    manager: &Client,
    nodes: &[NodeId],
    timeout: Duration,
) -> anyhow::Result<()> {
    output::notice("Testing the overlay network");
    let begin = Instant::now();
    loop {
        let result = doctor::verify(manager, nodes).await;
        if result.is_ok() || begin.elapsed() >= timeout {
            return result;
        }
        tokio::time::sleep(RETRY_DELAY).await;
    }
}

pub(super) fn listen_address(advertise: SocketAddr) -> wire::Address {
    SocketAddr::new(unspecified(advertise), advertise.port()).into()
}

pub(super) async fn tokens(manager: &Client) -> anyhow::Result<wire::JoinTokensAnswer> {
    Ok(manager.query(rpc::JOIN_TOKENS).await?)
}

/// Joins a host unless it is a member, and waits until it is healthy.
async fn join(manager: &Client, host: &Host, address: SocketAddr) -> anyhow::Result<NodeId> {
    let client = host.connect().await?;
    let node = if let Some(node) = cluster::status(&client).await?.node {
        node
    } else {
        host.say("joining the cluster");
        let tokens = tokens(manager).await?;
        let message = wire::JoinClusterRequest {
            token: tokens.worker,
            managers: tokens.managers,
            advertise: Some(address.into()),
            listen: Some(listen_address(address)),
            availability: wire::Availability::Pause.into(),
            labels: [(JOINING.to_owned(), String::new())].into(),
        };
        client.call(rpc::JOIN, &message).await?.node
    };
    Ok(ready(manager, wire::id(&node, "node")?).await?.id)
}

async fn ready(manager: &Client, id: NodeId) -> anyhow::Result<Node> {
    cluster::wait(READY_TIMEOUT, Duration::ZERO, async || {
        cluster::healthy_node(manager, id).await
    })
    .await
}

async fn activate(manager: &Client, id: NodeId, promotes: bool) -> anyhow::Result<Node> {
    node::change(manager, &id.to_string(), |spec| {
        if spec.labels.remove(JOINING).is_some() && spec.availability == Availability::Pause {
            spec.availability = Availability::Active;
        }
        if promotes {
            spec.role = Role::Manager;
        }
        Ok(())
    })
    .await?;
    ready(manager, id).await
}

/// Takes a node out of the cluster if it is still as [`join`] left it.
async fn withdraw(manager: &Client, host: &Host, id: NodeId) -> anyhow::Result<()> {
    let spec = cluster::node(manager, id).await?.0.spec;
    if !spec.labels.contains_key(JOINING)
        || (spec.role, spec.availability) != (Role::Worker, Availability::Pause)
    {
        return Ok(());
    }
    let daemon = host.connect().await?;
    daemon
        .call(rpc::LEAVE, &wire::LeaveRequest { force: false })
        .await?;
    node::remove(manager, &id.to_string(), true).await?;
    host.say("removed from the cluster again; skep stays installed");
    Ok(())
}
