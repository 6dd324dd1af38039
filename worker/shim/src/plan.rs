//! The launch plan: what the supervisor and the container's main process do, in order.
//!
//! It is deliberately flat: every path is a C string ready for the kernel, and every list is in execution order. The
//! daemon makes all decisions when it compiles the plan; the child, which must not allocate after clone, only executes
//! it. A plan is read only by the supervisor embedded in the same daemon, so its format may change with [`VERSION`].

use serde::{Deserialize, Serialize};
use std::ffi::{CStr, CString};

/// The format version of the plan. A supervisor rejects any other.
pub const VERSION: u16 = 5;

/// Maximum number of bind mounts with shared or slave propagation per container.
pub const MAX_PROPAGATED_BINDS: usize = 32;

/// Among the attributes of a bind: its files can be executed, even if their source is mounted `noexec`.
pub const ALLOW_EXEC: u64 = 1 << 63;

/// Everything needed to launch one container.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct LaunchPlan {
    /// Always [`VERSION`].
    pub version: u16,
    /// The container's id, for messages only.
    pub id: String,
    /// The supervisor's socket and state files.
    pub notes: StatePaths,
    /// cgroup files into which the supervisor writes `0` to leave the cgroups of the daemon's service.
    pub supervisor_groups: Vec<CString>,
    /// `CLONE_NEW*` flags for the container's main process.
    pub namespaces: u64,
    /// A network namespace to join, as a path; it excludes `CLONE_NEWNET`.
    pub join_network: Option<CString>,
    /// A PID namespace to join; it excludes `CLONE_NEWPID`.
    pub join_pid: Option<CString>,
    /// An IPC namespace to join; it excludes `CLONE_NEWIPC`.
    pub join_ipc: Option<CString>,
    /// The user namespace that its processes enter once they are set up; `None` is the host's.
    pub users: Option<Users>,
    /// The container's cgroups.
    pub groups: Groups,
    /// The root file system.
    pub root: Root,
    /// What the child does inside its new namespaces before it changes its root.
    pub steps: Vec<Step>,
    /// True if the root mount becomes read-only after the steps.
    pub root_read_only: bool,
    /// True if an overlay root is never synced to disk.
    pub root_volatile: bool,
    /// The program that the child finally executes.
    pub program: Program,
    /// True if it gets its own pseudo-terminal for input and output.
    pub terminal: bool,
    /// True if attached clients may write to its standard input or its terminal.
    pub input: bool,
    /// The log for its output; `None` discards the output.
    pub log: Option<Log>,
    /// The AppArmor profile of its programs; `None` leaves them that of the supervisor.
    pub apparmor: Option<String>,
}

impl LaunchPlan {
    /// Whether the kernel ends all its processes with the main one, and hides them from other containers.
    #[must_use]
    pub fn owns_pid_namespace(&self) -> bool {
        self.namespaces & u64::from(libc::CLONE_NEWPID.unsigned_abs()) != 0
    }

    /// Returns the host's id of a user of the container. One without such an id stays, and fails at the user change.
    #[must_use]
    pub fn host_uid(&self, uid: u32) -> u32 {
        let mapped = self.users.as_ref().and_then(|it| it.ids.users.to_host(uid));
        mapped.unwrap_or(uid)
    }
}

/// A user namespace. All other ids of the plan are the host's, except those of the [`Program`].
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Users {
    /// Its ids.
    pub ids: IdMap,
    /// An existing namespace with these ids, as a path; without it, one is created.
    pub join: Option<CString>,
    /// The directories of the root's layers, which are id-mapped in this order.
    pub layers: Vec<CString>,
}

/// The host's ids for the users and groups of a container.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct IdMap {
    /// User ids.
    pub users: IdRange,
    /// Group ids.
    pub groups: IdRange,
}

/// Consecutive ids of the host, for those of a container from 0 on.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct IdRange {
    /// The host's id for 0.
    pub first: u32,
    /// The number of ids.
    pub count: u32,
}

impl IdRange {
    /// Returns the host's id for one of the container.
    #[must_use]
    pub fn to_host(self, id: u32) -> Option<u32> {
        self.first.checked_add(id).filter(|_| id < self.count)
    }

    /// Returns the container's id for one of the host.
    #[must_use]
    pub fn to_container(self, id: u32) -> Option<u32> {
        id.checked_sub(self.first).filter(|id| *id < self.count)
    }
}

/// Paths on the host that outlive the supervisor.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct StatePaths {
    /// The control socket; its directory is private to root.
    pub socket: String,
    /// Written once the container exists: a [`crate::protocol::StateRecord`].
    pub created: String,
    /// Written once it has exited; authoritative for a restarted daemon.
    pub ended: String,
}

/// The cgroups of the container.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct Groups {
    /// A directory in the version 2 tree, entered at clone.
    pub unified: Option<CString>,
    /// `tasks` files of version 1 hierarchies, into which the child writes `0`.
    pub tasks: Vec<CString>,
    /// The `tasks` file of a cpuset that an update may create. From then on, exec processes join it.
    pub later_tasks: Option<CString>,
    /// The file that counts OOM kills, in a line `oom_kill N`.
    pub oom: Option<String>,
    /// True if the child gets a cgroup namespace of its own.
    pub private: bool,
}

/// The source of the root file system. Either kind is mounted only inside the container's mount namespace.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub enum Root {
    /// An existing directory, used directly.
    Directory(CString),
    /// An overlay of read-only layers below a writable one.
    Overlay {
        /// Read-only layers, topmost first; at least one.
        lower: Vec<CString>,
        /// Receives what the container writes.
        upper: CString,
        /// Overlayfs' scratch directory, on the file system of `upper`.
        work: CString,
        /// The directory to mount it on, in the container's mount namespace.
        at: CString,
    },
}

