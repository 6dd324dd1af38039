//! `skep system`.

use clap::{Args, Subcommand};

use super::events::EventsArgs;
use super::{Format, ListArgs, read};

/// This node and what it holds.
#[derive(Subcommand, Debug)]
pub enum SystemCommand {
    /// Stream cluster events.
    Events(EventsArgs),
    /// Display information on this node, its cluster and its kernel.
    Info(AboutArgs),
    /// Show this node's disk usage.
    Df(DfArgs),
    /// Remove unused data from this node.
    Prune(PruneArgs),
}

/// How to show what is stored.
#[derive(Args, Debug)]
pub struct DfArgs {
    /// Show each image, container and volume.
    #[arg(long, short)]
    pub verbose: bool,
    /// How to print it.
    #[command(flatten)]
    pub list: ListArgs,
}

/// What to remove.
#[derive(Args, Debug)]
pub struct PruneArgs {
    /// Also remove tagged images.
    #[arg(long, short)]
    pub all: bool,
    /// Also remove anonymous volumes and their data.
    #[arg(long, conflicts_with = "filter")]
    pub volumes: bool,
    /// Only images created before a time: until=24h or until=2026-03-01T12:00:00Z.
    #[arg(long, value_name = "until=WHEN", value_parser = read::until)]
    pub filter: Option<u64>,
    /// Do not prompt for confirmation.
    #[arg(long, short)]
    pub force: bool,
}

/// How to show it.
#[derive(Args, Debug)]
pub struct AboutArgs {
    /// `json`, or a template such as `{{.Swarm.NodeID}}`.
    #[arg(long, short, value_name = "FORMAT")]
    pub format: Option<Format>,
}
