//! Clones, signals and reaps children, and polls descriptors.
#![expect(unsafe_code, reason = "these are the system calls themselves")]

use super::{Errno, Result, check, done, last};
use std::os::fd::{AsFd, AsRawFd, BorrowedFd, FromRawFd, OwnedFd};

const CLONE_INTO_CGROUP: u64 = 0x2_0000_0000;

/// Which side of a clone this process is on.
pub enum Side {
    /// In the new process.
    Child,
    /// In the parent.
    Parent {
        /// The child's PID in the parent's namespace.
        pid: i32,
        /// A stable handle to the child, whose PID may be reused.
        pidfd: OwnedFd,
    },
}

/// Creates a child in new namespaces and in the given v2 cgroup.
///
/// The caller must have only one thread; the child gets a copy of its memory.
pub fn clone(namespaces: u64, cgroup: Option<BorrowedFd<'_>>) -> Result<Side> {
    clone3(namespaces, libc::SIGCHLD, cgroup)
}

/// Creates a watchdog in the caller's PID namespace. In the container's, it could not kill the main process, and that could not
/// exit before the watchdog is reaped.
pub fn clone_outside() -> Result<Side> {
    let own = open(std::process::id().cast_signed())?;
    super::identity::join(own.as_fd(), libc::CLONE_NEWPID)?;
    clone(0, None)
}

/// Like [`clone`], but creates another child of the caller's parent.
pub fn clone_sibling(cgroup: BorrowedFd<'_>) -> Result<Side> {
    // It inherits the caller's exit signal, and the kernel refuses any other.
    clone3(libc::CLONE_PARENT.unsigned_abs().into(), 0, Some(cgroup))
}

fn clone3(flags: u64, exit_signal: i32, cgroup: Option<BorrowedFd<'_>>) -> Result<Side> {
    let mut pidfd: libc::c_int = -1;
    let pidfd_flag = u64::from(libc::CLONE_PIDFD.unsigned_abs());
    let cgroup_flag = if cgroup.is_some() {
        CLONE_INTO_CGROUP
    } else {
        0
    };
    // flags, pidfd, child_tid, parent_tid, exit_signal, stack, stack_size, tls, set_tid,
    // set_tid_size, cgroup: the fields of struct clone_args.
    let mut args = [0_u64; 11];
    args[0] = flags | pidfd_flag | cgroup_flag;
    args[1] = u64::try_from((&raw mut pidfd).expose_provenance()).unwrap_or(0);
    args[4] = u64::from(exit_signal.unsigned_abs());
    args[10] = cgroup.map_or(0, |fd| u64::try_from(fd.as_raw_fd()).unwrap_or(0));
    // SAFETY: without CLONE_VM this is a fork; `args` has the layout of struct clone_args and the
    // kernel writes the pidfd into a live variable.
    let ret = unsafe { libc::syscall(libc::SYS_clone3, args.as_ptr(), size_of_val(&args)) };
    if ret == 0 {
        return Ok(Side::Child);
    }
    let pid = i32::try_from(check(ret)?).map_err(|_| Errno(libc::EINVAL))?;
    // SAFETY: the kernel has just created this descriptor, so nothing else owns it. The read is volatile because the
    // kernel wrote it through the address above.
    let pidfd = unsafe { OwnedFd::from_raw_fd(std::ptr::read_volatile(&raw const pidfd)) };
    Ok(Side::Parent { pid, pidfd })
}

/// Opens a pidfd of the process that has this PID now.
pub fn open(pid: i32) -> Result<OwnedFd> {
    // SAFETY: takes only integers.
    super::owned(unsafe { libc::syscall(libc::SYS_pidfd_open, pid, 0) })
}

/// Sends a signal to the process that a pidfd refers to.
pub fn signal(pidfd: BorrowedFd<'_>, signal: i32) -> Result<()> {
    let none = std::ptr::null::<libc::siginfo_t>();
    // SAFETY: no siginfo is given.
    done(unsafe {
        libc::syscall(
            libc::SYS_pidfd_send_signal,
            pidfd.as_raw_fd(),
            signal,
            none,
            0,
        )
    })
}

/// Sends a signal to the process group led by a child that has not been reaped.
pub fn signal_group(pid: i32, signal: i32) -> Result<()> {
    // SAFETY: no memory is involved. The number cannot belong to another group: its leader is not reaped.
    done(unsafe { libc::kill(-pid, signal) }.into())
}

/// Kills a child that has not been reaped, and its process group.
pub fn kill_group(pid: i32, pidfd: BorrowedFd<'_>) {
    let _ = signal_group(pid, libc::SIGKILL);
    // It may not have its own session yet.
    let _ = signal(pidfd, libc::SIGKILL);
}

/// How a child terminated.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum WaitStatus {
    /// It exited with this code.
    Code(i32),
    /// It was killed by this signal.
    Signal(i32),
}

/// Reaps the child that a pidfd refers to, waiting until it exits.
pub fn reap(pidfd: BorrowedFd<'_>) -> Result<WaitStatus> {
    let id = libc::id_t::try_from(pidfd.as_raw_fd()).map_err(|_| Errno(libc::EBADF))?;
    loop {
        // SAFETY: all zeros is a valid `siginfo_t`; the kernel fills it.
        let mut found = unsafe { std::mem::zeroed::<libc::siginfo_t>() };
        // SAFETY: the struct is valid and borrowed mutably.
        let ret = unsafe { libc::waitid(libc::P_PIDFD, id, &raw mut found, libc::WEXITED) };
        if ret == 0 {
            // SAFETY: a successful `waitid` fills the fields for a child.
            let status = unsafe { found.si_status() };
            let by_itself = found.si_code == libc::CLD_EXITED;
            return Ok(if by_itself {
                WaitStatus::Code(status)
            } else {
                WaitStatus::Signal(status)
            });
        }
        if last() != Errno(libc::EINTR) {
            return Err(last());
        }
    }
}

/// A poll entry: a descriptor with its requested and returned events.
pub type Watch = libc::pollfd;

/// Returns a poll entry that waits for input or EOF.
pub fn watch(fd: BorrowedFd<'_>) -> Watch {
    Watch {
        fd: fd.as_raw_fd(),
        events: libc::POLLIN,
        revents: 0,
    }
}

/// Polls the descriptors for at most `milliseconds`; -1 waits indefinitely.
pub fn poll(watches: &mut [Watch], milliseconds: i32) -> Result<()> {
    let count = libc::nfds_t::try_from(watches.len()).unwrap_or(0);
    loop {
        // SAFETY: the array is valid for its length and borrowed mutably.
        let ret = unsafe { libc::poll(watches.as_mut_ptr(), count, milliseconds) };
        if ret >= 0 {
            return Ok(());
        }
        if last() != Errno(libc::EINTR) {
            return Err(last());
        }
    }
}
