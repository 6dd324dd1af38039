//! Container runtime errors.

use crate::cgroup::CgroupError;
use crate::mounts::MountError;
use crate::seccomp::SeccompError;
use crate::shim::ShimError;
use skep_shim::protocol::Failure;
use std::io;
use std::time::Duration;
use thiserror::Error;

/// Why a container cannot be created from a bundle.
#[derive(Debug, thiserror::Error)]
pub enum PlanError {
    /// A required part is missing.
    #[error("the bundle has no {0}")]
    Missing(&'static str),
    /// The bundle uses an unsupported feature.
    #[error("the bundle requires {0}, which this runtime does not support")]
    Unsupported(String),
    /// A sysctl that is not namespaced to the container.
    #[error("the kernel parameter {0:?} does not belong to a namespace of the container")]
    Sysctl(String),
    /// An id lies outside the container's user namespace.
    #[error(
        "id {id} is not in the container's user namespace, which has {count} ids; use a lower one, or --userns host"
    )]
    Unmapped {
        /// The user or group id.
        id: u32,
        /// The size of the namespace.
        count: u32,
    },
    /// A mount is invalid.
    #[error(transparent)]
    Mount(#[from] MountError),
    /// The seccomp policy is invalid.
    #[error(transparent)]
    Seccomp(#[from] SeccompError),
}

/// A failed container operation.
#[derive(Debug, Error)]
pub enum RuntimeError {
    /// The runtime could not be opened.
    #[error("cannot open the container runtime: {act}")]
    Open {
        /// The operation.
        act: String,
        /// Why it failed.
        source: io::Error,
    },
    /// The bundle is invalid or unsupported.
    #[error("cannot create container {id}")]
    Plan {
        /// The container id.
        id: String,
        /// The cause.
        source: PlanError,
    },
    /// The id is not usable as a directory name.
    #[error("{0:?} is not a valid container id; use 1 to 128 letters, digits, '.', '_' and '-'")]
    Id(String),
    /// The container already exists.
    #[error("container {0} already exists; delete it first")]
    Exists(String),
    /// A cgroup operation failed.
    #[error("cannot manage the control groups of container {id}")]
    Cgroup {
        /// The container id.
        id: String,
        /// The cause.
        source: CgroupError,
    },
    /// An operation on the container's files failed.
    #[error("cannot {act} container {id}")]
    Files {
        /// The operation.
        act: &'static str,
        /// The container id.
        id: String,
        /// Why it failed.
        source: io::Error,
    },
    /// A request to the supervisor failed.
    #[error("cannot {act} container {id}")]
    Shim {
        /// The operation.
        act: &'static str,
        /// The container id.
        id: String,
        /// Why it failed.
        source: ShimError,
    },
    /// It could not be set up, or its program could not be run.
    #[error("container {id} cannot {act}")]
    Start {
        /// The container id.
        id: String,
        /// The operation.
        act: String,
        /// 127 if the command was not found, 126 if it cannot be executed, otherwise 125.
        code: i32,
        /// Why it failed.
        source: io::Error,
    },
    /// An exec process cannot be started.
    #[error("cannot run a program in container {id}: {reason}")]
    Exec {
        /// The container id.
        id: String,
        /// The cause and the next step.
        reason: String,
    },
    /// The container survived SIGKILL.
    #[error("container {id} was killed but has not exited after {after:?}")]
    Immortal {
        /// The container id.
        id: String,
        /// The time waited.
        after: Duration,
    },
}

impl RuntimeError {
    pub(super) fn start(id: &str, failure: Failure) -> Self {
        let Failure { act, errno, code } = failure;
        let source = io::Error::from_raw_os_error(errno);
        Self::Start {
            id: id.to_owned(),
            act,
            code,
            source,
        }
    }
}
