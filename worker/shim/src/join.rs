//! An exec process, from clone to exec.
//!
//! As in `child`, nothing here allocates, returns or prints. The process is non-dumpable before it becomes visible in
//! the container, and the binary that it runs until exec is sealed, so the container cannot reach the host through it.

use crate::child;
use crate::kernel::{self, Errno, identity};
use crate::report::{During, Fault, Operation};
use crate::streams::{self, ProcessKind, Streams};
use crate::users;
use skep_shim::plan::{LaunchPlan, Program};
use std::os::fd::{AsFd, BorrowedFd, OwnedFd};

/// The container namespaces that an exec process joins. It is already created in the PID namespace.
const NAMESPACES: i32 = libc::CLONE_NEWNS
    | libc::CLONE_NEWUTS
    | libc::CLONE_NEWIPC
    | libc::CLONE_NEWNET
    | libc::CLONE_NEWCGROUP;

/// What the process needs, prepared before clone.
pub struct Prepared<'p> {
    pub plan: &'p LaunchPlan,
    pub program: &'p Program,
    /// A pidfd of the container's main process.
    pub first: BorrowedFd<'p>,
    /// The container's user namespace, unless that is the host's.
    pub users: Option<BorrowedFd<'p>>,
    pub streams: Streams,
    /// The pipe for reporting a failure; closed on exec.
    pub report: OwnedFd,
    pub args: Vec<*const libc::c_char>,
    pub env: Vec<*const libc::c_char>,
    pub oom_score: Vec<u8>,
}

/// Runs the child. Never returns.
pub fn run(prepared: &Prepared<'_>) -> ! {
    let fault = match join(prepared) {
        Ok(()) => child::run_program(prepared.program, &prepared.args, &prepared.env),
        Err(fault) => fault,
    };
    // A failure here cannot be reported; the supervisor sees the exit.
    let _ = kernel::write(prepared.report.as_fd(), &fault.bytes());
    kernel::leave(125)
}

fn join(prepared: &Prepared<'_>) -> Result<(), Fault> {
    identity::hide().during(Operation::Hide)?;
    identity::die_with_parent().during(Operation::DieWithParent)?;
    identity::default_signals(child::IGNORED);
    for tasks in &prepared.plan.groups.tasks {
        kernel::write_file(tasks, b"0").during(Operation::JoinCgroup)?;
    }
    if let Some(tasks) = &prepared.plan.groups.later_tasks {
        match kernel::write_file(tasks, b"0") {
            Err(Errno(libc::ENOENT)) => {}
            other => other.during(Operation::JoinCgroup)?,
        }
    }
    child::set_oom_score(&prepared.oom_score)?;
    identity::join(prepared.first, NAMESPACES).during(Operation::JoinContainer)?;
    streams::connect(
        &prepared.streams,
        prepared.plan.host_uid(prepared.program.uid),
        ProcessKind::Further,
    )?;
    child::set_limits(prepared.program)?;
    prepared.users.map_or(Ok(()), users::enter)?;
    child::become_user(prepared.program)?;
    identity::die_with_parent().during(Operation::DieWithParent)
}
