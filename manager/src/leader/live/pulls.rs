//! The progress of the pulls that the planner waits for.

use std::collections::BTreeSet;

use skep_proto::time::ClusterTime;

use super::LiveState;
use crate::plan::{Pull, PullProgress, Pulls};

impl LiveState {
    /// Returns the progress of the pulls, for a pass.
    pub(crate) fn pulls(&self) -> Pulls {
        Pulls::new(self.pulls.borrow().clone())
    }

    /// Starts the pulls that a pass needs, and ends all others.
    pub(crate) fn need_pulls(&self, needed: &BTreeSet<Pull>, now: ClusterTime) {
        self.pulls.send_if_modified(|pulls| {
            let is_changed = !pulls.keys().eq(needed);
            pulls.retain(|pull, _| needed.contains(pull));
            for pull in needed {
                pulls
                    .entry(*pull)
                    .or_insert(PullProgress::Running(now, None));
            }
            is_changed
        });
    }

    /// Watches which pulls are needed.
    pub(crate) fn watch_pulls(
        &self,
    ) -> tokio::sync::watch::Receiver<std::collections::BTreeMap<Pull, PullProgress>> {
        self.pulls.subscribe()
    }

    /// Records what an attempt has achieved. `progress` gets the time at which a running pull began.
    pub(crate) fn note_pull(
        &self,
        pull: Pull,
        progress: impl FnOnce(ClusterTime) -> PullProgress,
        now: ClusterTime,
    ) {
        self.pulls.send_if_modified(|pulls| {
            if let Some(known) = pulls.get_mut(&pull) {
                *known = progress(if let PullProgress::Running(since, _) = known {
                    *since
                } else {
                    now
                });
            }
            false
        });
        self.wake();
    }
}
