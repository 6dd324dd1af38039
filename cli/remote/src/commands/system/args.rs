//! `skep system`.

use clap::{Args, Subcommand};

use crate::args::objects::DfArgs;
use crate::args::{Format, read};
use crate::commands::events::args::EventsArgs;

/// Subcommands of `skep system`.
#[derive(Subcommand, Debug)]
pub(crate) enum SystemCommand {
    /// Alias for events.
    #[command(hide = true)]
    Events(EventsArgs),
    /// Display information on this node, its cluster and its kernel.
    Info(InfoArgs),
    /// Show this node's disk usage.
    Df(DfArgs),
    /// Remove unused data from this node.
    Prune(PruneArgs),
    /// Connect standard input and output to the Docker Engine API, for Docker clients over SSH.
    DialStdio(DialStdioArgs),
}

/// Arguments of `skep system dial-stdio`.
#[derive(Args, Debug)]
pub(crate) struct DialStdioArgs {
    /// Connect to the socket that serves discovery only.
    #[arg(long)]
    pub read_only: bool,
}

/// Arguments of `skep system prune`.
#[derive(Args, Debug)]
pub(crate) struct PruneArgs {
    /// Also remove tagged images.
    #[arg(long, short)]
    pub all: bool,
    /// Also remove anonymous volumes and their data.
    #[arg(long, conflicts_with = "filter")]
    pub volumes: bool,
    /// Only containers and images created before a time: until=24h or until=2026-03-01T12:00:00Z.
    #[arg(long, value_name = "until=WHEN", value_parser = read::until)]
    pub filter: Option<u64>,
    /// Do not prompt for confirmation.
    #[arg(long, short)]
    pub force: bool,
}

/// Arguments of `skep system info`.
#[derive(Args, Debug)]
pub(crate) struct InfoArgs {
    /// `json`, or a template such as `{{.Swarm.NodeID}}`.
    #[arg(long, short, value_name = "FORMAT")]
    pub format: Option<Format>,
}
