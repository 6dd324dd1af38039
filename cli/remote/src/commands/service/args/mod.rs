//! `skep service`.

mod container;
mod create;
mod headings;
mod isolation;
mod labels;
mod placement;
mod rollout;
mod shared;
mod update;
mod update_container;
mod update_placement;

use clap::{Args, Subcommand};

use crate::args::objects::{InspectArgs, ListArgs, RemoveArgs};
use crate::args::read;
use crate::commands::logs::args::LogsArgs;
use crate::commands::task::args::NamingArgs;
use crate::commands::watch;

pub use crate::compat::grammar::ServiceCommand;
#[doc(hidden)]
pub use crate::compat::in_commands_service_args::*;
pub use container::{ContainerArgs, HealthArgs};
pub use create::CreateArgs;
pub use isolation::{CgroupArgs, NamespaceArgs};
pub(crate) use labels::{CreateOptions, UpdateOptions};
pub use placement::{ModeArg, PlacementArgs};
pub use rollout::{
    EXIT_CODES, RollbackArgs, RolloutArgs, RolloutCommand, RolloutHistoryArgs, RolloutPauseArgs,
    RolloutResumeArgs, RolloutWaitArgs,
};
pub use shared::{
    AutoscaleArg, ConditionArg, EndpointArg, PartitionArg, SharedContainerArgs,
    SharedPlacementArgs, SharedTaskArgs,
};
pub use update::UpdateArgs;
pub use update_container::UpdateContainerArgs;
pub use update_placement::UpdatePlacementArgs;

/// Subcommands of `skep service`.
#[derive(Subcommand, Debug)]
pub(crate) enum ServiceSubcommand {
    /// Create a service and wait until it runs.
    Create(Box<CreateOptions>),
    /// List services.
    #[command(alias = "list")]
    Ls(ListArgs),
    /// List the tasks of services.
    Ps {
        #[command(flatten)]
        args: PsArgs,
        #[command(flatten)]
        naming: NamingArgs,
    },
    /// Show the logs of services or tasks.
    ///
    /// Each node keeps the logs of removed tasks for 7 days, up to 512 MiB. It keeps 32 MiB above image-gc-threshold, and
    /// never more than half of its free space. --tail without --since leaves those logs out.
    Logs(LogsArgs),
    /// Run a command once, in a new container with the settings of a service.
    ///
    /// The container gets no traffic, and is removed afterwards. Unless detached, it ends with this client, which exits with
    /// the command's code, with 15 if its token is refused, or with 125 after another error.
    Run(super::run_once::RunArgs),
    /// Forward ports on 127.0.0.1 to a task, until interrupted.
    ///
    /// Each new connection goes to the task that runs then, and waits up to 30 s for one.
    PortForward(super::port_forward::PortForwardArgs),
    /// Show the CPU and memory use of tasks against their limits, on all nodes.
    Stats(super::stats::StatsArgs),
    /// Display detailed information on services.
    Inspect(InspectArgs),
    /// Update a service and wait for the rollout.
    Update(Box<UpdateOptions>),
    /// Roll a service back and wait for the rollout.
    Rollback(RollbackArgs),
    /// Scale services and wait until they run.
    Scale(ScaleArgs),
    /// Move tasks so that they are spread evenly, and wait until they have moved.
    Rebalance(RebalanceArgs),
    /// Remove services and their tasks.
    #[command(alias = "remove")]
    Rm(RemoveArgs),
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
    pub wait: watch::args::WaitArgs,
}

/// Arguments of `skep service rebalance`.
#[derive(Args, Debug)]
pub struct RebalanceArgs {
    /// IDs, ID prefixes or names.
    #[arg(
        value_name = "SERVICE",
        required_unless_present = "all",
        conflicts_with = "all"
    )]
    pub services: Vec<String>,
    /// Rebalance all services, and even out the total number of tasks on each node.
    #[arg(long, short)]
    pub all: bool,
    /// Show the moves without making them; exit with 2 if there are any.
    #[arg(long)]
    pub plan: bool,
    /// Return without waiting for the moves.
    #[arg(long, short, conflicts_with = "plan")]
    pub detach: bool,
}
