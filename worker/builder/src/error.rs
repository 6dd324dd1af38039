//! Build errors. Pure.

use std::fmt::Display;

/// Why a build gave no image.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
pub enum BuildError {
    /// An option, the context or the Dockerfile is invalid. No step has run.
    #[error("{0}")]
    Invalid(String),
    /// A step failed, or the node could not store its result.
    #[error("{0}")]
    Failed(String),
    /// The context is partial, and the Dockerfile does not tell all that the build reads.
    #[error("an ONBUILD trigger needs the whole build context")]
    NeedsWholeContext,
    /// The daemon is stopping.
    #[error("the build was cancelled; finished steps stay cached")]
    Cancelled,
}

/// A fault in a line of a Dockerfile or a `.dockerignore` file.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) struct LineError {
    /// From 1.
    pub line: usize,
    pub reason: String,
}

impl LineError {
    pub fn new(line: usize, reason: impl Display) -> Self {
        let reason = reason.to_string();
        Self { line, reason }
    }

    pub fn in_file(&self, file: &str) -> BuildError {
        BuildError::Invalid(format!("{file}:{}: {}", self.line, self.reason))
    }
}
