//! The record of a move of volumes from one node to another.

use std::fmt;

use crate::ids::NodeId;
use crate::time::ClusterTime;

/// A move of volumes that belong together, because a task mounts several of them.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct VolumeMove {
    /// A random number.
    pub id: u64,
    /// The names of the volumes, ascending.
    pub volumes: Vec<String>,
    /// Volumes of the same tasks whose data is not on the node, so that they stay.
    pub shared: Vec<String>,
    /// The source.
    pub from: NodeId,
    /// The target.
    pub to: NodeId,
    /// How far it is.
    pub phase: MovePhase,
    /// When it began.
    pub started: ClusterTime,
    /// When its phase began.
    pub since: ClusterTime,
    /// Why it was aborted.
    pub error: String,
}

/// The phases of a move. The target's copy is authoritative in `Switching` and `Done`, the source's in all others.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum MovePhase {
    /// The volumes are copied while their tasks run.
    Copying,
    /// The tasks stop; then the rest is copied and verified.
    Stopping,
    /// The target turns its verified copies into volumes.
    Switching,
    /// The tasks run on the target. The record stays as long as the source has an old copy.
    Done,
    /// The move has failed, and the source has yet to admit tasks again.
    Aborting,
    /// The tasks run on the source. The record stays until both nodes have cleaned up.
    Failed,
}

impl MovePhase {
    /// Whether the move has not ended.
    pub fn is_active(self) -> bool {
        !matches!(self, Self::Done | Self::Failed)
    }

    /// Whether no task may use the volumes.
    pub fn holds_tasks(self) -> bool {
        matches!(self, Self::Stopping | Self::Switching | Self::Aborting)
    }
}

impl fmt::Display for MovePhase {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Copying => "copying",
            Self::Stopping => "stopping",
            Self::Switching => "switching",
            Self::Done => "done",
            Self::Aborting => "aborting",
            Self::Failed => "failed",
        })
    }
}

impl VolumeMove {
    /// Whether it moves this volume.
    pub fn has(&self, name: &str) -> bool {
        self.volumes.iter().any(|it| it == name)
    }
}
