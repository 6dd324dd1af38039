//! Checks namespaces, seccomp and the system calls that containers need.

use std::ffi::OsStr;
use std::io;
use std::process::{Command, ExitCode};

use nix::sched::{CloneFlags, unshare};
use rustix::fs::{Mode, OFlags, ResolveFlags};
use rustix::process::PidfdFlags;

use super::finding::{Finding, State};
use super::kernel;
use super::namespace::in_namespaces;

/// The argument with which skep re-executes itself to test user namespaces, which needs a single-threaded process.
pub const USERNS_PROBE_ARG: &str = "skep-check-user-namespace";

/// Namespaces that every container has.
const NAMESPACES: [(&str, &str, CloneFlags); 6] = [
    ("pid", "PID_NS", CloneFlags::CLONE_NEWPID),
    ("network", "NET_NS", CloneFlags::CLONE_NEWNET),
    ("mount", "NAMESPACES", CloneFlags::CLONE_NEWNS),
    ("uts", "UTS_NS", CloneFlags::CLONE_NEWUTS),
    ("ipc", "IPC_NS", CloneFlags::CLONE_NEWIPC),
    ("cgroup", "CGROUPS", CloneFlags::CLONE_NEWCGROUP),
];

pub(super) fn findings() -> Vec<Finding> {
    let mut all = required();
    all.insert(
        NAMESPACES.len(),
        user_namespace(OsStr::new("/proc/self/exe")),
    );
    all
}

/// Checks what every container needs.
pub(super) fn required() -> Vec<Finding> {
    let mut all: Vec<Finding> = NAMESPACES
        .into_iter()
        .map(|(name, option, flag)| namespace(name, option, in_namespaces(flag, || Ok(()))))
        .collect();
    all.push(seccomp(in_namespaces(
        CloneFlags::empty(),
        kernel::install_seccomp_filter,
    )));
    all.push(clone3(kernel::has_clone_into_cgroup()));
    all.push(pidfd());
    all.push(openat2());
    all.push(mount_setattr());
    all
}

pub(super) fn namespace(name: &str, option: &str, tried: io::Result<()>) -> Finding {
    let check = format!("{name} namespace");
    match tried {
        Ok(()) => Finding::ok(check, "can be created"),
        Err(error) => {
            let fix = match error.raw_os_error() {
                Some(libc::EPERM) => "run as root, outside of a container".to_owned(),
                Some(libc::ENOSPC) => {
                    let kind = match name {
                        "network" => "net",
                        "mount" => "mnt",
                        other => other,
                    };
                    format!("sysctl -w user.max_{kind}_namespaces=10000")
                }
                _ => format!("boot a kernel with CONFIG_{option}=y"),
            };
            Finding::missing(
                check,
                format!("{error}: containers cannot run without it"),
                fix,
            )
        }
    }
}

/// Entry point for `USERNS_PROBE_ARG`. Exits with the errno of `unshare`, or 0 on success.
pub fn user_namespace_main() -> ExitCode {
    match unshare(CloneFlags::CLONE_NEWUSER) {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => u8::try_from(error as i32).map_or(ExitCode::FAILURE, ExitCode::from),
    }
}

/// Checks user namespaces by running `program`, which is this executable.
pub(super) fn user_namespace(program: &OsStr) -> Finding {
    let check = "user namespace";
    let ended = Command::new(program).arg(USERNS_PROBE_ARG).status();
    let response = ended.map(|status| status.code());
    match response {
        Ok(Some(0)) => Finding::ok(check, "can be created"),
        Ok(Some(code)) => Finding::degraded(
            check,
            format!(
                "{}: containers cannot use user namespaces",
                io::Error::from_raw_os_error(code)
            ),
            "sysctl -w user.max_user_namespaces=10000, or boot a kernel with CONFIG_USER_NS=y",
        ),
        Ok(None) | Err(_) => Finding::degraded(
            check,
            "not checked: skep cannot re-execute itself",
            "mount /proc",
        ),
    }
}

pub(super) fn seccomp(tried: io::Result<()>) -> Finding {
    match tried {
        Ok(()) => Finding::ok("seccomp", "filters can be installed"),
        Err(error) => Finding::missing(
            "seccomp",
            format!("{error}: containers cannot start without their seccomp filter"),
            "boot a kernel with CONFIG_SECCOMP_FILTER=y",
        ),
    }
}

pub(super) fn clone3(tried: io::Result<bool>) -> Finding {
    match tried {
        Ok(true) => Finding::ok("clone3", "supports CLONE_INTO_CGROUP"),
        Ok(false) => Finding::degraded(
            "clone3",
            "no CLONE_INTO_CGROUP, which is required with cgroup v2 but not with v1",
            "boot Linux 5.7 or newer",
        ),
        Err(error) => Finding::missing(
            "clone3",
            format!("{error}: containers cannot be started"),
            "boot Linux 5.7 or newer; in a container, allow clone3 in its seccomp profile",
        ),
    }
}

fn pidfd() -> Finding {
    let own = rustix::process::getpid();
    match rustix::process::pidfd_open(own, PidfdFlags::empty()) {
        Ok(_) => Finding::ok("pidfd", "supports pidfd_open"),
        Err(error) => Finding::missing(
            "pidfd",
            format!("{error}: supervisors cannot monitor containers"),
            "boot Linux 5.3 or newer",
        ),
    }
}

fn openat2() -> Finding {
    let opened = rustix::fs::openat2(
        rustix::fs::CWD,
        "/",
        OFlags::PATH | OFlags::CLOEXEC,
        Mode::empty(),
        ResolveFlags::IN_ROOT,
    );
    match opened {
        Ok(_) => Finding::ok("openat2", "supports RESOLVE_IN_ROOT"),
        Err(error) => Finding {
            check: "openat2".to_owned(),
            state: State::Missing,
            found: format!("{error}: paths in containers cannot be resolved safely"),
            fix: Some("boot Linux 5.6 or newer".to_owned()),
        },
    }
}

fn mount_setattr() -> Finding {
    match kernel::probe_mount_setattr() {
        Ok(()) => Finding::ok("mount_setattr", "is available"),
        Err(error) if error.raw_os_error() == Some(libc::ENOSYS) => {
            Finding::ok("mount_setattr", "is missing, so containers use mount(2)")
        }
        Err(error) => Finding::missing(
            "mount_setattr",
            format!("{error}: containers cannot get their mounts"),
            "run as root, outside of a container",
        ),
    }
}
