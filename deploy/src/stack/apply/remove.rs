//! Removes a stack with its services, secrets, configs and networks.

use std::time::{Duration, Instant};

use anyhow::bail;
use futures_util::future::BoxFuture;

use super::session::Session;
use super::{cluster, stored};
use crate::rollout::RolloutResult;
use crate::stack::desired::NAMESPACE;

/// How long to wait for tasks to stop and release their networks: a little more than the longest usual grace period.
const REMOVE_TIMEOUT: Duration = Duration::from_secs(60);
/// The interval between attempts.
const RETRY_INTERVAL: Duration = Duration::from_millis(100);

/// Removes `stack`. Unless `detach` is set, waits for its tasks to release its networks.
///
/// # Errors
/// Fails if the stack does not exist or one of its objects cannot be removed.
pub fn remove<'a>(
    session: Session<'a>,
    stack: &'a str,
    detach: bool,
) -> BoxFuture<'a, anyhow::Result<()>> {
    Box::pin(remove_objects(session, stack, detach))
}

async fn remove_objects(session: Session<'_>, stack: &str, detach: bool) -> anyhow::Result<()> {
    let client = session.client;
    let present = cluster::present(client).await?;
    let label = Some(stack.to_owned());
    let ours = |labels: &std::collections::BTreeMap<String, String>| {
        labels.get(NAMESPACE).cloned() == label
    };
    let services: Vec<_> = present
        .services
        .iter()
        .filter(|service| ours(&service.spec.labels))
        .collect();
    let networks: Vec<_> = present
        .networks
        .iter()
        .filter(|network| ours(&network.spec.labels))
        .collect();
    let files = present.files.iter().filter(|file| ours(&file.spec.labels));
    let files: Vec<_> = files.collect();
    if services.is_empty() && networks.is_empty() && files.is_empty() {
        bail!("there is no stack \"{stack}\"; list the stacks with: skep stack ls");
    }
    for service in services {
        session.announce("Removing", "service", &service.spec.name)?;
        cluster::remove_service(client, &service.id.to_string()).await?;
    }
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
            tokio::time::sleep(RETRY_INTERVAL).await;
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
