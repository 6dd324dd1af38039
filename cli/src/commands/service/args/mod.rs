//! `skep service` and `skep task`.

mod container;
mod create;
mod headings;
mod placement;
mod rollout;
mod update;
mod update_container;
mod update_placement;

use std::time::Duration;

use clap::{Args, Subcommand, ValueEnum};

use crate::args::objects::{InspectArgs, ListArgs, RemoveArgs};
use crate::args::read;
use crate::commands::container::args::{ExecArgs, LogsArgs};

#[doc(hidden)]
pub use crate::compat::in_commands_service_args::*;
pub use container::{ContainerArgs, HealthArgs};
pub use create::{ConditionArg, CreateArgs};
pub use placement::{EndpointArg, ModeArg, PlacementArgs};
pub use rollout::{
    EXIT_CODES, RollbackArgs, RolloutArgs, RolloutCommand, RolloutHistoryArgs, RolloutPauseArgs,
    RolloutResumeArgs, RolloutWaitArgs,
};
pub use update::UpdateArgs;
pub use update_container::UpdateContainerArgs;
pub use update_placement::UpdatePlacementArgs;

/// Subcommands of `skep service`.
#[derive(Subcommand, Debug)]
pub enum ServiceCommand {
    /// Create a service and wait until it runs.
    Create(Box<CreateArgs>),
    /// List services.
    #[command(alias = "list")]
    Ls(ListArgs),
    /// List the tasks of services.
    Ps(PsArgs),
    /// Show the logs of services or tasks.
    Logs(LogsArgs),
    /// Display detailed information on services.
    Inspect(InspectArgs),
    /// Update a service and wait for the rollout.
    Update(Box<UpdateArgs>),
    /// Roll a service back and wait for the rollout.
    Rollback(RollbackArgs),
    /// Scale services and wait until they run.
    Scale(ScaleArgs),
    /// Remove services and their tasks.
    #[command(alias = "remove")]
    Rm(RemoveArgs),
}

/// Subcommands of `skep task`.
#[derive(Subcommand, Debug)]
pub enum TaskCommand {
    /// List all tasks in the cluster.
    Ls(ListArgs),
    /// Display detailed information on tasks.
    Inspect(InspectArgs),
    /// Show the logs of tasks.
    Logs(LogsArgs),
    /// Run a command in a task's container, on any node.
    Exec(ExecArgs),
    /// Explain why a task is not running, and the smallest change that would schedule it.
    Why(WhyArgs),
}

/// Arguments of `skep task why`.
#[derive(Args, Debug)]
pub struct WhyArgs {
    /// Task ID, ID prefix or name, such as web.1.
    pub task: String,
    /// Output format.
    #[arg(long, value_enum, default_value = "table")]
    pub format: crate::args::Format,
}

/// Options for waiting until a service converges.
#[derive(Args, Debug, Clone, Copy, Default)]
pub struct WaitArgs {
    /// Do not wait until the service runs.
    #[arg(long, short)]
    pub detach: bool,
    /// Suppress progress output.
    #[arg(long, short)]
    pub quiet: bool,
    /// Stop waiting after this time and exit with 12; the rollout continues [default: no timeout].
    #[arg(long, value_name = "DURATION", value_parser = read::duration)]
    pub timeout: Option<Duration>,
    /// Progress format [default: tty on a terminal, otherwise lines].
    #[arg(long, value_enum, value_name = "FORM")]
    pub output: Option<OutputArg>,
}

/// The progress format.
#[derive(ValueEnum, Clone, Copy, Debug, PartialEq, Eq)]
pub enum OutputArg {
    /// Progress bars.
    Tty,
    /// One line per event.
    Lines,
    /// One JSON object per event, on standard output.
    Json,
}

/// Arguments of `skep service ps`.
#[derive(Args, Debug)]
pub struct PsArgs {
    /// IDs, ID prefixes or names.
    #[arg(required = true, value_name = "SERVICE")]
    pub services: Vec<String>,
    /// Output options.
    #[command(flatten)]
    pub list: ListArgs,
}

/// Arguments of `skep service scale`.
#[derive(Args, Debug)]
pub struct ScaleArgs {
    /// SERVICE=REPLICAS
    #[arg(required = true, value_name = "SERVICE=REPLICAS", value_parser = read::scale)]
    pub services: Vec<(String, u32)>,
    /// Wait options.
    #[command(flatten)]
    pub wait: WaitArgs,
}
