//! `skep task`.

use clap::{Args, Subcommand};

use crate::args::objects::{InspectArgs, ListArgs};
use crate::commands::exec::args::{ExecArgs, ProcessArgs};
use crate::commands::logs::args::LogsArgs;

/// Subcommands of `skep task`.
#[derive(Subcommand, Debug)]
pub(crate) enum TaskCommand {
    /// List all tasks in the cluster.
    Ls(ListArgs),
    /// Display detailed information on tasks.
    Inspect(InspectArgs),
    /// Alias for service logs.
    #[command(hide = true)]
    Logs(LogsArgs),
    /// Run a command in a task's container, on any node. The name of a service selects its first running task.
    Exec(ExecArgs),
    /// Explain why a task is not running, and the smallest change that would schedule it.
    Why(WhyArgs),
    /// Run another image in the process and network namespaces of a task.
    ///
    /// The task's files are in $TASK_ROOT. The container is removed when its command or this client ends.
    /// Tools such as jcmd need the task's user, and a link from /tmp to their socket in $TASK_ROOT/tmp.
    Debug(DebugArgs),
    /// Copy files between a task on any node and this machine.
    ///
    /// CONTAINER is a service, a slot such as web.1, or a task. A task that has ended can be read for as long as
    /// service ps lists it.
    Cp(crate::commands::standalone::args::CpArgs),
}

/// Arguments of `skep task why`.
#[derive(Args, Debug)]
pub(crate) struct WhyArgs {
    /// Task ID, ID prefix or name, such as web.1.
    pub task: String,
    /// Output format.
    #[arg(long, value_enum, default_value = "table")]
    pub format: crate::args::Format,
}

/// Arguments of `skep task debug`.
#[derive(Args, Debug)]
pub(crate) struct DebugArgs {
    /// The image with the tools.
    #[arg(long, default_value = "busybox")]
    pub(crate) image: String,
    /// Send your login for the image's registry to the node.
    #[arg(long)]
    pub(crate) with_registry_auth: bool,
    #[command(flatten)]
    pub(crate) process: ProcessArgs,
    /// A service, a slot such as web.1, or a task.
    pub(crate) task: String,
    /// Command and arguments [default: the image's, run interactively].
    #[arg(trailing_var_arg = true, allow_hyphen_values = true)]
    pub(crate) command: Vec<String>,
}
