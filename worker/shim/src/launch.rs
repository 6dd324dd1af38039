//! Creates the container: does everything that allocates, then clones, then reads the child's report.

use crate::child::{self, Prepared};
use crate::kernel::wait::{self, Side};
use crate::kernel::{self, Errno, identity, pass};
use crate::log::Log;
use crate::report::{self, Report};
use crate::state_file;
use crate::streams::Streams;
use crate::users;
use skep_shim::plan::LaunchPlan;
use skep_shim::protocol::{Failure, StateRecord};
use std::ffi::CString;
use std::os::fd::{AsFd, OwnedFd};
use std::os::unix::net::{UnixListener, UnixStream};
use std::path::Path;

/// Pipe capacity in bytes: how far a container's output may run ahead of its log. The kernel reserves 40 bytes per 4
/// KiB, and the pages themselves only while they are in use.
const OUTPUT_PIPE_SIZE: i32 = 256 << 10;

/// A container that is created but not yet started.
pub struct Container {
    pub plan: LaunchPlan,
    pub pid: i32,
    pub pidfd: OwnedFd,
    /// Its user namespace, unless that is the host's.
    pub users: Option<OwnedFd>,
    pub listener: UnixListener,
    /// Writing one byte to it starts the program.
    pub start: Option<OwnedFd>,
    /// The pipe on which the child reports; EOF means that exec succeeded.
    pub report: Option<OwnedFd>,
    /// The writing end of its standard input, if that is a pipe.
    pub input: Option<OwnedFd>,
    pub output: Option<OwnedFd>,
    pub errors: Option<OwnedFd>,
    pub log: Log,
}

/// The supervisor's ends of the child's pipes.
struct ParentEnds {
    start: OwnedFd,
    report: OwnedFd,
    output: Output,
    users: Option<OwnedFd>,
}

/// Where the child's output can be read.
enum Output {
    /// Standard input if it is a pipe, standard output and standard error.
    Pipes(Option<OwnedFd>, OwnedFd, OwnedFd),
    /// The socket on which the child sends its terminal's master before it reports.
    MasterFrom(UnixStream),
}

/// A failure before the child could report: the operation and the errno.
type SetupError = (String, i32);

/// Creates the container that `plan` describes.
///
/// # Errors
/// Returns the plan and the failure. Nothing is left running.
#[expect(
    clippy::result_large_err,
    reason = "built once in the life of the program"
)]
pub fn launch(
    plan: LaunchPlan,
    base_mounts: Option<OwnedFd>,
) -> Result<Container, (LaunchPlan, Failure)> {
    match try_launch(&plan, base_mounts) {
        Ok(Ok((pid, pidfd, listener, ends, log))) => {
            let (start, report) = (Some(ends.start), Some(ends.report));
            let (input, output, errors) = ends.output.descriptors();
            let note = StateRecord::Created {
                pid,
                supervisor: std::process::id().cast_signed(),
            };
            let container = Container {
                plan,
                pid,
                pidfd,
                users: ends.users,
                listener,
                start,
                report,
                input,
                output,
                errors,
                log,
            };
            match state_file::write_state_file(&container.plan.notes.created, &note) {
                Ok(()) => Ok(container),
                Err(error) => {
                    let _ = wait::signal(container.pidfd.as_fd(), libc::SIGKILL);
                    let _ = wait::reap(container.pidfd.as_fd());
                    let failure = early(
                        "write the container's state file",
                        error.raw_os_error().unwrap_or(0),
                    );
                    Err((container.plan, failure))
                }
            }
        }
        Ok(Err(failure)) => Err((plan, failure)),
        Err((act, errno)) => Err((plan, early(&act, errno))),
    }
}

fn early(act: &str, errno: i32) -> Failure {
    Failure {
        act: act.to_owned(),
        errno,
        code: 125,
    }
}

type Launched = Result<(i32, OwnedFd, UnixListener, ParentEnds, Log), Failure>;

