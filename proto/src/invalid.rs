//! The error of a check that needs no cluster state.

/// A validation error: the field, the reason and how to fix it.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
// The reason may quote the input, which must not add a line to the error.
#[error("{field}: {}", .reason.replace('\n', "\\n"))]
pub struct Invalid {
    /// The field as the user knows it, such as `--limit-memory`.
    pub field: &'static str,
    /// What is wrong and what would be accepted.
    pub reason: String,
}
