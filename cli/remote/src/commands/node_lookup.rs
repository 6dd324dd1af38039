//! Finds the node that an argument names.

use anyhow::{Context, ensure};
use skep_client::rpc;
use skep_proto::ids::NodeId;
use skep_proto::wire;

use crate::commands::client::Client;

/// Resolves `self` to the ID of the local node; returns other references unchanged.
pub(super) async fn reference(client: &Client, text: &str) -> anyhow::Result<String> {
    if text != "self" {
        return Ok(text.to_owned());
    }
    ensure!(
        !client.is_substitute(),
        "\"self\" is the host of the context, which is not in use; give the name of the node"
    );
    let node = client.query(rpc::STATUS).await?.node;
    let node = node.context("this node is not in a cluster; create one with: skep swarm init")?;
    Ok(wire::id::<NodeId>(&node, "node")?.to_string())
}

pub(super) async fn get(client: &Client, text: &str) -> anyhow::Result<wire::NodeEntry> {
    let message = wire::GetRequest {
        reference: reference(client, text).await?,
        read: None,
    };
    Ok(client.call(rpc::GET_NODE, &message).await?)
}
