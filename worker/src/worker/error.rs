//! Why a worker cannot start.

use skep_image::ImageError;
use skep_netd::NetError;
use skep_runtime::runtime::RuntimeError;

use crate::agent::AgentError;
use crate::agent::db::DbError;
use crate::cluster::network::OpenError;
use crate::containers::ExecError;
use crate::volumes::VolumeError;

/// Why a worker does not start.
#[derive(Debug, thiserror::Error)]
pub enum WorkerError {
    /// The image store failed.
    #[error("cannot open the image store")]
    Images(#[from] ImageError),
    /// The container runtime failed.
    #[error("cannot open the container runtime")]
    Runtime(#[from] RuntimeError),
    /// The node's networks failed.
    #[error("cannot open the node's networks")]
    Net(#[from] NetError),
    /// The kernel's network stack is not accessible.
    #[error("cannot reach the kernel's network stack")]
    Kernel(#[from] skep_netd::KernelError),
    /// The worker's database failed.
    #[error("cannot open the worker's database")]
    Db(#[from] DbError),
    /// The volumes cannot be opened.
    #[error("cannot open the volumes")]
    Volumes(#[from] VolumeError),
    /// The built-in image cannot be set up.
    #[error("cannot set up container execution: {0}")]
    Exec(#[from] ExecError),
    /// Recovering a previous daemon's tasks failed.
    #[error(transparent)]
    Agent(#[from] AgentError),
    /// The daemon was stopped during startup.
    #[error("the daemon is shutting down")]
    Ending,
}

impl From<OpenError> for WorkerError {
    fn from(error: OpenError) -> Self {
        match error {
            OpenError::Net(error) => Self::Net(error),
            OpenError::Kernel(error) => Self::Kernel(error),
        }
    }
}
