//! The command-line grammar, with Docker's names. Only parses; makes no decisions.

pub mod objects;
pub mod read;
pub mod short;
pub mod switch;
pub mod unsupported;

use clap::{Args, Parser, Subcommand};

#[doc(hidden)]
pub use crate::compat::in_args::*;
pub use crate::output::Format;

/// A Swarm-style container scheduler in one binary.
#[derive(Parser, Debug)]
#[command(
    name = "skep",
    version,
    propagate_version = true,
    arg_required_else_help = true,
    after_help = short::SHORT_FORMS
)]
pub struct Cli {
    /// Daemon socket to connect to [default: unix:///run/skep/skep.sock], or remote managers as tcp://M1,M2:2377 with a
    /// token in SKEP_TOKEN.
    #[arg(long, short = 'H', env = "SKEP_HOST", value_name = "ADDRESS")]
    pub host: Option<String>,
    /// Context to use; overrides SKEP_HOST, SKEP_CONTEXT and the current context.
    #[arg(long, value_name = "NAME")]
    pub context: Option<String>,
    /// The command to run.
    #[command(subcommand)]
    pub command: Command,
}

/// The daemon's default client socket.
pub const DEFAULT_HOST: &str = "unix:///run/skep/skep.sock";

/// The top-level commands.
#[derive(Subcommand, Debug)]
pub enum Command {
    /// Run the daemon.
    Daemon(skep_daemon::config::DaemonArgs),
    /// Manage the cluster.
    #[command(subcommand)]
    Swarm(crate::commands::swarm::args::SwarmCommand),
    /// Manage nodes.
    #[command(subcommand)]
    Node(crate::commands::swarm::args::NodeCommand),
    /// Manage services.
    #[command(subcommand)]
    Service(crate::commands::service::args::ServiceCommand),
    /// Manage rolling updates.
    #[command(subcommand)]
    Rollout(crate::commands::service::args::RolloutCommand),
    /// Inspect tasks.
    #[command(subcommand)]
    Task(crate::commands::service::args::TaskCommand),
    /// Manage the containers on this node.
    #[command(subcommand)]
    Container(crate::commands::container::args::ContainerCommand),
    /// Manage access tokens.
    #[command(subcommand)]
    Token(crate::commands::token::args::TokenCommand),
    /// Manage contexts for remote clusters.
    #[command(subcommand)]
    Context(crate::commands::context::args::ContextCommand),
    /// Manage networks.
    #[command(subcommand)]
    Network(crate::commands::network::args::NetworkCommand),
    /// Manage secrets.
    #[command(subcommand)]
    Secret(crate::commands::file::args::FileCommand),
    /// Manage configs.
    #[command(subcommand)]
    Config(crate::commands::file::args::FileCommand),
    /// Manage the volumes on this node.
    #[command(subcommand)]
    Volume(crate::commands::volume::args::VolumeCommand),
    /// Manage images.
    #[command(subcommand)]
    Image(crate::commands::image::args::ImageCommand),
    /// Manage stacks from Compose files.
    #[command(subcommand)]
    Stack(Box<crate::commands::stack::args::StackCommand>),
    /// Import from Docker.
    #[command(subcommand)]
    Import(crate::commands::import::args::ImportCommand),
    /// Log in to a registry.
    Login(crate::commands::image::args::LoginArgs),
    /// Log out from a registry.
    Logout(crate::commands::image::args::LogoutArgs),
    /// Stream cluster events.
    Events(crate::commands::events::args::EventsArgs),
    /// Show and clean up this node.
    #[command(subcommand)]
    System(crate::commands::system::args::SystemCommand),
    /// Run failover drills.
    #[command(subcommand)]
    Drill(crate::commands::drill::args::DrillCommand),
    /// Manage a test cluster on this machine.
    Lab(crate::lab::LabArgs),
    /// Run a short demonstration on this machine.
    Demo(DemoArgs),
    /// Check that this machine meets the requirements.
    Check(crate::check::args::CheckArgs),
    /// Print a shell completion script.
    Completion(crate::commands::shell::args::CompletionArgs),
    /// Generate manual pages.
    Man(crate::commands::shell::args::ManArgs),
    /// Docker's top-level shortcuts for these commands.
    #[command(flatten)]
    Short(short::ShortForm),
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
