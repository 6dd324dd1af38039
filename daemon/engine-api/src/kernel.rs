//! The one system call that has no safe wrapper.

#![expect(unsafe_code, reason = "neither std nor tokio has this ioctl")]

use std::io;
use std::os::fd::{AsRawFd, BorrowedFd};

/// Whether the peer of a Unix socket has yet to read something that was written to it (`SIOCOUTQ`).
pub fn has_unread(socket: BorrowedFd<'_>) -> io::Result<bool> {
    let mut queued: libc::c_int = 0;
    // SAFETY: the descriptor is open, and the request writes one `int` to the pointer.
    match unsafe { libc::ioctl(socket.as_raw_fd(), libc::TIOCOUTQ, &raw mut queued) } {
        -1 => Err(io::Error::last_os_error()),
        _ => Ok(queued > 0),
    }
}
