//! Update and rollback flags, `skep service rollback` and `skep rollout`.

use std::time::Duration;

use clap::{Args, Subcommand, ValueEnum};
use skep_proto::spec::{FailureAction, UpdateConfig, UpdateOrder};

use crate::args::read;
use crate::commands::watch::args::WaitArgs;

/// The update and rollback options of a service.
#[derive(Args, Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct RolloutArgs {
    /// Number of tasks updated at once; 0 is all [default: 1].
    #[arg(long, value_name = "NUMBER")]
    pub update_parallelism: Option<u32>,
    /// Delay between updates [default: 0s].
    #[arg(long, value_name = "DURATION", value_parser = read::duration)]
    pub update_delay: Option<Duration>,
    /// Action when the update fails [default: auto].
    #[arg(long, value_enum, value_name = "ACTION")]
    pub update_failure_action: Option<UpdateActionArg>,
    /// A new task that crashes within this time, or within the delay, has failed [default: 5s].
    #[arg(long, value_name = "DURATION", value_parser = read::duration)]
    pub update_monitor: Option<Duration>,
    /// Fraction of new tasks that may fail, from 0 to 1 [default: 0].
    #[arg(long, value_name = "RATIO", value_parser = read::share)]
    pub update_max_failure_ratio: Option<u32>,
    /// Update order [default: stop-first].
    #[arg(long, value_enum, value_name = "ORDER")]
    pub update_order: Option<OrderArg>,
    /// Fail a new task that is not running after this time; 0s is never [default: 0s].
    #[arg(long, value_name = "DURATION", value_parser = read::duration)]
    pub update_progress_deadline: Option<Duration>,
    /// Like --update-parallelism, for a rollback.
    #[arg(long, value_name = "NUMBER")]
    pub rollback_parallelism: Option<u32>,
    /// Like --update-delay, for a rollback.
    #[arg(long, value_name = "DURATION", value_parser = read::duration)]
    pub rollback_delay: Option<Duration>,
    /// Action when the rollback fails [default: pause].
    #[arg(long, value_enum, value_name = "ACTION")]
    pub rollback_failure_action: Option<RollbackActionArg>,
    /// Like --update-monitor, for a rollback.
    #[arg(long, value_name = "DURATION", value_parser = read::duration)]
    pub rollback_monitor: Option<Duration>,
    /// Like --update-max-failure-ratio, for a rollback.
    #[arg(long, value_name = "RATIO", value_parser = read::share)]
    pub rollback_max_failure_ratio: Option<u32>,
    /// Like --update-order, for a rollback.
    #[arg(long, value_enum, value_name = "ORDER")]
    pub rollback_order: Option<OrderArg>,
    /// Like --update-progress-deadline, for a rollback.
    #[arg(long, value_name = "DURATION", value_parser = read::duration)]
    pub rollback_progress_deadline: Option<Duration>,
}

impl RolloutArgs {
    /// Applies the given flags to the update and rollback configs.
    pub(crate) fn fill(&self, update: &mut UpdateConfig, rollback: &mut UpdateConfig) {
        set(&mut update.parallelism, self.update_parallelism);
        set(&mut update.delay, self.update_delay);
        let action = self.update_failure_action.map(UpdateActionArg::meant);
        set(&mut update.failure_action, action);
        set(&mut update.monitor, self.update_monitor);
        set(
            &mut update.max_failure_millionths,
            self.update_max_failure_ratio,
        );
        set(&mut update.order, self.update_order.map(OrderArg::meant));
        let deadline = self.update_progress_deadline.map(none_if_zero);
        set(&mut update.progress_deadline, deadline);
        set(&mut rollback.parallelism, self.rollback_parallelism);
        set(&mut rollback.delay, self.rollback_delay);
        let action = self.rollback_failure_action.map(RollbackActionArg::meant);
        set(&mut rollback.failure_action, action);
        set(&mut rollback.monitor, self.rollback_monitor);
        set(
            &mut rollback.max_failure_millionths,
            self.rollback_max_failure_ratio,
        );
        set(
            &mut rollback.order,
            self.rollback_order.map(OrderArg::meant),
        );
        let deadline = self.rollback_progress_deadline.map(none_if_zero);
        set(&mut rollback.progress_deadline, deadline);
    }
}

fn set<T>(field: &mut T, typed: Option<T>) {
    if let Some(value) = typed {
        *field = value;
    }
}

fn none_if_zero(deadline: Duration) -> Option<Duration> {
    Some(deadline).filter(|deadline| !deadline.is_zero())
}

/// The action when an update fails.
#[derive(ValueEnum, Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum UpdateActionArg {
    /// Roll back, but pause if a new image may have converted the data of the service.
    Auto,
    /// Stop replacing tasks until the rollout is resumed or undone.
    Pause,
    /// Keep replacing tasks.
    Continue,
    /// Roll back.
    Rollback,
}

