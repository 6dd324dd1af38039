//! Rolling update settings. Names follow Docker, and so do all defaults but the failure action.

use std::time::Duration;

/// How tasks are replaced when their spec changes.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct UpdateConfig {
    /// Number of tasks replaced at once; 0 means all. The default is 1.
    pub parallelism: u32,
    /// Delay between batches; the default is 0.
    pub delay: Duration,
    /// The action to take when too many new tasks fail.
    pub failure_action: FailureAction,
    /// A new task that exits within this time counts as failed; the default is 5 s.
    pub monitor: Duration,
    /// Tolerated failure ratio, in millionths of the tasks to replace; the default is 0.
    pub max_failure_millionths: u32,
    /// Whether the old task stops first or the new one starts first.
    pub order: UpdateOrder,
    /// A batch that is not running after this time counts as failed; the default is to wait forever.
    pub progress_deadline: Option<Duration>,
}

impl Default for UpdateConfig {
    fn default() -> Self {
        Self {
            parallelism: 1,
            delay: Duration::ZERO,
            failure_action: FailureAction::Auto,
            monitor: Duration::from_secs(5),
            max_failure_millionths: 0,
            order: UpdateOrder::StopFirst,
            progress_deadline: None,
        }
    }
}

/// The action to take when too many new tasks fail.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum FailureAction {
    /// Roll back, unless the new version may have converted its data, or this is a rollback: then pause. The default.
    Auto,
    /// Pause the update until the user decides.
    Pause,
    /// Continue the update.
    Continue,
    /// Roll back to the previous spec. Not valid for a rollback itself.
    Rollback,
}

impl FailureAction {
    /// Returns it as the action of a rollback, which can only pause or continue.
    #[must_use]
    pub fn for_rollback(self) -> Self {
        match self {
            Self::Continue => self,
            Self::Auto | Self::Pause | Self::Rollback => Self::Auto,
        }
    }
}

/// The order of operations when a task is replaced.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum UpdateOrder {
    /// Stop the old task, then start the new one; the default.
    StopFirst,
    /// Stop the old task once the new one is running.
    StartFirst,
}
