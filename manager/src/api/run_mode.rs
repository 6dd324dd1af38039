//! The mode of a command that can be tried without changing anything.

/// Whether a command is applied or is a dry run.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum RunMode {
    /// Apply the change.
    Change,
    /// Dry run: report what would change.
    Try,
}
