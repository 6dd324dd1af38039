//! `skep task`.

use clap::{Args, Subcommand};

use crate::args::objects::{InspectArgs, ListArgs};
use crate::commands::exec::args::ExecArgs;
use crate::commands::logs::args::LogsArgs;

/// All subcommands of `skep task`.
#[derive(Subcommand, Debug)]
pub(crate) enum TaskSubcommand {
    #[command(flatten)]
    Released(TaskCommand),
    /// Run another image in the process and network namespaces of a task.
    ///
    /// The task's files are in $TASK_ROOT. The container is removed when its command or this client ends.
    /// Tools such as jcmd need the task's user, and a link from /tmp to their socket in $TASK_ROOT/tmp.
    Debug(super::debug::DebugArgs),
    /// Copy files between a task on any node and this machine.
    ///
    /// CONTAINER is a service, a slot such as web.1, or a task. A task that has ended can be read for as long as
    /// service ps lists it.
    Cp(crate::commands::standalone::args::CpArgs),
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
    /// Run a command in a task's container, on any node. The name of a service selects its first running task.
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

/// The flag that the `ps` commands of services, nodes and stacks share.
#[derive(Args, Debug, Default)]
pub(crate) struct NamingArgs {
    /// Show the IDs of services and nodes instead of their names.
    #[arg(long)]
    pub(crate) no_resolve: bool,
}
