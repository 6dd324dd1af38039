//! Identifies a process safely against pid reuse, kills it, and waits for it to exit.

use std::fs;
use std::io;
use std::time::{Duration, Instant};

use procfs_core::FromRead;
use procfs_core::process::Stat;
use rustix::event::{PollFd, PollFlags, Timespec, poll};
use rustix::fd::OwnedFd;
use rustix::process::{Pid, PidfdFlags, Signal, pidfd_open, pidfd_send_signal};
use serde::{Deserialize, Serialize};

/// A process, identified by its pid and its start time in clock ticks since boot.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Proc {
    pub(crate) pid: i32,
    started: u64,
}

impl Proc {
    /// Returns the process that currently has this pid.
    pub(crate) fn of(pid: i32) -> io::Result<Self> {
        Ok(Self {
            pid,
            started: stat(pid)?.starttime,
        })
    }

    pub(crate) fn is_alive(self) -> bool {
        stat(self.pid)
            .is_ok_and(|stat| stat.starttime == self.started && !"ZX".contains(stat.state))
    }

    /// Sends SIGKILL and waits for the exit. Succeeds if the process has already exited.
    pub(crate) fn kill(self, limit: Duration) -> io::Result<()> {
        let Some(fd) = self.pin()? else { return Ok(()) };
        match pidfd_send_signal(&fd, Signal::KILL) {
            Ok(()) | Err(rustix::io::Errno::SRCH) => {}
            Err(e) => return Err(e.into()),
        }
        if is_ready(&fd, limit)? {
            return Ok(());
        }
        Err(io::Error::new(
            io::ErrorKind::TimedOut,
            format!("pid {} did not exit after SIGKILL", self.pid),
        ))
    }

    /// Opens a pidfd for this process, or returns `None` if it has exited.
    fn pin(self) -> io::Result<Option<OwnedFd>> {
        let Some(pid) = Pid::from_raw(self.pid) else {
            return Ok(None);
        };
        let fd = match pidfd_open(pid, PidfdFlags::empty()) {
            Ok(fd) => fd,
            Err(rustix::io::Errno::SRCH) => return Ok(None),
            Err(e) => return Err(e.into()),
        };
        Ok(self.is_alive().then_some(fd))
    }
}

fn stat(pid: i32) -> io::Result<Stat> {
    let file = fs::File::open(format!("/proc/{pid}/stat"))?;
    Stat::from_read(file).map_err(io::Error::other)
}

fn is_ready(fd: &OwnedFd, limit: Duration) -> io::Result<bool> {
    let limit = Timespec {
        tv_sec: i64::try_from(limit.as_secs()).unwrap_or(i64::MAX),
        tv_nsec: 0,
    };
    let mut fds = [PollFd::new(fd, PollFlags::IN)];
    Ok(rustix::io::retry_on_intr(|| poll(&mut fds, Some(&limit)))? > 0)
}

/// Sleeps for one polling interval, when waiting for something that has no file descriptor to poll.
pub(crate) fn pause() {
    let step = Timespec {
        tv_sec: 0,
        tv_nsec: 10_000_000,
    };
    let _ = poll(&mut [], Some(&step));
}

/// Polls until `met` returns true or `limit` expires, and returns its last result.
pub(crate) fn wait_until(limit: Duration, mut met: impl FnMut() -> bool) -> bool {
    let end = Instant::now() + limit;
    loop {
        if met() {
            return true;
        }
        if Instant::now() >= end {
            return false;
        }
        pause();
    }
}
