//! Keeps glibc's heap close to the memory in use.
//!
//! By default it has eight arenas per core, and each stays as large as it was at its busiest. mimalloc schedules faster,
//! but uses a third more memory on a busy node, and keeps it.
#![expect(
    unsafe_code,
    reason = "`mallopt` and `malloc_trim` have no safe wrappers"
)]

use std::time::Duration;

use rustix::time::{ClockId, clock_gettime};

/// A pass blocks the allocations of one arena at a time.
const INTERVAL: Duration = Duration::from_secs(5);
/// A daemon that used more CPU time than this in an interval would soon need the pages again.
const BUSY: Duration = Duration::from_secs(1);
/// A daemon that stays busy is trimmed all the same after so many intervals.
const MAX_INTERVALS: u32 = 12;
/// The number of threads that allocate much: those of the daemon's runtime and of Raft.
const MAX_ARENAS: usize = 4;
/// Larger blocks are mapped one by one. glibc would raise this up to 32 MiB, and keep twice as much free in each arena.
const MMAP_THRESHOLD: libc::c_int = 2 << 20;

/// Must be called before the first thread starts.
pub(crate) fn configure() {
    let cores = std::thread::available_parallelism().map_or(1, usize::from);
    let arenas = libc::c_int::try_from(cores.min(MAX_ARENAS)).unwrap_or(1);
    for (parameter, value) in [
        (libc::M_ARENA_MAX, arenas),
        (libc::M_MMAP_THRESHOLD, MMAP_THRESHOLD),
        (libc::M_TRIM_THRESHOLD, 2 * MMAP_THRESHOLD),
    ] {
        // SAFETY: it sets a number under the allocator's lock.
        unsafe { libc::mallopt(parameter, value) };
    }
}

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
        // SAFETY: it takes the allocator's locks, and touches only free memory.
        unsafe { libc::malloc_trim(0) };
    }
}

fn cpu_time() -> Duration {
    let time = clock_gettime(ClockId::ProcessCPUTime);
    time.try_into().unwrap_or_default()
}
