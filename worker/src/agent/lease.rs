//! The leases of fenced tasks, which a session renews and the tasks' drivers wait for.

use std::collections::BTreeMap;
use std::time::Duration;

use skep_proto::ids::TaskId;
use tokio::sync::{Notify, watch};

use crate::node::clock::since_boot;

/// A task starts only with a lease that outlasts a slow renewal.
const MIN_REMAINING: Duration = Duration::from_secs(8);

/// The leases of the last renewal.
#[derive(Default)]
pub(crate) struct Leases {
    /// The end of each, as time since boot.
    granted: watch::Sender<BTreeMap<TaskId, Duration>>,
    requested: Notify,
}

impl Leases {
    /// Replaces the leases by those of a renewal.
    pub(super) fn grant(&self, leases: BTreeMap<TaskId, Duration>) {
        self.granted.send_replace(leases);
    }

    /// Returns the end of the lease that the managers have last granted to a task.
    pub(super) fn end_of(&self, task: TaskId) -> Option<Duration> {
        self.granted.borrow().get(&task).copied()
    }

    /// Waits until a task asks for a lease.
    pub(super) async fn requested(&self) {
        self.requested.notified().await;
    }

    /// Waits until a task has a lease, and returns its end.
    pub(crate) async fn acquire(&self, task: TaskId) -> Duration {
        let mut granted = self.granted.subscribe();
        self.requested.notify_one();
        loop {
            let until = granted.borrow_and_update().get(&task).copied();
            if let Some(until) = until.filter(|it| it.saturating_sub(since_boot()) >= MIN_REMAINING)
            {
                return until;
            }
            // `self` holds the sender, so this cannot fail.
            let _ = granted.changed().await;
        }
    }
}
