//! The arguments of `logs` commands, and the logging options of containers.

use anyhow::bail;
use clap::Args;
use skep_proto::spec::LogDriver;

use crate::args::read;

/// Arguments of `logs` commands.
#[derive(Args, Debug)]
pub(crate) struct LogsArgs {
    /// IDs, ID prefixes or names.
    #[arg(required = true, value_name = "OBJECT")]
    pub objects: Vec<String>,
    /// Follow log output.
    #[arg(long, short)]
    pub follow: bool,
    /// Number of lines to show from the end, or all.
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

/// The logging options of a container.
#[derive(Args, Debug, Default)]
pub(crate) struct LogDriverArgs {
    /// Log driver: json-file, local, syslog, journald, gelf, fluentd or none [default: json-file with three files of 10 MiB].
    #[arg(long, value_name = "DRIVER")]
    pub log_driver: Option<String>,
    /// Log driver option, such as max-size=10m; for all, see: skep service logs --help
    #[arg(long, value_name = "NAME=VALUE")]
    pub log_opt: Vec<String>,
}

impl LogDriverArgs {
    /// Returns the log driver that the flags select, or `had` if there are none. Options without `--log-driver` apply
    /// to the driver of `had`.
    ///
    /// # Errors
    /// Fails if an option is not `NAME=VALUE`.
    pub(crate) fn driver(&self, had: Option<LogDriver>) -> anyhow::Result<Option<LogDriver>> {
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
