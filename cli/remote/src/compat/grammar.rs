//! The released command line. Its types gain no command or flag, and `convert` turns them into their successors.

use std::ffi::OsString;
use std::path::PathBuf;

use clap::{Args, Parser, Subcommand};

use crate::args::objects::{InspectArgs, ListArgs, RemoveArgs};
use crate::args::read;
use crate::commands;
use crate::commands::build::args as build;
use crate::commands::container::args as container;
use crate::commands::context::args as context;
use crate::commands::drill::args as drill;
use crate::commands::exec::args::ExecArgs;
use crate::commands::grammar::{DemoArgs, shell, short, switch};
use crate::commands::image::args::{self as image, ImageCommand};
use crate::commands::logs::args::LogsArgs;
use crate::commands::service::args as service;
use crate::commands::stack::args as stack;
use crate::commands::standalone::args as standalone;
use crate::commands::swarm::args as swarm;
use crate::commands::system::args::{InfoArgs, SystemCommand};
use crate::commands::token::args as token;
use crate::commands::volume::args as volume;

/// A Swarm-style container scheduler in one binary.
#[derive(Parser, Debug)]
#[command(
    name = "skep",
    version = skep_proto::version::full(),
    propagate_version = true,
    arg_required_else_help = true,
    args_override_self = true,
    after_help = short::SHORT_FORMS
)]
pub struct Cli {
    /// Daemon socket to connect to [default: unix:///run/skep/skep.sock], a node as ssh://USER@HOST, or remote managers
    /// as tcp://M1,M2:2377 with a token in SKEP_TOKEN.
    #[arg(long, short = 'H', env = "SKEP_HOST", value_name = "ADDRESS")]
    pub host: Option<String>,
    /// Context to use; overrides SKEP_HOST, SKEP_CONTEXT and the current context.
    #[arg(long, value_name = "NAME")]
    pub context: Option<String>,
    /// The command to run.
    #[command(subcommand)]
    pub command: Command,
}

/// Parses `words`, starting with the program name, without the commands and flags that [`Cli`] cannot hold.
///
/// # Errors
/// Returns clap's usage error, or the requested help.
pub fn read_cli(words: Vec<OsString>) -> Result<Cli, clap::Error> {
    switch::parse_with(words, |words| Cli::try_parse_from(words))
}

/// The top-level commands.
#[derive(Subcommand, Debug)]
pub enum Command {
    /// Run the daemon.
    Daemon(skep_machine::daemon::DaemonArgs),
    /// Manage the cluster.
    #[command(subcommand)]
    Swarm(SwarmCommand),
    /// Manage nodes.
    #[command(subcommand)]
    Node(NodeCommand),
    /// Manage services.
    #[command(subcommand)]
    Service(ServiceCommand),
    /// Manage rolling updates.
    #[command(subcommand)]
    Rollout(service::RolloutCommand),
    /// Inspect tasks.
    #[command(subcommand)]
    Task(commands::task::args::TaskCommand),
    /// Manage the containers on this node.
    #[command(subcommand)]
    Container(ContainerCommand),
    /// Manage access tokens.
    #[command(subcommand)]
    Token(TokenCommand),
    /// Manage contexts for remote clusters.
    #[command(subcommand)]
    Context(ContextCommand),
    /// Manage networks.
    #[command(subcommand)]
    Network(commands::network::args::NetworkCommand),
    /// Manage secrets.
    #[command(subcommand)]
    Secret(commands::file::args::FileCommand),
    /// Manage configs.
    #[command(subcommand)]
    Config(commands::file::args::FileCommand),
    /// Manage the volumes on this node, and their copies in the cluster.
    #[command(subcommand)]
    Volume(VolumeCommand),
    /// Manage images.
    #[command(subcommand)]
    Image(ImageCommand),
    /// Build an image from a Dockerfile.
    Build(Box<build::BuildArgs>),
    /// Manage builds.
    #[command(subcommand)]
    Builder(BuilderCommand),
    /// Manage stacks from Compose files.
    #[command(subcommand)]
    Stack(Box<StackCommand>),
    /// Import from Docker; with a file, short for `image import`.
    #[command(subcommand)]
    Import(commands::import::args::ImportCommand),
    /// Log in to a registry.
    Login(image::LoginArgs),
    /// Log out from a registry.
    Logout(image::LogoutArgs),
    /// Stream cluster events.
    Events(commands::events::args::EventsArgs),
    /// Serve a read-only web page of the cluster.
    Dashboard(commands::dashboard::DashboardArgs),
    /// Show and clean up this node.
    #[command(subcommand)]
    System(SystemCommand),
    /// Run failover drills.
    #[command(subcommand)]
    Drill(DrillCommand),
    /// Manage a test cluster on this machine.
    Lab(crate::node::lab::LabArgs),
    /// Run a short demonstration on this machine.
    Demo(DemoArgs),
    /// Check that this machine meets the requirements.
    Check(crate::node::check::CheckArgs),
    /// Print a shell completion script.
    Completion(shell::CompletionArgs),
    /// Generate manual pages.
    Man(shell::ManArgs),
    /// Docker's top-level shortcuts for these commands.
    #[command(flatten)]
    Short(ShortForm),
}

