//! `skep volume`.

use std::path::PathBuf;

use clap::{Args, Subcommand};
use skep_proto::option::BackupOptions;

use crate::args::objects::{InspectArgs, ListArgs};

/// Subcommands of `skep volume`.
#[derive(Subcommand, Debug)]
pub(crate) enum VolumeCommand {
    /// Create a volume.
    Create(CreateArgs),
    /// List volumes.
    #[command(alias = "list")]
    Ls {
        #[command(flatten)]
        args: ListArgs,
        /// List the copies on all nodes, with their status and users.
        #[arg(long)]
        cluster: bool,
    },
    /// Display detailed information on volumes.
    Inspect(InspectArgs),
    /// Remove volumes and their data.
    #[command(alias = "remove")]
    Rm(RmArgs),
    /// Remove unused anonymous volumes.
    Prune(PruneArgs),
    /// Move a volume to another node, with the tasks that use it.
    ///
    /// The data is copied while the tasks run. Then they stop, the rest is copied and verified, and they start on the
    /// target. The old copy stays until you remove it or move the volume back.
    #[command(after_help = "Example:\n  skep volume move shop_rows --to node-2")]
    Move(MoveArgs),
    /// Write the content of a volume of this node to a tar archive.
    ///
    /// The containers that write to it are frozen for a moment, so the archive has the data of one instant.
    #[command(after_help = "Example:\n  skep volume backup shop_rows -o rows.tar")]
    Backup(BackupArgs),
    /// Fill a new or empty volume of this node from a tar archive.
    #[command(after_help = "Example:\n  skep volume restore shop_rows rows.tar")]
    Restore(RestoreArgs),
    /// Choose which copy of a volume its services use, or start them with an empty one.
    ///
    /// Tasks that run on another copy are replaced. No copy is removed.
    Use(UseArgs),
    /// Start the services of a volume on its standby copy, after the loss of its node.
    ///
    /// They lack what was written after the last refresh. The old copy is kept as an outdated one.
    #[command(after_help = "Example:\n  skep volume promote shop_rows")]
    Promote {
        /// Volume name.
        #[arg(value_name = "VOLUME")]
        name: String,
        /// State that the lost machine is off, and do not wait for the lease of its task to expire.
        #[arg(long, short)]
        force: bool,
        /// Do not wait until the services run.
        #[arg(long, short)]
        detach: bool,
    },
}

/// Arguments of `skep volume backup`.
#[derive(Args, Debug)]
pub(crate) struct BackupArgs {
    /// Volume name.
    #[arg(value_name = "VOLUME")]
    pub name: String,
    /// Write to this file [default: standard output].
    #[arg(long, short, value_name = "FILE")]
    pub output: Option<PathBuf>,
    /// Save this node's copy even if another node has newer data.
    #[arg(long)]
    pub allow_outdated: bool,
    /// With false, read the files as they change, which needs no pause and no temporary copy.
    #[arg(long, value_name = "BOOL", num_args = 0..=1, require_equals = true, default_missing_value = "true", default_value_t = true, action = clap::ArgAction::Set)]
    pub consistent: bool,
    /// Fail rather than freeze the containers for longer than this [default: 2s].
    #[arg(long = "backup-max-pause", alias = "max-pause", value_name = "DURATION", value_parser = BackupOptions::parse_max_pause)]
    pub max_pause: Option<std::time::Duration>,
}

/// Arguments of `skep volume restore`.
#[derive(Args, Debug)]
pub(crate) struct RestoreArgs {
    /// Volume name.
    #[arg(value_name = "VOLUME")]
    pub name: String,
    /// Tar archive, plain or compressed with gzip or zstd [default: `-`, standard input].
    pub file: Option<PathBuf>,
}

/// Arguments of `skep volume move`.
#[derive(Args, Debug)]
pub(crate) struct MoveArgs {
    /// Volume name.
    #[arg(value_name = "VOLUME", value_parser = clap::builder::NonEmptyStringValueParser::new())]
    pub name: String,
    /// The target node.
    #[arg(long, value_name = "NODE", required_unless_present = "cancel")]
    pub to: Option<String>,
    /// The source node, if several have a volume of this name.
    #[arg(long, value_name = "NODE")]
    pub from: Option<String>,
    /// Do not wait for the move to end.
    #[arg(long, short)]
    pub detach: bool,
    /// Abort the move that is in progress.
    #[arg(long, conflicts_with_all = ["to", "from"])]
    pub cancel: bool,
}

/// Arguments of `skep volume use`.
#[derive(Args, Debug)]
#[command(
    after_help = "Examples:\n  skep volume use shop_rows --node node-2\n  skep volume use shop_rows --empty"
)]
pub(crate) struct UseArgs {
    /// Volume name.
    #[arg(value_name = "VOLUME")]
    pub(crate) name: String,
    /// The node that has the copy, or gets the empty volume.
    #[arg(long, value_name = "NODE", required_unless_present = "empty")]
    pub(crate) node: Option<String>,
    /// Only for this service or slot; needed if the volume's users have separate copies.
    #[arg(long, value_name = "SERVICE[.SLOT]")]
    pub(crate) service: Option<String>,
    /// Start with an empty volume. A copy on that node is renamed.
    #[arg(long)]
    pub(crate) empty: bool,
}

/// Arguments of `skep volume create`.
#[derive(Args, Debug)]
pub(crate) struct CreateArgs {
    /// Volume name [default: generated].
    #[arg(value_name = "VOLUME")]
    pub name: Option<String>,
    /// Volume driver: local, or the name of a plugin.
    #[arg(long, short, default_value = "local", value_name = "NAME")]
    pub driver: String,
    /// Driver option; for the local driver: type=nfs, device=:/export, o=addr=10.0.0.1,rw.
    #[arg(long, short, value_name = "NAME=VALUE")]
    pub opt: Vec<String>,
    /// Set a label.
    #[arg(long, value_name = "NAME=VALUE")]
    pub label: Vec<String>,
}

/// Arguments of `skep volume rm`.
#[derive(Args, Debug)]
pub(crate) struct RmArgs {
    /// Volume names.
    #[arg(required = true, value_name = "VOLUME")]
    pub volumes: Vec<String>,
    /// Do not fail if a volume does not exist.
    #[arg(long, short)]
    pub force: bool,
    /// Remove the copy on this node, from any manager.
    #[arg(long, value_name = "NODE", value_parser = clap::builder::NonEmptyStringValueParser::new())]
    pub node: Option<String>,
}

/// Arguments of `skep volume prune`.
#[derive(Args, Debug)]
pub(crate) struct PruneArgs {
    /// Also remove named volumes.
    #[arg(long, short)]
    pub all: bool,
    /// Filter by label: label=NAME[=VALUE] or label!=NAME[=VALUE].
    #[arg(long, value_name = "KEY=VALUE")]
    pub filter: Vec<String>,
    /// Do not prompt for confirmation.
    #[arg(long, short)]
    pub force: bool,
}
