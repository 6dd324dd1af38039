//! `skep import`.

use std::path::PathBuf;

use clap::{Args, Subcommand};

/// Subcommands of `skep import`.
#[derive(Subcommand, Debug)]
pub(crate) enum ImportCommand {
    /// Export the services of a Docker Swarm as a Compose file, and list what cannot be carried over.
    Swarm(SwarmArgs),
}

/// Arguments of `skep import swarm`.
#[derive(Args, Debug)]
#[command(
    after_help = "The Swarm is not modified. Steps needed before deploying, and settings that cannot be carried over, are \
     printed to standard error and at the top of the file."
)]
pub(crate) struct SwarmArgs {
    /// Docker socket of a Swarm manager.
    #[arg(
        long,
        value_name = "SOCKET",
        default_value = "unix:///var/run/docker.sock"
    )]
    pub from: String,
    /// Export only this stack [default: all services].
    #[arg(long, value_name = "NAME")]
    pub stack: Option<String>,
    /// Write to this file [default: standard output].
    #[arg(long, short, value_name = "FILE")]
    pub output: Option<PathBuf>,
}
