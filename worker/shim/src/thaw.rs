//! Thaws a container that the daemon has frozen, at a deadline or as soon as the daemon is gone.
//!
//! A separate process does that, because the supervisor may be blocked in a write to the log.

use crate::kernel;
use crate::kernel::wait::{self, Side, Watch};
use std::os::fd::{AsFd, BorrowedFd, OwnedFd};

/// Starts the watchdog, and returns its pidfd. It writes `value` to `freezer` unless it first reads a byte from `pipe`.
pub fn begin(
    freezer: BorrowedFd<'_>,
    pipe: BorrowedFd<'_>,
    value: &[u8],
    after_ms: u32,
) -> kernel::Result<OwnedFd> {
    match wait::clone_outside()? {
        Side::Child => watch(freezer, pipe, value, after_ms),
        Side::Parent { pidfd, .. } => Ok(pidfd),
    }
}

fn watch(freezer: BorrowedFd<'_>, pipe: BorrowedFd<'_>, value: &[u8], after_ms: u32) -> ! {
    // Copies of the supervisor's pipes and sockets would keep their peers from seeing them closed.
    let placed = kernel::place(pipe, 0).and_then(|()| kernel::place(freezer, 1));
    let Ok((pipe, own)) = placed.and_then(|()| Ok((kernel::inherited(0)?, kernel::inherited(1)?)))
    else {
        let _ = kernel::write(freezer, value);
        kernel::leave(1)
    };
    let _ = kernel::close_from(2);

    let mut watches: [Watch; 1] = [wait::watch(pipe.as_fd())];
    let _ = wait::poll(&mut watches, i32::try_from(after_ms).unwrap_or(i32::MAX));
    let is_cancelled =
        watches[0].revents != 0 && matches!(kernel::read(pipe.as_fd(), &mut [0]), Ok(1));
    if !is_cancelled {
        let _ = kernel::write(own.as_fd(), value);
    }
    kernel::leave(0)
}
