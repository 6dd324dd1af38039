//! `skep swarm` and `skep node`.

use std::path::PathBuf;
use std::time::Duration;

use clap::{Args, Subcommand, ValueEnum};
use ipnet::Ipv4Net;
use skep_proto::node::Availability;

use super::door::DoorArgs;
use super::{InspectArgs, ListArgs, read};

/// Make, join and leave a cluster.
#[derive(Subcommand, Debug)]
pub enum SwarmCommand {
    /// Make a cluster with this node as its first manager.
    Init(InitArgs),
    /// Join a cluster.
    ///
    /// A node that was off for so long that its certificate ran out comes back so as well, as the node that it is:
    /// with its containers, its volumes and its id, by a token of its role. So does one that reaches none of its
    /// managers any more, since the cluster was restored, or forced to go on, at another address.
    Join(JoinArgs),
    /// Print the command that another machine joins with.
    JoinToken(JoinTokenArgs),
    /// Print the certificate, in PEM, that all certificates of the cluster lead to, or put another in its place.
    /// Asked of a manager.
    ///
    /// With --rotate each node gets a certificate of a new root while everything runs on, then trusts that root alone,
    /// and join tokens are new ones from then on. Nodes that are off are waited for: let them come back, or remove
    /// them. A backup of before is of no use to nodes then: make a new one.
    Ca(CaArgs),
    /// Leave the cluster.
    Leave(LeaveArgs),
    /// Let this manager, which is locked since its daemon started, take part again.
    ///
    /// The unlock key is asked for on a terminal, and read from the standard input elsewhere.
    Unlock,
    /// Print the key that unlocks managers.
    UnlockKey(UnlockKeyArgs),
    /// Change settings of the whole cluster.
    Update(ClusterArgs),
    /// Write the cluster's state, with its keys, to a file, while it runs. Asked of a manager.
    Backup(BackupArgs),
    /// Go on with the cluster of a backup, with this node as its only manager. The node must be in no cluster.
    ///
    /// Nodes that know this one's address as a manager's come back by themselves, with their containers; on others,
    /// type: skep swarm join. Tasks that were made since the backup are replaced. Managers of before come back as
    /// workers, and keep what they had stored aside; make them managers again with: skep node promote.
    Restore(RestoreArgs),
}

/// What is to be done about the root.
#[derive(Args, Debug)]
pub struct CaArgs {
    /// Put another root in the place of the present one.
    #[arg(long)]
    pub rotate: bool,
    /// Certificates of nodes last so long from then on.
    #[arg(long, value_name = "DURATION", value_parser = read::duration, requires = "rotate")]
    pub cert_expiry: Option<Duration>,
    /// Do not wait until all nodes have followed; they do so without that.
    #[arg(long, short, requires = "rotate")]
    pub detach: bool,
    /// Do not say how far the nodes have come.
    #[arg(long, short, requires = "rotate")]
    pub quiet: bool,
}

/// Where a backup goes.
#[derive(Args, Debug)]
pub struct BackupArgs {
    /// File to write, which must not be there; `-` is the standard output. Who has it can be any node of the
    /// cluster: it is made with mode 0600 and belongs where secrets are kept.
    #[arg(long, short, value_name = "FILE")]
    pub output: PathBuf,
}

/// What to go on from.
#[derive(Args, Debug)]
pub struct RestoreArgs {
    /// What `skep swarm backup` wrote.
    #[arg(value_name = "FILE")]
    pub file: PathBuf,
    /// Where it is reached.
    #[command(flatten)]
    pub door: DoorArgs,
}

