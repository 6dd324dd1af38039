//! The arguments of `skep job`.

use clap::builder::NonEmptyStringValueParser;
use clap::{Args, Subcommand};

use crate::args::objects::ListArgs;

/// Subcommands of `skep job`.
#[derive(Subcommand, Debug)]
pub(crate) enum JobCommand {
    /// List scheduled jobs.
    #[command(visible_alias = "list")]
    Ls(ListArgs),
    /// Run a job now, show its output and exit with its outcome.
    Run {
        /// Name or ID of the job.
        job: String,
        /// Print the number of the run instead of waiting for it.
        #[arg(long, short)]
        detach: bool,
    },
    /// List the recent runs of a job.
    History {
        /// Name or ID of the job.
        #[arg(value_parser = NonEmptyStringValueParser::new())]
        job: String,
        #[command(flatten)]
        list: ListArgs,
    },
    /// Start no more scheduled runs; active ones continue.
    Suspend(JobsArgs),
    /// Follow the schedule again, from its next time.
    Resume(JobsArgs),
}

#[derive(Args, Debug)]
pub(crate) struct JobsArgs {
    /// Names or IDs of jobs.
    #[arg(required = true, value_name = "JOB")]
    pub(crate) jobs: Vec<String>,
}
