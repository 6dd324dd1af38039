//! Kernel probes that have no safe wrapper.

#![expect(unsafe_code, reason = "system calls without a safe wrapper")]

use std::io;

/// The `clone3` flag that takes a cgroup file descriptor (Linux 5.7).
const CLONE_INTO_CGROUP: u64 = 0x2_0000_0000;
/// The status bit of an unsynchronized clock (`STA_UNSYNC`).
const UNSYNCHRONISED: i32 = 0x40;
/// The result of `adjtimex` for an unsynchronized clock (`TIME_ERROR`).
const TIME_ERROR: i32 = 5;
/// A one-instruction seccomp filter that allows every system call.
static ALLOW: [libc::sock_filter; 1] = [libc::sock_filter {
    code: 0x06,
    jt: 0,
    jf: 0,
    k: libc::SECCOMP_RET_ALLOW,
}];

/// Returns whether the kernel reports the system clock as synchronized.
pub(super) fn is_synchronised() -> io::Result<bool> {
    // SAFETY: all zeroes is a valid `timex`, and with `modes` 0 the call sets nothing.
    let mut timex: libc::timex = unsafe { std::mem::zeroed() };
    // SAFETY: the pointer refers to a `timex` that outlives the call.
    let state = unsafe { libc::adjtimex(&raw mut timex) };
    if state < 0 {
        return Err(io::Error::last_os_error());
    }
    Ok(state != TIME_ERROR && timex.status & UNSYNCHRONISED == 0)
}

/// Installs an allow-all seccomp filter on the calling thread, which should be short-lived.
pub(super) fn install_seccomp_filter() -> io::Result<()> {
    install_filter(&ALLOW)
}

/// Installs a seccomp filter on the calling thread.
pub(super) fn install_filter(filter: &[libc::sock_filter]) -> io::Result<()> {
    let program = libc::sock_fprog {
        len: u16::try_from(filter.len()).map_err(io::Error::other)?,
        filter: filter.as_ptr().cast_mut(),
    };
    // SAFETY: the program and its instructions outlive the call, and the kernel only reads them.
    let response = unsafe {
        libc::syscall(
            libc::SYS_seccomp,
            libc::SECCOMP_SET_MODE_FILTER,
            0,
            &raw const program,
        )
    };
    if response == 0 {
        Ok(())
    } else {
        Err(io::Error::last_os_error())
    }
}

/// Returns whether `clone3` supports `CLONE_INTO_CGROUP`. Passes an invalid cgroup descriptor, so no process is
/// created.
pub(super) fn has_clone_into_cgroup() -> io::Result<bool> {
    // SAFETY: all zeroes is a valid `clone_args`.
    let mut args: libc::clone_args = unsafe { std::mem::zeroed() };
    args.flags = CLONE_INTO_CGROUP;
    args.exit_signal = 17;
    // This descriptor is never open: it is far above the limit.
    args.cgroup = 0x7fff_ffff;
    // SAFETY: the arguments outlive the call. The descriptor is not open, so the kernel fails before it creates a
    // child. If one were created anyway, it would exit at once, without touching memory that threads share.
    unsafe {
        let child = libc::syscall(
            libc::SYS_clone3,
            &raw const args,
            size_of::<libc::clone_args>(),
        );
        if child == 0 {
            libc::_exit(0);
        }
    }
    match io::Error::last_os_error() {
        error if error.raw_os_error() == Some(libc::EBADF) => Ok(true),
        error if matches!(error.raw_os_error(), Some(libc::EINVAL | libc::E2BIG)) => Ok(false),
        error => Err(error),
    }
}

/// Fails unless the kernel has `mount_setattr` (Linux 5.12). Passes no attributes, so no mount is changed.
pub(super) fn probe_mount_setattr() -> io::Result<()> {
    let no_attributes = std::ptr::null::<u8>();
    // SAFETY: the path is a C string, and the kernel rejects the size before it reads the attributes.
    unsafe {
        libc::syscall(
            libc::SYS_mount_setattr,
            -1,
            c"".as_ptr(),
            0,
            no_attributes,
            0_usize,
        )
    };
    match io::Error::last_os_error() {
        error if error.raw_os_error() == Some(libc::EINVAL) => Ok(()),
        error => Err(error),
    }
}
