//! Tests whose subject this machine lacks. Cargo counts them as passed, so each says that it was skipped.

use std::io::Write;
use std::process::Command;

/// Reports the calling test as skipped. `.ci/run` repeats these lines at its end.
pub fn because(reason: &str) {
    let thread = std::thread::current();
    let line = format!("SKIPPED {}: {reason}\n", thread.name().unwrap_or("a test"));
    // The output of `eprintln!` is shown only for a test that fails.
    std::io::stderr().write_all(line.as_bytes()).unwrap();
}

/// Whether the kernel, which labs share, has WireGuard. Creating a link loads the module if necessary.
pub fn has_wireguard() -> bool {
    let mut command = Command::new("unshare");
    command.args(["--net", "ip", "link", "add", "probe", "type", "wireguard"]);
    command.output().expect("unshare starts").status.success()
}
