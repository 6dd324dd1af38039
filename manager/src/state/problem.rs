//! A problem of the cluster, as users see it. The state holds only those that a webhook is told of. Pure.

use skep_proto::time::WallTime;

/// How bad a problem is. The worst sorts last.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(crate) enum Severity {
    /// Redundancy or work is lost, or something will stop working.
    Warning,
    /// Something that should be served is not, or a machine has failed.
    Critical,
}

impl Severity {
    pub(crate) fn word(self) -> &'static str {
        match self {
            Self::Warning => "warning",
            Self::Critical => "critical",
        }
    }
}

/// What identifies a problem for as long as it lasts.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(crate) struct ProblemKey {
    /// The name of its kind. It is text, so that a new kind needs no change to stored data.
    pub(crate) name: String,
    /// Such as `service`.
    pub(crate) object_type: String,
    pub(crate) object: String,
    /// Empty for an object that has only a name.
    pub(crate) object_id: String,
}

/// One problem of one object.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) struct Problem {
    pub(crate) key: ProblemKey,
    pub(crate) severity: Severity,
    pub(crate) since: WallTime,
    pub(crate) cause: String,
    /// What to do, or what the command is for.
    pub(crate) advice: String,
    /// Empty if no command helps.
    pub(crate) command: String,
}
