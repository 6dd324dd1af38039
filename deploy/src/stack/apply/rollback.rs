//! Asks the managers to return a stack to an earlier release.

use std::time::Instant;

use futures_util::future::BoxFuture;
use skep_client::{Client, rpc};
use skep_proto::level::{Feature, UpgradeNeeded};
use skep_proto::wire;

use super::call::{rejected, result_of_failure};
use super::session::Session;
use super::turn::Turn;
use crate::rollout::RolloutResult;

/// Returns a stack to the release `to`, by default the last success before the current release.
pub fn roll_back<'a>(
    session: Session<'a>,
    stack: &'a str,
    to: Option<u64>,
    reason: &'a str,
    deadline: Option<Instant>,
) -> BoxFuture<'a, RolloutResult> {
    let request = wire::BeginReleaseRequest {
        stack: stack.to_owned(),
        why: reason.to_owned(),
        rollback_to: Some(to.unwrap_or(0)),
        ..Default::default()
    };
    Box::pin(async move {
        run(session, request, deadline)
            .await
            .unwrap_or_else(result_of_failure)
    })
}

async fn run(
    session: Session<'_>,
    request: wire::BeginReleaseRequest,
    deadline: Option<Instant>,
) -> anyhow::Result<RolloutResult> {
    let begun = session
        .client
        .call(rpc::BEGIN_RELEASE, &request)
        .await
        .map_err(rejected)?;
    let turn = Turn::of(session, &request.stack, begun.release, deadline);
    let release = turn.wait_in_queue().await?;
    let number = release.rollback_to();
    session
        .observer
        .notice(&format!("Returning to release {number}"));
    turn.verdict(release, RolloutResult::Converged).await
}

/// Returns what [`roll_back`] would do.
///
/// # Errors
/// Fails if the rollback would be refused, or no manager responds.
pub async fn plan_rollback(
    client: &Client,
    stack: &str,
    to: Option<u64>,
) -> anyhow::Result<wire::RollbackPlan> {
    let request = wire::ListReleasesRequest {
        stack: stack.to_owned(),
        plan_rollback_to: Some(to.unwrap_or(0)),
        with_volumes: false,
    };
    let response = client
        .call(rpc::LIST_RELEASES, &request)
        .await
        .map_err(rejected)?;
    Ok(response
        .rollback_plan
        .ok_or(UpgradeNeeded(Feature::Rollbacks))?)
}