/// A top-level shortcut for a command.
#[derive(Subcommand, Debug)]
pub enum ShortForm {
    /// `container run` and the other commands for standalone containers.
    #[command(flatten)]
    Standalone(StandaloneCommand),
    /// Alias for container exec.
    #[command(hide = true)]
    Exec(ExecArgs),
    /// Alias for image ls.
    #[command(hide = true)]
    Images(image::LsArgs),
    /// Alias for system info.
    #[command(hide = true)]
    Info(InfoArgs),
    /// Alias for image load.
    #[command(hide = true)]
    Load(image::LoadArgs),
    /// Alias for container logs.
    #[command(hide = true)]
    Logs(LogsArgs),
    /// Alias for container ls.
    #[command(hide = true)]
    Ps(container::ContainerLsArgs),
    /// Alias for image pull.
    #[command(hide = true)]
    Pull(image::PullArgs),
    /// Alias for image push.
    #[command(hide = true)]
    Push(image::PushArgs),
    /// Alias for image rm.
    #[command(hide = true)]
    Rmi(image::RmArgs),
    /// Alias for image save.
    #[command(hide = true)]
    Save(image::SaveArgs),
    /// Alias for container stats.
    #[command(hide = true)]
    Stats(container::StatsArgs),
    /// Alias for image tag.
    #[command(hide = true)]
    Tag(image::TagArgs),
    /// Alias for image history.
    #[command(hide = true)]
    History(image::HistoryArgs),
    /// Alias for container inspect.
    #[command(hide = true)]
    Inspect(InspectArgs),
    /// Alias for container kill.
    #[command(hide = true)]
    Kill {
        /// Signal to send.
        #[arg(long, short, default_value = "SIGKILL", value_parser = read::signal)]
        signal: i32,
        /// IDs, ID prefixes or names.
        #[arg(required = true)]
        containers: Vec<String>,
    },
    /// Alias for container pause.
    #[command(hide = true)]
    Pause {
        /// IDs, ID prefixes or names.
        #[arg(required = true)]
        containers: Vec<String>,
    },
    /// Alias for container unpause.
    #[command(hide = true)]
    Unpause {
        /// IDs, ID prefixes or names.
        #[arg(required = true)]
        containers: Vec<String>,
    },
    /// Alias for container top.
    #[command(hide = true)]
    Top {
        /// ID, ID prefix or name.
        container: String,
    },
}

