//! A task: one run of a spec on one node. It never moves to another node, and its observed state only advances.

use std::fmt;
use std::net::Ipv4Addr;
use std::time::Duration;

use crate::ids::{NetworkId, NodeId, ServiceId, TaskId};
use crate::time::{ClusterTime, WallTime};

/// How long a fenced task may run after its node requested a lease. An election or a daemon restart is much shorter.
/// Managers and nodes of different releases must agree on it, so it never changes.
pub const LEASE: Duration = Duration::from_secs(15);

/// How a node says that the kernel killed a process for lack of memory: at the start of the error of a task that has ended,
/// or in the message of one that still runs. [`TaskStatus`] has no field for it, so the text never changes.
pub const OUT_OF_MEMORY: &str = "killed: it reached its memory limit";

/// How a node says in the message of a running task that a user has paused its container. The text never changes either.
pub const PAUSED: &str = "its container is paused";

/// The same for [`TaskCondition::has_closed_ports`].
pub const CLOSED_PORTS: &str = "it listens on no published port";

/// What a task's node and the managers have noticed about it, besides its state.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct TaskCondition {
    /// A user has paused its container.
    pub is_paused: bool,
    /// A process was killed at the memory limit, and the container went on.
    pub lost_process: bool,
    /// Its program was killed at the memory limit.
    pub ended_at_memory_limit: bool,
    /// It listens on none of its published TCP ports, or only on a loopback address.
    pub has_closed_ports: bool,
    /// It has listened there. Now the ports are closed, or their queues never get shorter.
    pub has_stopped_accepting: bool,
    /// It has listened on a published TCP port.
    pub has_listened: bool,
    /// It did so within 30 s of its start.
    pub has_listened_soon: bool,
    /// When the managers learned that it listens.
    pub listened_at: Option<ClusterTime>,
    /// Connections have waited to be served since its first seconds.
    pub is_stuck: bool,
    /// It reads data that is now written on another node, and gives way to a task there.
    pub is_stray: bool,
}

impl TaskCondition {
    /// Whether the task has served its published ports, and has not been seen to stop that.
    pub fn has_served(self) -> bool {
        self.has_listened && !self.is_stuck && !self.has_stopped_accepting
    }

    /// Whether it serves them now.
    pub fn is_ready(self) -> bool {
        self.has_served() && !self.has_closed_ports
    }
}

/// A task as stored in the cluster state.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Task {
    /// Also the id of its container.
    pub id: TaskId,
    /// Log index of the last change.
    pub version: u64,
    /// The service that it belongs to.
    pub service: ServiceId,
    /// Revision of the task spec that it was created from.
    pub template: u64,
    /// Its slot in the service; a restart creates a new task in the same slot.
    pub slot: Slot,
    /// Where it runs; set once.
    pub node: Option<NodeId>,
    /// The desired state. Written by managers only.
    pub desired: TaskState,
    /// The observed state. Written by the worker only, except for `Orphaned` and the reason why it is pending.
    pub status: TaskStatus,
    /// When it was created.
    pub created: ClusterTime,
    /// Earliest start time, which implements the restart delay.
    pub start_at: Option<ClusterTime>,
    /// For a fenced task that gets no more leases: when the last one has expired.
    pub lease_end: Option<ClusterTime>,
    /// Its addresses, in the order of the spec's networks, then on the ingress network if the service publishes ports
    /// there.
    pub attachments: Vec<Attachment>,
    /// Its condition, if one was stored. Only managers have it, and only a change of its own sets it.
    pub condition: Option<TaskCondition>,
}

impl Task {
    /// Whether it is known to accept connections on its published ports.
    pub fn accepts_connections(&self) -> bool {
        self.condition.is_some_and(TaskCondition::is_ready)
    }

    /// See [`TaskCondition::has_stopped_accepting`].
    pub fn has_stopped_accepting(&self) -> bool {
        self.condition
            .is_some_and(|condition| condition.has_stopped_accepting)
    }
}

/// A task's slot in its service.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
pub enum Slot {
    /// The replica number, starting at 1.
    Replica(u32),
    /// The node, for global services.
    Node(NodeId),
}

impl fmt::Display for Slot {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Replica(number) => write!(f, "{number}"),
            Self::Node(node) => write!(f, "{node}"),
        }
    }
}

