//! `skep container`.

use anyhow::bail;
use clap::{Args, Subcommand};
use skep_proto::spec::LogDriver;

use crate::args::objects::{InspectArgs, ListArgs};
use crate::args::{Format, read};
use crate::commands::{exec, logs};
#[doc(hidden)]
pub use crate::compat::in_commands_container_args::*;

/// Subcommands of `skep container`.
#[derive(Subcommand, Debug)]
pub enum ContainerCommand {
    /// List the containers on this node.
    #[command(visible_alias = "ps", alias = "list")]
    Ls(ContainerLsArgs),
    /// Display detailed information on containers.
    Inspect(InspectArgs),
    /// Show the logs of containers.
    Logs(logs::args::LogsArgs),
    /// Run a command in a container.
    Exec(exec::args::ExecArgs),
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
    /// Log driver: json-file, local, syslog, journald, gelf, fluentd or none [default: json-file with three files of 10 MiB].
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