impl ShortForm {
    /// Returns the full command.
    pub fn meant(self) -> Command {
        match self {
            Self::Standalone(command) => Command::Container(ContainerCommand::Standalone(command)),
            Self::Exec(args) => Command::Container(ContainerCommand::Exec(args)),
            Self::Images(args) => Command::Image(ImageCommand::Ls(args)),
            Self::Info(args) => Command::System(SystemCommand::Info(args)),
            Self::Load(args) => Command::Image(ImageCommand::Load(args)),
            Self::Logs(args) => Command::Container(ContainerCommand::Logs(args)),
            Self::Ps(args) => Command::Container(ContainerCommand::Ls(args)),
            Self::Pull(args) => Command::Image(ImageCommand::Pull(args)),
            Self::Push(args) => Command::Image(ImageCommand::Push(args)),
            Self::Rmi(args) => Command::Image(ImageCommand::Rm(args)),
            Self::Save(args) => Command::Image(ImageCommand::Save(args)),
            Self::Stats(args) => Command::Container(ContainerCommand::Stats(args)),
            Self::Tag(args) => Command::Image(ImageCommand::Tag(args)),
            Self::History(args) => Command::Image(ImageCommand::History(args)),
            Self::Inspect(args) => Command::Container(ContainerCommand::Inspect(args)),
            Self::Kill { signal, containers } => {
                Command::Container(ContainerCommand::Kill { signal, containers })
            }
            Self::Pause { containers } => {
                Command::Container(ContainerCommand::Pause { containers })
            }
            Self::Unpause { containers } => {
                Command::Container(ContainerCommand::Unpause { containers })
            }
            Self::Top { container } => Command::Container(ContainerCommand::Top { container }),
        }
    }
}

/// Subcommands of `skep swarm`.
#[derive(Subcommand, Debug)]
pub enum SwarmCommand {
    /// Create a cluster with this node as its first manager.
    Init(swarm::InitArgs),
    /// Join a cluster.
    ///
    /// This also reconnects a node whose certificate has expired, or whose cluster was restored at another address. It
    /// keeps its ID, containers and volumes. Use a token for its current role.
    Join(swarm::JoinArgs),
    /// Print the command for joining the cluster.
    JoinToken(swarm::JoinTokenArgs),
    /// Print or rotate the root CA certificate. Run it on a manager.
    ///
    /// With --rotate, every node gets a certificate from a new root without downtime, and the join tokens change. The
    /// rotation waits for nodes that are offline: start or remove them. Make a new backup afterwards.
    Ca(swarm::CaArgs),
    /// Leave the cluster.
    Leave(swarm::LeaveArgs),
    /// Unlock this manager after a restart.
    ///
    /// The unlock key is prompted for on a terminal, and otherwise read from standard input.
    Unlock,
    /// Print or rotate the unlock key.
    UnlockKey(swarm::UnlockKeyArgs),
    /// Update cluster settings.
    Update(swarm::ClusterArgs),
    /// Write a backup of the cluster state and keys. Run it on a manager.
    Backup(swarm::BackupArgs),
    /// Restore a backup, with this node as the only manager. The node must not be in a cluster.
    ///
    /// Nodes that know this address as a manager's reconnect and keep their containers; on the others, run skep swarm
    /// join. Tasks created after the backup are replaced. Former managers return as workers and keep their old state
    /// aside; promote them with skep node promote.
    Restore(swarm::RestoreArgs),
}

/// Subcommands of `skep node`.
#[derive(Subcommand, Debug)]
pub enum NodeCommand {
    /// List nodes.
    #[command(alias = "list")]
    Ls(ListArgs),
    /// Display detailed information on nodes; `self` is this node.
    Inspect(InspectArgs),
    /// List the tasks on nodes [default: this node].
    Ps(swarm::NodePsArgs),
    /// Update a node's role, labels or availability.
    Update(swarm::NodeUpdateArgs),
    /// Promote workers to managers.
    Promote(swarm::RoleArgs),
    /// Demote managers to workers; their containers keep running.
    Demote(swarm::RoleArgs),
    /// Move a node's tasks elsewhere, starting each replacement first; tasks that write to volumes or bind mounts stop
    /// first.
    Drain(swarm::DrainArgs),
    /// Remove nodes that have left or are down.
    #[command(alias = "remove")]
    Rm(swarm::NodeRmArgs),
}

