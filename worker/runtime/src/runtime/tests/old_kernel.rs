//! Runs the tests of mounts again, with the system calls of Linux 5.10.

use std::process::Command;

/// Makes `mount_setattr` fail with ENOSYS, and `close_range` with a flag fail with EINVAL. Then it runs its arguments.
const AS_OLD_KERNEL: &str = "
import ctypes, os, struct, sys
steps = [(0x20, 0, 0, 0), (0x15, 0, 1, 442), (6, 0, 0, 0x50026), (0x15, 0, 3, 436),
         (0x20, 0, 0, 32), (0x15, 1, 0, 0), (6, 0, 0, 0x50016), (6, 0, 0, 0x7fff0000)]
code = ctypes.create_string_buffer(b''.join(struct.pack('HBBI', *step) for step in steps))
assert ctypes.CDLL(None).prctl(22, 2, struct.pack('HP', len(steps), ctypes.addressof(code))) == 0
os.execv(sys.argv[1], sys.argv[1:])";

#[test]
fn containers_get_their_mounts_without_mount_setattr() {
    let output = Command::new("python3")
        .args(["-c", AS_OLD_KERNEL])
        .arg(std::env::current_exe().unwrap())
        .args([
            "runtime::tests::isolation",
            "recursively_read_only",
            "later_mounts_propagate",
            "mounted_noexec",
        ])
        .output()
        .unwrap();
    let text = String::from_utf8_lossy(&output.stdout);
    assert!(
        output.status.success() && text.contains("recursively_read_only ... ok"),
        "{text}"
    );
}
