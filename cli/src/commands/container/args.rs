//! `logs`, `exec` and `skep container`.

use anyhow::bail;
use clap::{Args, Subcommand};
use skep_proto::spec::LogDriver;

use crate::args::objects::{InspectArgs, ListArgs};
use crate::args::{Format, read};

/// Arguments of `logs` commands.
#[derive(Args, Debug)]
pub struct LogsArgs {
    /// IDs, ID prefixes or names.
    #[arg(required = true, value_name = "OBJECT")]
    pub objects: Vec<String>,
    /// Follow log output.
    #[arg(long, short)]
    pub follow: bool,
    /// Number of lines to show from the end of each log, or all.
    #[arg(long, short = 'n', default_value = "all", value_name = "LINES", value_parser = read::tail)]
    pub tail: read::Tail,
    /// Show logs since a timestamp (2026-03-01T12:00:00Z; local time without a zone), Unix time, or a relative time
    /// (42m).
    #[arg(long, value_name = "TIME", value_parser = read::moment)]
    pub since: Option<u64>,
    /// Show logs until this time.
    #[arg(long, value_name = "TIME", value_parser = read::moment)]
    pub until: Option<u64>,
    /// Show timestamps.
    #[arg(long, short)]
    pub timestamps: bool,
    /// Show the node, service and task of each line.
    #[arg(long)]
    pub details: bool,
    /// Do not show task IDs.
    #[arg(long)]
    pub no_task_ids: bool,
    /// Show IDs instead of names.
    #[arg(long)]
    pub no_resolve: bool,
    /// Do not truncate IDs.
    #[arg(long)]
    pub no_trunc: bool,
    /// Show no prefix.
    #[arg(long)]
    pub raw: bool,
}

/// Arguments of `exec` commands.
#[derive(Args, Debug)]
pub struct ExecArgs {
    /// Keep standard input open.
    #[arg(long, short)]
    pub interactive: bool,
    /// Allocate a pseudo-TTY.
    #[arg(long, short)]
    pub tty: bool,
    /// Run the command in the background.
    #[arg(long, short, conflicts_with_all = ["interactive", "tty"])]
    pub detach: bool,
    /// Set an environment variable; NAME alone takes the value from your environment.
    #[arg(long, short, value_name = "NAME=VALUE")]
    pub env: Vec<String>,
    /// Working directory [default: the container's].
    #[arg(long, short, value_name = "DIR")]
    pub workdir: Option<String>,
    /// User: NAME|UID[:NAME|GID] [default: the container's].
    #[arg(long, short, value_name = "USER")]
    pub user: Option<String>,
    /// Grant all capabilities.
    #[arg(long)]
    pub privileged: bool,
    /// Key sequence for detaching from a TTY.
    #[arg(long, default_value = "ctrl-p,ctrl-q", value_name = "KEYS", value_parser = read::keys)]
    pub detach_keys: read::Keys,
    /// ID, ID prefix or name.
    pub object: String,
    /// Command and arguments.
    #[arg(
        required = true,
        trailing_var_arg = true,
        allow_hyphen_values = true,
        value_name = "COMMAND"
    )]
    pub command: Vec<String>,
}

/// Subcommands of `skep container`.
#[derive(Subcommand, Debug)]
pub enum ContainerCommand {
    /// List the containers on this node.
    #[command(visible_alias = "ps", alias = "list")]
    Ls(ContainerLsArgs),
    /// Display detailed information on containers.
    Inspect(InspectArgs),
    /// Show the logs of containers.
    Logs(LogsArgs),
    /// Run a command in a container.
    Exec(ExecArgs),
    /// Stream the resource usage of containers.
    Stats(StatsArgs),
    /// Show the processes of a container.
    Top {
        /// ID, ID prefix or name.
        container: String,
    },
    /// Send a signal to the main process of containers.
    Kill {
        /// Signal to send.
        #[arg(long, short, default_value = "SIGKILL", value_parser = read::signal)]
        signal: i32,
        /// IDs, ID prefixes or names.
        #[arg(required = true)]
        containers: Vec<String>,
    },
    /// Pause all processes in containers.
    Pause {
        /// IDs, ID prefixes or names.
        #[arg(required = true)]
        containers: Vec<String>,
    },
    /// Unpause all processes in containers.
    Unpause {
        /// IDs, ID prefixes or names.
        #[arg(required = true)]
        containers: Vec<String>,
    },
}

/// Arguments of `skep container ls`.
#[derive(Args, Debug)]
pub struct ContainerLsArgs {
    /// Also show containers that are not running.
    #[arg(long, short)]
    pub all: bool,
    /// Output options.
    #[command(flatten)]
    pub list: ListArgs,
}

/// Arguments of `skep container stats`.
#[derive(Args, Debug)]
pub struct StatsArgs {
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
}

/// The logging options of a service.
#[derive(Args, Debug, Default)]
pub struct LogDriverArgs {
    /// Log driver: json-file, local or none [default: json-file with three files of 10 MiB].
    #[arg(long, value_name = "DRIVER")]
    pub log_driver: Option<String>,
    /// Log driver option: max-size=SIZE or max-file=NUMBER.
    #[arg(long, value_name = "NAME=VALUE")]
    pub log_opt: Vec<String>,
}

impl LogDriverArgs {
    /// Returns the log driver that the flags select, or `had` if there are none. Options without `--log-driver` apply
    /// to the driver of `had`.
    ///
    /// # Errors
    /// Fails if an option is not `NAME=VALUE`.
    pub fn driver(&self, had: Option<LogDriver>) -> anyhow::Result<Option<LogDriver>> {
        if self.log_driver.is_none() && self.log_opt.is_empty() {
            return Ok(had);
        }
        let had = had.map_or_else(|| "json-file".into(), |had| had.name);
        let name = self.log_driver.clone().unwrap_or(had);
        if name.is_empty() && self.log_opt.is_empty() {
            return Ok(None);
        }
        let mut driver = LogDriver {
            name,
            options: std::collections::BTreeMap::new(),
        };
        for option in &self.log_opt {
            let Some((name, value)) = option.split_once('=') else {
                bail!("--log-opt: \"{option}\" is not NAME=VALUE, such as max-size=10m");
            };
            driver.options.insert(name.to_owned(), value.to_owned());
        }
        Ok(Some(driver))
    }
}
