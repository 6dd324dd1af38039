//! `skep service create`.

use std::time::Duration;

use clap::Args;

use super::container::{ContainerArgs, HealthArgs};
use super::placement::PlacementArgs;
use super::rollout::RolloutArgs;
use super::shared::SharedTaskArgs;
use crate::args::options::OptionArgs;
use crate::args::read;
use crate::commands::image::args::OriginArgs;
use crate::commands::logs::args::LogDriverArgs;
use crate::commands::watch::args::WaitArgs;

/// Arguments of `skep service create`.
#[derive(Args, Debug)]
#[command(mut_args = super::shared::for_create)]
#[command(mut_args = super::headings::group, after_help = "Example:\n  \
    skep service create --name web --replicas 3 --publish 8080:80 nginx:1.27")]
pub(crate) struct CreateArgs {
    /// Image, and an optional command with its arguments. Options for skep go before the image.
    // One list: with a separate image argument, clap would parse the words after it as skep's own options.
    #[arg(required = true, trailing_var_arg = true, value_names = ["IMAGE", "ARG"])]
    pub program: Vec<String>,
    /// Service name [default: generated].
    #[arg(long)]
    pub name: Option<String>,
    /// Mode and placement options.
    #[command(flatten)]
    pub placement: PlacementArgs,
    /// Set an environment variable; NAME alone takes the value from your environment.
    #[arg(long, short, value_name = "NAME=VALUE")]
    pub env: Vec<String>,
    /// Set a service label.
    #[arg(long, short, value_name = "NAME=VALUE")]
    pub label: Vec<String>,
    /// Set a container label.
    #[arg(long, value_name = "NAME=VALUE")]
    pub container_label: Vec<String>,
    /// The options that create and update share.
    #[command(flatten)]
    pub shared: SharedTaskArgs,
    /// Publish a port or range: `PUBLISHED:TARGET`, `TARGET`, `TARGET/udp`, `8081-8083:80-82`, or
    /// `published=,target=,protocol=,mode=`.
    #[arg(long, short, value_name = "PORT", value_parser = read::ports)]
    pub publish: Vec<read::Ports>,
    /// Attach to a network: NAME, or name=NAME,alias=ALIAS.
    #[arg(long, value_name = "NETWORK", value_parser = read::network)]
    pub network: Vec<read::NetworkArg>,
    /// Placement constraint, such as node.role==worker or node.labels.disk!=ssd.
    #[arg(long, value_name = "EXPRESSION", value_parser = skep_proto::constraint::Constraint::from_any_case)]
    pub constraint: Vec<skep_proto::constraint::Constraint>,
    /// Signal that stops a task [default: the image's, then SIGTERM].
    #[arg(long, value_name = "SIGNAL", value_parser = read::signal)]
    pub stop_signal: Option<i32>,
    /// Time to wait after the stop signal before SIGKILL.
    #[arg(long, value_name = "DURATION", value_parser = read::duration, default_value = "10s")]
    pub stop_grace_period: Duration,
    /// Image pull options.
    #[command(flatten)]
    pub origin: OriginArgs,
    /// Container options.
    #[command(flatten)]
    pub container: ContainerArgs,
    /// Health check options.
    #[command(flatten)]
    pub health: HealthArgs,
    /// Update and rollback options.
    #[command(flatten)]
    pub rollout: RolloutArgs,
    /// Reason to record in the rollout history.
    #[arg(long, value_name = "TEXT")]
    pub reason: Option<String>,
    /// Allocate a pseudo-TTY.
    #[arg(long, short)]
    pub tty: bool,
    /// Logging options.
    #[command(flatten)]
    pub log: LogDriverArgs,
    /// Wait options.
    #[command(flatten)]
    pub wait: WaitArgs,
    /// The service options, which are stored as labels.
    #[command(flatten)]
    pub options: OptionArgs,
}

impl CreateArgs {
    /// Returns the image.
    pub(crate) fn image(&self) -> &str {
        self.program.first().map_or("", String::as_str)
    }

    /// Returns the arguments that override the image's command; empty if there are none.
    pub(crate) fn args(&self) -> &[String] {
        self.program.get(1..).unwrap_or_default()
    }
}
