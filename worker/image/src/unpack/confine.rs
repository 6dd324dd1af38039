#![expect(unsafe_code, reason = "close_range has no safe wrapper")]
//! Sandboxes the unpacking child before it reads any untrusted input.
//!
//! Afterwards it sees only the layer's directory, has no network, shares no namespaces with other processes, cannot
//! start processes and cannot signal root's. It runs as `nobody` with the few capabilities needed to create files for
//! other owners.

use std::io;
use std::os::fd::OwnedFd;

use nix::mount::{MntFlags, MsFlags, mount, umount2};
use nix::sched::{CloneFlags, unshare};
use nix::sys::resource::{Resource, setrlimit};
use nix::unistd::{Gid, Uid, chdir, pivot_root, setgroups, setresgid, setresuid};
use rustix::fs::{Mode, OFlags};
use rustix::process::{Signal, set_parent_process_death_signal};
use rustix::thread::{
    CapabilitySet, CapabilitySets, remove_capability_from_bounding_set, set_capabilities,
    set_keep_capabilities, set_no_new_privs,
};

use super::Limits;

/// A user and group that owns no files.
const NOBODY: u32 = 65534;

/// Address space limit of the child, most of which is the program itself. Its data has a separate limit.
const MAX_ADDRESS_SPACE: u64 = 1 << 30;

/// CPU time limit in seconds for a stream of the default maximum size, beyond which a stream is considered malicious.
const CPU_SECONDS: u64 = 3600;

/// Open file limit: the three standard streams, the root and a few directories.
const OPEN_FILES: u64 = 64;

/// A sandboxing step failed, so nothing is unpacked.
#[derive(Debug, thiserror::Error)]
#[error("cannot confine the unpacking child: {act}: {source}")]
pub(super) struct ConfineError {
    act: &'static str,
    source: io::Error,
}

trait ConfineContext<T> {
    fn during(self, act: &'static str) -> Result<T, ConfineError>;
}

impl<T, E: Into<io::Error>> ConfineContext<T> for Result<T, E> {
    fn during(self, act: &'static str) -> Result<T, ConfineError> {
        self.map_err(|error| ConfineError {
            act,
            source: error.into(),
        })
    }
}

/// Enters the sandbox and returns the working directory, which is now the root.
pub(super) fn confine(limits: Limits) -> Result<OwnedFd, ConfineError> {
    close_others()?;
    enter_target()?;
    set_rlimits(limits)?;
    drop_privileges()?;
    end_with_daemon()?;
    rustix::process::umask(Mode::empty());
    let flags = OFlags::RDONLY | OFlags::DIRECTORY | OFlags::CLOEXEC;
    rustix::fs::open("/", flags, Mode::empty()).during("open the root")
}

/// Makes the child die with the daemon, so that it cannot write into directories that the restarted daemon cleans up.
/// Changing the user clears this setting, so it must come afterwards.
fn end_with_daemon() -> Result<(), ConfineError> {
    set_parent_process_death_signal(Some(Signal::KILL)).during("set the parent death signal")
}

fn close_others() -> Result<(), ConfineError> {
    // SAFETY: nothing in this process owns a descriptor other than the three standard streams yet.
    let closed = unsafe { libc::syscall(libc::SYS_close_range, 3, libc::c_uint::MAX, 0) };
    if closed == 0 {
        Ok(())
    } else {
        Err(io::Error::last_os_error()).during("close inherited files")
    }
}

/// Makes the working directory the only visible file system.
fn enter_target() -> Result<(), ConfineError> {
    let apart = CloneFlags::CLONE_NEWNS
        | CloneFlags::CLONE_NEWNET
        | CloneFlags::CLONE_NEWIPC
        | CloneFlags::CLONE_NEWUTS;
    unshare(apart).during("unshare")?;
    let none = None::<&str>;
    let private = MsFlags::MS_REC | MsFlags::MS_PRIVATE;
    mount(none, "/", none, private, none).during("make mounts private")?;
    let bind = MsFlags::MS_BIND;
    mount(Some("."), ".", none, bind, none).during("bind the target")?;
    // "." still refers to the directory under the new mount, so enter the bind mount by its path.
    let target = nix::unistd::getcwd().during("get the target's path")?;
    chdir(&target).during("enter the target")?;
    let flags = MsFlags::MS_BIND
        | MsFlags::MS_REMOUNT
        | MsFlags::MS_NOSUID
        | MsFlags::MS_NOEXEC
        | MsFlags::MS_NODEV;
    mount(none, ".", none, flags, none).during("restrict the target's mount")?;
    pivot_root(".", ".").during("pivot into the target")?;
    umount2(".", MntFlags::MNT_DETACH).during("unmount the host's root")?;
    chdir("/").during("enter the new root")
}

fn set_rlimits(limits: Limits) -> Result<(), ConfineError> {
    let scale = (limits.bytes / Limits::default().bytes).max(1);
    let bounds = [
        (Resource::RLIMIT_FSIZE, limits.bytes),
        (Resource::RLIMIT_AS, MAX_ADDRESS_SPACE),
        (Resource::RLIMIT_DATA, limits.window.memory()),
        (Resource::RLIMIT_CPU, CPU_SECONDS.saturating_mul(scale)),
        (Resource::RLIMIT_NOFILE, OPEN_FILES),
        (Resource::RLIMIT_NPROC, 0),
        (Resource::RLIMIT_CORE, 0),
    ];
    for (resource, bound) in bounds {
        setrlimit(resource, bound, bound).during("set a resource limit")?;
    }
    Ok(())
}

fn drop_privileges() -> Result<(), ConfineError> {
    let kept = CapabilitySet::CHOWN
        | CapabilitySet::DAC_OVERRIDE
        | CapabilitySet::FOWNER
        | CapabilitySet::FSETID
        | CapabilitySet::MKNOD
        | CapabilitySet::SETFCAP;
    for capability in CapabilitySet::all().difference(kept).iter() {
        match remove_capability_from_bounding_set(capability) {
            // A capability that this kernel does not know.
            Err(rustix::io::Errno::INVAL) | Ok(()) => {}
            Err(error) => return Err(error).during("drop a capability"),
        }
    }
    set_keep_capabilities(true).during("keep capabilities across a change of user")?;
    let (user, group) = (Uid::from_raw(NOBODY), Gid::from_raw(NOBODY));
    setgroups(&[]).during("clear supplementary groups")?;
    setresgid(group, group, group).during("change the group")?;
    setresuid(user, user, user).during("change the user")?;
    let sets = CapabilitySets {
        effective: kept,
        permitted: kept,
        inheritable: CapabilitySet::empty(),
    };
    set_capabilities(None, sets).during("reduce capabilities")?;
    set_no_new_privs(true).during("set no_new_privs")
}
