//! Re-executes the daemon, for the drills `restart-daemon` and `reboot`.

use std::io;
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::Command;

/// The running executable, even if its file was replaced or deleted.
const SELF: &str = "/proc/self/exe";

/// Re-executes the daemon with the same arguments and PID. As in a crash, no peer is notified and nothing is shut down
/// cleanly. Returns only on failure.
pub fn reexec() -> io::Error {
    let mut arguments = std::env::args_os();
    let mut command = Command::new(program());
    if let Some(name) = arguments.next() {
        command.arg0(name);
    }
    command.args(arguments).exec()
}

/// Returns the path of the executable, or `/proc/self/exe` if that file was replaced.
fn program() -> PathBuf {
    let file = std::env::current_exe().ok();
    file.filter(|file| file.exists())
        .unwrap_or_else(|| Path::new(SELF).to_owned())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_running_executable_is_found() {
        assert!(program().exists());
    }
}
