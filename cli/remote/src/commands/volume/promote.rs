//! `skep volume promote`. The leader carries the promotion out; this only watches.

use std::process::ExitCode;
use std::time::Duration;

use anyhow::{bail, ensure};
use skep_client::rpc;
use skep_deploy::rollout::RolloutResult;
use skep_proto::rollout::{Request, RequestKind};
use skep_proto::time::WallTime;
use skep_proto::unit::duration_text;
use skep_proto::wire::{self, CopyStatus};
use tokio::time::Instant;

use crate::commands::client::Client;
use crate::commands::rows::time;
use crate::commands::watch::{self, args::WaitArgs};
use crate::output;

const POLL_INTERVAL: Duration = Duration::from_millis(100);
/// The lease of the old task ends within half of this, and the node only renames some directories.
const TIMEOUT: Duration = Duration::from_secs(60);
/// The leader needs a third of this to see that a machine has just been switched off.
const FORCED_TIMEOUT: Duration = Duration::from_secs(15);

pub(super) async fn run(
    client: &Client,
    name: String,
    force: bool,
    detach: bool,
) -> anyhow::Result<ExitCode> {
    let response = promote(client, &name, force).await?;
    let node = &response.node;
    if let Some(captured) = response.captured_ms {
        let text = |ms: u64| duration_text(Duration::from_secs(ms.div_ceil(1000)));
        let mut loss = match response.source.as_str() {
            "" => String::new(),
            source => format!(
                ", which is {} before {source} was lost",
                text(response.gap_ms)
            ),
        };
        if response.later_ms > 0 {
            loss += &format!(
                ". The task on that node may have written for {} more",
                text(response.later_ms)
            );
        }
        output::notice(&format!(
            "The standby copy of {} on {node} has all writes before {}{loss}.",
            response.volumes.join(", "),
            time(WallTime::from_unix_millis(captured)),
        ));
    }

    if response.has_writer && !force {
        output::notice(
            "The leader installs it once the old task has stopped, also if you end this command.",
        );
    }

    let copy = installed(client, &name, &response).await?;
    let users = Vec::from_iter(copy.users.iter().map(|user| user.name.as_str()));
    output::notice(&format!(
        "It is now the current copy of {}. The old copy is kept as an outdated one.",
        users.join(", ")
    ));
    if !detach {
        until_running(client, &name, &response.services).await?;
    }
    output::line(&name)?;
    Ok(ExitCode::SUCCESS)
}

/// Has the leader begin the promotion, which it does once the lease of the old task has expired.
async fn promote(
    client: &Client,
    name: &str,
    force: bool,
) -> anyhow::Result<wire::PromoteStandbyResponse> {
    let message = wire::PromoteStandbyRequest {
        name: name.to_owned(),
        force,
        ..Default::default()
    };
    let mut waits_since = None;
    let mut changes = client.changes(POLL_INTERVAL);
    loop {
        let response = client.call(rpc::PROMOTE_STANDBY, &message).await?;
        let Some(reason) = &response.deferral else {
            return Ok(response);
        };

        let since = waits_since.get_or_insert_with(|| {
            output::notice("Waiting until the old task has certainly stopped.");
            Instant::now()
        });
        let timeout = if force { FORCED_TIMEOUT } else { TIMEOUT };
        ensure!(since.elapsed() < timeout, "nothing was changed: {reason}");
        changes.wait().await;
    }
}

/// Fails unless the tasks of all services stay up for their monitor time.
async fn until_running(client: &Client, name: &str, services: &[String]) -> anyhow::Result<()> {
    // An update that the loss of the node has paused is not this command's failure.
    let request = Request {
        kind: RequestKind::Scale,
        ..Request::NEWEST
    };
    for service in services {
        let end = watch::result(client, service, request, WaitArgs::default()).await?;
        ensure!(
            end == RolloutResult::Converged,
            "volume {name} is promoted, but service {service} does not run on it; see: skep service ps {service}"
        );
    }
    Ok(())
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
    let mut changes = client.changes(POLL_INTERVAL);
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
            "it is down".to_owned()
        } else if copy.error.is_empty() && promotion.has_writer {
            format!(
                "the old task may still write; if its machine is off: skep volume promote --force {name}"
            )
        } else {
            copy.error
        };
        ensure!(
            started.elapsed() < TIMEOUT,
            "node {node} has not installed the standby copy yet, and the leader keeps trying: {reason}"
        );
        changes.wait().await;
    }
}
