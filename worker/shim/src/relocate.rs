//! Continues the supervisor in a new process in the supervisors' cgroup (v2).
//!
//! Moving a running process instead waits for an RCU grace period, and holds up every other cgroup operation meanwhile.

use std::ffi::CStr;
use std::io::Write;
use std::os::fd::AsFd;
use std::os::unix::net::UnixStream;

use crate::kernel::wait::{self, Side};
use crate::kernel::{self, identity};

/// Returns in the process that supervises, which is the calling one if no other can run in `cgroup`. Sends the daemon
/// two process ids: that of the supervisor, and that of its other child, which it must reap, or 0.
pub fn into_cgroup(cgroup: &CStr, daemon: &mut UnixStream) -> std::io::Result<()> {
    let other = replace(cgroup).unwrap_or(0);
    let ids = [std::process::id().cast_signed(), other].map(i32::to_ne_bytes);
    daemon.write_all(ids.as_flattened())
}

/// Returns the id of the process that does not continue.
fn replace(cgroup: &CStr) -> kernel::Result<i32> {
    let first = std::process::id().cast_signed();
    let cgroup = kernel::open(cgroup, libc::O_PATH | libc::O_DIRECTORY)?;
    let (alive, signal) = kernel::pipe(0)?;
    match wait::clone_sibling(cgroup.as_fd())? {
        Side::Child => {
            let ready = identity::own_session().and_then(|()| kernel::write(signal.as_fd(), &[1]));
            if ready.is_err() {
                kernel::leave(1);
            }
            Ok(first)
        }
        Side::Parent { pid, .. } => {
            drop(signal);
            // Some kernels kill the new process if `cgroup.kill` was ever written in only one of the two cgroups.
            match kernel::read(alive.as_fd(), &mut [0]) {
                Ok(0) => Ok(pid),
                _ => kernel::leave(0),
            }
        }
    }
}
