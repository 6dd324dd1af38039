//! The container's main process, from clone to exec.
//!
//! It never allocates, returns or prints. It follows the launch plan; if a system call fails, it reports the error on a
//! pipe and exits.

use crate::attach::Attacher;
use crate::base_mounts;
use crate::kernel::{self, Errno, identity, mount};
use crate::report::{self, During, Fault, Operation};
use crate::root;
use crate::steps::{self, Sources};
use crate::streams::{self, ProcessKind, Streams};
use crate::users;
use skep_shim::plan::{LaunchPlan, Program, Step};
use std::os::fd::{AsFd, OwnedFd};

const CAP_SYS_ADMIN: u64 = 1 << 21;

/// Signals that the supervisor ignores. The child resets them, because ignoring survives exec.
pub const IGNORED: &[i32] = &[libc::SIGPIPE, libc::SIGHUP, libc::SIGINT, libc::SIGTERM];

/// What the child needs besides the plan, prepared before clone.
pub struct Prepared {
    /// The network namespace to join.
    pub network: Option<OwnedFd>,
    /// The small mount namespace to start from.
    pub base_mounts: Option<OwnedFd>,
    /// The IPC namespace to join.
    pub ipc: Option<OwnedFd>,
    /// The user namespace to enter.
    pub users: Option<OwnedFd>,
    pub streams: Streams,
    /// The pipe for reports; closed on exec.
    pub report: OwnedFd,
    /// A byte on this pipe starts the program; EOF means that the supervisor is gone.
    pub start: OwnedFd,
    pub args: Vec<*const libc::c_char>,
    pub env: Vec<*const libc::c_char>,
    pub oom_score: Vec<u8>,
}

/// Runs the child. Never returns.
pub fn run(plan: &LaunchPlan, prepared: &Prepared) -> ! {
    let fault = match become_container(plan, prepared) {
        Ok(()) => run_program(&plan.program, &prepared.args, &prepared.env),
        Err(fault) => fault,
    };
    // A failure here cannot be reported; the supervisor sees the exit.
    let _ = kernel::write(prepared.report.as_fd(), &fault.bytes());
    kernel::leave(125)
}

fn become_container(plan: &LaunchPlan, prepared: &Prepared) -> Result<(), Fault> {
    if !plan.owns_pid_namespace() {
        identity::hide().during(Operation::Hide)?;
    }
    identity::die_with_parent().during(Operation::DieWithParent)?;
    identity::default_signals(IGNORED);
    // Files created by the steps get exactly the requested mode; the program's umask is set later.
    identity::set_umask(0);
    enter_groups(plan, prepared)?;
    let (root, mut sources) = enter_mounts(plan, prepared)?;
    let namespace = prepared.users.as_ref().map(AsFd::as_fd);
    let shared = |step: &Step| matches!(step, Step::Bind { propagation, .. } if *propagation == libc::MS_SHARED);
    let attacher = Attacher {
        root: root.as_fd(),
        shared: plan.steps.iter().any(shared),
        users: namespace,
    };
    for (number, step) in (0_u32..).zip(&plan.steps) {
        steps::follow(attacher, number, step, &mut sources).map_err(|fault| Fault {
            step: Some(number),
            ..fault
        })?;
    }
    drop(sources);
    if mount::open_in(root.as_fd(), &plan.program.cwd, libc::O_PATH, 0).is_err() {
        steps::make_directories(root.as_fd(), &plan.program.cwd)?;
    }
    if plan.root_read_only {
        mount::change(root.as_fd(), mount::MOUNT_ATTR_RDONLY, 0, false)
            .during(Operation::RootReadOnly)?;
    }
    mount::enter(root.as_fd()).during(Operation::ChangeRoot)?;
    mount::pivot_here().during(Operation::ChangeRoot)?;
    let owner = plan.host_uid(plan.program.uid);
    streams::connect(&prepared.streams, owner, ProcessKind::First)?;
    set_limits(&plan.program)?;
    if let Some(namespace) = namespace {
        users::enter(namespace)?;
        // Copies that the user namespace owns, so that `CAP_SYS_ADMIN` can add mounts and set the host name.
        identity::unshare(libc::CLONE_NEWNS | libc::CLONE_NEWUTS).during(Operation::JoinUsers)?;
    }
    become_user(&plan.program)?;
    identity::die_with_parent().during(Operation::DieWithParent)?;
    await_start(prepared)
}

/// Leaves the node's mount namespace, and mounts the root.
fn enter_mounts(plan: &LaunchPlan, prepared: &Prepared) -> Result<(OwnedFd, Sources), Fault> {
    if let Some(base) = &prepared.base_mounts
        && let Some((root, node)) = base_mounts::enter(plan, base.as_fd())?
    {
        return Ok((root, Sources::Node(node)));
    }
    identity::unshare(libc::CLONE_NEWNS).during(Operation::IsolateMounts)?;
    let tied = steps::clone_propagated(&plan.steps)?;
    mount::isolate_mounts().during(Operation::IsolateMounts)?;
    if let Some((wanted, namespace)) = plan.users.as_ref().zip(prepared.users.as_ref()) {
        users::map_layers(wanted, namespace.as_fd())?;
    }
    let root = root::mount_root(&plan.root, plan.root_volatile)?;
    Ok((root, Sources::Copied(tied)))
}

