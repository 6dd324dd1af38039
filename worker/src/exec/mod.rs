//! Containers on this node: their images, and their life cycle from creation to removal.
//!
//! The owner of a container describes it in a [`ContainerRequest`] and controls it through [`Exec`]. This layer knows
//! nothing of services, assignments or managers, and imports nothing from the agent.

pub mod container;
pub mod containers;
mod inject;
mod pull;
mod request;

use std::future::Future;
use std::path::Path;
use std::time::Duration;

use skep_proto::file::{Content, FileKind};
use skep_proto::ids::TaskId;
use skep_proto::image::Digest;
use skep_proto::time::WallTime;

use crate::health::Check;

#[doc(hidden)]
pub use crate::compat::in_exec::*;
pub use request::ContainerRequest;
use skep_runtime::runtime::{ExecPlan, RunOutcome};

/// A failed container operation, with a message for the user.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
#[error("{words}")]
pub struct ExecError {
    words: String,
    kind: Kind,
}

/// Whether a retry may succeed.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Kind {
    Final,
    Passing,
    Refused,
}

impl ExecError {
    /// Creates a permanent error.
    pub fn new(words: impl Into<String>) -> Self {
        Self {
            words: words.into(),
            kind: Kind::Final,
        }
    }

    /// Creates a transient error: a later retry may succeed.
    pub fn passing(words: impl Into<String>) -> Self {
        Self {
            words: words.into(),
            kind: Kind::Passing,
        }
    }

    /// Creates an error for a registry that requires different credentials, which may still arrive.
    pub fn refused(words: impl Into<String>) -> Self {
        Self {
            words: words.into(),
            kind: Kind::Refused,
        }
    }

    /// Returns whether a later retry may succeed.
    pub fn passes(&self) -> bool {
        self.kind != Kind::Final
    }

    /// Returns whether only different credentials can help.
    pub fn wants_login(&self) -> bool {
        self.kind == Kind::Refused
    }

    /// Creates a permanent error from an error and its causes.
    pub fn from_chain(error: &dyn std::error::Error) -> Self {
        Self::new(skep_proto::error::with_causes(error))
    }
}

/// How a container exited.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Exit {
    /// 0 to 255, or 128 + signal if a signal killed it; `None` if unknown.
    pub code: Option<i32>,
    /// The exit time.
    pub at: WallTime,
    /// A message for the user; may be empty.
    pub error: String,
}

/// A container that was found when the daemon started.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct RecoveredContainer {
    /// Its task.
    pub task: TaskId,
    /// When it entered this state.
    pub since: WallTime,
    /// Its state.
    pub stage: RecoveredStage,
    /// Its stop grace period, if that is stored with it.
    pub grace: Option<Duration>,
    /// Whether it may hold volume or bind mounts.
    pub has_mounts: bool,
    /// Why it must be stopped although it runs.
    pub broken: Option<String>,
}

/// The state of a recovered container.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum RecoveredStage {
    /// Created but not started.
    Created,
    /// Its program is running.
    Running {
        /// Its init process.
        pid: i32,
    },
    /// It has exited.
    Ended(Exit),
}

/// A secret or config as a file in a container.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct InjectedFile {
    /// Absolute path in the container.
    pub target: String,
    /// The file's content.
    pub content: Content,
    /// Secret or config. Secrets cannot be executed.
    pub kind: FileKind,
    /// Owner.
    pub uid: u32,
    /// Group.
    pub gid: u32,
    /// Permission bits.
    pub mode: u32,
}

/// The container operations that an owner needs from this machine, apart from networking.
pub trait Exec: Send + Sync + 'static {
    /// Pulls and verifies the image, and keeps it until the container is removed. Cancel-safe.
    fn pull(
        &self,
        request: &ContainerRequest,
    ) -> impl Future<Output = Result<(), ExecError>> + Send;

    /// Creates a container in the network namespace at `netns`, without starting its program. Leaves nothing
    /// behind on failure.
    fn create_container(
        &self,
        request: &ContainerRequest,
        netns: &Path,
    ) -> impl Future<Output = Result<(), ExecError>> + Send;

    /// Mounts files into the task's created or running container, each atomically replacing the previous one at its
    /// path. Their content is never written to disk.
    fn give(
        &self,
        task: TaskId,
        files: Vec<InjectedFile>,
    ) -> impl Future<Output = Result<(), ExecError>> + Send;

    /// Starts the container's program and returns its process id.
    fn start(&self, task: TaskId) -> impl Future<Output = Result<i32, ExecError>> + Send;

    /// Sends a signal to the container's init process; `None` sends the image's stop signal.
    fn signal(
        &self,
        task: TaskId,
        signal: Option<i32>,
    ) -> impl Future<Output = Result<(), ExecError>> + Send;

    /// Returns the number of connections that the container has not accepted yet.
    fn waiting(&self, _task: TaskId) -> impl Future<Output = usize> + Send {
        std::future::ready(0)
    }

    /// Kills all processes of the container.
    fn kill(&self, task: TaskId) -> impl Future<Output = Result<(), ExecError>> + Send;

    /// Waits until the container exits. Cancel-safe, and may be called again.
    fn wait(&self, task: TaskId) -> impl Future<Output = Exit> + Send;

    /// Runs an exec process, such as a health check, to completion and returns the last `keep` bytes of its output. A
    /// process that takes longer than `within` is killed and has no exit code.
    fn run(
        &self,
        task: TaskId,
        plan: &ExecPlan,
        within: Duration,
        keep: usize,
    ) -> impl Future<Output = Result<RunOutcome, ExecError>> + Send;

    /// Returns whether the container is paused.
    fn is_paused(&self, _task: TaskId) -> impl Future<Output = bool> + Send {
        std::future::ready(false)
    }

    /// Releases the mounts of a task that has ended: volumes that no other task uses are unmounted when this succeeds.
    /// Its files and its claim on its volumes stay until it is removed. May be repeated.
    fn unmount(&self, _task: TaskId) -> impl Future<Output = Result<(), ExecError>> + Send {
        std::future::ready(Ok(()))
    }

    /// Removes everything that is left of the container. Missing parts are not an error.
    fn remove(&self, task: TaskId) -> impl Future<Output = Result<(), ExecError>> + Send;

    /// Finds the containers that a previous daemon left, and removes orphaned resources.
    fn recover(&self) -> impl Future<Output = Result<Vec<RecoveredContainer>, ExecError>> + Send;

    /// Returns a notice for the user of a running task, for example that its volume was newly created; empty if there
    /// is none.
    fn note(&self, _task: TaskId) -> String {
        String::new()
    }

    /// Returns a container's health check: its spec's, or else the image's.
    fn health_check(
        &self,
        _request: &ContainerRequest,
    ) -> impl Future<Output = Option<Check>> + Send {
        std::future::ready(None)
    }

    /// Lists this node's named volumes in ascending order. Blocks briefly.
    fn volumes(&self) -> Vec<String> {
        Vec::new()
    }

    /// Lists the manifest digests of the complete images in ascending order.
    fn images(&self) -> Vec<Digest>;
}