/// Subcommands of `skep service`.
#[derive(Subcommand, Debug)]
pub enum ServiceCommand {
    /// Create a service and wait until it runs.
    Create(Box<service::CreateArgs>),
    /// List services.
    #[command(alias = "list")]
    Ls(ListArgs),
    /// List the tasks of services.
    Ps(service::PsArgs),
    /// Show the logs of services or tasks.
    Logs(LogsArgs),
    /// Display detailed information on services.
    Inspect(InspectArgs),
    /// Update a service and wait for the rollout.
    Update(Box<service::UpdateArgs>),
    /// Roll a service back and wait for the rollout.
    Rollback(service::RollbackArgs),
    /// Scale services and wait until they run.
    Scale(service::ScaleArgs),
    /// Move tasks so that they are spread evenly, and wait until they have moved.
    Rebalance(service::RebalanceArgs),
    /// Remove services and their tasks.
    #[command(alias = "remove")]
    Rm(RemoveArgs),
}

/// Subcommands of `skep container`.
#[derive(Subcommand, Debug)]
pub enum ContainerCommand {
    /// The commands that only standalone containers have.
    #[command(flatten)]
    Standalone(StandaloneCommand),
    /// Remove the standalone containers that do not run.
    Prune(standalone::PruneArgs),
    /// List the containers on this node.
    #[command(visible_alias = "ps", alias = "list")]
    Ls(container::ContainerLsArgs),
    /// Display detailed information on containers.
    Inspect(InspectArgs),
    /// Show the logs of containers.
    Logs(LogsArgs),
    /// Run a command in a container.
    Exec(ExecArgs),
    /// Stream the resource usage of containers.
    Stats(container::StatsArgs),
    /// Show the processes of a container.
    Top {
        /// ID, ID prefix or name.
        container: String,
    },
    /// Send a signal to the main process of containers.
    Kill {
        /// Signal to send.
        #[arg(long, short, default_value = "SIGKILL", value_parser = read::signal)]
        signal: i32,
        /// IDs, ID prefixes or names.
        #[arg(required = true)]
        containers: Vec<String>,
    },
    /// Pause all processes in containers.
    Pause {
        /// IDs, ID prefixes or names.
        #[arg(required = true)]
        containers: Vec<String>,
    },
    /// Unpause all processes in containers.
    Unpause {
        /// IDs, ID prefixes or names.
        #[arg(required = true)]
        containers: Vec<String>,
    },
}

/// The commands that exist with and without `container` before them.
#[derive(Subcommand, Debug)]
pub enum StandaloneCommand {
    /// Create and start a container on this node.
    Run(Box<standalone::RunArgs>),
    /// Create a container on this node.
    Create(Box<standalone::CreateArgs>),
    /// Start stopped containers.
    Start(standalone::StartArgs),
    /// Stop containers.
    Stop(standalone::StopArgs),
    /// Restart containers.
    Restart(standalone::StopArgs),
    /// Remove containers.
    #[command(alias = "remove")]
    Rm(standalone::RmArgs),
    /// Attach to the standard streams of a running container.
    Attach(standalone::AttachArgs),
    /// Wait until containers stop, and print their exit codes.
    Wait {
        /// IDs, ID prefixes or names.
        #[arg(required = true)]
        containers: Vec<String>,
    },
    /// Rename a container.
    Rename {
        /// ID, ID prefix or name.
        container: String,
        /// The new name.
        name: String,
    },
    /// Change the resources or the restart policy of containers.
    Update(Box<standalone::UpdateArgs>),
    /// Create an image from the files and settings of a container.
    Commit(commands::standalone::commit::CommitArgs),
    /// Copy files between a container and this machine.
    Cp(standalone::CpArgs),
    /// Write the root file system of a container as a tar archive, without its mounts.
    Export {
        /// Write to this file [default: standard output].
        #[arg(long, short, value_name = "FILE")]
        output: Option<PathBuf>,
        /// ID, ID prefix or name.
        container: String,
    },
    /// List the files that a container has added (A), changed (C) and deleted (D).
    Diff {
        /// ID, ID prefix or name.
        container: String,
    },
    /// List the published ports of a container.
    Port {
        /// ID, ID prefix or name.
        container: String,
        /// Show only this port of the container, such as 80 or 53/udp.
        port: Option<String>,
    },
}

