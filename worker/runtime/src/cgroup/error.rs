//! Control group errors.

use std::io;
use std::path::PathBuf;
use std::time::Duration;
use thiserror::Error;

/// Why a cgroup cannot be created or changed.
#[derive(Debug, Error)]
pub enum CgroupError {
    /// No cgroup file system is mounted.
    #[error("no control groups are mounted; mount cgroup2 on /sys/fs/cgroup")]
    None,
    /// A file cannot be read.
    #[error("cannot read {path}")]
    Read {
        /// The file.
        path: PathBuf,
        /// The cause.
        source: io::Error,
    },
    /// A limit cannot be set.
    #[error("cannot write {value:?} to {path}")]
    Write {
        /// The file.
        path: PathBuf,
        /// The value.
        value: String,
        /// The cause.
        source: io::Error,
    },
    /// A cgroup cannot be created.
    #[error("cannot create the control group {path}")]
    Make {
        /// The cgroup.
        path: PathBuf,
        /// The cause.
        source: io::Error,
    },
    /// The kernel rejects the device program.
    #[error("cannot restrict the devices of {path}")]
    Devices {
        /// The cgroup.
        path: PathBuf,
        /// The cause.
        source: io::Error,
    },
    /// A limit was requested whose controller is not available.
    #[error("this machine has no {0} controller, which the container's limits need")]
    Missing(&'static str),
    /// The kernel or the machine cannot apply a limit, with the reason and the next step.
    #[error("{0}")]
    Unsupported(String),
    /// Processes do not exit, or the kernel does not release the cgroup.
    #[error("the control group {path} is still in use after {after:?}")]
    Busy {
        /// The cgroup.
        path: PathBuf,
        /// How long the wait lasted.
        after: Duration,
    },
}
