//! `skep swarm` and `skep node`.

use std::path::PathBuf;
use std::time::Duration;

use clap::{Args, Subcommand, ValueEnum};
use ipnet::Ipv4Net;
use skep_machine::listen_addr::AddressArgs;
use skep_proto::node::Availability;
use skep_proto::option::ON_VOLUME_LOSS;

use crate::args::objects::{InspectArgs, ListArgs, NamingArgs};
use crate::args::options::option_parser;
use crate::args::read;

/// The subcommands of `skep swarm` that call the daemon.
#[derive(Subcommand, Debug)]
pub(crate) enum SwarmRequest {
    /// Create a cluster with this node as its first manager.
    Init(InitArgs),
    /// Join a cluster.
    ///
    /// This also reconnects a node whose certificate has expired, or whose cluster was restored at another address. It
    /// keeps its ID, containers and volumes. Use a token for its current role.
    Join(JoinArgs),
    /// Print the command for joining the cluster.
    JoinToken(JoinTokenArgs),
    /// Print or rotate the root CA certificate. Run it on a manager.
    ///
    /// With --rotate, every node gets a certificate from a new root without downtime, and the join tokens change. The
    /// rotation waits for nodes that are offline: start or remove them. Make a new backup afterwards.
    Ca(CaArgs),
    /// Leave the cluster.
    Leave(LeaveArgs),
    /// Unlock this manager after a restart.
    ///
    /// The unlock key is prompted for on a terminal, and otherwise read from standard input.
    Unlock,
    /// Print or rotate the unlock key.
    UnlockKey(UnlockKeyArgs),
    /// Update cluster settings.
    Update(ClusterArgs),
    /// Write a backup of the cluster state and keys to a file. Run it on a manager.
    Backup(BackupArgs),
    /// Restore a backup, with this node as the only manager. The node must not be in a cluster.
    ///
    /// Nodes that know this address as a manager's reconnect and keep their containers; on the others, run skep swarm
    /// join. Tasks created after the backup are replaced. Former managers return as workers and keep their old state
    /// aside; promote them with skep node promote.
    Restore(RestoreArgs),
}

/// Arguments of `skep swarm ca`.
#[derive(Args, Debug)]
pub(crate) struct CaArgs {
    /// Replace the root CA.
    #[arg(long)]
    pub rotate: bool,
    /// Lifetime of new node certificates.
    #[arg(long, value_name = "DURATION", value_parser = read::duration, requires = "rotate")]
    pub cert_expiry: Option<Duration>,
    /// Do not wait for the rotation to finish.
    #[arg(long, short, requires = "rotate")]
    pub detach: bool,
    /// Suppress progress output.
    #[arg(long, short, requires = "rotate")]
    pub quiet: bool,
}

/// Arguments of `skep swarm backup`.
#[derive(Args, Debug)]
pub(crate) struct BackupArgs {
    /// File to create, with mode 0600; `-` is standard output. It gives full access to the cluster, so store it as a
    /// secret.
    #[arg(long, short, value_name = "FILE")]
    pub output: PathBuf,
}

/// Arguments of `skep swarm restore`.
#[derive(Args, Debug)]
#[command(
    after_help = "Examples:\n  skep swarm restore cluster.tar\n  skep swarm restore --repository s3:https://s3.example.com/backups \\\n    --password-file key.txt --env-file s3.env"
)]
pub(crate) struct RestoreArgs {
    /// File written by `skep swarm backup`.
    #[arg(value_name = "FILE", required_unless_present = "repository", conflicts_with_all = ["repository", "password_file", "env_file", "cacert", "backup"])]
    pub file: Option<PathBuf>,
    /// Read the backup from this repository, as in skep backup config. Afterwards, restore the data of each service with: skep
    /// backup restore
    #[arg(long, value_name = "LOCATION", requires = "password_file")]
    pub repository: Option<String>,
    /// File with the repository's password, or `-` for standard input.
    #[arg(long, value_name = "FILE")]
    pub password_file: Option<PathBuf>,
    /// File with lines of NAME=VALUE for restic, such as AWS_ACCESS_KEY_ID.
    #[arg(long, value_name = "FILE")]
    pub env_file: Option<PathBuf>,
    /// File with the PEM certificate of the CA that signed the server's.
    #[arg(long, value_name = "FILE")]
    pub cacert: Option<PathBuf>,
    /// ID of a backup of the cluster's state, or of a service for the state that belongs to it [default: the newest].
    #[arg(long, value_name = "ID")]
    pub backup: Option<String>,
    /// Advertise and listen addresses.
    #[command(flatten)]
    pub addresses: AddressArgs,
}

