//! Why a task is to be stopped, and why it must keep running. Pure.

use skep_proto::task::Slot;

/// Why a task is to be stopped.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Purpose {
    /// An update replaces it.
    Update,
    /// Its slot is scaled away, by a user or the autoscaler.
    ScaleDown,
    /// Its node is drained, and it would stop before a replacement runs.
    Drain,
    /// A second task was started in its slot: by a drain, a rebalance, a scale-down or a start-first update.
    Handover,
    /// Its volume moves to another node.
    VolumeMove,
    /// A drill kills it, and its restart policy has to bring it back.
    Kill,
    /// A drill has it given up with its node.
    NodeLoss,
    /// It breaks an affinity rule where it runs.
    Affinity,
    /// A pending task of a higher priority needs its reservations.
    Preemption,
}

/// Why a task must keep running. The text follows the task's name.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
pub(crate) enum Refusal {
    #[error("is never restarted (--restart-condition none) and would not come back")]
    RunsOnce,
    #[error("has no restart attempts left (--restart-max-attempts) and would not come back")]
    NoAttempts,
    #[error("is a global task, a job or never restarted")]
    CannotMove,
    #[error("belongs to a scheduled run, which has to end first")]
    RunActive,
    #[error("is a job, and runs until it has finished")]
    JobRunning,
    #[error("waits for other tasks of its service to move")]
    OtherMoves,
    #[error("is being replaced by an update; wait for that, or roll it back")]
    BeingUpdated,
    #[error("waits for its turn in an update; wait for that, or roll it back")]
    AwaitsUpdate,
    #[error("keeps its data there, in volume {0}")]
    DataOnNode(String),
    #[error("has a volume or a writable bind mount on its node")]
    MayHaveData,
    /// Holds a whole sentence, which names the task or its service.
    #[error("cannot be replaced: {0}")]
    DataUnreachable(String),
    #[error("cannot be replaced: {0}")]
    NoPlace(String),
    #[error("waits for its node to take tasks again")]
    NodeFault,
    #[error("runs until its replacement has a node and its image")]
    Unprepared,
    #[error("runs until another node has its image")]
    NoImage,
    #[error("stands in for a slot of its service that has no healthy task")]
    StandsIn,
    #[error("runs until its replacement does")]
    NotReplaced,
    #[error("is global, and runs until the other tasks have left its node")]
    OthersLeaveFirst,
    #[error("runs until slot {0} of its service has a healthy task")]
    Unavailable(Slot),
    #[error("is the last healthy task of its service, whose other tasks keep failing")]
    LastHealthy,
    #[error("would be replaced by a version that has failed in its slot")]
    FailedVersion,
    #[error("is stopping and would lose its grace period: wait until it has stopped")]
    Stopping,
}
