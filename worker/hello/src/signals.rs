#![expect(unsafe_code, reason = "installs signal handlers")]
//! Exits on a termination signal. As PID 1 of a container the program would otherwise ignore it, because the kernel
//! applies no default action to PID 1.
//!
//! A server first answers the connections that it has accepted. The worker delays the signal only for those that are
//! still in the listen backlog.

use std::net::TcpListener;
use std::os::fd::AsRawFd;
use std::sync::atomic::Ordering::SeqCst;
use std::sync::atomic::{AtomicBool, AtomicI32, AtomicUsize};

static IS_STOPPING: AtomicBool = AtomicBool::new(false);
/// The number of live [`ExitGuard`]s.
static GUARDS: AtomicUsize = AtomicUsize::new(0);
/// The descriptor of the server's socket, or -1.
static LISTENER: AtomicI32 = AtomicI32::new(-1);

/// Delays the exit after a signal until it is dropped.
pub struct ExitGuard(());

impl ExitGuard {
    pub fn new() -> Self {
        GUARDS.fetch_add(1, SeqCst);
        Self(())
    }
}

impl Drop for ExitGuard {
    fn drop(&mut self) {
        if GUARDS.fetch_sub(1, SeqCst) == 1 && is_stopping() {
            exit();
        }
    }
}

/// Whether a signal has arrived.
pub fn is_stopping() -> bool {
    IS_STOPPING.load(SeqCst)
}

/// Makes a signal shut `listener` down, so that every `accept` fails. It has to stay open until the process exits.
pub fn stop_listening_on_signal(listener: &TcpListener) {
    LISTENER.store(listener.as_raw_fd(), SeqCst);
}

fn exit() -> ! {
    // SAFETY: `_exit` is async-signal-safe, and there is nothing to clean up.
    unsafe { libc::_exit(0) }
}

extern "C" fn stop(_signal: libc::c_int) {
    IS_STOPPING.store(true, SeqCst);
    if GUARDS.load(SeqCst) == 0 {
        exit();
    }
    // SAFETY: `shutdown` is async-signal-safe, and takes no pointer.
    unsafe { libc::shutdown(LISTENER.load(SeqCst), libc::SHUT_RD) };
}

/// Installs handlers that exit with 0 on SIGTERM and SIGINT, once no [`ExitGuard`] is left.
pub fn exit_on_signal() {
    let handler: extern "C" fn(libc::c_int) = stop;
    for signal in [libc::SIGTERM, libc::SIGINT] {
        // SAFETY: the handler is async-signal-safe and valid for the life of the process.
        unsafe { libc::signal(signal, handler as *const () as libc::sighandler_t) };
    }
}
