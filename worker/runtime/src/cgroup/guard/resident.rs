//! Keeps this program's code in memory. A machine that lacks memory would drop it, and the guard would wait for the disk.
#![expect(unsafe_code, reason = "`mlock2` has no safe wrapper")]

use procfs_core::process::{MMPermissions, MMapPath, MemoryMap, MemoryMaps};

use crate::procfs;

fn is_read_only_file(map: &MemoryMap) -> bool {
    map.perms.contains(MMPermissions::READ)
        && !map.perms.contains(MMPermissions::WRITE)
        && matches!(map.pathname, MMapPath::Path(_))
}

/// Locks only the pages that are used, now or later.
pub(super) fn lock_code() {
    let maps = procfs::read::<MemoryMaps>("/proc/self/maps");
    for map in maps.into_iter().flatten().filter(is_read_only_file) {
        let (start, end) = map.address;
        // SAFETY: it neither reads nor changes the memory, and the kernel checks the range.
        if unsafe { libc::syscall(libc::SYS_mlock2, start, end - start, libc::MLOCK_ONFAULT) } != 0
        {
            let error = std::io::Error::last_os_error();
            tracing::warn!(%error, "cannot lock the daemon's code in memory; evictions may be late");
            return;
        }
    }
}