/// How to make a cluster.
#[derive(Args, Debug)]
pub struct InitArgs {
    /// Go on with this manager's cluster after its majority was lost for good, with this one as the only manager.
    /// Containers, services and settings stay; a manager of before that comes back becomes a worker.
    #[arg(
        long,
        conflicts_with_all = [
            "autolock", "control_port", "listen_addr", "availability", "task_history_limit", "cert_expiry",
            "heartbeat_period", "data_path_port", "default_addr_pool", "default_addr_pool_mask_length",
        ]
    )]
    pub force_new_cluster: bool,
    /// Where it is reached.
    #[command(flatten)]
    pub door: DoorArgs,
    /// UDP port of the overlay networks.
    #[arg(long, value_name = "PORT", default_value_t = 4789)]
    pub data_path_port: u16,
    /// Whether this node gets tasks.
    #[arg(long, value_enum, default_value = "active")]
    pub availability: AvailabilityArg,
    /// Ended tasks kept for each slot [default: 5].
    #[arg(long, value_name = "NUMBER")]
    pub task_history_limit: Option<u32>,
    /// Certificates of nodes last so long [default: 2160h].
    #[arg(long, value_name = "DURATION", value_parser = read::duration)]
    pub cert_expiry: Option<Duration>,
    /// A node lets hear of itself so often [default: 500ms]; it is down after a silence of three times that, and of 3s
    /// at least.
    #[arg(long, visible_alias = "dispatcher-heartbeat", value_name = "DURATION", value_parser = read::duration)]
    pub heartbeat_period: Option<Duration>,
    /// Range that subnets of new networks are cut from.
    #[arg(long, value_name = "SUBNET", default_value = "10.0.0.0/8")]
    pub default_addr_pool: Ipv4Net,
    /// Prefix length of the subnets that are cut from it.
    #[arg(long, value_name = "LENGTH", default_value_t = 24)]
    pub default_addr_pool_mask_length: u8,
    /// Lock managers when their daemons start: what they keep on their disks is sealed with a key that is printed.
    #[arg(long)]
    pub autolock: bool,
}

/// How to join a cluster.
#[derive(Args, Debug)]
pub struct JoinArgs {
    /// What `skep swarm join-token` printed.
    #[arg(long, value_name = "TOKEN")]
    pub token: String,
    /// A manager of the cluster, as HOST or HOST:PORT.
    #[arg(value_name = "HOST:PORT", required = true)]
    pub remotes: Vec<String>,
    /// Where it is reached.
    #[command(flatten)]
    pub door: DoorArgs,
    /// Whether this node gets tasks.
    #[arg(long, value_enum, default_value = "active")]
    pub availability: AvailabilityArg,
    /// Labels of this node in the cluster, as NAME=VALUE.
    #[arg(long, value_name = "NAME=VALUE")]
    pub label: Vec<String>,
}

/// What a node is in the cluster.
#[derive(ValueEnum, Clone, Copy, Debug, PartialEq, Eq)]
pub enum RoleArg {
    /// Runs tasks.
    Worker,
    /// Runs tasks and takes part in decisions.
    Manager,
}

/// Which token to print.
#[derive(Args, Debug)]
pub struct JoinTokenArgs {
    /// What the machine is to be.
    #[arg(value_enum)]
    pub role: RoleArg,
    /// Only the token.
    #[arg(long, short)]
    pub quiet: bool,
    /// Make a new one first; the old one is worth nothing then.
    #[arg(long)]
    pub rotate: bool,
}

/// Settings of the whole cluster; what is not named stays as it is.
#[derive(Args, Debug)]
#[group(required = true, multiple = true)]
pub struct ClusterArgs {
    /// A node lets hear of itself so often.
    #[arg(long, visible_alias = "dispatcher-heartbeat", value_name = "DURATION", value_parser = read::duration)]
    pub heartbeat_period: Option<Duration>,
    /// A node that was silent for so long is down, and its tasks are replaced.
    #[arg(long, value_name = "DURATION", value_parser = read::duration)]
    pub down_after: Option<Duration>,
    /// A node that was down for so long has its tasks given up: their addresses are used again.
    #[arg(long, value_name = "DURATION", value_parser = read::duration)]
    pub orphan_after: Option<Duration>,
    /// Ended tasks kept for each slot.
    #[arg(long, value_name = "NUMBER")]
    pub task_history_limit: Option<u32>,
    /// Certificates of nodes last so long, from their next renewal on.
    #[arg(long, value_name = "DURATION", value_parser = read::duration)]
    pub cert_expiry: Option<Duration>,
    /// Whether managers are locked when their daemons start. The key is printed where that begins; where it ends, the
    /// key is worth nothing, and the next time there is another one.
    #[arg(long, value_name = "BOOL", num_args = 0..=1, require_equals = true, default_missing_value = "true")]
    pub autolock: Option<bool>,
}