fn try_launch(plan: &LaunchPlan, base_mounts: Option<OwnedFd>) -> Result<Launched, SetupError> {
    let listener = listen(plan)?;
    confine_children(plan)?;
    let log = Log::open(plan.log.as_ref()).map_err(|error| io("open the log file", &error))?;
    let cgroup = plan
        .groups
        .unified
        .as_ref()
        .map(|path| kernel::open(path, libc::O_PATH | libc::O_DIRECTORY))
        .transpose()
        .map_err(during("open the container's cgroup"))?;
    let (mut prepared, mut ends) = prepare(plan, base_mounts)?;
    if let Some(pid) = namespace(plan.join_pid.as_ref(), "open the PID namespace")? {
        // It applies to the children of this process.
        identity::join(pid.as_fd(), libc::CLONE_NEWPID)
            .map_err(during("join the PID namespace"))?;
    }
    // The child chooses which mount namespace it copies.
    let namespaces = plan.namespaces & !u64::from(libc::CLONE_NEWNS.unsigned_abs());
    let side = wait::clone(namespaces, cgroup.as_ref().map(|fd| fd.as_fd()));
    let (pid, pidfd) = match side.map_err(during("clone into new namespaces"))? {
        Side::Child => child::run(plan, &prepared),
        Side::Parent { pid, pidfd } => (pid, pidfd),
    };
    ends.users = prepared.users.take();
    drop(prepared);
    let mut bytes = [0; report::LENGTH];
    let count = kernel::read(ends.report.as_fd(), &mut bytes).unwrap_or(0);
    let failure = match bytes.get(..count).and_then(report::read) {
        Some(Report::Ready) => return Ok(Ok((pid, pidfd, listener, ends, log))),
        Some(Report::Fault { act, step, errno }) => {
            report::explain(&plan.steps, &plan.program, (act, step, errno))
        }
        None => early("set up the container: its main process was killed", 0),
    };
    let _ = wait::signal(pidfd.as_fd(), libc::SIGKILL);
    let _ = wait::reap(pidfd.as_fd());
    Ok(Err(failure))
}

/// Sets the AppArmor profile for the next exec. The supervisor never execs, and every child inherits the setting. So it
/// covers exec processes too, and is never written through a /proc that the container could have replaced.
fn confine_children(plan: &LaunchPlan) -> Result<(), SetupError> {
    let Some(profile) = &plan.apparmor else {
        return Ok(());
    };
    kernel::write_file(
        c"/proc/self/attr/apparmor/exec",
        format!("exec {profile}").as_bytes(),
    )
    .map_err(|errno| {
        (
            format!("apply the AppArmor profile {profile}, which must be loaded on this node"),
            errno.0,
        )
    })
}

fn listen(plan: &LaunchPlan) -> Result<UnixListener, SetupError> {
    for tasks in &plan.supervisor_groups {
        kernel::write_file(tasks, b"0").map_err(during("leave the daemon's cgroup"))?;
    }
    let listener = bind(Path::new(&plan.notes.socket))
        .map_err(|error| io(&format!("listen on {}", plan.notes.socket), &error))?;
    listener
        .set_nonblocking(true)
        .map_err(|error| io("listen", &error))?;
    Ok(listener)
}

/// Binds from inside the socket's directory, since a socket path is limited to 107 bytes.
fn bind(socket: &Path) -> std::io::Result<UnixListener> {
    let missing = || std::io::Error::from_raw_os_error(libc::EINVAL);
    std::env::set_current_dir(socket.parent().ok_or_else(missing)?)?;
    let listener = UnixListener::bind(socket.file_name().ok_or_else(missing)?)?;
    std::env::set_current_dir("/")?;
    Ok(listener)
}

fn namespace(path: Option<&CString>, act: &'static str) -> Result<Option<OwnedFd>, SetupError> {
    let opened = path.map(|path| kernel::open(path, libc::O_RDONLY));
    opened.transpose().map_err(during(act))
}

