//! Kills the remaining processes of a container that has no PID namespace of its own, where the kernel would do that.

use crate::kernel;
use crate::kernel::wait;
use skep_shim::plan::LaunchPlan;
use std::collections::BTreeSet;
use std::ffi::{CStr, OsStr};
use std::os::fd::{AsFd, BorrowedFd};
use std::os::unix::ffi::OsStrExt;
use std::path::Path;
use std::time::{Duration, Instant};

/// A process that is frozen or waits for a dead server is left to the daemon, which kills the cgroup before removing it.
const TIMEOUT: Duration = Duration::from_secs(5);
/// The longest wait for one process before the cgroup is read again, in milliseconds.
const POLL_MS: i32 = 50;
/// Descriptors that are open at a time.
const BATCH: usize = 256;
/// The time that `skep-init` gets to kill and reap its children, in milliseconds.
const INIT_MS: i32 = 1000;

/// Kills the main process. In another container's PID namespace, `skep-init` first ends its children, which that container
/// would otherwise inherit.
pub fn kill_main(plan: &LaunchPlan, pidfd: BorrowedFd<'_>) -> kernel::Result<()> {
    let has_init = plan
        .program
        .args
        .first()
        .is_some_and(|program| program.to_bytes().ends_with(b"skep-init"));
    if has_init && plan.join_pid.is_some() && wait::signal(pidfd, libc::SIGSTKFLT).is_ok() {
        let _ = wait::poll(&mut [wait::watch(pidfd)], INIT_MS);
    }
    wait::signal(pidfd, libc::SIGKILL)
}

/// Kills all processes in the container's cgroup and waits until they have exited.
pub fn kill_remaining(plan: &LaunchPlan) {
    let legacy = || path(plan.groups.tasks.first()?).parent();
    let cgroup = plan.groups.unified.as_deref().map(path).or_else(legacy);
    let Some(cgroup) = cgroup.filter(|_| !plan.owns_pid_namespace()) else {
        return;
    };
    let until = Instant::now() + TIMEOUT;
    loop {
        let before = processes(cgroup);
        if before.is_empty() || Instant::now() > until {
            return;
        }
        // It also stops processes that fork faster than this loop kills. cgroup v1 does not have it.
        if let Ok(file) = std::fs::File::options()
            .write(true)
            .open(cgroup.join("cgroup.kill"))
        {
            let _ = kernel::write(file.as_fd(), b"1");
        }
        let opened = before.into_iter().take(BATCH);
        let mut opened: Vec<_> = opened
            .filter_map(|pid| Some((pid, wait::open(pid).ok()?)))
            .collect();
        // A PID may have gone to a process outside the cgroup before it was opened.
        let after = processes(cgroup);
        opened.retain(|(pid, _)| after.contains(pid));
        for (_, pidfd) in &opened {
            let _ = wait::signal(pidfd.as_fd(), libc::SIGKILL);
        }
        if let Some((_, pidfd)) = opened.last() {
            let _ = wait::poll(&mut [wait::watch(pidfd.as_fd())], POLL_MS);
        }
    }
}

fn path(text: &CStr) -> &Path {
    Path::new(OsStr::from_bytes(text.to_bytes()))
}

/// Lists the processes of a cgroup and of those below it.
fn processes(top: &Path) -> BTreeSet<i32> {
    let (mut found, mut pending) = (BTreeSet::new(), vec![top.to_owned()]);
    while let Some(cgroup) = pending.pop() {
        let text = std::fs::read_to_string(cgroup.join("cgroup.procs")).unwrap_or_default();
        found.extend(text.lines().filter_map(|line| line.parse::<i32>().ok()));
        let entries = std::fs::read_dir(&cgroup).into_iter().flatten().flatten();
        let inner = entries.filter(|entry| entry.file_type().is_ok_and(|kind| kind.is_dir()));
        pending.extend(inner.map(|entry| entry.path()));
    }
    found
}
