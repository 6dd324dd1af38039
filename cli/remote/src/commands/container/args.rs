//! `skep container`.

use clap::{Args, Subcommand};

use crate::args::objects::{InspectArgs, ListArgs};
use crate::args::{Format, read};
use crate::commands::exec::args::ExecArgs;
use crate::commands::logs::args::LogsArgs;
use crate::commands::standalone::args::{PruneArgs, StandaloneCommand};

/// Subcommands of `skep container`.
#[derive(Subcommand, Debug)]
pub(crate) enum ContainerCommand {
    /// The commands that only standalone containers have.
    #[command(flatten)]
    Standalone(StandaloneCommand),
    /// Remove the standalone containers that do not run.
    Prune(PruneArgs),
    /// List the containers on this node.
    #[command(visible_alias = "ps", alias = "list")]
    Ls(ContainerLsArgs),
    /// Display detailed information on containers.
    Inspect(InspectArgs),
    /// Show the logs of containers or services.
    Logs(LogsArgs),
    /// Run a command in a container, or in a task of a service.
    Exec(ExecArgs),
    /// Stream the resource usage of containers.
    Stats(StatsArgs),
    /// Show the processes of a container.
    Top(TopArgs),
    /// Send a signal to the main process of containers.
    Kill(KillArgs),
    /// Pause all processes in containers.
    Pause(PauseArgs),
    /// Unpause all processes in containers.
    Unpause(PauseArgs),
}

/// Arguments of `skep container top`.
#[derive(Args, Debug)]
pub(crate) struct TopArgs {
    /// ID, ID prefix or name.
    pub(crate) container: String,
}

/// Arguments of `skep container kill`.
#[derive(Args, Debug)]
pub(crate) struct KillArgs {
    /// Signal to send.
    #[arg(long, short, default_value = "SIGKILL", value_parser = read::signal)]
    pub(crate) signal: i32,
    /// IDs, ID prefixes or names.
    #[arg(required = true)]
    pub(crate) containers: Vec<String>,
}

/// Arguments of `skep container pause` and `skep container unpause`.
#[derive(Args, Debug)]
pub(crate) struct PauseArgs {
    /// IDs, ID prefixes or names.
    #[arg(required = true)]
    pub(crate) containers: Vec<String>,
}

/// Arguments of `skep container ls`.
#[derive(Args, Debug)]
pub(crate) struct ContainerLsArgs {
    /// Also show containers that are not running.
    #[arg(long, short)]
    pub all: bool,
    /// Show only this many of the newest containers, whether they run or not.
    #[arg(long, short = 'n', value_name = "NUMBER")]
    pub last: Option<usize>,
    /// Show only the newest container.
    #[arg(long, short, conflicts_with = "last")]
    pub latest: bool,
    /// Output options.
    #[command(flatten)]
    pub list: ListArgs,
    /// Show the size of each container's own files and log.
    #[arg(long, short)]
    pub size: bool,
}

/// Arguments of `skep container stats`.
#[derive(Args, Debug)]
pub(crate) struct StatsArgs {
    /// IDs, ID prefixes or names [default: all running containers].
    pub containers: Vec<String>,
    /// Print one sample and exit.
    #[arg(long)]
    pub no_stream: bool,
    /// `table`, `json`, a template such as `{{.Name}}: {{.CPUPerc}}`, or `table {{.ID}}\t{{.MemUsage}}`.
    #[arg(long, value_name = "FORMAT", default_value = "table")]
    pub format: Format,
    /// Do not truncate IDs.
    #[arg(long)]
    pub no_trunc: bool,
    /// Also show containers that are not running.
    #[arg(long, short)]
    pub all: bool,
}
