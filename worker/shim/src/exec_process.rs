//! Exec processes in the container. Each is started for a connection, reported on it, and killed when it closes.

use crate::join::{self, Prepared};
use crate::kernel::wait::{self, Side, WaitStatus};
use crate::kernel::{self, Errno, identity};
use crate::launch::Container;
use crate::report::{self, Report};
use crate::state_file::now_ms;
use crate::streams::Streams;
use skep_shim::plan::{Capabilities, Program};
use skep_shim::protocol::{Exec, Exit, Failure, Reply};
use std::ffi::{CStr, CString};
use std::os::fd::{AsFd, OwnedFd};

/// Maximum number of concurrent exec processes.
pub const MAX_EXEC_PROCESSES: usize = 64;

/// An exec process.
pub struct ExecProcess {
    pid: i32,
    pidfd: OwnedFd,
    /// The pipe on which it reports a failure to start; `None` once it runs.
    report: Option<OwnedFd>,
    program: Program,
    failed: bool,
    detached: bool,
    /// The number of its connection; `None` once that has closed.
    pub connection: Option<u64>,
}

impl ExecProcess {
    /// Clones a process into the container. Does not wait: the result is read later.
    ///
    /// # Errors
    /// Returns a message that names the failed operation.
    pub fn begin(
        container: &Container,
        exec: &Exec,
        descriptors: Vec<OwnedFd>,
        connection: u64,
    ) -> Result<Self, String> {
        let program = program(container, exec);
        let refused = |act: &str| {
            let act = act.to_owned();
            move |errno: Errno| format!("cannot {act}: {}", io_error(errno))
        };
        let (report, reporting) = kernel::pipe(0).map_err(refused("create a pipe"))?;
        let streams = streams(exec, descriptors)?;
        // Later children are created in the container's PID namespace, until `clone_outside` leaves it.
        identity::join(container.pidfd.as_fd(), libc::CLONE_NEWPID)
            .map_err(refused("enter the container, which may have just exited"))?;
        let unified = container.plan.groups.unified.as_ref();
        let cgroup = unified
            .map(|path| kernel::open(path, libc::O_PATH | libc::O_DIRECTORY))
            .transpose()
            .map_err(refused("open the container's cgroup"))?;
        let prepared = Prepared {
            plan: &container.plan,
            program: &program,
            first: container.pidfd.as_fd(),
            users: container.users.as_ref().map(AsFd::as_fd),
            streams,
            report: reporting,
            args: kernel::pointers(&program.args),
            env: kernel::pointers(&program.env),
            oom_score: program.oom_score.to_string().into_bytes(),
        };
        let mut side = wait::clone(0, cgroup.as_ref().map(|fd| fd.as_fd()));
        if matches!(side, Err(Errno(libc::EBUSY))) {
            let inner =
                inner_group(container).map_err(refused("open the container's nested cgroup"))?;
            side = wait::clone(0, Some(inner.as_fd()));
        }
        let (pid, pidfd) = match side.map_err(refused("clone into the container"))? {
            Side::Child => {
                // Close this host directory, so that nothing in the container can reach it.
                drop(cgroup);
                join::run(&prepared)
            }
            Side::Parent { pid, pidfd } => (pid, pidfd),
        };
        drop(prepared);
        Ok(Self {
            pid,
            pidfd,
            report: Some(report),
            program,
            failed: false,
            detached: exec.detached,
            connection: Some(connection),
        })
    }

    /// Returns the poll entries for its exit and, while one may come, its report.
    pub fn watches(&self) -> [wait::Watch; 2] {
        let nothing = wait::Watch {
            fd: -1,
            events: 0,
            revents: 0,
        };
        let report = self.report.as_ref();
        [
            wait::watch(self.pidfd.as_fd()),
            report.map_or(nothing, |fd| wait::watch(fd.as_fd())),
        ]
    }

    /// Reads whether it started. Call when its report is readable or it has exited.
    pub fn learn_start(&mut self) -> Option<Reply> {
        let report = self.report.take()?;
        let mut bytes = [0; report::LENGTH];
        let count = kernel::read(report.as_fd(), &mut bytes).unwrap_or(0);
        let reported = bytes.get(..count).and_then(report::read);
        Some(if let Some(Report::Fault { act, step, errno }) = reported {
            self.failed = true;
            Reply::Failed(report::explain(&[], &self.program, (act, step, errno)))
        } else {
            Reply::Started { pid: self.pid }
        })
    }

