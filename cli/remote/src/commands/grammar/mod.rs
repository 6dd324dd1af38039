//! The command-line grammar, with Docker's names. Only parses; makes no decisions.

mod brief;
mod details;
mod help;
pub(crate) mod shell;
pub(crate) mod short;
pub(crate) mod switch;
#[cfg(test)]
pub(crate) mod tests;
pub(crate) mod unsupported;

use std::ffi::OsString;

use clap::error::{ContextKind, ContextValue, ErrorKind};
use clap::{ArgMatches, Args, CommandFactory, FromArgMatches, Parser, Subcommand};
use skep_machine::daemon::DaemonArgs;

use super::build::args::BuildArgs;
use super::container::args::{
    ContainerCommand, ContainerLsArgs, KillArgs, PauseArgs, StatsArgs, TopArgs,
};
use super::context::args::ContextCommand;
use super::image::args::{self as image, ImageCommand};
use super::servers::args::{AddArgs, BootstrapArgs, RebootArgs, UninstallNodeArgs, UpgradeArgs};
use super::service::args::ServiceCommand;
use super::standalone::args::{RunArgs, StandaloneCommand};
use super::swarm::args::{NodeRequest, SwarmRequest};
use super::system::args::SystemCommand;
use crate::args::objects::InspectArgs;
use crate::endpoint::ssh;
use crate::node::install::MachineCommand;

/// A Swarm-style container scheduler in one binary.
#[derive(Parser, Debug)]
#[command(name = "skep", arg_required_else_help = true, after_help = short::SHORT_FORMS)]
pub(crate) struct CommandLine {
    #[command(flatten)]
    pub(crate) global: GlobalArgs,
    #[command(subcommand)]
    pub(crate) command: RootCommand,
}

/// The flags before the command, and the settings that all commands inherit.
#[derive(Args, Debug)]
#[command(version = skep_proto::version::full(), propagate_version = true, args_override_self = true)]
pub(crate) struct GlobalArgs {
    /// Daemon socket to connect to [default: unix:///run/skep/skep.sock], a node as ssh://USER@HOST, or remote managers
    /// as tcp://M1,M2:2377 with a token in SKEP_TOKEN.
    #[arg(long, short = 'H', env = "SKEP_HOST", value_name = "ADDRESS")]
    pub(crate) host: Option<String>,
    /// Context to use; overrides SKEP_HOST, SKEP_CONTEXT and the current context.
    #[arg(long, value_name = "NAME")]
    pub(crate) context: Option<String>,
}

/// The top-level commands.
#[derive(Subcommand, Debug)]
pub(crate) enum RootCommand {
    /// Run the daemon.
    Daemon(Box<DaemonArgs>),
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
    Rollout(super::service::args::RolloutCommand),
    /// Inspect tasks.
    #[command(subcommand)]
    Task(super::task::args::TaskCommand),
    /// Manage the containers on this node.
    #[command(subcommand)]
    Container(ContainerCommand),
    /// Manage access tokens.
    #[command(subcommand)]
    Token(super::token::args::TokenCommand),
    /// Manage contexts for remote clusters.
    #[command(subcommand)]
    Context(ContextCommand),
    /// Manage networks.
    #[command(subcommand)]
    Network(super::network::args::NetworkCommand),
    /// Manage secrets.
    #[command(subcommand)]
    Secret(super::file::args::FileCommand),
    /// Manage configs.
    #[command(subcommand)]
    Config(super::file::args::FileCommand),
    /// Manage the volumes on this node, and their copies in the cluster.
    #[command(subcommand)]
    Volume(super::volume::args::VolumeCommand),
    /// Manage images.
    #[command(subcommand)]
    Image(ImageCommand),
    /// Build an image from a Dockerfile.
    Build(Box<BuildArgs>),
    /// Manage builds.
    #[command(subcommand)]
    Builder(super::build::args::BuilderCommand),
    /// Manage stacks from Compose files.
    #[command(subcommand)]
    Stack(Box<super::stack::args::StackCommand>),
    /// Import from Docker; with a file, short for `image import`.
    #[command(subcommand)]
    Import(super::import::args::ImportCommand),
    /// Log in to a registry.
    Login(super::image::args::LoginArgs),
    /// Log out from a registry.
    Logout(super::image::args::LogoutArgs),
    /// Stream cluster events.
    Events(super::events::args::EventsArgs),
    /// Serve a read-only web page of the cluster.
    Dashboard(super::dashboard::DashboardArgs),
    /// Show and clean up this node.
    #[command(subcommand)]
    System(SystemCommand),
    /// Run failover drills.
    #[command(subcommand)]
    Drill(super::drill::args::DrillCommand),
    /// Manage a test cluster on this machine.
    Lab(crate::node::lab::LabArgs),
    /// Run a short demonstration on this machine.
    Demo(crate::node::demo::DemoArgs),
    /// Check that this machine meets the requirements.
    Check(crate::node::check::CheckArgs),
    /// Print a shell completion script.
    Completion(shell::CompletionArgs),
    /// Generate manual pages.
    Man(shell::ManArgs),
    /// Docker's top-level shortcuts for these commands.
    #[command(flatten)]
    Shortcut(Shortcut),
    /// The commands that change this machine's installation.
    #[command(flatten)]
    Machine(MachineCommand),
    /// Manage scheduled jobs.
    ///
    /// Create one with: skep service create --schedule "0 3 * * *" IMAGE
    #[command(subcommand)]
    Job(super::job::args::JobCommand),
    /// Manage HTTP routes and their certificates.
    ///
    /// Create one with: skep service create --route URL,port=PORT IMAGE
    #[command(subcommand)]
    Route(super::route::args::RouteCommand),
    /// Show what is wrong in the cluster, and what to do next.
    Status(super::status::StatusArgs),
    /// Show who has changed or accessed what, and who was refused.
    ///
    /// Each node keeps the calls that it gets for 90 days, up to 256 MiB. The result "accepted" does not say how a rollout or a
    /// program has ended. Exits with 1 if a manager does not answer.
    Audit(super::audit::AuditArgs),
    /// Manage the webhooks that are told of problems.
    #[command(subcommand)]
    Notify(super::notify::args::NotifyCommand),
    /// Back up services and the cluster's state, and restore them.
    ///
    /// Schedule a service's backups with: skep service update --backup "0 * * * *" SERVICE
    #[command(subcommand)]
    Backup(super::backup::args::BackupCommand),
}

