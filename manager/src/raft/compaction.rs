//! Log compaction. The whole log is in memory, so this takes a snapshot when one is due and purges the entries that it
//! covers, except for the newest, which lagging followers may need.

use openraft::Raft;
use openraft::async_runtime::WatchReceiver;
use openraft::errors::Fatal;
use tokio::sync::watch;

use super::log::{LogStore, NoSpace, Retention};
use super::machine::{Machine, Published, Replicated};
use super::sending::{SnapshotSchedule, SnapshotTransfers};
use super::types::{LogId, Types};

/// The progress of log compaction.
pub(crate) struct Compactor<S> {
    /// The state, whose settings override `interval` and `kept`.
    published: watch::Receiver<Published<S>>,
    interval: u64,
    due: SnapshotSchedule,
    sending: SnapshotTransfers,
    kept: Retention,
    /// The last index of the snapshot for which the log was last purged.
    cut: u64,
}

impl<S: Replicated> Compactor<S> {
    pub(crate) fn new(
        interval: u64,
        kept: Retention,
        sending: SnapshotTransfers,
        published: watch::Receiver<Published<S>>,
    ) -> Self {
        Self {
            published,
            interval,
            due: SnapshotSchedule::new(interval),
            sending,
            kept,
            cut: 0,
        }
    }

    /// Purges the log and takes a snapshot, if either is due.
    pub(crate) async fn look(
        &mut self,
        raft: &Raft<Types, Machine<S>>,
        log: &LogStore,
    ) -> Result<(), Fatal<Types>> {
        let (applied, covered) = {
            let metrics = raft.metrics();
            let metrics = metrics.borrow_watched();
            let index = |id: Option<&LogId>| id.map_or(0, LogId::index);
            (
                index(metrics.last_applied.as_ref()),
                index(metrics.snapshot.as_ref()),
            )
        };
        let mut kept = self.kept;
        {
            let state = &self.published.borrow().state;
            self.due.each = state.snapshot_interval().unwrap_or(self.interval);
            kept.entries = state.kept_entries().unwrap_or(kept.entries);
        }
        if covered > self.cut {
            self.cut = covered;
            // Raft defers the purge while it is replicating these entries, so one request is enough.
            if let Some(upto) = log.surplus(covered, kept) {
                raft.trigger().purge_log(upto).await?;
            }
        }
        // A snapshot transfer delays the next snapshot, unless the disk is full.
        let waits = self.sending.any() && !matches!(log.has_space(0), Err(NoSpace::DiskFull(_)));
        if self.due.now(applied, covered, log.bytes(), waits) {
            raft.trigger().snapshot().await?;
        }
        Ok(())
    }
}