/// Subcommands of `skep token`.
#[derive(Subcommand, Debug)]
pub enum TokenCommand {
    /// Create an access token; it is printed only once.
    Create(token::CreateArgs),
    /// List access tokens.
    Ls(ListArgs),
    /// Display detailed information on access tokens; the secret is never shown.
    Inspect(InspectArgs),
    /// Revoke access tokens; this also ends commands that are running.
    Rm(RemoveArgs),
}

/// Subcommands of `skep context`.
#[derive(Subcommand, Debug)]
pub enum ContextCommand {
    /// Create a context: a node over SSH, or a remote cluster and its access token.
    Create(ContextCreateArgs),
    /// List contexts; the current one is marked.
    #[command(alias = "list")]
    Ls(ListArgs),
    /// Set the current context; "default" is the local daemon.
    Use(context::NameArgs),
    /// Print the name of the current context.
    Show,
    /// Display detailed information on contexts; tokens are never shown.
    Inspect(context::InspectArgs),
    /// Remove contexts and their tokens.
    Rm(context::RemoveArgs),
}

/// Arguments of `skep context create`.
#[derive(Args, Debug)]
pub struct ContextCreateArgs {
    /// Context name.
    #[arg(value_name = "NAME")]
    pub name: String,
    /// Manager addresses, tried in this order. The default port is 2377. Or one node as `ssh://[USER@]HOST[:PORT]`.
    #[arg(long = "host", value_name = "tcp://HOST[:PORT],…", required = true)]
    pub address: String,
    /// File with the token from "skep token create", for tcp://; - is standard input.
    #[arg(long, value_name = "FILE|-")]
    pub token: PathBuf,
    /// Description of the context.
    #[arg(
        long,
        value_name = "TEXT",
        default_value = "",
        hide_default_value = true
    )]
    pub description: String,
}

/// Subcommands of `skep volume`.
#[derive(Subcommand, Debug)]
pub enum VolumeCommand {
    /// Create a volume.
    Create(volume::CreateArgs),
    /// List volumes.
    #[command(alias = "list")]
    Ls(ListArgs),
    /// Display detailed information on volumes.
    Inspect(InspectArgs),
    /// Remove volumes and their data.
    #[command(alias = "remove")]
    Rm(volume::RmArgs),
    /// Remove unused anonymous volumes.
    Prune(volume::PruneArgs),
    /// Move a volume to another node, with the tasks that use it.
    ///
    /// The data is copied while the tasks run. Then they stop, the rest is copied and verified, and they start on the
    /// target. The old copy stays until you remove it or move the volume back.
    #[command(after_help = "Example:\n  skep volume move shop_rows --to node-2")]
    Move(volume::MoveArgs),
    /// Write the content of a volume of this node to a tar archive.
    ///
    /// Tasks keep running, and the archive is no snapshot: stop the tasks that write to the volume first.
    #[command(after_help = "Example:\n  skep volume backup shop_rows -o rows.tar")]
    Backup(volume::BackupArgs),
    /// Fill a new or empty volume of this node from a tar archive.
    #[command(after_help = "Example:\n  skep volume restore shop_rows rows.tar")]
    Restore(volume::RestoreArgs),
}

