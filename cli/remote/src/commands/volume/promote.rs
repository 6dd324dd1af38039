//! `skep volume promote`. The leader carries the promotion out; this only watches.

use std::process::ExitCode;
use std::time::Duration;

use anyhow::{bail, ensure};
use skep_client::rpc;
use skep_proto::time::WallTime;
use skep_proto::unit::duration_text;
use skep_proto::wire::{self, CopyStatus};
use tokio::time::{Instant, sleep};

use crate::commands::client::Client;
use crate::commands::rows::time;
use crate::output;

const POLL_INTERVAL: Duration = Duration::from_millis(100);
/// The node only renames some directories.
const TIMEOUT: Duration = Duration::from_secs(60);

pub(super) async fn run(client: &Client, name: String) -> anyhow::Result<ExitCode> {
    let message = wire::PromoteStandbyRequest {
        name: name.clone(),
        ..Default::default()
    };
    let response = client.call(rpc::PROMOTE_STANDBY, &message).await?;
    let node = &response.node;
    if let Some(captured) = response.captured_ms {
        output::notice(&format!(
            "The standby copy of {} on {node} has all writes before {}, which is {} before {} was lost.",
            response.volumes.join(", "),
            time(WallTime::from_unix_millis(captured)),
            duration_text(Duration::from_secs(response.gap_ms.div_ceil(1000))),
            response.source
        ));
    }

    let copy = installed(client, &name, &response).await?;
    let users = Vec::from_iter(copy.users.iter().map(|user| user.name.as_str()));
    output::notice(&format!(
        "It is now the current copy of {}. The old copy is kept as an outdated one.",
        users.join(", ")
    ));
    output::line(&name)?;
    Ok(ExitCode::SUCCESS)
}

/// Waits until the standby copy has become a volume.
async fn installed(
    client: &Client,
    name: &str,
    promotion: &wire::PromoteStandbyResponse,
) -> anyhow::Result<wire::VolumeCopy> {
    let node = &promotion.node;
    let request = wire::ListCopiesRequest {
        name: name.to_owned(),
        node: String::new(),
    };
    let started = Instant::now();
    loop {
        let mut copies = client
            .call(rpc::LIST_COPIES, &request)
            .await?
            .copies
            .into_iter();
        let copy = copies
            .find(|copy| copy.node_id == promotion.node_id && copy.status() != CopyStatus::Standby);
        let copy = copy.unwrap_or_default();
        match copy.status() {
            CopyStatus::Current => return Ok(copy),
            CopyStatus::New => {}
            _ => bail!(
                "node {node} does not have the standby copy of {name} any more; choose another copy with: skep volume use"
            ),
        }

        let reason = if copy.node_down {
            "it is down"
        } else {
            &copy.error
        };
        ensure!(
            started.elapsed() < TIMEOUT,
            "node {node} has not installed the standby copy yet, and the leader keeps trying: {reason}"
        );
        sleep(POLL_INTERVAL).await;
    }
}
