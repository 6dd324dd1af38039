//! `skep stack rm`.

use std::process::ExitCode;
use std::time::{Duration, Instant};

use anyhow::bail;
use skep_deploy::stack::NAMESPACE;

use super::args::RmArgs;
use super::{cluster, stored};
use crate::commands::client::Client;
use crate::commands::objects::for_each;
use crate::output;
use skep_deploy::rollout::RolloutResult;

/// How long to wait for tasks to stop and release their networks: a little more than the longest usual grace period.
const REMOVE_TIMEOUT: Duration = Duration::from_secs(60);
/// The interval between attempts.
const RETRY_INTERVAL: Duration = Duration::from_millis(100);

/// Runs `skep stack rm`.
pub async fn run(client: &Client, args: RmArgs) -> anyhow::Result<ExitCode> {
    for_each(&args.stacks, |stack| {
        let client = client.clone();
        async move { remove(&client, &stack, args.detach).await }
    })
    .await
}

async fn remove(client: &Client, stack: &str, detach: bool) -> anyhow::Result<()> {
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
        output::line(&format!("Removing service {}", service.spec.name))?;
        cluster::remove_service(client, &service.id.to_string()).await?;
    }
    let mut in_use = None;
    for file in files {
        let (kind, name) = (file.id.kind(), &file.spec.name);
        output::line(&format!("Removing {kind} {name}"))?;
        if let Err(error) = stored::remove(client, file.id).await {
            defer_error(error.context(format!("{kind} {name}")), &mut in_use)?;
        }
    }
    let begin = Instant::now();
    for network in networks {
        let name = &network.spec.name;
        output::line(&format!("Removing network {name}"))?;
        while let Err(error) = cluster::remove_network(client, network.id).await {
            if detach || !is_refused(&error) || begin.elapsed() > REMOVE_TIMEOUT {
                defer_error(error.context(format!("network {name}")), &mut in_use)?;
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
fn defer_error(error: anyhow::Error, last: &mut Option<anyhow::Error>) -> anyhow::Result<()> {
    if !is_refused(&error) {
        return Err(error);
    }
    if let Some(before) = last.replace(error) {
        output::notice(&format!("Error: {before:#}"));
    }
    Ok(())
}