/// Subcommands of `skep builder`.
#[derive(Subcommand, Debug)]
pub enum BuilderCommand {
    /// Build an image from a Dockerfile.
    Build(Box<build::BuildArgs>),
    /// Remove build cache from this node.
    Prune(build::PruneArgs),
}

/// Subcommands of `skep stack`.
#[derive(Subcommand, Debug)]
pub enum StackCommand {
    /// Create or update a stack and wait until it runs.
    #[command(alias = "up")]
    Deploy(stack::DeployArgs),
    /// Show what a deploy would change; exits with 2 if there are changes.
    Diff(stack::DiffArgs),
    /// List stacks.
    #[command(alias = "list")]
    Ls(ListArgs),
    /// List the tasks of a stack.
    Ps(stack::NamedArgs),
    /// List the services of a stack.
    Services(stack::NamedArgs),
    /// Remove stacks, with their services, networks, secrets and configs.
    #[command(aliases = ["remove", "down"])]
    Rm(stack::RmArgs),
    /// Print the merged Compose files in canonical form.
    Config(stack::ConfigArgs),
}

/// Subcommands of `skep drill`.
#[derive(Subcommand, Debug)]
pub enum DrillCommand {
    /// Kill one task, as in a crash.
    ///
    /// Its restart policy replaces it after the restart delay. Its node and daemon keep running.
    Task(drill::TaskArgs),
    /// Restart a node's daemon without a clean shutdown; its containers keep running.
    ///
    /// A manager also leaves and rejoins Raft. No request should be lost.
    RestartDaemon(drill::NodeArgs),
    /// Simulate a node failure: cut the node off and kill its containers.
    ///
    /// The node drops skep's control and overlay traffic, then kills its containers. The machine stays up: logins and
    /// other ports keep working, nothing on disk is lost, and published ports accept connections without answering. The
    /// cut ends when the time is over or the daemon exits.
    Node(drill::CutArgs),
    /// Cut a node off from the other nodes; its containers keep running.
    ///
    /// The node drops skep's control and overlay traffic. External clients still reach the published ports of its own
    /// tasks. The cut ends when the time is over or the daemon exits; tasks that were replaced meanwhile are then
    /// stopped.
    Link(drill::CutArgs),
    /// Fill the file system of a node's data root; its containers and daemon keep running.
    ///
    /// An unnamed file takes all free space except a reserve, so writes by the daemon, image pulls, containers and
    /// volumes fail. The space is freed when the time is over or the daemon exits. If the system is on the same file
    /// system, the node refuses unless --allow-shared is given.
    Disk(drill::DiskArgs),
    /// Cut the leader off from the other nodes, to force an election.
    Leader(drill::LeaderArgs),
    /// Run the drills in a file and write one report; stop at the first that fails or is refused.
    ///
    /// The file is TOML. It has a `name`; defaults for `pause`, `wait`, `for`, `max-recovery`, `max-lost`, `probe`,
    /// `no-probe`, `rate` and `probe-timeout`; and a `[[step]]` for each drill with `drill = "KIND"`, `target` and any
    /// overrides (for a disk also `reserve` and `allow-shared`). A refused step is retried for the time in `wait`
    /// (60s).
    GameDay(drill::GameDayArgs),
    /// Show a drill's target, effects, warnings and refusals, without running it.
    Plan(drill::PlanArgs),
    /// List past drills, newest first.
    ///
    /// The last 16 of each kind are kept. USUALLY is the median recovery time of earlier drills of that kind. With
    /// three or more of those, a drill is marked slower or faster if it differs by more than 0.2 s and 20 %.
    Ls(ListArgs),
    /// Display the reports of drills.
    Inspect(drill::ReportArgs),
    /// Stop the running drill. A node that is cut off returns only when its time is over.
    Stop(drill::StopArgs),
}
