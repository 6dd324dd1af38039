//! Tunes glibc's allocator.
//!
//! By default it has eight arenas per core, and each stays as large as it was at its busiest. mimalloc schedules faster,
//! but uses a third more memory on a busy node.
#![expect(
    unsafe_code,
    reason = "`mallopt` and `malloc_trim` have no safe wrappers"
)]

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

pub(super) fn trim() {
    // SAFETY: it takes the allocator's locks, and touches only free memory.
    unsafe { libc::malloc_trim(0) };
}
