//! The leader's liveness data, as input to the planner. Pure.
//!
//! Workers report it again whenever a session opens, and it is lost with the leader. The planner may wait on it, with a
//! `wake_at`, but never writes it.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use skep_proto::ids::{NetworkId, NodeId, TaskId};
use skep_proto::image::Digest;
use skep_proto::time::ClusterTime;

/// How long the tasks of a node stay while only its daemon is away.
pub(crate) const RESTART_GRACE: Duration = Duration::from_secs(60);

/// A snapshot of the liveness data from the leader's sessions.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Liveness {
    /// Nodes by id. A missing node has not contacted this leader yet, and its deadline has not passed.
    pub nodes: BTreeMap<NodeId, NodeLiveness>,
    /// The tasks whose last lease from this leader may still last.
    pub leases: BTreeSet<TaskId>,
    /// This leader has planned for all changes up to this index, including passes that produced no entry.
    pub looked: u64,
    /// When this manager became the leader, by its own clock.
    pub leading_since: ClusterTime,
}

/// The liveness data of one node.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct NodeLiveness {
    /// Its session.
    pub session: SessionState,
    /// That session has lasted for longer than a lease, also if its last heartbeat is about to be overdue.
    pub is_steady: bool,
    /// The revision that it has programmed, for each network.
    pub acknowledged: BTreeMap<NetworkId, u64>,
    /// Manifest digests of the complete images on the node. Shared, because every pass gets those of all nodes.
    pub images: Arc<BTreeSet<Digest>>,
}

/// The state of a node's session with the leader.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub enum SessionState {
    /// No session, but the deadline has not passed.
    #[default]
    Away,
    /// Open, but the first full assignment is not acknowledged yet: a node that was down stays down.
    Opening,
    /// Open, and a full assignment has been acknowledged.
    Open,
    /// No heartbeat arrived before the deadline.
    Silent,
    /// The node has reported a disk fault for too long.
    DiskFault,
    /// The node announced that it is leaving, or must be marked down immediately.
    Left,
}

impl Liveness {
    /// The revision of `network` that `node` has programmed; 0 if none.
    pub fn acknowledged(&self, node: NodeId, network: NetworkId) -> u64 {
        let node = self.nodes.get(&node);
        node.and_then(|node| node.acknowledged.get(&network))
            .copied()
            .unwrap_or_default()
    }
}

/// Why a node that is up would not start a new task now.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Unresponsive {
    /// Its daemon has announced a restart.
    Stopped,
    /// It has been silent for half of the time after which it is down.
    Overdue,
    /// It rejects its assignment, usually because its disk is full.
    Refusing,
}

/// The nodes that are up but get no new tasks.
pub(crate) type UnresponsiveNodes = BTreeMap<NodeId, Unresponsive>;

impl Unresponsive {
    /// Returns the text for the node's status.
    pub(crate) fn text(self) -> &'static str {
        match self {
            Self::Stopped => "daemon stopped",
            Self::Overdue => "daemon not responding",
            Self::Refusing => "cannot store its tasks",
        }
    }
}
