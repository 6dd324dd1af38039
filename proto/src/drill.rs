//! Drills: deliberate, time-limited failures. Pure.
//!
//! A drill records who requested which failure of which target, and until when. Its node injects the failure once and
//! undoes it on its own, even if the requester disappears.

use std::fmt;
use std::time::Duration;

use crate::ids::{DrillId, NodeId, ServiceId, TaskId};
use crate::time::{ClusterTime, WallTime};

/// Delay between a node's acceptance and the failure, so that its acknowledgement reaches the managers first.
pub const START_DELAY: Duration = Duration::from_millis(500);
/// Maximum duration of a failure.
pub const MAX_DURATION: Duration = Duration::from_secs(600);
/// Maximum duration of a lease.
pub const MAX_LEASE: Duration = Duration::from_secs(3600);
/// Minimum time by which a lease exceeds its drill, since the node must receive the drill first.
pub const LEASE_MARGIN: Duration = Duration::from_secs(10);
/// Maximum number of characters kept of a node's error message.
pub const MAX_ERROR_CHARS: usize = 500;
/// Maximum size of a stored report, in bytes.
pub const MAX_REPORT_BYTES: usize = 32 << 10;
/// Label of a service or node. The value `never` excludes it from drills.
pub const LABEL: &str = "drill";
/// Label of a service: the minimum number of its tasks that must keep running, 1 by default.
pub const MINIMUM: &str = "drill.minimum";

/// The name of the drill that shuts a node down cleanly and starts it again. See [`DrillKind::is_reboot`].
pub const REBOOT: &str = "reboot";
/// The name of the drill that freezes a node. See [`DrillKind::is_pause`].
pub const PAUSE: &str = "pause";

/// The kind of failure.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum DrillKind {
    /// The processes of one task are killed.
    Task,
    /// A daemon restarts without announcing it; its containers keep running.
    RestartDaemon,
    /// A node's containers are killed, and it is partitioned.
    Node,
    /// A node is partitioned from all others.
    Link,
    /// The leader is partitioned from all other nodes.
    Leader,
    /// The file system of a node's data root is filled.
    Disk,
}

impl DrillKind {
    /// All kinds.
    pub const ALL: [Self; 6] = [
        Self::Task,
        Self::RestartDaemon,
        Self::Node,
        Self::Link,
        Self::Leader,
        Self::Disk,
    ];

    /// Returns whether it partitions its node.
    pub fn cuts(self) -> bool {
        matches!(self, Self::Node | Self::Link | Self::Leader)
    }

    /// Returns whether its failure lasts for a requested duration.
    pub fn lasts(self) -> bool {
        self.cuts() || self == Self::Disk
    }

    /// Returns whether it is a reboot. This type cannot grow, so a reboot is a daemon restart that has a duration.
    pub fn is_reboot(self, lasts: Duration) -> bool {
        self == Self::RestartDaemon && !lasts.is_zero()
    }

    /// Returns whether it is a pause of all tasks of a node. This type cannot grow, so that is a task drill that has a
    /// duration.
    pub fn is_pause(self, lasts: Duration) -> bool {
        self == Self::Task && !lasts.is_zero()
    }

    /// Returns the kind whose guards and checks apply. Like a node failure, a reboot ends all tasks of its node. Like a
    /// cut link, a pause ends none.
    pub fn effect(self, lasts: Duration) -> Self {
        if self.is_reboot(lasts) {
            Self::Node
        } else if self.is_pause(lasts) {
            Self::Link
        } else {
            self
        }
    }

    /// Returns the name that users see for a drill of this duration.
    pub fn name(self, lasts: Duration) -> String {
        if self.is_reboot(lasts) {
            REBOOT.to_owned()
        } else if self.is_pause(lasts) {
            PAUSE.to_owned()
        } else {
            self.to_string()
        }
    }
}

impl fmt::Display for DrillKind {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Task => "task",
            Self::RestartDaemon => "restart-daemon",
            Self::Node => "node",
            Self::Link => "link",
            Self::Leader => "leader",
            Self::Disk => "disk",
        })
    }
}

