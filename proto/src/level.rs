//! Feature levels: what a release knows, as a number that rises with releases.
//!
//! A cluster has a level that all its managers know. What came later than the first level is refused while the
//! cluster is below it, and a node that does not know it gets no such task.

use std::fmt;

/// What every release knows.
pub const FIRST: u32 = 1;
/// What this release knows.
pub const KNOWN: u32 = 6;

/// What came later than [`FIRST`].
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum Feature {
    /// Secrets and configs.
    Files,
    /// Tokens of users.
    Tokens,
    /// Failover drills.
    Drills,
    /// Managers that are locked when they start.
    Autolock,
    /// Updates that hold after some tasks.
    Canaries,
    /// A root that takes the place of another.
    RootRotation,
    /// Templates in specs, secrets and configs.
    Templates,
    /// Jobs that run before updates.
    JobsBefore,
    /// Removals of networks that only tasks of the past were on.
    PastNetworks,
    /// Nodes that stay known as removed.
    Removals,
    /// A changed service written without the revisions that stay.
    Revisions,
    /// Names of images with the worker that gave them.
    WorkersNames,
    /// Ranges of addresses in constraints.
    Ranges,
    /// Revisions marked as abandoned, and contents of secrets and configs that are kept for rollbacks.
    RollbackTargets,
    /// Running tasks that take another slot or other constraints, or are moved after a scale-down.
    KeptTasks,
    /// A changed service is written as a patch of the stored one.
    ServicePatches,
    /// Nodes store their records with field tags.
    TaggedRecords,
    /// A task that a drill kills does not count as a failure.
    DrillKills,
    /// Options of a tmpfs besides its size and mode.
    TmpfsOptions,
    /// A node's status has a field for a mass node loss.
    PacedNodes,
}

impl Feature {
    /// From which level on it is known.
    pub fn level(self) -> u32 {
        match self {
            Self::Files
            | Self::Tokens
            | Self::Drills
            | Self::Autolock
            | Self::Canaries
            | Self::RootRotation => 2,
            Self::ServicePatches => 6,
            Self::Templates => 3,
            Self::JobsBefore | Self::PastNetworks => 4,
            Self::TmpfsOptions | Self::PacedNodes => 6,
            Self::Removals | Self::Revisions | Self::WorkersNames | Self::Ranges => 5,
            Self::TaggedRecords | Self::DrillKills | Self::RollbackTargets | Self::KeptTasks => 6,
        }
    }
}

impl fmt::Display for Feature {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Files => "secrets and configs",
            Self::Tokens => "tokens of users",
            Self::Drills => "drills",
            Self::Autolock => "autolock",
            Self::Canaries => "canaries",
            Self::RootRotation => "rotations of the root",
            Self::Templates => "templates",
            Self::PacedNodes => "node statuses that record a mass node loss",
            Self::TmpfsOptions => "tmpfs options",
            Self::JobsBefore => "jobs before updates",
            Self::PastNetworks => "removals of networks that only tasks of the past were on",
            Self::Removals => "nodes that stay known as removed",
            Self::Ranges => "ranges of addresses in constraints",
            Self::TaggedRecords => "node records with field tags",
            Self::DrillKills => "drill kills that do not count as failures",
            Self::RollbackTargets => "rollbacks to the last version that ran",
            Self::KeptTasks => "tasks that are kept through a scale-down or a new constraint",
            Self::Revisions => "revisions written alone",
            Self::ServicePatches => "service patches",
            Self::WorkersNames => "names of images with the worker that gave them",
        })
    }
}
