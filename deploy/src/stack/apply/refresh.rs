//! Follows the release that the leader queues after it has restored the backup of another service.

use futures_util::future::BoxFuture;
use skep_proto::wire::ReleasePhase;

use super::call::result_of_failure;
use super::session::Session;
use super::turn::Turn;
use crate::rollout::RolloutResult;

/// Waits for the result of the release that has the ID of a restore.
pub fn follow_refresh<'a>(
    session: Session<'a>,
    stack: &'a str,
    restore: Vec<u8>,
) -> BoxFuture<'a, RolloutResult> {
    let turn = Turn::of(session, stack, restore, None);
    Box::pin(async move { follow(&turn).await.unwrap_or_else(result_of_failure) })
}

async fn follow(turn: &Turn<'_>) -> anyhow::Result<RolloutResult> {
    let mut shown = String::new();
    let mut release = turn.read().await?;
    while matches!(
        release.phase(),
        ReleasePhase::Queued | ReleasePhase::Applying | ReleasePhase::Verifying
    ) {
        release = turn.poll(release.phase(), &mut shown).await?;
    }

    if release.error.is_empty() {
        return turn.verdict(release, RolloutResult::Converged).await;
    }
    let advice = release
        .failure
        .map(|failure| format!("; see: skep service logs {}", failure.service));
    Ok(RolloutResult::Stuck(
        release.error + &advice.unwrap_or_default(),
    ))
}