fn enter_groups(plan: &LaunchPlan, prepared: &Prepared) -> Result<(), Fault> {
    for tasks in &plan.groups.tasks {
        kernel::write_file(tasks, b"0").during(Operation::JoinCgroup)?;
    }
    if let Some(network) = &prepared.network {
        identity::join(network.as_fd(), libc::CLONE_NEWNET).during(Operation::JoinNetwork)?;
    }
    if let Some(ipc) = &prepared.ipc {
        identity::join(ipc.as_fd(), libc::CLONE_NEWIPC).during(Operation::JoinIpc)?;
    }
    if plan.groups.private {
        identity::unshare(libc::CLONE_NEWCGROUP).during(Operation::CgroupNamespace)?;
    }
    set_oom_score(&prepared.oom_score)
}

/// Sets the OOM score adjustment. Must run while /proc is still the host's.
pub fn set_oom_score(score: &[u8]) -> Result<(), Fault> {
    match kernel::write_file(c"/proc/self/oom_score_adj", score) {
        // Lowering it needs `CAP_SYS_RESOURCE`; without that, the OOM killer just picks the container sooner.
        Err(Errno(libc::EACCES | libc::EPERM)) => Ok(()),
        other => other.during(Operation::OomScore),
    }
}

/// Applies the program's rlimits. Raising one needs privileges on the host.
pub fn set_limits(program: &Program) -> Result<(), Fault> {
    for (resource, soft, hard) in &program.limits {
        identity::set_limit(*resource, *soft, *hard).during(Operation::Limits)?;
    }
    Ok(())
}

/// Applies the program's user and capabilities, and enters its working directory.
pub fn become_user(program: &Program) -> Result<(), Fault> {
    identity::set_umask(program.umask);
    let entered = mount::enter_path(&program.cwd);
    let wanted = program.capabilities;
    identity::bound_capabilities(wanted.bounding).during(Operation::BoundCapabilities)?;
    if program.no_new_privileges {
        identity::no_new_privileges().during(Operation::NoNewPrivileges)?;
    }
    identity::keep_capabilities().during(Operation::User)?;
    identity::become_user(program.uid, program.gid, &program.groups).during(Operation::User)?;
    let permitted = identity::permitted_capabilities().during(Operation::Capabilities)?;
    if !program.seccomp.is_empty() && !program.no_new_privileges {
        // Installing the filter needs `CAP_SYS_ADMIN`, which the user change removed from the effective set.
        identity::set_capabilities(permitted & CAP_SYS_ADMIN, permitted, 0)
            .during(Operation::Capabilities)?;
        install_filter(program)?;
    }
    let may = wanted.permitted & permitted;
    identity::set_capabilities(wanted.effective & may, may, wanted.inheritable & may)
        .during(Operation::Capabilities)?;
    identity::set_ambient(wanted.ambient & may).during(Operation::Capabilities)?;
    // It is enough if either may enter the directory: root before the change, or the user.
    let entered = mount::enter_path(&program.cwd).or(entered);
    entered.during(Operation::WorkingDirectory)?;
    check_cwd_inside_root()
}

/// Rejects a working directory outside the container: through a /proc link it could be a host directory that this
/// process has open (CVE-2024-21626). Checks the final directory, since such a link can resolve differently each time.
fn check_cwd_inside_root() -> Result<(), Fault> {
    if mount::is_inside_root() {
        return Ok(());
    }
    Err(Errno(libc::EXDEV)).during(Operation::WorkingDirectory)
}

fn install_filter(program: &Program) -> Result<(), Fault> {
    identity::filter_calls(&program.seccomp, program.seccomp_flags).during(Operation::Seccomp)
}

fn await_start(prepared: &Prepared) -> Result<(), Fault> {
    kernel::write(prepared.report.as_fd(), &report::ready()).during(Operation::Ready)?;
    let mut byte = [0];
    match kernel::read(prepared.start.as_fd(), &mut byte).during(Operation::AwaitStart)? {
        0 => kernel::leave(125),
        _ => Ok(()),
    }
}

/// Executes the program. Returns only on failure.
pub fn run_program(
    program: &Program,
    args: &[*const libc::c_char],
    env: &[*const libc::c_char],
) -> Fault {
    if program.no_new_privileges
        && !program.seccomp.is_empty()
        && let Err(fault) = install_filter(program)
    {
        return fault;
    }
    let mut reason = Errno(libc::ENOENT);
    for candidate in &program.candidates {
        let errno = kernel::exec(candidate, args, env);
        match errno.0 {
            libc::ENOENT | libc::ENOTDIR => {}
            // Like a shell: try the other candidates, and report this error if none is better.
            libc::EACCES => reason = errno,
            _ => {
                reason = errno;
                break;
            }
        }
    }
    Fault {
        act: Operation::Exec,
        step: None,
        errno: reason,
    }
}
