//! The mode and placement flags of a service.

use clap::{Args, ValueEnum};
use skep_proto::constraint::Key;
use skep_proto::spec::Mode;

use super::shared::SharedPlacementArgs;
use crate::args::read;

/// The service mode.
#[derive(ValueEnum, Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum ModeArg {
    /// A fixed number of tasks.
    Replicated,
    /// One task on each node that meets the constraints.
    Global,
    /// Run tasks until the given number have succeeded.
    ReplicatedJob,
    /// Run a task on each node that meets the constraints until it has succeeded.
    GlobalJob,
}

/// The mode and placement options of a service.
#[derive(Args, Debug, Clone)]
pub(crate) struct PlacementArgs {
    /// Service mode [default: replicated; with --schedule, replicated-job].
    #[arg(long, value_enum)]
    pub mode: Option<ModeArg>,
    /// Number of tasks; for a job, the number that must succeed [default: 1].
    #[arg(long, value_name = "NUMBER")]
    pub replicas: Option<u32>,
    /// Number of tasks of a replicated job that run at once [default: all].
    #[arg(long, value_name = "NUMBER")]
    pub max_concurrent: Option<u32>,
    /// Spread tasks over a node attribute, such as spread=node.labels.zone; repeat it to nest.
    #[arg(long, value_name = "spread=KEY", value_parser = read::preference)]
    pub placement_pref: Vec<Key>,
    /// Reserve a generic resource, such as gpu=2.
    #[arg(long, value_name = "KIND=AMOUNT", value_parser = read::reserved)]
    pub generic_resource: Vec<(String, u64)>,
    /// The options that create and update share.
    #[command(flatten)]
    pub shared: SharedPlacementArgs,
}

impl PlacementArgs {
    /// Returns the requested service mode.
    ///
    /// # Errors
    /// Fails if an option conflicts with the mode.
    pub(crate) fn mode(&self, is_scheduled: bool) -> anyhow::Result<Mode> {
        let usual = if is_scheduled {
            ModeArg::ReplicatedJob
        } else {
            ModeArg::Replicated
        };
        let mode = self.mode.unwrap_or(usual);
        let global = matches!(mode, ModeArg::Global | ModeArg::GlobalJob);
        if global && self.replicas.is_some() {
            anyhow::bail!(
                "--replicas: a global service has one task on each node; use it with --mode replicated or \
                 replicated-job"
            );
        }
        if self.max_concurrent.is_some() && mode != ModeArg::ReplicatedJob {
            anyhow::bail!("--max-concurrent: requires --mode replicated-job");
        }
        let replicas = self.replicas.unwrap_or(1);
        Ok(match mode {
            ModeArg::Replicated => Mode::Replicated { replicas },
            ModeArg::Global => Mode::Global,
            ModeArg::GlobalJob => Mode::GlobalJob,
            ModeArg::ReplicatedJob => Mode::ReplicatedJob {
                total: replicas,
                // As in Docker, 0 or no value runs all tasks at once.
                max_concurrent: self
                    .max_concurrent
                    .filter(|max| *max > 0)
                    .unwrap_or(replicas.max(1)),
            },
        })
    }
}
