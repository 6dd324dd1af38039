//! Reads the files in /proc with the parsers of `procfs-core`. All of it blocks.

use std::io;
use std::path::Path;

use procfs_core::net::{TcpNetEntries, TcpNetEntry};
use procfs_core::process::{MountInfo, MountInfos, Stat, Status};
use procfs_core::{ExplicitSystemInfo, FromRead, FromReadSI, KernelStats, Meminfo};

/// Milliseconds per clock tick (`USER_HZ`), the same on every supported machine.
pub const TICK_MS: u64 = 10;

/// The parsers that are used here read neither the boot time nor the page size from it.
const SYSTEM: ExplicitSystemInfo = ExplicitSystemInfo {
    boot_time_secs: 0,
    ticks_per_second: 1000 / TICK_MS,
    page_size: 0,
    is_little_endian: cfg!(target_endian = "little"),
};

/// The names of processes, mounts and interfaces may be any bytes, but most parsers refuse a file that is not UTF-8.
fn text(path: &Path) -> io::Result<String> {
    Ok(String::from_utf8_lossy(&std::fs::read(path)?).into_owned())
}

/// Reads and parses a file.
///
/// # Errors
/// Fails if it cannot be read, as when its process has exited, or has another format.
pub fn read<T: FromRead>(path: impl AsRef<Path>) -> io::Result<T> {
    T::from_read(text(path.as_ref())?.as_bytes()).map_err(io::Error::other)
}

/// Returns the state and the counters of a process; `None` if it has exited.
pub fn stat(pid: i32) -> Option<Stat> {
    read(format!("/proc/{pid}/stat")).ok()
}

/// Returns the IDs and the signal masks of a process; `None` if it has exited.
pub fn status(pid: i32) -> Option<Status> {
    read(format!("/proc/{pid}/status")).ok()
}

/// Returns the machine's memory counters, in bytes.
pub fn memory() -> Option<Meminfo> {
    read("/proc/meminfo").ok()
}

/// Returns the machine's memory in bytes, or zero if it cannot be read.
pub fn total_memory() -> u64 {
    memory().map_or(0, |memory| memory.mem_total)
}

/// Returns the machine's CPU times and its boot time.
pub fn kernel_stats() -> Option<KernelStats> {
    KernelStats::from_file("/proc/stat", &SYSTEM).ok()
}

/// Returns the sockets in the table `tcp` or `tcp6` of a process's network namespace; none if the process has exited.
pub fn tcp_sockets(pid: i32, table: &str) -> Vec<TcpNetEntry> {
    let entries = TcpNetEntries::from_file(format!("/proc/{pid}/net/{table}"), &SYSTEM);
    entries.map(|entries| entries.0).unwrap_or_default()
}

/// Returns the mounts of this process, oldest first.
///
/// # Errors
/// As for [`read`].
pub fn mounts() -> io::Result<Vec<MountInfo>> {
    let MountInfos(mut mounts) = read("/proc/self/mountinfo")?;
    for mount in &mut mounts {
        // The parser leaves the kernel's escape for a space.
        let point = mount.mount_point.to_string_lossy().replace("\\040", " ");
        mount.mount_point = point.into();
    }
    Ok(mounts)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_name_of_a_process_may_be_any_bytes() {
        let named = std::thread::spawn(|| {
            rustix::thread::set_name(c"a) \xff:\n(").unwrap();
            let thread = rustix::thread::gettid().as_raw_nonzero().get();
            assert_eq!(stat(thread).unwrap().comm, "a) \u{fffd}:\n(");
            assert_eq!(status(thread).unwrap().pid, thread);
        });
        named.join().unwrap();
    }

    #[test]
    fn the_files_of_this_machine_are_read() {
        assert!(total_memory() > 1 << 20);
        assert!(kernel_stats().unwrap().btime > 0);
        let mounts = mounts().unwrap();
        assert!(mounts.iter().any(|mount| mount.fs_type == "proc"));
    }
}