/// Which key to print.
#[derive(Args, Debug)]
pub struct UnlockKeyArgs {
    /// Only the key.
    #[arg(long, short)]
    pub quiet: bool,
    /// Make a new one first. Managers that are off while that happens need the old one when they start.
    #[arg(long)]
    pub rotate: bool,
}

/// How to leave.
#[derive(Args, Debug)]
pub struct LeaveArgs {
    /// Leave also where the cluster would lose its quorum, or its last manager.
    #[arg(long, short)]
    pub force: bool,
}

/// The machines of the cluster.
#[derive(Subcommand, Debug)]
pub enum NodeCommand {
    /// List the nodes.
    #[command(alias = "list")]
    Ls(ListArgs),
    /// Show nodes in full; `self` is this one.
    Inspect(InspectArgs),
    /// List the tasks on nodes; this one by default.
    Ps(NodePsArgs),
    /// Change a node's role, labels or availability.
    Update(NodeUpdateArgs),
    /// Make workers managers: they take part in decisions.
    Promote(RoleArgs),
    /// Make managers workers: their containers run on.
    Demote(RoleArgs),
    /// Let a node's tasks go elsewhere, each once its replacement runs; what writes to volumes or binds ends first.
    Drain(DrainArgs),
    /// Remove nodes that left or are down.
    #[command(alias = "remove")]
    Rm(NodeRmArgs),
}

/// Whose tasks to list.
#[derive(Args, Debug)]
pub struct NodePsArgs {
    /// Ids, beginnings of ids, host names, or `self`.
    #[arg(default_value = "self", value_name = "NODE")]
    pub nodes: Vec<String>,
    /// How to print it.
    #[command(flatten)]
    pub list: ListArgs,
}

/// Whether a node gets tasks.
#[derive(ValueEnum, Clone, Copy, Debug, PartialEq, Eq)]
pub enum AvailabilityArg {
    /// It gets new tasks.
    Active,
    /// It keeps what it has and gets no new task.
    Pause,
    /// Its tasks go elsewhere.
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

/// Whose role to change.
#[derive(Args, Debug)]
pub struct RoleArgs {
    /// Ids, beginnings of ids, host names, or `self`.
    #[arg(required = true, value_name = "NODE")]
    pub nodes: Vec<String>,
}

/// What to change of a node.
#[derive(Args, Debug)]
pub struct NodeUpdateArgs {
    /// Id, beginning of an id, host name, or `self`.
    pub node: String,
    /// Whether it gets tasks.
    #[arg(long, value_enum)]
    pub availability: Option<AvailabilityArg>,
    /// What it is to be.
    #[arg(long, value_enum)]
    pub role: Option<RoleArg>,
    /// Set a label.
    #[arg(long, value_name = "NAME=VALUE")]
    pub label_add: Vec<String>,
    /// Take a label away.
    #[arg(long, value_name = "NAME", value_parser = read::remove::name)]
    pub label_rm: Vec<String>,
}

/// How to drain a node.
///
/// Ends with 0 when the node is drained (or, without --wait, when the drain has begun), with 1 when it was
/// refused or called off or a task failed elsewhere for good, and with 124 when time ran out; the drain goes on then.
#[derive(Args, Debug)]
pub struct DrainArgs {
    /// Id, beginning of an id, host name, or `self`.
    pub node: String,
    /// Wait until nothing runs there any more and, without --force, until all of it runs elsewhere.
    #[arg(long)]
    pub wait: bool,
    /// Wait no longer than this; 0s is for ever.
    #[arg(long, value_name = "DURATION", value_parser = read::duration, default_value = "0s", requires = "wait")]
    pub timeout: Duration,
    /// Also where tasks would be left without a place, and end all at once.
    #[arg(long, short)]
    pub force: bool,
}

/// Which nodes to remove.
#[derive(Args, Debug)]
pub struct NodeRmArgs {
    /// Ids, beginnings of ids, or host names.
    #[arg(required = true, value_name = "NODE")]
    pub nodes: Vec<String>,
    /// Also where the node is up: its tasks end there, and it is refused from then on.
    #[arg(long, short)]
    pub force: bool,
}
