//! The audit log: what users have asked of this node. It is outside the Raft state, so a refusal needs no quorum.
//!
//! A call is written when it arrives and again with its result, so that a crash in between leaves a trace. A full or hung
//! disk fails no call: the log then says how many entries it has lost.

pub(crate) mod files;

use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use skep_proto::wire;
use tokio::sync::{mpsc, oneshot};
use tokio::task::spawn_blocking;

pub(crate) use files::ANONYMOUS;
use files::{Entry, Outcome, Reader, SYNC_INTERVAL, Writer};

/// Its directory in the data root.
const DIRECTORY: &str = "audit";
const QUEUE_LEN: usize = 4096;
/// A call waits this long for a full queue, so that a flood slows down and hides no other call.
const QUEUE_TIMEOUT: Duration = Duration::from_secs(1);
/// How often a log without new entries is checked for expired ones.
const EXPIRY_INTERVAL: Duration = Duration::from_secs(60 * 60);

/// Clones share the log.
#[derive(Clone)]
pub(crate) struct AuditLog {
    directory: Arc<Path>,
    queue: mpsc::Sender<Queued>,
    lost: Arc<AtomicU64>,
    reader: Arc<parking_lot::Mutex<Reader>>,
}

enum Queued {
    Entry(Entry),
    /// Dropped when all before it is written.
    Flush(oneshot::Sender<()>),
}

impl AuditLog {
    /// Starts the writer, which ends with the last clone.
    pub(crate) fn open(data_root: &Path) -> Self {
        let directory = data_root.join(DIRECTORY);
        let (queue, queued) = mpsc::channel(QUEUE_LEN);
        let lost = Arc::default();
        tokio::spawn(write(directory.clone(), queued, Arc::clone(&lost)));
        Self {
            directory: directory.into(),
            queue,
            lost,
            reader: Arc::default(),
        }
    }

    pub(crate) async fn record(&self, entry: Entry) {
        // After a loss, the disk counts as hung until the writer takes the next batch.
        if self.lost.load(Ordering::Relaxed) == 0
            && let Ok(Ok(permit)) = tokio::time::timeout(QUEUE_TIMEOUT, self.queue.reserve()).await
        {
            permit.send(Queued::Entry(entry));
        } else {
            self.record_or_count(entry);
        }
    }

    fn record_or_count(&self, entry: Entry) {
        if self.queue.try_send(Queued::Entry(entry)).is_err() {
            self.lost.fetch_add(1, Ordering::Relaxed);
        }
    }

    /// Records a request to the Engine API that was refused before it became a call.
    pub(crate) fn refused(&self, by: &str, request: &str) {
        self.record_or_count(Entry::new(by, "engine-api", request, Outcome::Refused));
    }

    /// Returns the newest entries that match, newest first.
    pub(crate) async fn read(&self, query: wire::AuditQuery) -> io::Result<Vec<wire::AuditEntry>> {
        let (flush, flushed) = oneshot::channel();
        drop(self.queue.send(Queued::Flush(flush)).await);
        drop(flushed.await);

        let directory = Arc::clone(&self.directory);
        let reader = Arc::clone(&self.reader);
        spawn_blocking(move || reader.lock().read(&directory, &query)).await?
    }
}

async fn write(directory: PathBuf, mut queued: mpsc::Receiver<Queued>, lost: Arc<AtomicU64>) {
    let mut writer = Writer::new(directory);
    loop {
        let mut batch = Vec::new();
        let pause = if writer.is_synced() {
            EXPIRY_INTERVAL
        } else {
            SYNC_INTERVAL
        };
        if let Ok(0) = tokio::time::timeout(pause, queued.recv_many(&mut batch, QUEUE_LEN)).await {
            return;
        }
        let lost = lost.swap(0, Ordering::Relaxed);
        let written = spawn_blocking(move || {
            writer.catch_up(lost);
            for item in batch {
                match item {
                    Queued::Entry(entry) => writer.append(&entry),
                    Queued::Flush(flush) => drop(flush),
                }
            }
            writer.sync_if_due();
            writer
        });
        let Ok(returned) = written.await else { return };
        writer = returned;
    }
}
