//! Timers on `CLOCK_BOOTTIME`, which also counts while the machine is suspended.
#![expect(unsafe_code, reason = "these are the system calls themselves")]

use super::{Errno, Result, check, done};
use std::os::fd::{AsRawFd, BorrowedFd, FromRawFd, OwnedFd};

/// Creates a timer that becomes readable when it expires.
pub fn create() -> Result<OwnedFd> {
    // SAFETY: no memory is involved.
    let fd = unsafe { libc::timerfd_create(libc::CLOCK_BOOTTIME, libc::TFD_CLOEXEC) };
    check(fd.into())?;
    // SAFETY: the kernel has just created this descriptor, so nothing else owns it.
    Ok(unsafe { OwnedFd::from_raw_fd(fd) })
}

/// Sets a timer to expire at `milliseconds` since boot. 0 disarms it.
pub fn set(timer: BorrowedFd<'_>, milliseconds: u64) -> Result<()> {
    let invalid = |_| Errno(libc::EINVAL);
    // SAFETY: all zeros is a valid `itimerspec`.
    let mut time = unsafe { std::mem::zeroed::<libc::itimerspec>() };
    time.it_value.tv_sec = (milliseconds / 1000).try_into().map_err(invalid)?;
    time.it_value.tv_nsec = (milliseconds % 1000 * 1_000_000)
        .try_into()
        .map_err(invalid)?;
    let (flags, old) = (libc::TFD_TIMER_ABSTIME, std::ptr::null_mut());
    // SAFETY: the kernel only reads the struct, and the old value is not requested.
    done(unsafe { libc::timerfd_settime(timer.as_raw_fd(), flags, &raw const time, old) }.into())
}
