//! Signals and children by number. The types of `nix` cannot hold a real-time signal.
#![expect(unsafe_code, reason = "these are the system calls themselves")]

use nix::libc;
use nix::sys::signal::SigSet;
use nix::unistd::Pid;

/// The exit code of a process killed by a signal is this plus the signal number.
const SIGNAL_EXIT_BASE: i32 = 128;

/// Waits for one of these blocked signals.
pub fn next_signal(signals: &SigSet) -> Option<i32> {
    let mut number = 0;
    // SAFETY: both pointers are valid during the call.
    let failed = unsafe { libc::sigwait(signals.as_ref(), &raw mut number) };
    (failed == 0).then_some(number)
}

/// Sends a signal. That the process has ended is no error.
pub fn send(process: Pid, signal: i32) {
    // SAFETY: the call takes only integers.
    unsafe { libc::kill(process.as_raw(), signal) };
}

/// Reaps one child that has ended, and returns it with its exit code.
pub fn reap_one() -> Option<(Pid, i32)> {
    let mut status = 0;
    // SAFETY: the pointer is valid during the call.
    let pid = unsafe { libc::waitpid(-1, &raw mut status, libc::WNOHANG) };
    let code = match libc::WIFSIGNALED(status) {
        true => SIGNAL_EXIT_BASE + libc::WTERMSIG(status),
        false => libc::WEXITSTATUS(status),
    };
    (pid > 0).then(|| (Pid::from_raw(pid), code))
}