/// Subcommands of `skep swarm`.
#[derive(Subcommand, Debug)]
pub(crate) enum SwarmCommand {
    #[command(flatten)]
    Request(SwarmRequest),
    /// Install skep on machines over SSH, and form a cluster of them.
    ///
    /// All machines are checked before any is changed. Run it again to continue after a failure.
    Bootstrap(BootstrapArgs),
    /// Back up the cluster, and upgrade its nodes one by one over SSH.
    ///
    /// Containers keep running. The first node that does not become healthy stops the upgrade, and gets its previous binary
    /// back if the cluster's feature level allows.
    Upgrade(UpgradeArgs),
}

/// Subcommands of `skep node`.
#[derive(Subcommand, Debug)]
pub(crate) enum NodeCommand {
    #[command(flatten)]
    Request(NodeRequest),
    /// Install skep on machines over SSH, and join them to this cluster.
    Add(AddArgs),
    /// Reboot nodes over SSH, one at a time.
    ///
    /// After each reboot it waits until the node is healthy, and until every service runs as many tasks as before. It stops
    /// at the first node for which that fails.
    Reboot(RebootArgs),
    /// Drain, demote and remove a node, and uninstall skep from its machine over SSH.
    ///
    /// The machine keeps its volumes and images. Run it again to continue after a failure.
    Uninstall(UninstallNodeArgs),
}

/// A top-level shortcut for a command.
#[derive(Subcommand, Debug)]
pub(crate) enum Shortcut {
    /// `container run` and the other commands for standalone containers.
    #[command(flatten)]
    Standalone(StandaloneCommand),
    /// Alias for container exec.
    #[command(hide = true)]
    Exec(super::exec::args::ExecArgs),
    /// Alias for image ls.
    #[command(hide = true)]
    Images(image::LsArgs),
    /// Alias for system info.
    #[command(hide = true)]
    Info(super::system::args::InfoArgs),
    /// Alias for image load.
    #[command(hide = true)]
    Load(image::LoadArgs),
    /// Show the logs of a container or a service.
    #[command(hide = true)]
    Logs(super::logs::args::LogsArgs),
    /// Alias for container ls.
    #[command(hide = true)]
    Ps(ContainerLsArgs),
    /// Alias for image pull.
    #[command(hide = true)]
    Pull(image::PullArgs),
    /// Alias for image push.
    #[command(hide = true)]
    Push(super::push::PushArgs),
    /// Alias for image rm.
    #[command(hide = true)]
    Rmi(image::RmArgs),
    /// Alias for image save.
    #[command(hide = true)]
    Save(image::SaveArgs),
    /// Alias for container stats.
    #[command(hide = true)]
    Stats(StatsArgs),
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
    Kill(KillArgs),
    /// Alias for container pause.
    #[command(hide = true)]
    Pause(PauseArgs),
    /// Alias for container unpause.
    #[command(hide = true)]
    Unpause(PauseArgs),
    /// Alias for container top.
    #[command(hide = true)]
    Top(TopArgs),
}

