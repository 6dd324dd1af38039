//! What can be typed: the command line's grammar, with Docker's names. Reads only, decides nothing.

pub mod check;
pub mod context;
pub mod door;
pub mod drill;
pub mod events;
pub mod file;
pub mod foreign;
pub mod image;
pub mod import;
pub mod network;
pub mod read;
pub mod service;
pub mod shell;
pub mod short;
pub mod stack;
pub mod streams;
pub mod swarm;
pub mod switch;
pub mod system;
pub mod token;
pub mod volume;

use std::path::PathBuf;
use std::time::Duration;

use clap::{Args, Parser, Subcommand};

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
    /// What to do.
    #[command(subcommand)]
    pub command: Command,
}

/// Where the daemon listens for its users by default.
pub const DEFAULT_HOST: &str = "unix:///run/skep/skep.sock";

/// What to do.
#[derive(Subcommand, Debug)]
pub enum Command {
    /// Run the daemon.
    Daemon(DaemonArgs),
    /// Manage the cluster.
    #[command(subcommand)]
    Swarm(swarm::SwarmCommand),
    /// Manage nodes.
    #[command(subcommand)]
    Node(swarm::NodeCommand),
    /// Manage services.
    #[command(subcommand)]
    Service(service::ServiceCommand),
    /// Manage rolling updates.
    #[command(subcommand)]
    Rollout(service::RolloutCommand),
    /// Inspect tasks.
    #[command(subcommand)]
    Task(service::TaskCommand),
    /// Manage the containers on this node.
    #[command(subcommand)]
    Container(streams::ContainerCommand),
    /// Manage access tokens.
    #[command(subcommand)]
    Token(token::TokenCommand),
    /// Manage contexts for remote clusters.
    #[command(subcommand)]
    Context(context::ContextCommand),
    /// Manage networks.
    #[command(subcommand)]
    Network(network::NetworkCommand),
    /// Manage secrets.
    #[command(subcommand)]
    Secret(file::FileCommand),
    /// Manage configs.
    #[command(subcommand)]
    Config(file::FileCommand),
    /// Manage the volumes on this node.
    #[command(subcommand)]
    Volume(volume::VolumeCommand),
    /// Manage images.
    #[command(subcommand)]
    Image(image::ImageCommand),
    /// Manage stacks from Compose files.
    #[command(subcommand)]
    Stack(Box<stack::StackCommand>),
    /// Import from Docker.
    #[command(subcommand)]
    Import(import::ImportCommand),
    /// Log in to a registry.
    Login(image::LoginArgs),
    /// Log out from a registry.
    Logout(image::LogoutArgs),
    /// Stream cluster events.
    Events(events::EventsArgs),
    /// Show and clean up this node.
    #[command(subcommand)]
    System(system::SystemCommand),
    /// Run failover drills.
    #[command(subcommand)]
    Drill(drill::DrillCommand),
    /// Manage a test cluster on this machine.
    Lab(crate::lab::LabArgs),
    /// Run a short demonstration on this machine.
    Demo(DemoArgs),
    /// Check that this machine meets the requirements.
    Check(check::CheckArgs),
    /// Print a shell completion script.
    Completion(shell::CompletionArgs),
    /// Generate manual pages.
    Man(shell::ManArgs),
    /// One of them by Docker's short form.
    #[command(flatten)]
    Short(short::ShortForm),
}

/// How to show how a cluster works.
#[derive(Args, Debug)]
pub struct DemoArgs {
    /// Leave the cluster running afterwards.
    #[arg(long)]
    pub keep: bool,
}

/// How to run the daemon. What stands here wins over the configuration file.
#[derive(Args, Debug, Default)]
pub struct DaemonArgs {
    /// Configuration file (TOML) [default: /etc/skep/skep.toml, if it exists].
    #[arg(long, value_name = "FILE")]
    pub config: Option<PathBuf>,
    /// Socket to listen on for clients [default: unix:///run/skep/skep.sock].
    #[arg(long, short = 'H', value_name = "ADDRESS")]
    pub host: Option<String>,
    /// Root directory of persistent state [default: /var/lib/skep].
    #[arg(long, value_name = "DIR")]
    pub data_root: Option<PathBuf>,
    /// Root directory of runtime state [default: /run/skep].
    #[arg(long, value_name = "DIR")]
    pub exec_root: Option<PathBuf>,
    /// Set an engine label, for constraints on engine.labels.NAME.
    #[arg(long, value_name = "NAME=VALUE")]
    pub label: Vec<String>,
    /// Advertise a generic resource that tasks can reserve.
    #[arg(long, value_name = "KIND=AMOUNT")]
    pub node_generic_resource: Vec<String>,
    /// Serve metrics for Prometheus at http://ADDRESS/metrics, such as 127.0.0.1:9323 [default: off].
    #[arg(long, value_name = "ADDRESS")]
    pub metrics_addr: Option<std::net::SocketAddr>,
    /// Raft election timeout, from 100ms to 2s [default: 150ms]. Use the same value on all managers, at least four
    /// times the longest round trip.
    #[arg(long, value_name = "DURATION", value_parser = read::duration)]
    pub election_timeout: Option<Duration>,
    /// Log level: error, warn, info, debug or trace [default: info]. Levels per module may follow, as in
    /// info,openraft=debug.
    #[arg(long, value_name = "LEVEL", env = "SKEP_LOG_LEVEL")]
    pub log_level: Option<String>,
    /// Log to this file instead of standard error.
    #[arg(long, value_name = "FILE")]
    pub log_file: Option<PathBuf>,
    /// Allow plain HTTP or an untrusted certificate for this registry or address range.
    #[arg(long, value_name = "HOST[:PORT]|RANGE")]
    pub insecure_registry: Vec<String>,
    /// Mirror to try first, for docker.io or the named registry.
    #[arg(long, value_name = "[REGISTRY=]URL")]
    pub registry_mirror: Vec<String>,
}

/// How to print a list.
#[derive(Args, Debug, Clone)]
pub struct ListArgs {
    /// `table`, `json` (one object per line), `array` (one JSON array with untruncated values), a template such as
    /// `{{.Name}}`, or `table {{.ID}}\t{{.Name}}`.
    #[arg(long, value_name = "FORMAT", default_value = "table")]
    pub format: Format,
    /// Filter, as in name=web or label=tier=front. Values of one key are alternatives; all keys must match.
    #[arg(long, short, value_name = "KEY=VALUE")]
    pub filter: Vec<String>,
    /// Print only IDs.
    #[arg(long, short, conflicts_with = "format")]
    pub quiet: bool,
    /// Do not truncate output.
    #[arg(long)]
    pub no_trunc: bool,
}

/// Objects to show in full.
#[derive(Args, Debug)]
pub struct InspectArgs {
    /// IDs, ID prefixes or names.
    #[arg(required = true, value_name = "OBJECT")]
    pub objects: Vec<String>,
    /// `json`, `table`, or a template such as `{{.Spec.Name}}`.
    #[arg(long, short, value_name = "FORMAT", default_value = "json")]
    pub format: Format,
    /// Print in a human-readable format.
    #[arg(long, conflicts_with = "format")]
    pub pretty: bool,
}

impl InspectArgs {
    /// The form that was asked for.
    pub fn form(&self) -> Format {
        if self.pretty {
            Format::Table
        } else {
            self.format.clone()
        }
    }
}

/// Objects to remove.
#[derive(Args, Debug)]
pub struct RemoveArgs {
    /// IDs, ID prefixes or names.
    #[arg(required = true, value_name = "OBJECT")]
    pub objects: Vec<String>,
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