/// Arguments of `skep swarm init`.
#[derive(Args, Debug)]
#[command(after_help = "Example:\n  skep swarm init --advertise-addr 192.0.2.10")]
pub(crate) struct InitArgs {
    /// Recover from a lost quorum, with this node as the only manager. Containers, services and settings stay; other
    /// managers return as workers.
    #[arg(
        long,
        conflicts_with_all = [
            "autolock", "control_port", "listen_addr", "availability", "task_history_limit", "cert_expiry",
            "heartbeat_period", "data_path_port", "default_addr_pool", "default_addr_pool_mask_length",
            "snapshot_interval",
        ]
    )]
    pub force_new_cluster: bool,
    /// Advertise and listen addresses.
    #[command(flatten)]
    pub addresses: AddressArgs,
    /// UDP port of the overlay networks.
    #[arg(long, value_name = "PORT", default_value_t = 4789)]
    pub data_path_port: u16,
    /// Availability of this node.
    #[arg(long, value_enum, default_value = "active")]
    pub availability: AvailabilityArg,
    /// Finished tasks to keep for each slot [default: 5].
    #[arg(long, value_name = "NUMBER")]
    pub task_history_limit: Option<u32>,
    /// Raft log entries between snapshots [default: 10000].
    #[arg(long, value_name = "NUMBER")]
    pub snapshot_interval: Option<u64>,
    /// Lifetime of node certificates [default: 2160h].
    #[arg(long, value_name = "DURATION", value_parser = read::duration)]
    pub cert_expiry: Option<Duration>,
    /// Heartbeat period [default: 500ms]. A node is down after three periods of silence, and at least 3s.
    #[arg(long, visible_alias = "dispatcher-heartbeat", value_name = "DURATION", value_parser = read::duration)]
    pub heartbeat_period: Option<Duration>,
    /// Address pool for the subnets of new networks; repeatable. The default is replaced if this node routes all of it.
    #[arg(
        long,
        value_name = "SUBNET",
        default_value = "10.0.0.0/8",
        value_delimiter = ',',
        value_parser = read::ipv4::<Ipv4Net>
    )]
    pub default_addr_pool: Vec<Ipv4Net>,
    /// Prefix length of those subnets.
    #[arg(long, value_name = "LENGTH", default_value_t = 24)]
    pub default_addr_pool_mask_length: u8,
    /// Encrypt the managers' keys with an unlock key, which is printed and needed after each restart.
    #[arg(long)]
    pub autolock: bool,
}

/// Arguments of `skep swarm join`.
#[derive(Args, Debug)]
pub(crate) struct JoinArgs {
    /// Join token, from `skep swarm join-token`.
    #[arg(long, value_name = "TOKEN")]
    pub token: String,
    /// Address of a manager: HOST or HOST:PORT.
    #[arg(value_name = "HOST:PORT", required = true)]
    pub remotes: Vec<String>,
    /// Advertise and listen addresses.
    #[command(flatten)]
    pub addresses: AddressArgs,
    /// Availability of this node.
    #[arg(long, value_enum, default_value = "active")]
    pub availability: AvailabilityArg,
    /// Set a node label.
    #[arg(long, value_name = "NAME=VALUE")]
    pub label: Vec<String>,
}

/// The role of a node.
#[derive(ValueEnum, Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum RoleArg {
    /// Runs tasks.
    Worker,
    /// Runs tasks and takes part in Raft.
    Manager,
}

/// Arguments of `skep swarm join-token`.
#[derive(Args, Debug)]
pub(crate) struct JoinTokenArgs {
    /// Role of the joining node.
    #[arg(value_enum)]
    pub role: RoleArg,
    /// Print only the token.
    #[arg(long, short)]
    pub quiet: bool,
    /// Replace the token; the old one stops working.
    #[arg(long)]
    pub rotate: bool,
}