impl Shortcut {
    /// Returns the full command.
    pub(crate) fn expand(self) -> RootCommand {
        use RootCommand::{Container, Image, System};
        match self {
            Self::Standalone(command) => Container(ContainerCommand::Standalone(command)),
            Self::Info(args) => System(SystemCommand::Info(args)),
            Self::Exec(args) => Container(ContainerCommand::Exec(args)),
            Self::Inspect(args) => Container(ContainerCommand::Inspect(args)),
            Self::Kill(args) => Container(ContainerCommand::Kill(args)),
            Self::Logs(args) => Container(ContainerCommand::Logs(args)),
            Self::Pause(args) => Container(ContainerCommand::Pause(args)),
            Self::Ps(args) => Container(ContainerCommand::Ls(args)),
            Self::Stats(args) => Container(ContainerCommand::Stats(args)),
            Self::Top(args) => Container(ContainerCommand::Top(args)),
            Self::Unpause(args) => Container(ContainerCommand::Unpause(args)),
            Self::History(args) => Image(ImageCommand::History(args)),
            Self::Images(args) => Image(ImageCommand::Ls(args)),
            Self::Load(args) => Image(ImageCommand::Load(args)),
            Self::Pull(args) => Image(ImageCommand::Pull(args)),
            Self::Push(args) => Image(ImageCommand::Push(args)),
            Self::Rmi(args) => Image(ImageCommand::Rm(args)),
            Self::Save(args) => Image(ImageCommand::Save(args)),
            Self::Tag(args) => Image(ImageCommand::Tag(args)),
        }
    }
}

/// Returns the grammar of all commands.
pub fn command() -> clap::Command {
    help::grouped(short::hide_duplicates(CommandLine::command()))
}

/// Parses `words`, starting with the program name.
fn parse(words: &[OsString]) -> Result<CommandLine, clap::Error> {
    let mut matches = match match_named_command(words) {
        Some(matches) => matches,
        None => {
            let named = command_index(words).and_then(|index| words.get(index..));
            let mut root = brief::apply(command(), named.unwrap_or_default());
            if words.iter().any(|word| word == "--help" || word == "help") {
                root = details::add_all(root);
            }
            root.try_get_matches_from(words)?
        }
    };
    let line = CommandLine::from_arg_matches_mut(&mut matches)?;

    match conflict(&line) {
        Some(reason) => Err(command().error(ErrorKind::ArgumentConflict, reason)),
        None => Ok(line),
    }
}

/// Matches the commands whose start-up time matters most, and builds only their part of the grammar. The whole grammar
/// takes 5 ms, an eighth of a `run` or a cached `build`.
///
/// Returns `None` for any other command, and for help and errors, which mention the other commands.
fn match_named_command(words: &[OsString]) -> Option<ArgMatches> {
    let new = clap::Command::new;
    let named = match words.get(command_index(words)?)?.to_str()? {
        "run" => RunArgs::augment_args(new("run")),
        "build" => BuildArgs::augment_args(new("build")),
        "service" => ServiceCommand::augment_subcommands(new("service")).subcommand_required(true),
        _ => return None,
    };

    let root = GlobalArgs::augment_args(new("skep")).subcommand(named);
    root.subcommand_required(true)
        .try_get_matches_from(words)
        .ok()
}

/// Returns the index of the first word after the global flags.
fn command_index(words: &[OsString]) -> Option<usize> {
    let mut index = 1;
    loop {
        match words.get(index)?.as_encoded_bytes() {
            b"-H" | b"--host" | b"--context" => index += 2,
            [b'-', ..] => index += 1,
            _ => return Some(index),
        }
    }
}

/// Returns why arguments do not fit together, for the rules that clap cannot express.
fn conflict(line: &CommandLine) -> Option<&'static str> {
    let has_target = line.global.host.is_some() || line.global.context.is_some();
    match &line.command {
        RootCommand::Machine(MachineCommand::Install | MachineCommand::Uninstall(_))
            if has_target =>
        {
            Some(
                "this command changes only this machine; run it without --host, SKEP_HOST and --context",
            )
        }
        RootCommand::Context(ContextCommand::Create(args))
            if args.address.starts_with(ssh::SCHEME) == args.token.is_some() =>
        {
            Some("a tcp:// host needs --token, and an ssh:// host takes none")
        }
        _ => None,
    }
}

/// Removes a refused mount from a usage error if it has volume options, which may hold a password.
pub(crate) fn without_mount_options(mut error: clap::Error) -> clap::Error {
    let value = error.get(ContextKind::InvalidValue);
    if value.is_some_and(|value| value.to_string().contains("volume-opt")) {
        error.insert(
            ContextKind::InvalidValue,
            ContextValue::String("***".into()),
        );
    }
    error
}
