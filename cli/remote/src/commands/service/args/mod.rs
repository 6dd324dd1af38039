//! `skep service`.

mod container;
mod create;
pub(super) mod headings;
mod isolation;
mod placement;
mod rollout;
mod shared;
mod update;
mod update_container;
mod update_placement;

use clap::{Args, Subcommand};

use crate::args::objects::{InspectArgs, ListArgs, NamingArgs, RemoveArgs};
use crate::args::read;
use crate::commands::exec::args::ProcessArgs;
use crate::commands::logs::args::LogsArgs;
use crate::commands::watch::args::WaitArgs;

pub(crate) use container::{ContainerArgs, HealthArgs};
pub(crate) use create::CreateArgs;
pub(crate) use isolation::CgroupArgs;
pub(crate) use placement::ModeArg;
pub(crate) use rollout::{
    RollbackArgs, RolloutArgs, RolloutCommand, RolloutHistoryArgs, RolloutPauseArgs,
    RolloutResumeArgs,
};
pub(crate) use shared::{PartitionArg, SharedContainerArgs, SharedPlacementArgs, SharedTaskArgs};
pub(crate) use update::UpdateArgs;
pub(crate) use update_container::UpdateContainerArgs;
pub(crate) use update_placement::UpdatePlacementArgs;

/// Subcommands of `skep service`.
#[derive(Subcommand, Debug)]
pub(crate) enum ServiceCommand {
    /// Create a service and wait until it runs.
    Create(Box<CreateArgs>),
    /// List services.
    #[command(alias = "list")]
    Ls(ListArgs),
    /// List the tasks of services.
    Ps(PsArgs),
    /// Show the logs of services or tasks.
    ///
    /// Each node keeps the logs of removed tasks for 7 days, up to 512 MiB. It keeps 32 MiB above image-gc-threshold, and
    /// never more than half of its free space. --tail without --since leaves those logs out.
    Logs(LogsArgs),
    /// Run a command once, in a new container with the settings of a service.
    ///
    /// The container gets no traffic, and is removed afterwards. Unless detached, it ends with this client, which exits with
    /// the command's code, with 15 if its token is refused, or with 125 after another error.
    Run(RunArgs),
    /// Forward ports on 127.0.0.1 to a task, until interrupted.
    ///
    /// Each new connection goes to the task that runs then, and waits up to 30 s for one.
    PortForward(super::port_forward::PortForwardArgs),
    /// Show the CPU and memory use of tasks against their limits, on all nodes.
    Stats(super::stats::StatsArgs),
    /// Display detailed information on services.
    Inspect(InspectArgs),
    /// Update a service and wait for the rollout.
    Update(Box<UpdateArgs>),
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
pub(crate) struct PsArgs {
    /// IDs, ID prefixes or names.
    #[arg(required = true, value_name = "SERVICE")]
    pub services: Vec<String>,
    /// Output options.
    #[command(flatten)]
    pub list: ListArgs,
    #[command(flatten)]
    pub naming: NamingArgs,
}

/// Arguments of `skep service scale`.
#[derive(Args, Debug)]
pub(crate) struct ScaleArgs {
    /// SERVICE=REPLICAS
    #[arg(required = true, value_name = "SERVICE=REPLICAS", value_parser = read::scale)]
    pub services: Vec<(String, u32)>,
    /// Wait options.
    #[command(flatten)]
    pub wait: WaitArgs,
}

/// Arguments of `skep service rebalance`.
#[derive(Args, Debug)]
pub(crate) struct RebalanceArgs {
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

/// Arguments of `skep service run`.
#[derive(Args, Debug)]
pub(crate) struct RunArgs {
    #[command(flatten)]
    pub(crate) process: ProcessArgs,
    /// Run in the background, and print the name to use with service logs.
    #[arg(long, short, conflicts_with_all = ["interactive", "tty"])]
    pub(crate) detach: bool,
    /// Override the entrypoint of the service and its image.
    #[arg(long, value_name = "PROGRAM")]
    pub(crate) entrypoint: Option<String>,
    /// A service, or one of its slots or tasks.
    pub(crate) service: String,
    /// Command and arguments [default: the service's].
    #[arg(trailing_var_arg = true, allow_hyphen_values = true)]
    pub(crate) command: Vec<String>,
}
