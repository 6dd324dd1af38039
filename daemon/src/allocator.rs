//! Returns freed heap memory to the system.
//!
//! glibc shrinks a heap only from its end, so a daemon would otherwise stay as large as it was at its busiest.
#![expect(unsafe_code, reason = "`malloc_trim` has no safe wrapper")]

use std::time::Duration;

/// One pass takes about a millisecond for 100 MiB, and blocks the allocations of one arena at a time.
const INTERVAL: Duration = Duration::from_secs(5);

/// Runs until it is dropped.
pub(crate) async fn trim_periodically() {
    loop {
        tokio::time::sleep(INTERVAL).await;
        // SAFETY: it takes the allocator's locks, and touches only free memory.
        unsafe { libc::malloc_trim(0) };
    }
}
