//! Removes the standalone containers that do not run.

use std::process::ExitCode;

use skep_client::{Code, rpc};
use skep_proto::wire::v1;

use super::args::PruneArgs;
use crate::commands::client::Client;
use crate::commands::image::local::confirm;
use crate::commands::objects::PruneFilter;
use crate::output;
use crate::output::size::decimal;

/// Runs `skep container prune`.
///
/// # Errors
/// Fails if a filter is invalid or the daemon cannot be asked.
pub async fn prune(client: &Client, args: PruneArgs) -> anyhow::Result<ExitCode> {
    let filter = PruneFilter::parse(&args.filter)?;
    let prompt =
        "This removes the stopped standalone containers of this node. Are you sure? [y/N] ";
    if !args.force && !confirm(prompt)? {
        return Ok(ExitCode::SUCCESS);
    }
    let is_selected = |it: &v1::ContainerEntry| filter.selects(it.created_ms, &it.labels);
    let reclaimed = prune_now(client, &is_selected).await?;
    output::line(&format!("Total reclaimed space: {}", decimal(reclaimed)))?;
    Ok(ExitCode::SUCCESS)
}

/// Removes the selected containers, prints their IDs, and returns the bytes that they took. A failure is returned after
/// the others were tried.
pub(in crate::commands) async fn prune_now(
    client: &Client,
    is_selected: &(dyn Fn(&v1::ContainerEntry) -> bool + Sync),
) -> anyhow::Result<u64> {
    let mut unused = match client.api().query(rpc::LIST_CONTAINERS).await {
        Ok(response) => response.containers,
        // A daemon without standalone containers, in no cluster.
        Err(error) if error.code == Code::FailedPrecondition => Vec::new(),
        Err(error) => return Err(error.into()),
    };
    unused.retain(|it| skep_docker::is_prunable(it) && is_selected(it));
    if unused.is_empty() {
        return Ok(0);
    }
    let sizes = client.api().query(rpc::STORED).await?.container_bytes;
    let (mut reclaimed, mut failed) = (0, 0);
    for container in unused {
        let request = v1::RemoveContainerRequest {
            reference: container.id.clone(),
            ..v1::RemoveContainerRequest::default()
        };
        match client.api().call(rpc::REMOVE_CONTAINER, &request).await {
            Ok(_) => {
                reclaimed += sizes.get(&container.id).copied().unwrap_or(0);
                output::line(&container.id)?;
            }
            // It was started or removed meanwhile, or its record is damaged.
            Err(error) if matches!(error.code, Code::FailedPrecondition | Code::NotFound) => {}
            Err(error) => {
                output::notice(&format!("{} was not removed: {error}", container.id));
                failed += 1;
            }
        }
    }
    anyhow::ensure!(
        failed == 0,
        "cannot remove {failed} of the stopped containers"
    );
    Ok(reclaimed)
}
