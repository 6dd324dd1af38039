//! The calls that plan, start and stop a drill.

use std::time::Duration;

use anyhow::Context;
use skep_client::{Client, Code, request_id, rpc};
use skep_proto::drill::{Drill, START_DELAY};
use skep_proto::wire;

use super::options::DrillParams;
use crate::clock::millis;

/// The time added to the lease, beyond the fault's duration and the recovery budget, for the cluster to settle.
const SETTLE_TIME: Duration = Duration::from_secs(45);

/// Returns the ID of the local node; empty with a remote context.
async fn local_node_id(client: &Client) -> anyhow::Result<Vec<u8>> {
    let status = client.query(rpc::STATUS).await;
    match status {
        Ok(status) => Ok(status.node.unwrap_or_default()),
        Err(error) if error.code == Code::FailedPrecondition => Ok(Vec::new()),
        Err(error) => Err(error.into()),
    }
}

/// Builds the request that plans or starts a drill.
///
/// # Errors
/// Fails if the local daemon does not respond.
pub async fn drill_request(
    client: &Client,
    params: DrillParams<'_>,
) -> anyhow::Result<wire::DrillRequest> {
    Ok(wire::DrillRequest {
        request: request_id(),
        kind: if params.kind.is_reboot(params.lasts) {
            wire::DrillKind::Reboot.into()
        } else if params.kind.is_pause(params.lasts) {
            wire::DrillKind::Pause.into()
        } else {
            wire::DrillKind::from(params.kind).into()
        },
        target: params.target.map(str::to_owned),
        lasts_ms: millis(params.lasts),
        lease_ms: millis(lease(params.lasts, params.max_recovery)),
        asked_on: local_node_id(client).await?,
        fill: params.fill.map(Into::into),
    })
}

/// Returns the maximum time for which a drill is watched.
pub fn lease(duration: Duration, max_recovery: Duration) -> Duration {
    START_DELAY
        .saturating_add(duration)
        .saturating_add(max_recovery)
        .saturating_add(SETTLE_TIME)
}

/// Asks a manager what the drill would do, and whether it would be refused.
///
/// # Errors
/// Fails if the target does not exist or no manager responds.
pub async fn plan(
    client: &Client,
    message: &wire::DrillRequest,
) -> anyhow::Result<wire::DrillPlan> {
    Ok(client.call(rpc::PLAN_DRILL, message).await?)
}

/// Starts the drill.
pub async fn begin(client: &Client, message: &wire::DrillRequest) -> anyhow::Result<Drill> {
    let response = client.call(rpc::BEGIN_DRILL, message).await?;
    let drill = response.drill.context("the response has no drill")?;
    Ok(Drill::try_from(drill)?)
}

/// Stops the drill with this ID or ID prefix, or the running one, and returns it.
///
/// # Errors
/// Fails if there is no such drill or no manager responds.
pub async fn stop(client: &Client, reference: Option<String>) -> anyhow::Result<Drill> {
    let message = wire::EndDrillRequest {
        reference,
        verdict: "stopped".to_owned(),
        report: String::new(),
        ..Default::default()
    };
    let response = client.call(rpc::END_DRILL, &message).await?;
    let drill = response.drill.context("the response has no drill")?;
    Ok(Drill::try_from(drill)?)
}
