//! Keeps the heap close to the memory in use.
//!
//! Both allocators return free pages only in the course of other work, so a daemon at rest would keep them.

#[cfg(target_env = "gnu")]
pub(crate) mod glibc;

use std::time::Duration;

use rustix::time::{ClockId, clock_gettime};

/// A pass blocks the allocations of one arena at a time.
const INTERVAL: Duration = Duration::from_secs(5);
/// A daemon that used more CPU time than this in an interval would soon need the pages again.
const BUSY: Duration = Duration::from_secs(1);
/// A daemon that stays busy is trimmed all the same after so many intervals.
const MAX_INTERVALS: u32 = 12;

/// Returns free pages to the system, until it is dropped.
pub(crate) async fn trim_periodically() {
    loop {
        for _ in 0..MAX_INTERVALS {
            let before = cpu_time();
            skep_proto::tick::wait(INTERVAL).await;
            if cpu_time().saturating_sub(before) < BUSY {
                break;
            }
        }
        #[cfg(target_env = "gnu")]
        glibc::trim();
        #[cfg(target_env = "musl")]
        mimalloc::collect(true);
    }
}

fn cpu_time() -> Duration {
    let time = clock_gettime(ClockId::ProcessCPUTime);
    time.try_into().unwrap_or_default()
}
