//! The command-line grammar, with Docker's names. Only parses; makes no decisions.

pub(crate) mod additions;
mod docker_flags;
mod profiles;
mod quick;
pub mod shell;
pub mod short;
pub mod switch;
pub mod unsupported;

use clap::{Args, Parser, Subcommand};

use super::container::args::ContainerCommand;
use super::image::args::ImageCommand;
use super::system::args::SystemCommand;
pub use additions::command;
use short::ShortForm;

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

/// The top-level commands.
#[derive(Subcommand, Debug)]
pub enum Command {
    /// Run the daemon.
    Daemon(skep_daemon::config::DaemonArgs),
    /// Manage the cluster.
    #[command(subcommand)]
    Swarm(super::swarm::args::SwarmCommand),
    /// Manage nodes.
    #[command(subcommand)]
    Node(super::swarm::args::NodeCommand),
    /// Manage services.
    #[command(subcommand)]
    Service(super::service::args::ServiceCommand),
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
    Context(super::context::args::ContextCommand),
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
    Build(Box<super::build::args::BuildArgs>),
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
    Lab(crate::lab::LabArgs),
    /// Run a short demonstration on this machine.
    Demo(DemoArgs),
    /// Check that this machine meets the requirements.
    Check(crate::check::args::CheckArgs),
    /// Print a shell completion script.
    Completion(shell::CompletionArgs),
    /// Generate manual pages.
    Man(shell::ManArgs),
    /// Docker's top-level shortcuts for these commands.
    #[command(flatten)]
    Short(ShortForm),
}

/// Arguments of `skep demo`.
#[derive(Args, Debug)]
pub struct DemoArgs {
    /// Leave the cluster running afterwards.
    #[arg(long)]
    pub keep: bool,
}

/// Removes a refused mount from a usage error if it has volume options, which may hold a password.
pub(crate) fn without_mount_options(mut error: clap::Error) -> clap::Error {
    use clap::error::{ContextKind, ContextValue};
    let value = error.get(ContextKind::InvalidValue);
    if value.is_some_and(|value| value.to_string().contains("volume-opt")) {
        error.insert(
            ContextKind::InvalidValue,
            ContextValue::String("***".into()),
        );
    }
    error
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
