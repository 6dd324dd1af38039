//! The per-container supervisor (shim).
//!
//! It creates the container, records its output and exit code, and serves requests on a socket. It outlives the daemon
//! that started it, has one thread, and makes no decisions: the daemon decides when to start, stop and remove. It never
//! restarts a container and never removes what it did not create.

mod attach;
mod base_mounts;
mod child;
mod compress;
mod exec_process;
mod join;
mod kernel;
mod launch;
mod lease;
mod log;
mod relocate;
mod report;
mod root;
mod serve;
mod state_file;
mod steps;
mod streams;
mod sweep;
mod thaw;
mod users;

use skep_shim::protocol::{self, Reply, Request, StateRecord};
use std::ffi::CString;
use std::io::{Read, Write};
use std::os::fd::{AsFd, OwnedFd};
use std::os::unix::net::UnixStream;
use std::process::ExitCode;

/// The descriptor number of the initial connection to the daemon.
const FIRST_CONNECTION: i32 = 3;
/// The descriptor number of the daemon's small mount namespace, or of the null device.
const BASE_MOUNTS: i32 = 4;

fn main() -> ExitCode {
    let Ok(first) = kernel::inherited(FIRST_CONNECTION) else {
        return ExitCode::from(2);
    };
    if kernel::close_from(5).is_err() || std::env::set_current_dir("/").is_err() {
        return ExitCode::from(2);
    }
    let base_mounts = inherited_mounts();
    kernel::identity::set_name(c"skep-shim");
    kernel::identity::ignore_signals(child::IGNORED);
    kernel::identity::hold_termination();
    // Avoid the OOM killer, since the container dies with its supervisor. Without `CAP_SYS_RESOURCE` this fails
    // harmlessly.
    let _ = kernel::write_file(c"/proc/self/oom_score_adj", b"-999");
    let mut first = UnixStream::from(first);
    let cgroup = std::env::args_os().nth(1);
    let cgroup = cgroup.and_then(|path| CString::new(path.into_encoded_bytes()).ok());
    if cgroup.is_some_and(|cgroup| relocate::into_cgroup(&cgroup, &mut first).is_err()) {
        return ExitCode::from(3);
    }
    // If the daemon died before sending the plan, there is nothing to do.
    let Some(plan) = read_plan(&mut first) else {
        return ExitCode::from(3);
    };
    match launch::launch(plan, base_mounts) {
        Ok(container) => serve::serve(container, first),
        Err((plan, failure)) => {
            let exit = state_file::never_ran(failure.clone());
            let _ = state_file::write_state_file(&plan.notes.ended, &StateRecord::Ended(exit));
            let _ = std::fs::remove_file(&plan.notes.socket);
            send(&mut first, &Reply::Failed(failure));
            ExitCode::from(1)
        }
    }
}

fn inherited_mounts() -> Option<OwnedFd> {
    // Unlike the inherited descriptor, its duplicate is closed on exec.
    let namespace = kernel::inherited(BASE_MOUNTS).ok()?.try_clone().ok()?;
    (!kernel::mount::is_null_device(namespace.as_fd()).ok()?).then_some(namespace)
}

/// Reads the first frame, which must hold the launch plan.
fn read_plan(first: &mut UnixStream) -> Option<skep_shim::plan::LaunchPlan> {
    let mut bytes = Vec::new();
    let mut chunk = vec![0; 64 << 10];
    loop {
        match protocol::decode::<Request>(&bytes) {
            Ok(Some((Request::Create(plan), _))) => {
                return (plan.version == skep_shim::plan::VERSION).then_some(*plan);
            }
            Ok(None) => {}
            Ok(Some(_)) | Err(_) => {
                send(
                    first,
                    &Reply::Refused("the first request must be a create request".into()),
                );
                return None;
            }
        }
        match first.read(&mut chunk) {
            Ok(0) | Err(_) => return None,
            Ok(count) => bytes.extend_from_slice(chunk.get(..count)?),
        }
    }
}

/// Sends a reply. A daemon that has disconnected finds the result in the state files.
fn send(to: &mut UnixStream, reply: &Reply) -> bool {
    let mut frame = Vec::new();
    protocol::encode(reply, &mut frame) && to.write_all(&frame).is_ok()
}
