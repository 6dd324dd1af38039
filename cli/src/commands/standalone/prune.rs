//! Removes the standalone containers that do not run.

use std::process::ExitCode;

use skep_proto::wire::v1;
use tonic::Code;

use super::args::PruneArgs;
use crate::commands::client::{Client, rpc_error};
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
    let mut unused = match client
        .containers
        .clone()
        .list(v1::ListContainersRequest {})
        .await
    {
        Ok(response) => response.into_inner().containers,
        // A daemon without standalone containers, in no cluster.
        Err(status) if status.code() == Code::FailedPrecondition => Vec::new(),
        Err(status) => return Err(rpc_error(&status)),
    };
    unused.retain(|it| skep_docker::is_prunable(it) && is_selected(it));
    if unused.is_empty() {
        return Ok(0);
    }
    let stored = client.local.clone().stored(v1::StoredRequest {}).await;
    let sizes = stored
        .map_err(|status| rpc_error(&status))?
        .into_inner()
        .container_bytes;
    let (mut reclaimed, mut failed) = (0, 0);
    for container in unused {
        let request = v1::RemoveContainerRequest {
            reference: container.id.clone(),
            ..v1::RemoveContainerRequest::default()
        };
        match client.standalone.clone().remove(request).await {
            Ok(_) => {
                reclaimed += sizes.get(&container.id).copied().unwrap_or(0);
                output::line(&container.id)?;
            }
            // It was started or removed meanwhile, or its record is damaged.
            Err(status) if matches!(status.code(), Code::FailedPrecondition | Code::NotFound) => {}
            Err(status) => {
                let (id, reason) = (container.id, status.message());
                output::notice(&format!("{id} was not removed: {reason}"));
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
