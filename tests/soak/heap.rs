//! Lets a daemon of the tests report how much of its heap is in use.
//!
//! Its resident memory also holds free pages, whose number depends on fragmentation and on the machine's load.
#![expect(unsafe_code, reason = "`mallinfo2` has no safe wrapper")]

use std::fs::File;
use std::io::Write;
use std::time::Duration;

/// If a node has this file when its daemon starts, the daemon adds a line with the KiB in use at each interval.
pub const READINGS: &str = "/run/lab/store/heap";
const INTERVAL: Duration = Duration::from_millis(500);

/// Starts the reports, if this process is a daemon and its node asks for them.
pub fn report() {
    if std::env::args_os()
        .nth(1)
        .is_none_or(|word| word != "daemon")
    {
        return;
    }
    let Ok(mut readings) = File::options().append(true).open(READINGS) else {
        return;
    };
    std::thread::spawn(move || {
        loop {
            let line = format!("{}\n", kib_in_use());
            drop(readings.write_all(line.as_bytes()));
            #[expect(clippy::disallowed_methods, reason = "the interval of a measurement")]
            std::thread::sleep(INTERVAL);
        }
    });
}

/// The allocated blocks of all arenas, and the large ones that are mapped one by one.
fn kib_in_use() -> usize {
    // SAFETY: it only reads the allocator's counters, under its locks.
    let heap = unsafe { nix::libc::mallinfo2() };
    (heap.uordblks + heap.hblkhd) / 1024
}

#[test]
fn small_and_large_blocks_of_other_threads_count_until_they_are_freed() {
    const MIB: usize = 1 << 20;
    let mib_in_use = || kib_in_use() / 1024;
    for size in [256, 64 * MIB] {
        let before = mib_in_use();
        let allocate = move || vec![vec![1_u8; size]; 64 * MIB / size];
        let blocks = std::thread::spawn(allocate).join().unwrap();
        assert!(mib_in_use() >= before + 60, "blocks of {size} bytes");
        drop(std::hint::black_box(blocks));
        assert!(mib_in_use() <= before + 4, "blocks of {size} bytes");
    }
}
