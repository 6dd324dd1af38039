//! The log writer thread. It takes everything queued since the last write, encrypts it as one frame, writes it, syncs
//! once and only then notifies the waiters, so under load one sync serves many (group commit).
//!
//! A frame is written only after the previous one is on disk. A failed write or sync stops the writer for good: the
//! state of the page cache is then unknown, so nothing is retried.

use std::collections::VecDeque;
use std::io;
use std::sync::Arc;
use std::time::Duration;
use std::time::Instant;

use super::frame::{BLOCK, Run, SECTOR, align, encode_frame, frame_len};
use super::newest;
use super::pool::{Pool, Segment};
use super::queue::{Completion, Job, Queue};
use super::record::{RECORD_HEAD, RECORD_MARGIN, Record, Tip};
use super::recover::{LiveSegment, PURPOSE, RunEnd};
use crate::metrics::{metrics, seconds_since};
use crate::raft::disk::Disk;
use crate::raft::latency::Operation;
use crate::raft::seal::{Keys, Sealer, random};

/// A batch is written once it reaches this size, even if more is queued.
const BATCH: usize = 1 << 20;
/// Maximum frame size, so that small batches do not wait behind a huge one.
const MAX_FRAME_BYTES: u64 = 4 << 20;
/// How long the writer waits for space on a full disk before it fails.
const DISK_FULL_TIMEOUT: Duration = Duration::from_secs(10);
/// How long a commit index may stay unwritten if there is nothing else to write.
const COMMIT_FLUSH_DELAY: Duration = Duration::from_millis(50);

/// Returns the size of the largest record that a segment of `len` bytes can hold.
pub(crate) fn max_record_len(len: u64) -> usize {
    let checkpoint = frame_len(RECORD_HEAD + RECORD_MARGIN);
    usize::try_from(
        len.saturating_sub(BLOCK + checkpoint + SECTOR)
            .min(MAX_FRAME_BYTES),
    )
    .unwrap_or(0)
}

/// The run being written.
struct Active {
    segment: Segment,
    max_index: Option<u64>,
    order: u64,
    incarnation: u64,
    sealer: Sealer,
    at: u64,
    count: u64,
}

/// The state of the writer thread.
pub(crate) struct Writer {
    disk: Arc<dyn Disk>,
    keys: Keys,
    queue: Arc<Queue>,
    pool: Arc<Pool>,
    active: Active,
    live: VecDeque<LiveSegment>,
    /// The log state on disk.
    flushed: Tip,
    /// The log state once the batch is on disk.
    staged: Tip,
    batch: Batch,
    max_record: usize,
}

#[derive(Default)]
struct Batch {
    payload: Vec<u8>,
    max_index: Option<u64>,
    done: Vec<Completion>,
    weight: u64,
    lazy: Option<Record>,
}

impl Writer {
    /// Continues after `end`, or in a new segment if the last one has no space left.
    pub(crate) fn new(
        (disk, keys): (Arc<dyn Disk>, Keys),
        queue: Arc<Queue>,
        pool: Arc<Pool>,
        mut live: VecDeque<LiveSegment>,
        end: Option<RunEnd>,
        tip: Tip,
    ) -> io::Result<Self> {
        let order = end.map_or(0, |end| end.order + 1);
        let before = end.map_or((0, 0), |end| (end.incarnation, end.at));
        let fits =
            |end: RunEnd, len| align(end.at, BLOCK) + BLOCK + frame_len(RECORD_MARGIN * 4) <= len;
        let active = match (end, live.pop_back()) {
            (Some(end), Some(last)) if fits(end, last.segment.len) => {
                // Recovery accepted frames that a killed daemon wrote but did not sync.
                last.segment.file.sync()?;
                begin_run(&keys, last, align(end.at, BLOCK), order, before)?
            }
            (_, last) => {
                if let Some(last) = last {
                    last.segment.file.sync()?;
                    live.push_back(last);
                }
                let fresh = LiveSegment {
                    segment: pool.take(Duration::ZERO)?,
                    max_index: None,
                };
                begin_run(&keys, fresh, 0, order, before)?
            }
        };
        let record_most = max_record_len(active.segment.len);
        let batch = Batch::default();
        let writer = Self {
            disk,
            keys,
            queue,
            pool,
            active,
            live,
            flushed: tip,
            staged: tip,
            batch,
            max_record: record_most,
        };
        writer.report_free(0);
        Ok(writer)
    }

    /// Writes until the queue is closed and empty.
    pub(crate) fn run(mut self) {
        loop {
            let timeout = self.batch.lazy.as_ref().map(|_| COMMIT_FLUSH_DELAY);
            let (mut jobs, open) = self.queue.next(timeout);
            if let Err(error) = self.write_all(&mut jobs) {
                tracing::error!(%error, "cannot write the raft log; the daemon must exit");
                let waiting = self
                    .batch
                    .done
                    .drain(..)
                    .chain(jobs.into_iter().map(|job| job.done));
                self.queue.fail(&error, waiting.collect());
                return;
            }
            if !open {
                return;
            }
        }
    }

    fn write_all(&mut self, jobs: &mut VecDeque<Job>) -> io::Result<()> {
        let idle = jobs.is_empty();
        while let Some(job) = jobs.pop_front() {
            let weight = job.weight;
            if let [record @ Record::Committed(_)] = job.records.as_slice()
                && matches!(job.done, Completion::Nobody)
            {
                self.batch.lazy = Some(record.clone());
                self.queue.written(weight);
                continue;
            }
            let staged = job.records.iter().try_for_each(|record| self.stage(record));
            self.batch.weight += weight;
            self.batch.done.push(job.done);
            staged?;
            if self.batch.payload.len() >= BATCH {
                self.flush()?;
            }
        }
        if idle || !self.batch.payload.is_empty() || !self.batch.done.is_empty() {
            self.flush()?;
        }
        Ok(())
    }

