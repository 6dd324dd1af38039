//! Why an operation that a user has requested on a container fails.

use skep_proto::validate::Invalid;

use super::ExecError;

/// The exit code of a container that did not start for another reason than its command.
pub(crate) const NOT_STARTED: i32 = 125;

/// Why a reference does not identify a container.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
pub(crate) enum NotFound {
    /// No container matches.
    #[error(
        "there is no container \"{0}\" on this node; list containers with: skep container ls -a"
    )]
    None(String),
    /// Several containers match.
    #[error("more than one container id on this node begins with \"{0}\"; use a longer prefix")]
    Several(String),
}

impl NotFound {
    /// The message about a container that another one refers to. Scripts recognise Docker's words at its start.
    pub(crate) fn in_option(&self, option: &str) -> String {
        match self {
            Self::None(reference) => format!("No such container: {reference}: {option}: {self}"),
            Self::Several(_) => format!("{option}: {self}"),
        }
    }
}

/// A failed operation on a container.
#[derive(Clone, Debug, thiserror::Error)]
pub(crate) enum Error {
    #[error(transparent)]
    NotFound(#[from] NotFound),
    #[error("No such image: {0}")]
    NoImage(String),
    #[error(transparent)]
    Invalid(#[from] Invalid),
    /// The state of a container forbids it.
    #[error("{0}")]
    Conflict(String),
    #[error(transparent)]
    Failed(#[from] ExecError),
}

impl Error {
    pub(crate) fn failed(error: impl std::error::Error) -> Self {
        Self::Failed(ExecError::from_chain(&error))
    }

    pub(crate) fn owned_by_task(reference: &str) -> Self {
        Self::Conflict(format!(
            "container {reference} belongs to a task; change its service instead"
        ))
    }

    pub(crate) fn shutting_down() -> Self {
        Self::Failed(ExecError::new("the daemon is shutting down"))
    }

    /// Docker's exit code for a container that this error kept from starting.
    pub(crate) fn exit_code(&self) -> i32 {
        match self {
            Self::Failed(error) => error.exit_code(),
            _ => None,
        }
        .unwrap_or(NOT_STARTED)
    }
}
