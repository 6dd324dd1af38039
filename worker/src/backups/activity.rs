//! Tells users what a backup is doing, and notices when it makes no progress.

use std::fs;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering::Relaxed};
use std::time::Duration;

use parking_lot::Mutex;
use procfs_core::process::{Io, Stat};
use skep_fs::disk_space::HumanBytes;
use skep_runtime::procfs;
use tokio::time::{Instant, sleep};

/// Longer than restic's longest pause between two attempts.
pub(super) const MAX_STALL: Duration = Duration::from_secs(120);
const SAMPLE_INTERVAL: Duration = Duration::from_secs(1);
/// A restic that only renews its lock or repeats requests stays below both within [`MAX_STALL`]. A tick has 10 ms.
const MIN_BYTES: u64 = 256 << 10;
const MIN_TICKS: u64 = 500;

/// The work for one call.
#[derive(Default)]
pub(super) struct Activity {
    stage: Mutex<&'static str>,
    /// restic's last complaint, without credentials.
    complaint: Mutex<String>,
    /// The files and blocks that a capture has examined.
    steps: AtomicU64,
    /// What restic has read.
    bytes: AtomicU64,
    /// restic waits for a command in a task, which has its own time limit.
    awaits_peer: AtomicBool,
}

/// What a process has done so far.
#[derive(Clone, Copy, Default)]
pub(super) struct Counters {
    read: u64,
    written: u64,
    ticks: u64,
    /// A thread runs or waits for a CPU. Busy containers leave restic very little.
    is_runnable: bool,
}

impl Activity {
    pub(super) fn enter(&self, stage: &'static str) {
        *self.stage.lock() = stage;
        self.complaint.lock().clear();
        self.steps.store(0, Relaxed);
        self.bytes.store(0, Relaxed);
    }

    pub(super) fn step(&self) {
        self.steps.fetch_add(1, Relaxed);
    }

    pub(super) fn complain(&self, text: String) {
        *self.complaint.lock() = text;
    }

    pub(super) fn set_awaits_peer(&self, waits: bool) {
        self.awaits_peer.store(waits, Relaxed);
    }

    pub(super) fn text(&self) -> String {
        let amount = match (self.steps.load(Relaxed), self.bytes.load(Relaxed)) {
            (0, ..MIN_BYTES) => String::new(),
            (0, bytes) => format!("{} read", HumanBytes(bytes)),
            (steps, _) => format!("{steps} files and blocks examined"),
        };
        let mut parts = vec![
            (*self.stage.lock()).to_owned(),
            amount,
            self.complaint.lock().clone(),
        ];
        parts.retain(|part| !part.is_empty());
        parts.join(", ")
    }

    /// Returns once a capture has made no step for `limit`.
    pub(super) async fn capture_stalls(self: Arc<Self>, limit: Duration) {
        loop {
            let before = self.steps.load(Relaxed);
            sleep(limit).await;
            if self.steps.load(Relaxed) == before {
                return;
            }
        }
    }

    /// Returns once restic has done next to nothing for [`MAX_STALL`], apart from the time that it has waited for a CPU.
    pub(super) async fn restic_stalls(&self, sample: &(dyn Fn() -> Option<Counters> + Sync)) {
        let mut since = Instant::now();
        let mut before = Counters::default();
        while since.elapsed() < MAX_STALL {
            sleep(SAMPLE_INTERVAL).await;
            // A kernel without these counters leaves only the time limit of the command.
            let Some(now) = sample() else {
                since = Instant::now();
                continue;
            };

            self.bytes.store(now.read, Relaxed);
            if now.read + now.written >= before.read + before.written + MIN_BYTES
                || now.ticks >= before.ticks + MIN_TICKS
                || self.awaits_peer.load(Relaxed)
            {
                since = Instant::now();
                before = now;
            } else if now.is_runnable {
                since += SAMPLE_INTERVAL;
            }
        }
    }
}

impl Counters {
    /// Finds restic among the `members` of its cgroup, as the grandchild of the sandbox's first process.
    pub(super) fn of_restic(members: &Path, sandbox: u32) -> Option<Self> {
        let parent = |pid| Some(procfs::stat(pid)?.ppid);
        let members = fs::read_to_string(members).ok()?;
        let mut pids = members.lines().filter_map(|pid| pid.parse().ok());
        let pid = pids.find(|pid| parent(*pid).and_then(parent) == Some(sandbox.cast_signed()))?;

        let io: Io = procfs::read(format!("/proc/{pid}/io")).ok()?;
        let stat = procfs::stat(pid)?;
        Some(Self {
            read: io.rchar,
            written: io.wchar,
            ticks: stat.utime + stat.stime,
            is_runnable: is_runnable(pid),
        })
    }
}

fn is_runnable(pid: i32) -> bool {
    let threads = fs::read_dir(format!("/proc/{pid}/task"));
    threads.into_iter().flatten().flatten().any(|thread| {
        procfs::read::<Stat>(thread.path().join("stat")).is_ok_and(|stat| stat.state == 'R')
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn only_a_restic_that_neither_transfers_nor_computes_has_stalled() {
        assert!(is_runnable(std::process::id().cast_signed()));

        // It is runnable for so many of ten seconds.
        for (bytes, ticks, runnable, awaits_peer, stalls) in [
            (100, 1, 0, false, true),
            (100, 1, 2, false, true),
            (100, 1, 9, false, false),
            (10_000, 0, 0, false, false),
            (0, 20, 0, false, false),
            (0, 0, 0, true, false),
        ] {
            let activity = Activity::default();
            activity.set_awaits_peer(awaits_peer);
            let started = Instant::now();
            let sample = || {
                let seconds = started.elapsed().as_secs();
                Some(Counters {
                    read: 0,
                    written: bytes * seconds,
                    ticks: ticks * seconds,
                    is_runnable: seconds % 10 < runnable,
                })
            };
            let ended = tokio::time::timeout(MAX_STALL * 3, activity.restic_stalls(&sample)).await;
            assert_eq!(ended.is_ok(), stalls, "{bytes} bytes, {ticks} ticks");
        }
    }
}