/// Arguments of `skep swarm update`. Settings without a flag are unchanged.
#[derive(Args, Debug)]
#[group(required = true, multiple = true)]
pub(crate) struct ClusterArgs {
    /// Heartbeat period.
    #[arg(long, visible_alias = "dispatcher-heartbeat", value_name = "DURATION", value_parser = read::duration)]
    pub heartbeat_period: Option<Duration>,
    /// Silence after which a node is down and its tasks are replaced.
    #[arg(long, value_name = "DURATION", value_parser = read::duration)]
    pub down_after: Option<Duration>,
    /// Time after which the tasks of a down node are orphaned and their addresses reused.
    #[arg(long, value_name = "DURATION", value_parser = read::duration)]
    pub orphan_after: Option<Duration>,
    /// Silence after which tasks with data on their node are given up; 0s treats them like other tasks.
    #[arg(long, value_name = "DURATION", value_parser = read::duration)]
    pub stateful_lost_after: Option<Duration>,
    /// Rebalance all services once a node that joined or returned has been available for this long; 0s is never.
    #[arg(long, value_name = "DURATION", value_parser = read::duration)]
    pub rebalance_after: Option<Duration>,
    /// Finished tasks to keep for each slot.
    #[arg(long, value_name = "NUMBER")]
    pub task_history_limit: Option<u32>,
    /// Raft log entries between snapshots.
    #[arg(long, value_name = "NUMBER")]
    pub snapshot_interval: Option<u64>,
    /// Lifetime of node certificates, from their next renewal.
    #[arg(long, value_name = "DURATION", value_parser = read::duration)]
    pub cert_expiry: Option<Duration>,
    /// Add an address pool for the subnets of new networks.
    #[arg(
        long,
        value_name = "SUBNET",
        visible_alias = "default-addr-pool",
        value_delimiter = ',',
        value_parser = read::ipv4::<Ipv4Net>
    )]
    pub default_addr_pool_add: Vec<Ipv4Net>,
    /// Enable or disable autolock. Enabling it prints a new unlock key.
    #[arg(long, value_name = "BOOL", num_args = 0..=1, require_equals = true, default_missing_value = "true")]
    pub autolock: Option<bool>,
    /// The default for services: wait for a lost volume, or start with an empty one.
    #[arg(long, value_name = "VALUE", value_parser = option_parser(&ON_VOLUME_LOSS))]
    pub on_volume_loss: Option<String>,
    /// Encrypt all traffic between nodes with WireGuard: routes, published ports and overlay networks. No task restarts.
    /// This is the default once a node has a public address; =false allows cleartext.
    #[arg(long, value_name = "BOOL", num_args = 0..=1, require_equals = true, default_missing_value = "true")]
    pub encrypt: Option<bool>,
    /// Let the firewalls of the nodes also apply to the ports that were published before skep 0.5.0.
    #[arg(long)]
    pub host_firewall: bool,
}

/// Arguments of `skep swarm unlock-key`.
#[derive(Args, Debug)]
pub(crate) struct UnlockKeyArgs {
    /// Print only the key.
    #[arg(long, short)]
    pub quiet: bool,
    /// Replace the key. Managers that are offline need the old key once more.
    #[arg(long)]
    pub rotate: bool,
}

/// Arguments of `skep swarm leave`.
#[derive(Args, Debug)]
pub(crate) struct LeaveArgs {
    /// Leave even if the cluster loses its quorum or its last manager.
    #[arg(long, short)]
    pub force: bool,
}

/// The subcommands of `skep node` that call the daemon.
#[derive(Subcommand, Debug)]
pub(crate) enum NodeRequest {
    /// List nodes.
    #[command(alias = "list")]
    Ls(ListArgs),
    /// Display detailed information on nodes; `self` is this node.
    Inspect(InspectArgs),
    /// List the tasks on nodes [default: this node].
    Ps(NodePsArgs),
    /// Update a node's role, labels or availability.
    Update(NodeUpdateArgs),
    /// Promote workers to managers.
    Promote(RoleArgs),
    /// Demote managers to workers; their containers keep running.
    Demote(RoleArgs),
    /// Move a node's tasks elsewhere, starting each replacement first; tasks that write to volumes or bind mounts stop
    /// first.
    Drain(DrainArgs),
    /// Wait for a node's maintenance turn, and run a program that may stop or reboot the node.
    ///
    /// The program runs on this machine. The command then waits until the node and the services are healthy, and exits with
    /// the program's exit code.
    Maintain(MaintainArgs),
    /// Remove nodes that have left or are down.
    #[command(alias = "remove")]
    Rm(NodeRmArgs),
}

/// Arguments of `skep node ps`.
#[derive(Args, Debug)]
pub(crate) struct NodePsArgs {
    /// IDs, ID prefixes, host names or `self`.
    #[arg(default_value = "self", value_name = "NODE")]
    pub nodes: Vec<String>,
    /// Output options.
    #[command(flatten)]
    pub list: ListArgs,
    #[command(flatten)]
    pub naming: NamingArgs,
}

