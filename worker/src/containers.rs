//! Containers on this node: their images, and their life cycle from creation to removal.
//!
//! The owner of a container describes it in a [`ContainerRequest`] and controls it through
//! [`container::ContainerManager`]. All of them are in one [`table::Containers`]. This layer knows nothing of services,
//! assignments or managers, and imports nothing from the agent.

pub mod container;
pub(crate) mod entry;
pub(crate) mod error;
mod forward;
pub mod health;
mod inject;
pub(crate) mod labels;
pub(crate) mod log_archive;
mod pull;
pub(crate) mod record;
pub(crate) mod request;
pub mod table;
mod userns;

pub use skep_machine::api_socket;

use std::time::Duration;

use skep_proto::file::{Content, FileKind};
use skep_proto::ids::TaskId;
use skep_proto::time::WallTime;

pub use entry::Owner;
pub use forward::sender::LogSender;
pub use request::{ContainerRequest, Joined};
pub use userns::UserRemap;

/// A failed container operation, with a message for the user.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
#[error("{words}")]
pub struct ExecError {
    words: String,
    kind: Kind,
    exit_code: Option<i32>,
}

/// Whether a retry may succeed.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Kind {
    Final,
    /// Final, and a fault of the container's settings.
    Invalid,
    Passing,
    Refused,
}

impl ExecError {
    /// Creates a permanent error.
    pub fn new(words: impl Into<String>) -> Self {
        Self {
            words: words.into(),
            kind: Kind::Final,
            exit_code: None,
        }
    }

    /// Creates a permanent error that the container's settings are at fault for.
    pub(crate) fn invalid(words: String) -> Self {
        Self {
            kind: Kind::Invalid,
            ..Self::new(words)
        }
    }

    pub(crate) fn is_invalid(&self) -> bool {
        self.kind == Kind::Invalid
    }

    /// Creates a transient error: a later retry may succeed.
    pub(crate) fn passing(words: impl Into<String>) -> Self {
        Self {
            words: words.into(),
            kind: Kind::Passing,
            exit_code: None,
        }
    }

    /// Creates an error for a registry that requires different credentials, which may still arrive.
    pub fn refused(words: impl Into<String>) -> Self {
        Self {
            words: words.into(),
            kind: Kind::Refused,
            exit_code: None,
        }
    }

    /// Returns whether a later retry may succeed.
    pub fn passes(&self) -> bool {
        matches!(self.kind, Kind::Passing | Kind::Refused)
    }

    /// Returns Docker's exit code, 125 to 127, if the supervisor could not run the container's program.
    pub fn exit_code(&self) -> Option<i32> {
        self.exit_code
    }

    /// Returns whether only different credentials can help.
    pub(crate) fn wants_login(&self) -> bool {
        self.kind == Kind::Refused
    }

    /// Creates a permanent error from an error and its causes.
    pub(crate) fn from_chain(error: &dyn std::error::Error) -> Self {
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
