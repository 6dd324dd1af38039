//! Keeps this program's code in memory. A machine that lacks memory would drop it, and the guard would wait for the disk.
#![expect(unsafe_code, reason = "`mlock2` has no safe wrapper")]

use std::ops::Range;

/// Returns the addresses in a line of `/proc/self/maps`, if they are of a file that is mapped read-only.
fn file_range(line: &str) -> Option<Range<usize>> {
    let (range, rest) = line.split_once(' ')?;
    let (start, end) = range.split_once('-')?;
    let address = |text| usize::from_str_radix(text, 16).ok();
    (rest.starts_with("r-") && rest.contains(" /")).then_some(address(start)?..address(end)?)
}

/// Locks only the pages that are used, now or later.
pub(super) fn lock_code() {
    let maps = std::fs::read_to_string("/proc/self/maps").unwrap_or_default();
    for range in maps.lines().filter_map(file_range) {
        // SAFETY: it neither reads nor changes the memory, and the kernel checks the range.
        if unsafe {
            libc::syscall(
                libc::SYS_mlock2,
                range.start,
                range.len(),
                libc::MLOCK_ONFAULT,
            )
        } != 0
        {
            let error = std::io::Error::last_os_error();
            tracing::warn!(%error, "cannot lock the daemon's code in memory; evictions may be late");
            return;
        }
    }
}