/// The availability of a node.
#[derive(ValueEnum, Clone, Copy, Debug, PartialEq, Eq)]
pub enum AvailabilityArg {
    /// Accepts new tasks.
    Active,
    /// Keeps its tasks and accepts no new ones.
    Pause,
    /// Its tasks move to other nodes.
    Drain,
}

impl From<AvailabilityArg> for Availability {
    fn from(typed: AvailabilityArg) -> Self {
        match typed {
            AvailabilityArg::Active => Self::Active,
            AvailabilityArg::Pause => Self::Pause,
            AvailabilityArg::Drain => Self::Drain,
        }
    }
}

/// Arguments of `skep node promote` and `skep node demote`.
#[derive(Args, Debug)]
pub(crate) struct RoleArgs {
    /// IDs, ID prefixes, host names or `self`.
    #[arg(required = true, value_name = "NODE")]
    pub nodes: Vec<String>,
}

/// Arguments of `skep node update`.
#[derive(Args, Debug)]
pub(crate) struct NodeUpdateArgs {
    /// ID, ID prefix, host name or `self`.
    pub node: String,
    /// Availability of the node.
    #[arg(long, value_enum)]
    pub availability: Option<AvailabilityArg>,
    /// Role of the node.
    #[arg(long, value_enum)]
    pub role: Option<RoleArg>,
    /// Add or update a node label.
    #[arg(long, value_name = "NAME=VALUE")]
    pub label_add: Vec<String>,
    /// Remove a node label.
    #[arg(long, value_name = "NAME", value_parser = read::remove::name)]
    pub label_rm: Vec<String>,
}

/// Arguments of `skep node maintain`.
#[derive(Args, Debug)]
pub(crate) struct MaintainArgs {
    /// ID, ID prefix, host name or `self`.
    pub(crate) node: String,
    /// The program and its arguments.
    #[arg(value_name = "COMMAND", last = true, required_unless_present_any = ["plan", "end"])]
    pub(crate) command: Vec<String>,
    /// The program only starts a reboot, so the turn lasts until the node has rebooted.
    #[arg(long)]
    pub(crate) reboot: bool,
    /// Accept the costs that --plan shows; still wait for the turns of other nodes.
    #[arg(long)]
    pub(crate) force: bool,
    /// How long to wait for the turn, and then for the node and its tasks.
    #[arg(long, value_name = "DURATION", default_value = "10m", value_parser = read::timeout)]
    pub(crate) timeout: Duration,
    /// Show what it would cost, and change nothing.
    #[arg(long)]
    pub(crate) plan: bool,
    /// End the node's turn, so that other nodes get theirs.
    #[arg(long, conflicts_with_all = ["command", "reboot", "force", "timeout", "plan"])]
    pub(crate) end: bool,
}

/// Arguments of `skep node drain`.
///
/// Exits with 0 when the node is drained (without --wait, when the drain has started), with 1 if the drain is refused
/// or cancelled or a replacement task fails permanently, and with 124 on timeout; the drain then continues.
#[derive(Args, Debug)]
pub(crate) struct DrainArgs {
    /// ID, ID prefix, host name or `self`.
    pub node: String,
    /// Wait until the node runs no tasks and, without --force, until their replacements run.
    #[arg(long)]
    pub wait: bool,
    /// Stop waiting this long after the command started; 0s is no timeout.
    #[arg(long, value_name = "DURATION", value_parser = read::duration, default_value = "0s", requires = "wait")]
    pub timeout: Duration,
    /// First move the local volumes of replicated services, also stopped ones, to other nodes, as `volume move` does.
    #[arg(long)]
    pub move_volumes: bool,
    /// Stop all tasks at once, even those that no other node can take.
    #[arg(long, short)]
    pub force: bool,
    /// Show what it would cost, and change nothing.
    #[arg(long)]
    pub plan: bool,
}

/// Arguments of `skep node rm`.
#[derive(Args, Debug)]
pub(crate) struct NodeRmArgs {
    /// IDs, ID prefixes or host names.
    #[arg(required = true, value_name = "NODE")]
    pub nodes: Vec<String>,
    /// Remove a node that is up; its tasks stop and it can no longer connect.
    #[arg(long, short)]
    pub force: bool,
}