impl UpdateActionArg {
    fn meant(self) -> FailureAction {
        match self {
            Self::Auto => FailureAction::Auto,
            Self::Pause => FailureAction::Pause,
            Self::Continue => FailureAction::Continue,
            Self::Rollback => FailureAction::Rollback,
        }
    }
}

/// The action when a rollback fails.
#[derive(ValueEnum, Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum RollbackActionArg {
    /// Stop replacing tasks until the rollout is resumed or undone.
    Pause,
    /// Keep replacing tasks.
    Continue,
}

impl RollbackActionArg {
    fn meant(self) -> FailureAction {
        match self {
            Self::Pause => FailureAction::Auto,
            Self::Continue => FailureAction::Continue,
        }
    }
}

/// The order of stop and start when a task is replaced.
#[derive(ValueEnum, Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum OrderArg {
    /// Stop the old task, then start the new one.
    StopFirst,
    /// Start the new task, then stop the old one.
    StartFirst,
}

impl OrderArg {
    fn meant(self) -> UpdateOrder {
        match self {
            Self::StopFirst => UpdateOrder::StopFirst,
            Self::StartFirst => UpdateOrder::StartFirst,
        }
    }
}

/// The exit codes of rollout commands, as shown by `--help`.
pub(crate) const EXIT_CODES: &str = "\
Exit codes:
   0  what was asked for runs or has succeeded, or a canary holds
   2  with --plan: something would change
  10  rolled back
  11  failed, or paused
  12  timed out (--timeout)
  13  tasks cannot be scheduled
  14  superseded by a later revision
  15  refused
  16  no quorum, or no connection
 125  invalid command line";

/// Arguments of `skep service rollback` and `skep rollout undo`.
#[derive(Args, Debug)]
#[command(after_help = EXIT_CODES)]
pub(crate) struct RollbackArgs {
    /// Service ID, ID prefix or name.
    pub service: String,
    /// Revision to roll back to [default: the last one that ran].
    #[arg(long, value_name = "REVISION")]
    pub to: Option<u64>,
    /// Reason to record in the rollout history.
    #[arg(long, value_name = "TEXT")]
    pub reason: Option<String>,
    /// Show what would change, without changing it.
    #[arg(long)]
    pub plan: bool,
    /// Wait options.
    #[command(flatten)]
    pub wait: WaitArgs,
}

/// Subcommands of `skep rollout`.
#[derive(Subcommand, Debug)]
pub(crate) enum RolloutCommand {
    /// Wait for the current rollout and report its result.
    Status(RolloutWaitArgs),
    /// Pause an update.
    Pause(RolloutPauseArgs),
    /// Resume a paused update.
    Resume(RolloutResumeArgs),
    /// Continue a canary update with the remaining tasks.
    Promote(RolloutResumeArgs),
    /// Roll a canary back; exits with 10 once the previous version runs.
    Abort(RolloutResumeArgs),
    /// Alias for service rollback.
    #[command(hide = true)]
    Undo(RollbackArgs),
    /// Show the revision history.
    History(RolloutHistoryArgs),
}

/// Arguments of `skep rollout status`.
#[derive(Args, Debug)]
#[command(after_help = EXIT_CODES)]
pub(crate) struct RolloutWaitArgs {
    /// Service ID, ID prefix or name.
    pub service: String,
    /// Report the result of this revision; exits with 14 if a later one superseded it [default: the newest].
    #[arg(long, value_name = "REVISION", value_parser = clap::value_parser!(u64).range(1..))]
    pub revision: Option<u64>,
    /// Wait options.
    #[command(flatten)]
    pub wait: WaitArgs,
}

/// Arguments of `skep rollout pause`.
#[derive(Args, Debug)]
#[command(after_help = EXIT_CODES)]
pub(crate) struct RolloutPauseArgs {
    /// Service ID, ID prefix or name.
    pub service: String,
    /// Reason to show while it is paused.
    #[arg(long, value_name = "TEXT")]
    pub reason: Option<String>,
}

/// Arguments of `skep rollout resume`, `promote` and `abort`.
#[derive(Args, Debug)]
#[command(after_help = EXIT_CODES)]
pub(crate) struct RolloutResumeArgs {
    /// Service ID, ID prefix or name.
    pub service: String,
    /// Reason to record in the rollout history.
    #[arg(long, value_name = "TEXT")]
    pub reason: Option<String>,
    /// Wait options.
    #[command(flatten)]
    pub wait: WaitArgs,
}

/// Arguments of `skep rollout history`.
#[derive(Args, Debug)]
pub(crate) struct RolloutHistoryArgs {
    /// Service ID, ID prefix or name.
    pub service: String,
    /// Show what this revision changed.
    #[arg(long, value_name = "REVISION", conflicts_with = "quiet")]
    pub revision: Option<u64>,
    /// Output options.
    #[command(flatten)]
    pub list: crate::args::objects::ListArgs,
}
