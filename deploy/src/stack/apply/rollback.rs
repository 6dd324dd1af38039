//! Asks the managers to return a stack to an earlier release.

use std::collections::BTreeSet;
use std::time::{Duration, Instant};

use futures_util::future::{BoxFuture, join_all};
use skep_client::{Code, rpc};
use skep_proto::message;
use skep_proto::wire::{v1, v2};

use super::call::rejected;
use super::deploy::result_of_failure;
use super::session::Session;
use super::turn::Turn;
use crate::rollout::RolloutResult;

/// A node that does not respond must not hold a rollback up for long.
const NODE_TIMEOUT: Duration = Duration::from_secs(3);

/// Returns a stack to the release `to`, by default the last success before the current release.
pub fn roll_back<'a>(
    session: Session<'a>,
    stack: &'a str,
    to: Option<u64>,
    reason: &'a str,
    deadline: Option<Instant>,
) -> BoxFuture<'a, RolloutResult> {
    let request = message!(v2::BeginReleaseRequest {
        stack: stack.to_owned(),
        why: reason.to_owned(),
        rollback_to: Some(to.unwrap_or(0)),
    });
    Box::pin(async move {
        run(session, request, deadline)
            .await
            .unwrap_or_else(result_of_failure)
    })
}

async fn run(
    session: Session<'_>,
    mut request: v2::BeginReleaseRequest,
    deadline: Option<Instant>,
) -> anyhow::Result<RolloutResult> {
    let list = message!(v2::ListReleasesRequest {
        stack: request.stack.clone()
    });
    let history = session
        .client
        .api()
        .call(rpc::LIST_RELEASES, &list)
        .await
        .map_err(rejected)?
        .releases;
    request.keep = added_with_data(session, &history).await;

    let begun = session
        .client
        .api()
        .call(rpc::BEGIN_RELEASE, &request)
        .await
        .map_err(rejected)?;
    let turn = Turn::of(session, &request.stack, begun.release, deadline);
    let release = turn.wait_in_queue().await?;
    let number = release.rollback_to();
    session
        .observer
        .notice(&format!("Returning to release {number}"));

    let target = history.iter().find(|release| release.number == number);
    for name in &request.keep {
        if target.is_some_and(|target| !target.revisions.contains_key(name)) {
            session.observer.notice(&format!(
                "Warning: service {name} is not part of release {number}, but stays because it may have data in an anonymous \
                 volume; to remove both: skep service rm {name}"
            ));
        }
    }
    turn.verdict(release, RolloutResult::Converged).await
}

/// Returns the services that a rollback might remove, and whose anonymous volumes would go with them. Only the nodes know
/// the volumes of an image.
async fn added_with_data(session: Session<'_>, history: &[v2::Release]) -> Vec<String> {
    let names = BTreeSet::from_iter(
        history
            .iter()
            .flat_map(|release| release.revisions.keys().cloned()),
    );
    let mut queries = Vec::new();
    for name in names {
        if history
            .iter()
            .any(|release| !release.revisions.contains_key(&name))
        {
            queries.push(async move { may_have_data(session, &name).await.then_some(name) });
        }
    }
    join_all(queries).await.into_iter().flatten().collect()
}

async fn may_have_data(session: Session<'_>, service: &str) -> bool {
    let request = v1::AnonymousVolumesRequest {
        service: service.to_owned(),
    };
    let call = session.client.api().call(rpc::ANONYMOUS_VOLUMES, &request);
    match tokio::time::timeout(NODE_TIMEOUT, call).await {
        Ok(Ok(response)) => !response.targets.is_empty(),
        Ok(Err(error)) => error.code != Code::NotFound,
        Err(_) => true,
    }
}
