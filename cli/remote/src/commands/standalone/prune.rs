//! Removes the standalone containers that do not run.

use std::process::ExitCode;

use skep_client::{Prune, PruneOptions};

use super::args::PruneArgs;
use crate::commands::client::Client;
use crate::commands::image::local::confirm;
use crate::commands::objects::{prune_options, run_prune};
use crate::output;
use crate::output::size::decimal;

/// Runs `skep container prune`.
///
/// # Errors
/// Fails if a filter is invalid or the daemon cannot be asked.
pub(crate) async fn prune(client: &Client, args: PruneArgs) -> anyhow::Result<ExitCode> {
    let options = prune_options(&args.filter)?;
    let prompt =
        "This removes the stopped standalone containers of this node. Are you sure? [y/N] ";
    if !args.force && !confirm(prompt)? {
        return Ok(ExitCode::SUCCESS);
    }
    let reclaimed = prune_now(client, &options).await?;
    output::line(&format!("Total reclaimed space: {}", decimal(reclaimed)))?;
    Ok(ExitCode::SUCCESS)
}

/// Removes the selected containers, prints their IDs, and returns the bytes that they took. A failure is returned after
/// the others were tried.
pub(in crate::commands) async fn prune_now(
    client: &Client,
    options: &PruneOptions,
) -> anyhow::Result<u64> {
    let prune = Prune::containers(client, options).await?;
    run_prune(prune).await
}
