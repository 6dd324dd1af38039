#![expect(unsafe_code, reason = "installs signal handlers")]
//! Exits immediately on a termination signal. As PID 1 of a container the program would otherwise ignore it, because
//! the kernel applies no default action to PID 1.

extern "C" fn end(_signal: libc::c_int) {
    // SAFETY: `_exit` is async-signal-safe, and there is nothing to clean up.
    unsafe { libc::_exit(0) }
}

/// Installs handlers that exit with 0 on SIGTERM and SIGINT.
pub fn exit_on_signal() {
    let handler: extern "C" fn(libc::c_int) = end;
    for signal in [libc::SIGTERM, libc::SIGINT] {
        // SAFETY: the handler is async-signal-safe and valid for the life of the process.
        unsafe { libc::signal(signal, handler as *const () as libc::sighandler_t) };
    }
}