    fn stage(&mut self, record: &Record) -> io::Result<()> {
        let size = record.size_bound();
        if size > self.max_record {
            return Err(io::Error::other(format!(
                "record of {size} bytes is too large"
            )));
        }
        if self.batch.payload.len() + size > self.max_record {
            self.flush()?;
        }
        self.staged.follow(record);
        record.encode(&mut self.batch.payload);
        if let Record::Entry(entry) = record {
            self.batch.max_index = self.batch.max_index.max(Some(entry.log_id.index));
        }
        Ok(())
    }

    /// Writes and syncs the batch, then notifies its waiters.
    fn flush(&mut self) -> io::Result<()> {
        if let Some(record) = self.batch.lazy.take() {
            self.staged.follow(&record);
            record.encode(&mut self.batch.payload);
        }
        if !self.batch.payload.is_empty() {
            let mut payload = std::mem::take(&mut self.batch.payload);
            let len = frame_len(payload.len() + RECORD_HEAD + RECORD_MARGIN);
            if self.active.at + len > self.active.segment.len || self.leaves_early() {
                self.rotate()?;
            }
            if self.active.count == 0 {
                let mut begun = Vec::with_capacity(payload.len() + RECORD_HEAD + RECORD_MARGIN);
                Record::Checkpoint(self.flushed).encode(&mut begun);
                begun.append(&mut payload);
                payload = begun;
            }
            self.write_frame(payload)?;
        }
        let weight = std::mem::take(&mut self.batch.weight);
        self.report_free(weight);
        for done in self.batch.done.drain(..) {
            done.complete(Ok(()));
        }
        self.retire();
        Ok(())
    }

    fn write_frame(&mut self, payload: Vec<u8>) -> io::Result<()> {
        let active = &mut self.active;
        let frame = encode_frame(&active.sealer, active.incarnation, active.count, payload)
            .map_err(io::Error::other)?;
        let begin = Instant::now();
        active.segment.file.write_at(active.at, &frame)?;
        active.segment.file.sync()?;
        metrics().syncs.observe(seconds_since(begin));
        self.queue.latency.record(Operation::Sync, begin.elapsed());
        active.at += frame.len() as u64;
        active.count += 1;
        // A full disk must not stop the log: the previous record stays a valid lower bound.
        if active.count == 1
            && let Err(error) = newest::record(&*self.disk, &active.segment, active.order)
        {
            tracing::warn!(%error, "cannot record the newest raft log segment");
        }
        active.max_index = active.max_index.max(self.batch.max_index.take());
        self.flushed = self.staged;
        Ok(())
    }

    /// Whether to leave an obsolete segment before it is full. Not while older segments await purging, so that a
    /// manager in a crash loop uses up only one; and not while more writes are queued, because they count on its space.
    fn leaves_early(&self) -> bool {
        self.live.is_empty()
            && self.queue.pending() <= self.batch.weight
            && self.pool.replaces(&self.active.segment)
    }

    fn rotate(&mut self) -> io::Result<()> {
        let fresh = LiveSegment {
            segment: self.pool.take(DISK_FULL_TIMEOUT)?,
            max_index: None,
        };
        let full = &self.active;
        if full.count == 0 {
            // Its header has not been synced yet, and the next run refers to it.
            full.segment.file.sync()?;
        }
        let before = (full.incarnation, full.at);
        let next = begin_run(&self.keys, fresh, 0, full.order + 1, before)?;
        let full = std::mem::replace(&mut self.active, next);
        self.live.push_back(LiveSegment {
            segment: full.segment,
            max_index: full.max_index,
        });
        Ok(())
    }

    /// Returns the oldest fully purged segments to the pool.
    fn retire(&mut self) {
        let purged = self.flushed.purged.map(|id| id.index);
        // The active run's first frame holds a checkpoint of everything in older segments except the entries.
        while self.active.count > 0
            && self
                .live
                .front()
                .is_some_and(|live| live.max_index <= purged)
            && let Some(live) = self.live.pop_front()
        {
            self.pool.give(live.segment);
        }
    }

    fn report_free(&self, written: u64) {
        self.queue
            .set_free(self.active.segment.len.saturating_sub(self.active.at));
        self.queue.written(written);
    }
}

/// Writes the header of a new run at `at`; the sync of its first frame covers it.
fn begin_run(
    keys: &Keys,
    live: LiveSegment,
    at: u64,
    order: u64,
    (before, before_end): (u64, u64),
) -> io::Result<Active> {
    let mut drawn = [0; 8];
    random(&mut drawn)?;
    let mut salt = [0; 32];
    random(&mut salt)?;
    let incarnation = u64::from_le_bytes(drawn);
    let run = Run {
        order,
        incarnation,
        before,
        before_end,
        salt,
    };
    let sealer = Sealer::new(&keys.borrow(), &run.salt, PURPOSE).map_err(io::Error::other)?;
    live.segment.file.write_at(at, &run.encode())?;
    let LiveSegment { segment, max_index } = live;
    Ok(Active {
        segment,
        max_index,
        order,
        incarnation,
        sealer,
        at: at + BLOCK,
        count: 0,
    })
}
