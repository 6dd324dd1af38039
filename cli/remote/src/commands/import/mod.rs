//! `skep import`. Queries Docker and needs no skep cluster.

pub(crate) mod args;
mod docker;

use std::process::ExitCode;

use anyhow::Context;
use skep_deploy::import::{Imported, Swarm};

use crate::output;
use args::{ImportCommand, SwarmArgs};
use docker::Docker;

/// Runs a `skep import` command.
///
/// # Errors
/// Returns an error to show to the user.
pub(crate) async fn run(command: ImportCommand) -> anyhow::Result<ExitCode> {
    match command {
        ImportCommand::Swarm(args) => swarm(args).await,
    }
}

async fn swarm(args: SwarmArgs) -> anyhow::Result<ExitCode> {
    let docker = Docker::at(&args.from)?;
    let imported = read(&docker).await?.import(args.stack.as_deref());
    let imported = imported.map_err(anyhow::Error::msg)?;
    match &args.output {
        Some(path) => std::fs::write(path, &imported.file)
            .with_context(|| format!("cannot write {}", path.display()))?,
        None => output::line(imported.file.trim_end())?,
    }
    print_notes(&imported);
    Ok(ExitCode::SUCCESS)
}

async fn read(docker: &Docker) -> anyhow::Result<Swarm> {
    let mut swarm = Swarm {
        // The first request fails if the node is not a manager.
        services: docker.list("services").await?,
        networks: docker.list("networks").await?,
        secrets: docker.list("secrets").await?,
        configs: docker.list("configs").await?,
        nodes: docker.list("nodes").await?,
    };
    for id in swarm.unlisted() {
        // A network that was removed meanwhile is reported as missing.
        swarm.networks.extend(docker.one("networks", &id).await?);
    }
    Ok(swarm)
}

fn print_notes(imported: &Imported) {
    for (heading, lines) in [
        ("Before deploying:", &imported.first),
        ("Not imported:", &imported.left_out),
    ] {
        if !lines.is_empty() {
            output::notice(heading);
        }
        for line in lines {
            output::notice(&format!("  {line}"));
        }
    }
}