/// The task life cycle, in order. Managers set the first three states and the worker the rest. A task never returns to
/// an earlier state.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
#[repr(u8)]
pub enum TaskState {
    /// Created; it has no addresses yet.
    New = 0,
    /// Waiting to be scheduled.
    Pending = 1,
    /// Assigned to a node.
    Assigned = 2,
    /// The node has received it.
    Accepted = 3,
    /// The node is pulling its image and creating its container.
    Preparing = 4,
    /// Ready to start.
    Ready = 5,
    /// It is being started.
    Starting = 6,
    /// It is running.
    Running = 7,
    /// It exited successfully on its own.
    Complete = 8,
    /// It was stopped on request.
    Shutdown = 9,
    /// It started and then failed.
    Failed = 10,
    /// It could not be started.
    Rejected = 11,
    /// Its node has been gone for too long.
    Orphaned = 12,
    /// Only a desired state, never observed: its service or slot was removed, and the task is not kept in the history.
    Remove = 13,
}

impl TaskState {
    /// All states, in ascending order.
    pub const ALL: [Self; 14] = [
        Self::New,
        Self::Pending,
        Self::Assigned,
        Self::Accepted,
        Self::Preparing,
        Self::Ready,
        Self::Starting,
        Self::Running,
        Self::Complete,
        Self::Shutdown,
        Self::Failed,
        Self::Rejected,
        Self::Orphaned,
        Self::Remove,
    ];

    /// Returns whether this is a terminal state.
    pub fn ended(self) -> bool {
        self > Self::Running
    }
}

impl fmt::Display for TaskState {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::New => "new",
            Self::Pending => "pending",
            Self::Assigned => "assigned",
            Self::Accepted => "accepted",
            Self::Preparing => "preparing",
            Self::Ready => "ready",
            Self::Starting => "starting",
            Self::Running => "running",
            Self::Complete => "complete",
            Self::Shutdown => "shutdown",
            Self::Failed => "failed",
            Self::Rejected => "rejected",
            Self::Orphaned => "orphaned",
            Self::Remove => "remove",
        })
    }
}

/// Maximum length in bytes of each text of a status. Images and registries influence these texts, and many statuses
/// share one Raft log entry.
const MAX_STATUS_TEXT: usize = 2048;
/// Bytes kept at the start and at the end of a longer text.
const KEPT_PER_END: usize = 1000;

/// The observed status of a task.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct TaskStatus {
    /// The observed state.
    pub state: TaskState,
    /// When it entered that state, by the observer's clock.
    pub at: WallTime,
    /// Human-readable description of what it is doing or waiting for.
    pub message: String,
    /// Human-readable reason why it is not running; empty if there is no error.
    pub error: String,
    /// Set once its process has exited: 0 to 255, or 128 + the signal number if a signal killed it.
    pub exit_code: Option<i32>,
    /// Host PID of its main process, while it runs.
    pub pid: Option<i32>,
}

impl TaskStatus {
    /// Creates a status with only a state and a time.
    pub fn of(state: TaskState, at: WallTime) -> Self {
        Self {
            state,
            at,
            message: String::new(),
            error: String::new(),
            exit_code: None,
            pid: None,
        }
    }

    /// Cuts the middle out of texts longer than 2 KiB. The start names the operation and the end the cause, so both are
    /// kept.
    #[must_use]
    pub fn shortened(mut self) -> Self {
        for text in [&mut self.message, &mut self.error] {
            if text.len() > MAX_STATUS_TEXT {
                let begin = text.floor_char_boundary(KEPT_PER_END);
                let end = text.ceil_char_boundary(text.len() - KEPT_PER_END);
                text.replace_range(begin..end, " … ");
            }
        }
        self
    }
}

/// A task's address on a network.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Attachment {
    /// The network.
    pub network: NetworkId,
    /// Unique in that network.
    pub address: Ipv4Addr,
}

/// Splits a printed task name, `web.1.ID` or `web.1.ID@NODE`, into the slot's name and the ID, which may be shortened.
pub fn split_name(name: &str) -> Option<(&str, &str)> {
    let (slot, id) = name.split('@').next()?.rsplit_once('.')?;
    (slot.contains('.') && !id.is_empty()).then_some((slot, id))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_long_text_keeps_its_beginning_and_its_end() {
        let check = |middle: &str, times: usize| {
            let mut status = TaskStatus::of(TaskState::Rejected, WallTime::default());
            status.error = format!("no user {}: why", middle.repeat(times));
            let short = status.clone().shortened();
            let fits = status.error.len() <= MAX_STATUS_TEXT;
            assert_eq!(short == status, fits, "{times}");
            assert!(short.error.len() <= MAX_STATUS_TEXT);
            assert!(short.error.starts_with("no user ") && short.error.ends_with(": why"));
            assert_eq!(short.clone().shortened(), short);
        };
        check("x", 10);
        check("x", 2 << 20);
        for times in MAX_STATUS_TEXT / 2 - 10..MAX_STATUS_TEXT / 2 + 10 {
            check("ü", times);
        }
    }
}