/// A drill as stored in the cluster state.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Drill {
    /// A random id that is never reused.
    pub id: DrillId,
    /// Log index of the last change.
    pub version: u64,
    /// The kind of failure.
    pub kind: DrillKind,
    /// The node on which it happens.
    pub node: NodeId,
    /// The task to kill, for [`DrillKind::Task`].
    pub task: Option<TaskId>,
    /// How far to fill the disk, for [`DrillKind::Disk`].
    pub fill: Option<Fill>,
    /// The target for display, such as `web.2 on n3`.
    pub target: String,
    /// The requester, as `user@host`.
    pub by: String,
    /// When it was requested.
    pub begun: WallTime,
    /// When it was requested, in cluster time; the lease counts from here.
    pub begun_at: ClusterTime,
    /// Delay from acceptance to the failure.
    pub fuse: Duration,
    /// Duration of the failure.
    pub lasts: Duration,
    /// Time from `begun_at` after which the drill expires, even if its requester has disappeared.
    pub lease: Duration,
    /// Services that it may affect.
    pub services: Vec<ServiceId>,
    /// The node's acknowledgement; `None` until the node accepts it.
    pub obeyed: Option<DrillAck>,
    /// How it ended, once it has.
    pub end: Option<DrillEnd>,
}

impl Drill {
    /// Returns whether it is running at `now`.
    pub fn runs(&self, now: ClusterTime) -> bool {
        self.end.is_none() && now < self.begun_at.after(self.lease)
    }

    /// Returns whether it blocks new drills at `now`: it is running, or it was ended but may still affect its node,
    /// since a partitioned node cannot be told.
    pub fn blocks(&self, now: ClusterTime) -> bool {
        let suffers = self.obeyed.is_some() && !self.undone();
        (self.end.is_none() || suffers) && now < self.begun_at.after(self.lease)
    }

    /// Returns whether to send it to its node at `now`. It is withheld once a late acceptance would outlast the lease.
    pub fn should_send(&self, now: ClusterTime) -> bool {
        let over = now.after(self.fuse).after(self.lasts);
        let in_time = self.obeyed.is_some() || over <= self.begun_at.after(self.lease);
        self.runs(now) && !self.undone() && in_time
    }

    /// Returns whether its node has reported that the failure is over.
    pub fn undone(&self) -> bool {
        let ack = self.obeyed.as_ref();
        ack.is_some_and(|ack| ack.undone.is_some())
    }
}

/// A node's acknowledgement of a drill.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct DrillAck {
    /// When the acceptance was committed, by the leader's clock.
    pub accepted: WallTime,
    /// Set once the failure is undone, or could not be injected.
    pub undone: Option<UndoReport>,
}

/// A node's report that a failure is over.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct UndoReport {
    /// Time from acceptance to the failure, by the node's clock.
    pub failed_after: Duration,
    /// Time from acceptance to the end of the failure.
    pub undone_after: Duration,
    /// Why the failure could not be injected; empty on success.
    pub error: String,
}

/// How a drill ended.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct DrillEnd {
    /// When it ended.
    pub at: WallTime,
    /// One word: passed, failed, stopped.
    pub verdict: String,
    /// JSON, as the command prints it.
    pub report: String,
}

/// A failure for a node to inject.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Fault {
    /// The drill.
    pub id: DrillId,
    /// Delay from acceptance to the failure.
    pub fuse: Duration,
    /// Duration of the failure.
    pub lasts: Duration,
    /// The component that fails.
    pub what: FaultTarget,
}

/// The component that a fault affects.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum FaultTarget {
    /// The processes of this task.
    Task(TaskId),
    /// The daemon, which restarts.
    Daemon,
    /// Traffic between this node and the others.
    Link(PartitionPorts),
    /// That traffic, and all containers.
    Node(PartitionPorts),
    /// The free space in the file system of this node's data root.
    Disk(Fill),
}

/// How far to fill a file system.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct Fill {
    /// Bytes that stay free.
    pub reserve: u64,
    /// Allow filling it even if the operating system is on the same file system.
    pub shared: bool,
}

/// The ports on which nodes communicate with each other.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct PartitionPorts {
    /// The daemons' ports.
    pub tcp: Vec<u16>,
    /// The overlay networks' ports.
    pub udp: Vec<u16>,
}
