//! `skep import`.

use std::path::PathBuf;

use clap::{Args, Subcommand};

/// What runs elsewhere, as files that run here.
#[derive(Subcommand, Debug)]
pub enum ImportCommand {
    /// Export the services of a Docker Swarm as a Compose file, and list what cannot be carried over.
    Swarm(SwarmArgs),
}

/// Which Swarm, and where to write.
#[derive(Args, Debug)]
#[command(
    after_help = "It only reads. What is to be done before the deploy, and what the file does not carry, is told on \
    the standard error output and stands at the head of the file."
)]
pub struct SwarmArgs {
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
