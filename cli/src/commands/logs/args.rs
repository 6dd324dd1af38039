//! The arguments of `logs` commands.

use clap::Args;

use crate::args::read;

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