fn prepare(
    plan: &LaunchPlan,
    base_mounts: Option<OwnedFd>,
) -> Result<(Prepared, ParentEnds), SetupError> {
    let pipe = || kernel::pipe(0).map_err(during("create a pipe"));
    let ((report, reporting), (starting, start)) = (pipe()?, pipe()?);
    let (streams, output) = streams(plan)?;
    let users = plan.users.as_ref().map(users::open).transpose();
    let prepared = Prepared {
        network: namespace(plan.join_network.as_ref(), "open the network namespace")?,
        base_mounts,
        ipc: namespace(plan.join_ipc.as_ref(), "open the IPC namespace")?,
        users: users.map_err(during("set up the user namespace"))?,
        streams,
        report: reporting,
        start: starting,
        args: kernel::pointers(&plan.program.args),
        env: kernel::pointers(&plan.program.env),
        oom_score: plan.program.oom_score.to_string().into_bytes(),
    };
    Ok((
        prepared,
        ParentEnds {
            start,
            report,
            output,
            users: None,
        },
    ))
}

/// Creates the child's standard streams and the supervisor's ends of them.
fn streams(plan: &LaunchPlan) -> Result<(Streams, Output), SetupError> {
    if plan.terminal {
        let pair = UnixStream::pair().and_then(|(ours, theirs)| {
            // The master is sent before the report, so reading it must never block.
            ours.set_nonblocking(true)?;
            Ok((ours, theirs))
        });
        let (ours, theirs) = pair.map_err(|error| io("create a socket pair", &error))?;
        let master_to = theirs.into();
        let size = (0, 0);
        return Ok((
            Streams::Terminal { master_to, size },
            Output::MasterFrom(ours),
        ));
    }
    let pipe = || kernel::pipe(0).map_err(during("create a pipe"));
    let ((output, child_output), (errors, child_errors)) = (pipe()?, pipe()?);
    let gid = plan
        .users
        .as_ref()
        .and_then(|it| it.ids.groups.to_host(plan.program.gid));
    let gid = gid.unwrap_or(plan.program.gid);
    for end in [&child_output, &child_errors] {
        kernel::set_pipe_size(end.as_fd(), OUTPUT_PIPE_SIZE);
        // Opening /dev/stdout checks the pipe's mode, and an entrypoint may switch to any user. A pipe has no path, so
        // only a process that may trace one of its holders can open it.
        kernel::chown(end.as_fd(), plan.host_uid(plan.program.uid), gid)
            .and_then(|()| kernel::chmod(end.as_fd(), 0o666))
            .map_err(during("set the permissions of the output pipes"))?;
    }
    let null =
        || kernel::open(c"/dev/null", libc::O_RDONLY).map_err(during("open the null device"));
    let (input, to_input) = match plan.input.then(pipe).transpose()? {
        Some((input, to_input)) => (input, Some(to_input)),
        None => (null()?, None),
    };
    if to_input.is_some() {
        kernel::chmod(input.as_fd(), 0o644).map_err(during("set the mode of the input pipe"))?;
    }
    let files = Streams::Files([input, child_output, child_errors]);
    Ok((files, Output::Pipes(to_input, output, errors)))
}

impl Output {
    /// Returns the child's input pipe, its stdout and, if separate, its stderr. Call after the child has reported.
    fn descriptors(self) -> (Option<OwnedFd>, Option<OwnedFd>, Option<OwnedFd>) {
        match self {
            Self::Pipes(input, output, errors) => (input, Some(output), Some(errors)),
            Self::MasterFrom(socket) => {
                let mut came = Vec::new();
                let _ = pass::receive(socket.as_fd(), &mut [0], &mut came);
                (None, came.pop(), None)
            }
        }
    }
}

fn during(act: &'static str) -> impl Fn(Errno) -> SetupError {
    move |errno| (act.to_owned(), errno.0)
}

fn io(act: &str, error: &std::io::Error) -> SetupError {
    (act.to_owned(), error.raw_os_error().unwrap_or(0))
}
