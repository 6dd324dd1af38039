//! The messages of a session between the leader and a worker.

use std::net::SocketAddr;
use std::sync::Arc;

use skep_proto::assignment::{Assignment, Report};
use skep_proto::difference::Difference;
use skep_proto::drill::{Fault, UndoReport};
use skep_proto::encryption::{EncryptionPolicy, EncryptionReport};
use skep_proto::file::{Content, FileId};
use skep_proto::ids::{DrillId, NodeId, TaskId};
use skep_proto::node::{NodeMembership, Roots};

use super::describe::Described;
use crate::leader::reports::TaskConditions;
use crate::plan::probes::ProbeReport;

/// A message to a worker.
pub enum ToWorker {
    /// The full assignment.
    Whole(u64, Arc<Assignment>),
    /// The changes to the assignment.
    Difference(u64, Box<Difference>),
    /// The content of a secret or config that a task in the next assignment needs.
    Content(FileId, u64, Content),
    /// The response to a heartbeat, with the silent nodes that the leader asks about.
    BeatAck(Arc<[NodeId]>),
    /// All reports up to this number are committed.
    Committed(u64),
    /// The fault to inject; `None` cancels it. With `freeze`, a cut is a pause.
    Drill { fault: Option<Fault>, freeze: bool },
    /// The list of managers, sent when it changes.
    Managers(Managers),
    /// The node's role and Raft id.
    Place(NodeMembership),
    /// The root CAs that the worker should use.
    Roots(Roots),
    /// The stage of the encryption of all traffic.
    Encryption(EncryptionPolicy),
}

/// A message from a worker.
pub enum FromWorker {
    /// A heartbeat, with the node's disk fault; empty if it has none.
    Beat(String),
    /// The silent nodes whose containers answer the worker's probes, and those of them that confirm that their backends run.
    Reached(Vec<NodeId>, Vec<NodeId>),
    /// Tasks on other nodes that have never answered the worker's probes.
    SilentTasks(Vec<TaskId>),
    Probes(ProbeReport),
    /// A report, with its number.
    Report(u64, Box<Report>, Option<TaskConditions>),
    /// The worker stored the message with this sequence number, or rejected it for the given reason.
    Acknowledged(u64, Option<String>),
    /// A drill's fault is scheduled, or has been undone.
    Drill(DrillId, Option<UndoReport>),
    /// A part of the node's description has changed.
    Described(Described),
    /// The worker has applied a stage of the encryption of all traffic.
    Encryption(EncryptionReport),
    /// The worker's daemon is stopping for a restart.
    Stopping,
}

/// The managers of the cluster.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Managers {
    /// Their node ids, ascending.
    pub nodes: Vec<NodeId>,
    /// Their addresses, in the same order.
    pub addresses: Vec<SocketAddr>,
    /// The feature level that all of them know.
    pub feature_level: u32,
}
