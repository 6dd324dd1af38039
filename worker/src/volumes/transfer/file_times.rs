//! The clock from which the kernel sets the times of files.

use std::fs::Metadata;
use std::os::unix::fs::MetadataExt;
use std::time::{Duration, Instant};

use rustix::time::{ClockId, Timespec, clock_gettime};

/// The longest tick of the clock for file times, at 100 Hz.
const TICK: Duration = Duration::from_millis(10);

/// The kernel sets file times from this clock.
pub(super) fn file_clock() -> Timespec {
    clock_gettime(ClockId::RealtimeCoarse)
}

/// Waits until all changes so far are in the past for the clock of file times, and returns its time.
pub(super) fn next_tick() -> Timespec {
    let now = clock_gettime(ClockId::Realtime);
    let started = Instant::now();
    while file_clock() <= now && started.elapsed() < 3 * TICK {
        std::thread::park_timeout(TICK / 10);
    }
    file_clock()
}

/// Whether a change from now on gets another change time than the one in `about`.
pub(super) fn is_settled(about: &Metadata) -> bool {
    has_changed_before(about, file_clock())
}

pub(super) fn has_changed_before(about: &Metadata, time: Timespec) -> bool {
    if about.ctime_nsec() == 0 {
        // The file system may store only seconds.
        return time.tv_sec > about.ctime();
    }
    (time.tv_sec, time.tv_nsec) > (about.ctime(), about.ctime_nsec())
}
