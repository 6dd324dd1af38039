//! Removes a stack with its services, secrets, configs and networks.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use anyhow::{bail, ensure};
use futures_util::future::BoxFuture;
use skep_client::rpc;
use skep_proto::level::{Feature, UpgradeNeeded};
use skep_proto::wire;

use super::call::rejected;
use super::session::Session;
use super::turn::Turn;
use super::{cluster, stored};
use crate::rollout::RolloutResult;
use crate::stack::desired::NAMESPACE;
use crate::stack::plan::ExistingObjects;

/// How long to wait for tasks to stop and release their networks: a little more than the longest usual grace period.
const REMOVE_TIMEOUT: Duration = Duration::from_secs(60);
/// The longest pause between attempts.
const RETRY_INTERVAL: Duration = Duration::from_millis(100);

/// How much of a stack is removed, and waited for.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Removal {
    /// A network that its stopping tasks still use stays.
    Detached,
    /// Waits for its tasks to release its networks.
    KeepingVolumes,
    /// Also deletes its volumes.
    WithVolumes {
        /// It has some, so it exists even without other objects.
        has_volumes: bool,
    },
}

/// Removes `stack` in its turn.
///
/// # Errors
/// Fails if the stack does not exist or one of its objects cannot be removed.
pub fn remove<'a>(
    session: Session<'a>,
    stack: &'a str,
    removal: Removal,
) -> BoxFuture<'a, anyhow::Result<()>> {
    Box::pin(async move {
        let own = objects(session, stack).await?;
        let is_empty = own.services.is_empty() && own.networks.is_empty() && own.files.is_empty();
        if is_empty && removal != (Removal::WithVolumes { has_volumes: true }) {
            bail!("there is no stack \"{stack}\"; list the stacks with: skep stack ls");
        }

        let request = wire::BeginReleaseRequest {
            stack: stack.to_owned(),
            why: "removal of the stack".to_owned(),
            atomic: true,
            prune: true,
            ..Default::default()
        };
        let begun = session
            .client
            .call(rpc::BEGIN_RELEASE, &request)
            .await
            .map_err(rejected)?;
        let turn = Turn::of(session, stack, begun.release, None);
        let release = turn.wait_in_queue().await?;

        let work = async {
            release
                .services_left
                .ok_or(UpgradeNeeded(Feature::Releases))?;
            turn.start_removal(matches!(removal, Removal::WithVolumes { .. }))
                .await?;
            let error = await_removal(session, &turn).await?;
            let detach = removal == Removal::Detached;
            let others = remove_others(session, objects(session, stack).await?, detach).await;
            ensure!(
                error.is_empty(),
                "volumes of stack {stack} are left: {error}; try again with: skep stack rm --volumes {stack}"
            );
            others
        };
        let removed = turn.hold(work).await;
        turn.cancel().await;
        removed
    })
}

async fn objects(session: Session<'_>, stack: &str) -> anyhow::Result<ExistingObjects> {
    let is_own = |labels: &BTreeMap<String, String>| {
        labels.get(NAMESPACE).is_some_and(|label| label == stack)
    };
    let mut present = cluster::with_services_of(session.client, Some(stack)).await?;
    present
        .networks
        .retain(|network| is_own(&network.spec.labels));
    present.files.retain(|file| is_own(&file.spec.labels));
    Ok(present)
}

/// Waits until the managers have removed the services and the volumes. Returns why a volume is left, or nothing.
async fn await_removal(session: Session<'_>, turn: &Turn<'_>) -> anyhow::Result<String> {
    let mut announced = 0;
    let mut changes = session.client.changes(RETRY_INTERVAL);
    loop {
        let release = turn.read().await?;
        for name in release.removed.iter().skip(announced) {
            session.announce("Removing", "service", name)?;
        }
        announced = announced.max(release.removed.len());

        if release.services_left.unwrap_or_default() == 0 && !release.deletes_volumes {
            return Ok(release.error);
        }
        changes.wait().await;
    }
}

async fn remove_others(
    session: Session<'_>,
    own: ExistingObjects,
    detach: bool,
) -> anyhow::Result<()> {
    let client = session.client;
    let ExistingObjects {
        networks, files, ..
    } = own;

    let mut in_use = None;
    for file in files {
        let (kind, name) = (file.id.kind(), &file.spec.name);
        session.announce("Removing", &kind.to_string(), name)?;
        if let Err(error) = stored::remove(client, file.id).await {
            defer_error(
                session,
                error.context(format!("{kind} {name}")),
                &mut in_use,
            )?;
        }
    }
    let begin = Instant::now();
    let mut changes = client.changes(RETRY_INTERVAL);
    for network in networks {
        let name = &network.spec.name;
        session.announce("Removing", "network", name)?;
        while let Err(error) = cluster::remove_network(client, network.id).await {
            let is_final = detach || !is_refused(&error) || begin.elapsed() > REMOVE_TIMEOUT;
            if is_final || cluster::has_containers(client, network.id).await {
                defer_error(
                    session,
                    error.context(format!("network {name}")),
                    &mut in_use,
                )?;
                break;
            }
            // Its tasks are still stopping.
            changes.wait().await;
        }
    }
    in_use.map_or(Ok(()), Err)
}

fn is_refused(error: &anyhow::Error) -> bool {
    matches!(
        error.downcast_ref::<RolloutResult>(),
        Some(RolloutResult::Refused(_))
    )
}

/// Defers the error for an object that other services use, so that the rest of the stack is removed. The last such
/// error is returned at the end.
fn defer_error(
    session: Session<'_>,
    error: anyhow::Error,
    last: &mut Option<anyhow::Error>,
) -> anyhow::Result<()> {
    if !is_refused(&error) {
        return Err(error);
    }
    if let Some(before) = last.replace(error) {
        session.observer.notice(&format!("Error: {before:#}"));
    }
    Ok(())
}
