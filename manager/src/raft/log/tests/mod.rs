//! Tests the log against a simulated disk with fault injection.

mod damage;
mod faults;
mod model;
mod renewal;

use std::sync::Arc;

use bytes::Bytes;
use openraft::storage::{IOFlushed, RaftLogStorage};
use openraft::type_config::TypeConfigExt;
use openraft::{EntryPayload, RaftLogReader};
use tokio::sync::watch;

use super::frame::{BLOCK, Frame, Run};
use super::recover::PURPOSE;
use super::{LogError, LogStore, lock};
use crate::raft::disk::Disk;
use crate::raft::seal::{Key, Keys, Sealer};
use crate::raft::sim_disk::SimDisk;
use crate::raft::types::{Command, LogEntry, LogId, Types};

pub(crate) const SEGMENT: u64 = 16 << 10;

/// Keys of these bytes, newest first; they never change.
pub(crate) fn keys(each: &[u8]) -> Keys {
    let each = each.iter().map(|byte| Key::new([*byte; 32]));
    watch::channel(each.collect()).1
}

pub(crate) fn open(disk: Arc<dyn Disk>) -> Result<LogStore, LogError> {
    let lock = lock(&*disk)?;
    LogStore::open(disk, lock, keys(&[7]), SEGMENT)
}

pub(crate) fn open_sim(disk: &SimDisk) -> LogStore {
    open(disk.shared()).unwrap()
}

pub(crate) fn entry(term: u64, index: u64, len: usize) -> LogEntry {
    let byte = u8::try_from(index % 251).unwrap();
    let payload = EntryPayload::Normal(Command(Bytes::from(vec![byte; len])));
    LogEntry {
        log_id: LogId::new_term_index(term, index),
        payload,
    }
}

impl LogStore {
    /// Whether the disk has all that was queued, and a spare segment; or never will.
    pub(crate) fn is_settled(&self) -> bool {
        let stock = self.pool.stock();
        let settled = self.queue.pending() == 0 && (stock.spares > 0 || stock.blocked.is_some());
        settled || self.queue.failed().borrow().is_some()
    }
}

/// Queues entries; the answer comes when they are on disk.
pub(crate) async fn append(
    log: &mut LogStore,
    entries: Vec<LogEntry>,
) -> impl Future<Output = Result<std::io::Result<()>, String>> + use<> {
    let (done, flushed) = Types::oneshot();
    log.append(entries, IOFlushed::signal(done)).await.unwrap();
    async { flushed.await.map_err(|e| format!("{e:?}")) }
}

/// Appends and waits for the disk.
pub(crate) async fn append_synced(log: &mut LogStore, entries: Vec<LogEntry>) {
    append(log, entries).await.await.unwrap().unwrap();
}

pub(crate) async fn entries(log: &mut LogStore) -> Vec<LogEntry> {
    log.get_log_reader()
        .await
        .try_get_log_entries(..)
        .await
        .unwrap()
}

pub(crate) async fn last(log: &mut LogStore) -> Option<LogId> {
    log.get_log_state().await.unwrap().last_log_id
}

/// Whether `key` opens anything in the segments on `disk`, be it of an earlier life.
pub(crate) fn opens(disk: &SimDisk, key: &Key) -> bool {
    let mut names = Disk::names(disk).unwrap();
    names.retain(|name| name.ends_with(".seg"));
    names.iter().any(|name| {
        let bytes = disk.read(name);
        let mut pages = (0..bytes.len() as u64).step_by(usize::try_from(BLOCK).unwrap());
        pages.any(|at| {
            let run = Run::decode(&bytes, at).unwrap();
            run.is_some_and(|run| {
                let sealer = Sealer::new(std::slice::from_ref(key), &run.salt, PURPOSE).unwrap();
                let first = Frame::decode(&bytes, at + BLOCK, run.incarnation);
                first.is_some_and(|frame| frame.open(&sealer).is_ok())
            })
        })
    })
}

/// Waits until `met`, at most ten seconds.
pub(crate) async fn wait_for(what: &str, mut met: impl FnMut() -> bool) {
    let deadline = std::time::Instant::now() + std::time::Duration::from_secs(10);
    while !met() {
        assert!(std::time::Instant::now() < deadline, "never came: {what}");
        tokio::time::sleep(std::time::Duration::from_millis(2)).await;
    }
}