/// One setup step of the child. Targets are absolute paths inside the container and are resolved under its root, so no
/// symlink in the image can escape. Missing targets are created.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub enum Step {
    /// Mount a new file system instance.
    Mount {
        /// Its type, such as `proc`.
        kind: CString,
        /// Parameters; one without a value is a flag.
        options: Vec<(CString, Option<CString>)>,
        /// `MOUNT_ATTR_*`.
        attributes: u64,
        /// The mount point.
        target: CString,
    },
    /// Bind a file or directory of the host.
    Bind {
        /// The path on the host.
        source: CString,
        /// The mount namespace that has `source`, as a path, if that is another container's.
        namespace: Option<CString>,
        /// True if the owners on disk count as ids of the container's user namespace.
        id_mapped: bool,
        /// Relative path within `source` to bind; symlinks in it are resolved as if `source` were the root.
        below: Option<CString>,
        /// Include submounts.
        recursive: bool,
        /// `MOUNT_ATTR_*` to set on the mount and its submounts.
        attributes: u64,
        /// `MS_SHARED`, `MS_SLAVE` or `MS_PRIVATE`; the first two keep receiving mounts from the host.
        propagation: u64,
        /// True if the propagation also applies to submounts.
        propagation_recursive: bool,
        /// True if the source is a directory.
        directory: bool,
        /// The mount point.
        target: CString,
    },
    /// Create a device node or a FIFO.
    Node {
        /// The path of the node.
        target: CString,
        /// File type and permission bits.
        mode: u32,
        /// Device number, as returned by `makedev`.
        device: u64,
        /// Owner.
        uid: u32,
        /// Group.
        gid: u32,
    },
    /// Create a symbolic link; an existing one is kept.
    Symlink {
        /// The path of the link.
        target: CString,
        /// The path that it points to.
        text: CString,
    },
    /// Mask the path: a directory appears empty, anything else as an empty file.
    Mask(CString),
    /// Make everything below the path read-only. A missing path is left alone.
    ReadOnly(CString),
    /// Make the mount at the path read-only, but not its submounts.
    Seal(CString),
    /// Write a value to a kernel parameter; the target is a path below `/proc/sys`.
    Sysctl {
        /// The file.
        target: CString,
        /// What to write.
        value: CString,
    },
    /// Set the host name.
    Hostname(CString),
    /// Set the NIS domain name.
    Domainname(CString),
}

/// The program to execute, and its process attributes.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Program {
    /// Paths to try in turn for exec.
    pub candidates: Vec<CString>,
    /// Arguments, including `argv[0]`.
    pub args: Vec<CString>,
    /// `NAME=value`.
    pub env: Vec<CString>,
    /// Working directory; created if missing.
    pub cwd: CString,
    /// User id.
    pub uid: u32,
    /// Group id.
    pub gid: u32,
    /// Supplementary groups.
    pub groups: Vec<u32>,
    /// File mode creation mask.
    pub umask: u32,
    /// Capability sets as bit masks.
    pub capabilities: Capabilities,
    /// `(resource, soft, hard)` for setrlimit.
    pub limits: Vec<(u32, u64, u64)>,
    /// The OOM score adjustment.
    pub oom_score: i32,
    /// True if no exec may gain privileges.
    pub no_new_privileges: bool,
    /// A classic BPF program, eight bytes an instruction; empty for none.
    pub seccomp: Vec<u8>,
    /// Flags for the seccomp system call.
    pub seccomp_flags: u64,
}

/// Bit `n` is capability number `n`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Capabilities {
    /// The upper limit on capabilities that can be gained.
    pub bounding: u64,
    /// The capabilities in effect.
    pub effective: u64,
    /// The capabilities that may be made effective.
    pub permitted: u64,
    /// The capabilities that exec of a file with capabilities may keep.
    pub inheritable: u64,
    /// The capabilities that exec keeps for non-root users.
    pub ambient: u64,
}

/// The log file and its limits.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Log {
    /// The current file; rotated ones end in `.1`, `.2` and so on.
    pub path: String,
    /// Size in bytes at which the file is rotated.
    pub max_bytes: u64,
    /// Maximum number of files; at least one.
    pub max_files: u32,
    /// A JSON object that is written with each line.
    pub attrs: Option<String>,
    /// Whether rotated files are compressed; they then end in `.1.gz` and so on.
    pub compress: bool,
}

impl Step {
    /// Describes the step for an error message.
    #[must_use]
    pub fn describe(&self) -> String {
        let show = |text: &CStr| text.to_string_lossy().into_owned();
        match self {
            Self::Mount { kind, target, .. } => format!("mount {} on {}", show(kind), show(target)),
            Self::Bind { source, target, .. } => {
                format!("bind {} to {}", show(source), show(target))
            }
            Self::Node { target, .. } => format!("create device {}", show(target)),
            Self::Symlink { target, .. } => format!("create symlink {}", show(target)),
            Self::Mask(path) => format!("mask {}", show(path)),
            Self::ReadOnly(path) | Self::Seal(path) => format!("make {} read-only", show(path)),
            Self::Sysctl { target, value } => format!("write {} to {}", show(value), show(target)),
            Self::Hostname(name) => format!("set the host name {}", show(name)),
            Self::Domainname(name) => format!("set the domain name {}", show(name)),
        }
    }
}
