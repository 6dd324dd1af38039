//! Reads and changes the cluster setting that encrypts all traffic between nodes.

use std::time::{Duration, Instant};

use anyhow::{bail, ensure};
use skep_client::rpc;
use skep_proto::wire;

use super::client::Client;
use crate::output;

/// A change takes two heartbeats and a handshake, and a node that restarts meanwhile half a minute.
const TIMEOUT: Duration = Duration::from_secs(60);
/// After this time, the user is told what the change waits for.
const NOTICE_AFTER: Duration = Duration::from_secs(10);
const POLL_INTERVAL: Duration = Duration::from_millis(200);

/// Returns the setting.
pub(super) async fn get(client: &Client) -> anyhow::Result<wire::GetEncryptionResponse> {
    Ok(client.query(rpc::GET_ENCRYPTION).await?)
}

/// Changes the setting, and waits until all nodes that are up follow it.
pub(super) async fn set(client: &Client, enabled: bool) -> anyhow::Result<()> {
    let message = wire::SetEncryptionRequest {
        enabled,
        ..Default::default()
    };
    client.call(rpc::SET_ENCRYPTION, &message).await?;
    wait(client, enabled).await
}

async fn wait(client: &Client, enabled: bool) -> anyhow::Result<()> {
    let (start, mut shown) = (Instant::now(), String::new());
    let mut changes = client.changes(POLL_INTERVAL);
    loop {
        let status = get(client).await?;
        ensure!(
            status.enabled == enabled,
            "another command has changed the encryption setting meanwhile"
        );
        if status.complete {
            return Ok(());
        }

        let obstacles = status.waits_for.join("\n  ");
        if start.elapsed() >= TIMEOUT && !obstacles.is_empty() {
            let direction = if enabled { "on" } else { "off" };
            bail!(
                "encryption is not {direction} yet; the change waits for:\n  {obstacles}\nIt continues by itself \
                 once that is repaired. To take it back: skep swarm update --encrypt={}",
                !enabled
            );
        }
        if start.elapsed() >= NOTICE_AFTER && !obstacles.is_empty() && obstacles != shown {
            output::notice(&format!("Waiting for:\n  {obstacles}"));
            shown = obstacles;
        }
        changes.wait().await;
    }
}