    /// Reaps it and returns its exit; `None` if it never ran.
    pub fn learn_end(&self) -> Option<Reply> {
        let (code, signal) = match wait::reap(self.pidfd.as_fd()) {
            Ok(WaitStatus::Code(code)) => (code, None),
            Ok(WaitStatus::Signal(signal)) => (128 + signal, Some(signal)),
            Err(_) => (255, None),
        };
        let exit = Exit {
            code,
            signal,
            oom_kills: 0,
            at_ms: now_ms(),
            failure: None::<Failure>,
        };
        (!self.failed).then_some(Reply::Exited(exit))
    }

    /// Sends a signal to its process group, as a terminal does, because a shell does not forward signals to its
    /// children.
    pub fn signal(&self, signal: i32) -> kernel::Result<()> {
        // It may not have its own process group yet.
        wait::signal_group(self.pid, signal).or_else(|_| wait::signal(self.pidfd.as_fd(), signal))
    }

    /// Handles the close of its connection: kills it unless it is detached.
    pub fn let_go(&mut self) {
        self.connection = None;
        if !self.detached {
            self.kill();
        }
    }

    /// Kills it and its process group.
    pub fn kill(&self) {
        wait::kill_group(self.pid, self.pidfd.as_fd());
    }
}

/// Opens the current cgroup of the container's main process. If the container has created child cgroups with
/// controllers enabled, as systemd and Docker do, the kernel allows no process in their parent (cgroups(7)).
fn inner_group(container: &Container) -> kernel::Result<OwnedFd> {
    let about = std::fs::read_to_string(format!("/proc/{}/cgroup", container.pid));
    let top = container.plan.groups.unified.as_deref();
    let path = top.and_then(|top| below(top, &about.unwrap_or_default()));
    kernel::open(
        &path.ok_or(Errno(libc::EBUSY))?,
        libc::O_PATH | libc::O_DIRECTORY,
    )
}

/// Returns the path of a process's cgroup below `top`, given its /proc `cgroup` file. That file may name `top` relative
/// to another root, but with the same last component, the container's id.
fn below(top: &CStr, about: &str) -> Option<CString> {
    let top = top.to_str().ok()?;
    let (_, id) = top.rsplit_once('/')?;
    let path = about.lines().find_map(|line| line.strip_prefix("0::"))?;
    let (_, inner) = path.split_once(&format!("/{id}/"))?;
    CString::new(format!("{top}/{inner}")).ok()
}

fn io_error(errno: Errno) -> std::io::Error {
    std::io::Error::from_raw_os_error(errno.0)
}

fn streams(exec: &Exec, descriptors: Vec<OwnedFd>) -> Result<Streams, String> {
    match (exec.terminal, <[OwnedFd; 3]>::try_from(descriptors)) {
        (None, Ok(files)) => Ok(Streams::Files(files)),
        (Some(size), Err(mut few)) if few.len() == 1 => {
            let master_to = few.pop().ok_or("no file descriptor was passed")?;
            Ok(Streams::Terminal { master_to, size })
        }
        (_, Ok(_)) => Err("three file descriptors were passed, expected one".into()),
        (_, Err(other)) => Err(format!(
            "unexpected number of file descriptors: {}",
            other.len()
        )),
    }
}

/// Returns the container's program settings with the overrides of `exec`.
fn program(container: &Container, exec: &Exec) -> Program {
    let mut program = container.plan.program.clone();
    program.candidates.clone_from(&exec.candidates);
    program.args.clone_from(&exec.args);
    let env = exec.env.iter().filter_map(|entry| {
        let name = entry.as_bytes();
        if name.contains(&b'=') {
            return Some(entry);
        }
        let mut own = container.plan.program.env.iter();
        own.find(|it| matches!(it.as_bytes().strip_prefix(name), Some([b'=', ..])))
    });
    program.env = env.cloned().collect();
    program.cwd.clone_from(&exec.cwd);
    program.groups.clone_from(&exec.groups);
    (program.uid, program.gid) = (exec.uid, exec.gid);
    if exec.privileged {
        // Capabilities that the kernel does not know are not in the permitted set, so they are masked out.
        program.capabilities = Capabilities {
            bounding: u64::MAX,
            effective: u64::MAX,
            permitted: u64::MAX,
            inheritable: 0,
            ambient: 0,
        };
    }
    program
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn nested_cgroups_are_found_by_container_id() {
        let check = |about: &str, expected: Option<&CStr>| {
            let found = below(c"/sys/fs/cgroup/skep/t1", about);
            assert_eq!(found.as_deref(), expected, "{about}");
        };
        let init = Some(c"/sys/fs/cgroup/skep/t1/init");
        check("0::/skep/t1/init\n", init);
        check("4:memory:/x\n0::/lab/node-1/skep/t1/init\n", init);
        check("0::/skep/t1/a/b\n", Some(c"/sys/fs/cgroup/skep/t1/a/b"));
        check("0::/skep/t1\n", None);
        check("4:memory:/skep/t1/init\n", None);
    }
}
