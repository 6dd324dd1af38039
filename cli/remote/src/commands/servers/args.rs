//! `skep swarm bootstrap`, `skep swarm upgrade`, and `skep node add`, `reboot` and `uninstall`.

use std::path::PathBuf;
use std::time::Duration;

use clap::{Args, value_parser};
use skep_machine::listen_addr::CONTROL_PORT;

use crate::args::read;
use crate::commands::swarm::args::RoleArg;
use crate::endpoint::ssh::Destination;

#[derive(Debug)]
pub(crate) enum ServersCommand {
    Bootstrap(BootstrapArgs),
    Add(AddArgs),
    Upgrade(UpgradeArgs),
    Reboot(RebootArgs),
    Uninstall(UninstallNodeArgs),
}

/// Arguments of `skep swarm bootstrap`.
#[derive(Args, Debug)]
#[command(after_help = "Example:\n  skep swarm bootstrap admin@a admin@b admin@c")]
pub(crate) struct BootstrapArgs {
    #[command(flatten)]
    pub(super) machines: MachineArgs,
    /// How many of the first hosts become managers [default: 3, or 1 with fewer hosts].
    #[arg(long, value_name = "NUMBER", value_parser = value_parser!(u16).range(1..))]
    pub(super) managers: Option<u16>,
    /// Name of the context to create and use.
    #[arg(long, value_name = "NAME", default_value = "swarm")]
    pub(super) name: String,
    /// Port for control traffic between nodes.
    #[arg(long, value_name = "PORT", default_value_t = CONTROL_PORT, value_parser = value_parser!(u16).range(1..))]
    pub(super) control_port: u16,
    /// UDP port of the overlay networks.
    #[arg(long, value_name = "PORT", default_value_t = 4789, value_parser = value_parser!(u16).range(1..))]
    pub(super) data_path_port: u16,
    /// Encrypt all traffic between the nodes with WireGuard [default: if a node has a public address].
    #[arg(long, value_name = "BOOL", num_args = 0..=1, require_equals = true, default_missing_value = "true")]
    pub(super) encrypt: Option<bool>,
}

/// Arguments of `skep node add`.
#[derive(Args, Debug)]
pub(crate) struct AddArgs {
    #[command(flatten)]
    pub(super) machines: MachineArgs,
    /// Role of the new nodes.
    #[arg(long, value_enum, default_value = "worker")]
    pub(super) role: RoleArg,
}

#[derive(Args, Debug)]
pub(super) struct MachineArgs {
    /// SSH destinations. The user is root, or may use sudo.
    #[arg(value_name = "[USER@]HOST[:PORT]", required = true)]
    pub(super) hosts: Vec<Destination>,
    /// Interface or subnet through which the nodes reach each other; behind a NAT, `ssh` for the address of each SSH destination [default: each machine's only address].
    #[arg(long, value_name = "INTERFACE|SUBNET|ssh")]
    pub(super) advertise_addr: Option<String>,
    /// Binary to install; repeat it for each architecture [default: this one, or the release files beside the client].
    #[arg(long, value_name = "FILE")]
    pub(super) binary: Vec<PathBuf>,
    /// Run `skep check --fix` where ufw, firewalld or Docker drops the traffic of containers.
    #[arg(long)]
    pub(super) fix_firewall: bool,
    /// How long the overlay network may take to pass its test.
    #[arg(long, value_name = "DURATION", default_value = "90s", value_parser = read::timeout)]
    pub(super) timeout: Duration,
}

/// Arguments of `skep swarm upgrade`.
#[derive(Args, Debug)]
pub(crate) struct UpgradeArgs {
    /// SSH destinations, with at least one manager [default: all nodes that are not down, as they were added to this context].
    #[arg(value_name = "[USER@]HOST[:PORT]")]
    pub(super) hosts: Vec<Destination>,
    /// Binary to install; repeat it for each architecture [default: this one, or the release files beside the client].
    #[arg(long, value_name = "FILE")]
    pub(super) binary: Vec<PathBuf>,
    /// File for the backup, which is a secret [default: a new one in ~/.config/skep/backups].
    #[arg(long, value_name = "FILE")]
    pub(super) backup: Option<PathBuf>,
    /// Show what it would cost, and change nothing.
    #[arg(long)]
    pub(super) plan: bool,
    /// Accept the costs that --plan shows; still wait for the turns of other nodes.
    #[arg(long)]
    pub(super) force: bool,
    /// How long each node may take to become healthy.
    #[arg(long, value_name = "DURATION", default_value = "2m", value_parser = read::timeout)]
    pub(super) timeout: Duration,
}

/// Arguments of `skep node reboot`.
#[derive(Args, Debug)]
pub(crate) struct RebootArgs {
    /// IDs, ID prefixes or host names, in the order of their reboot.
    #[arg(value_name = "NODE", required_unless_present = "all")]
    pub(super) nodes: Vec<String>,
    /// Reboot all nodes: the workers first, and the leader last.
    #[arg(long, short, conflicts_with = "nodes")]
    pub(super) all: bool,
    /// Show what it would cost, and change nothing.
    #[arg(long)]
    pub(super) plan: bool,
    /// Accept the costs that --plan shows; still wait for the turns of other nodes.
    #[arg(long)]
    pub(super) force: bool,
    /// How long each node may take to get its turn, to return, and then its tasks.
    #[arg(long, value_name = "DURATION", default_value = "10m", value_parser = read::timeout)]
    pub(super) timeout: Duration,
}

/// Arguments of `skep node uninstall`.
#[derive(Args, Debug)]
pub(crate) struct UninstallNodeArgs {
    /// ID, ID prefix or host name.
    pub(super) node: String,
    /// First move the local volumes of replicated services to other nodes.
    #[arg(long)]
    pub(super) move_volumes: bool,
    /// Show what it would cost, and change nothing.
    #[arg(long)]
    pub(super) plan: bool,
    /// Also stop the tasks that cannot run on another node, and leave data behind.
    #[arg(long)]
    pub(super) force: bool,
    /// How long the drain may take; 0s is no timeout.
    #[arg(long, value_name = "DURATION", default_value = "0s", value_parser = read::duration)]
    pub(super) timeout: Duration,
}
