//! Kills a fenced container when its lease expires.
//!
//! A separate process does that, because the supervisor may be stopped, dead, or blocked in a write to the log.

use crate::kernel::wait::{self, Side, Watch};
use crate::kernel::{self, timer};
use crate::sweep;
use skep_shim::plan::LaunchPlan;
use std::os::fd::{AsFd, BorrowedFd, OwnedFd};

/// The reason that a container is reported to have ended with.
pub const EXPIRED: &str =
    "killed because its lease expired: this node could not reach the managers";

/// The lease of a container.
pub struct Lease {
    timer: OwnedFd,
    until_ms: u64,
    is_ended: bool,
}

impl Lease {
    /// Starts the watchdog of the container whose main process is `pidfd`.
    pub fn begin(plan: &LaunchPlan, pidfd: BorrowedFd<'_>, until_ms: u64) -> kernel::Result<Self> {
        let mut lease = Self {
            timer: timer::create()?,
            until_ms: 0,
            is_ended: false,
        };
        lease.extend(until_ms.max(1))?;
        match wait::clone_outside()? {
            Side::Child => watch(plan, lease.timer.as_fd(), pidfd),
            Side::Parent { .. } => Ok(lease),
        }
    }

    /// Moves the expiry to a later time. An earlier one is from a delayed response, and is ignored.
    pub fn extend(&mut self, until_ms: u64) -> kernel::Result<()> {
        if until_ms > self.until_ms {
            timer::set(self.timer.as_fd(), until_ms)?;
            (self.until_ms, self.is_ended) = (until_ms, false);
        }
        if self.is_ended {
            return Err(kernel::Errno(libc::ETIME));
        }
        Ok(())
    }

    /// Lets the container run without a lease, unless that has expired or lasts beyond `until_ms`.
    pub fn end(&mut self, until_ms: u64) -> kernel::Result<()> {
        if until_ms >= self.until_ms && !self.has_expired() {
            timer::set(self.timer.as_fd(), 0)?;
            (self.until_ms, self.is_ended) = (until_ms, true);
        }
        Ok(())
    }

    /// Whether the time has passed.
    pub fn has_expired(&self) -> bool {
        let mut watches = [wait::watch(self.timer.as_fd())];
        wait::poll(&mut watches, 0).is_ok() && watches[0].revents != 0
    }
}

/// The watchdog: waits until the lease expires or the container exits, and sends SIGKILL in either case.
fn watch(plan: &LaunchPlan, timer: BorrowedFd<'_>, pidfd: BorrowedFd<'_>) -> ! {
    // Copies of the supervisor's pipes and sockets would keep their peers from seeing them closed.
    let placed = kernel::place(timer, 0).and_then(|()| kernel::place(pidfd, 1));
    match placed.and_then(|()| kernel::inherited(1)) {
        Ok(pidfd) => {
            let _ = kernel::close_from(2);
            let mut watches = [0, 1].map(|fd| Watch {
                fd,
                events: libc::POLLIN,
                revents: 0,
            });
            let _ = wait::poll(&mut watches, -1);
            let _ = sweep::kill_main(plan, pidfd.as_fd());
        }
        Err(_) => drop(wait::signal(pidfd, libc::SIGKILL)),
    }
    sweep::kill_remaining(plan);
    kernel::leave(0)
}
