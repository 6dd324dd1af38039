//! Node deadlines under partial failures: a hung disk, and a leader that nodes cannot connect to.

use std::time::{Duration, Instant};

use skep_proto::ids::NodeId;

use super::{LiveState, Session};

/// How long a node with a disk fault stays up. It can neither stop a task nor report one that has exited, so only
/// failover repairs its services.
pub const DISK_FAULT_GRACE: Duration = Duration::from_secs(30);

impl LiveState {
    /// Records whether a heartbeat reports a disk fault.
    pub fn disk(&self, session: &Session, has_fault: bool, now: Instant) {
        self.in_session(session, |entry| {
            let before = entry.disk_deadline;
            entry.disk_deadline = has_fault.then(|| before.unwrap_or(now + DISK_FAULT_GRACE));
            entry.disk_deadline != before
        });
    }

    /// Whether the node's last heartbeat reported a disk fault.
    pub fn has_disk_fault(&self, node: NodeId) -> bool {
        let inner = self.inner();
        let entry = inner.nodes.get(&node);
        entry.is_some_and(|entry| entry.disk_deadline.is_some())
    }

    /// Whether the node counts as silent at `at`, unless it is heard from before.
    pub fn is_due(&self, node: NodeId, at: Instant) -> bool {
        let inner = self.inner();
        inner.nodes.get(&node).is_none_or(|it| it.deadline <= at)
    }

    /// Extends every deadline that has not passed at `now` to at least `until`.
    pub fn postpone(&self, now: Instant, until: Instant) {
        let mut inner = self.inner();
        for entry in inner.nodes.values_mut().filter(|it| it.deadline > now) {
            entry.deadline = entry.deadline.max(until);
        }
    }
}
