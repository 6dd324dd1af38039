//! What applying an entry returns, and why a change is rejected. Pure.

use std::net::Ipv4Addr;

use skep_proto::drill::DrillKind;
use skep_proto::file::FileId;
use skep_proto::ids::{ClusterId, DrillId, NetworkId, NodeId, ServiceId, TaskId};
use skep_proto::image::Digest;
use skep_proto::task::TaskState;

/// The result of a request.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub enum Answer {
    /// Success, with nothing to return.
    #[default]
    Done,
    /// This cluster was created.
    Cluster(ClusterId),
    /// This node joined.
    Node(NodeId),
    /// This service was created or updated.
    Service(ServiceId),
    /// This network was created or updated.
    Network(NetworkId),
    /// This image was recorded.
    Image(Digest),
    /// This secret or config was created or updated.
    File(FileId),
    /// This drill was started or ended.
    Drill(DrillId),
}

/// The result of applying an entry.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Outcome {
    /// Its log index.
    pub index: u64,
    /// The rejected changes. If the entry was atomic and this is not empty, nothing was changed.
    pub dropped: Vec<Dropped>,
    /// The original answer, if the request had already been applied; nothing was changed.
    pub repeated: Option<Answer>,
}

/// A rejected change.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Dropped {
    /// Its position in the order in which the changes apply, from 0.
    pub position: usize,
    /// Why it was rejected.
    pub reason: ApplyError,
}

/// Why a change cannot be applied to the state.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
pub enum ApplyError {
    /// The change is based on another version of the object.
    #[error(
        "{object} has changed meanwhile (expected version {made_from}, current is {current}); read it again and retry"
    )]
    Stale {
        /// The object.
        object: String,
        /// The expected version.
        made_from: u64,
        /// The current version.
        current: u64,
    },
    /// The object to create already exists.
    #[error("{object} exists already")]
    Exists {
        /// The object.
        object: String,
    },
    /// The object to change, or one that it refers to, does not exist.
    #[error("{object} does not exist")]
    Missing {
        /// The object.
        object: String,
    },
    /// The name is already in use.
    #[error("the name \"{name}\" is taken by another {kind}; choose another name")]
    NameTaken {
        /// `service`, `network`, `secret`, `config` or `token`.
        kind: &'static str,
        /// The name.
        name: String,
    },
    /// A published port belongs to another service.
    #[error("port {port} is already published by service \"{service}\"; choose another port")]
    PortTaken {
        /// Port and protocol, such as `80/tcp`.
        port: String,
        /// Name of the service that holds it.
        service: String,
    },
    /// The address is already in use.
    #[error("address {address} is already in use")]
    AddressTaken {
        /// The address.
        address: Ipv4Addr,
    },
    /// A network's subnet overlaps another's.
    #[error("{subnet} overlaps {other} of network \"{network}\"; choose another subnet")]
    Overlaps {
        /// The new subnet.
        subnet: String,
        /// The existing subnet.
        other: String,
        /// Name of its network.
        network: String,
    },
    /// A number that must be unique is already in use.
    #[error("{kind} {number} is already in use")]
    NumberTaken {
        /// The kind of number.
        kind: &'static str,
        /// The number.
        number: u64,
    },
    /// The cluster would have no manager left.
    #[error("node {node} is the last manager; promote another node first: skep node promote NODE")]
    LastManager {
        /// The node.
        node: NodeId,
    },
    /// The limit on objects of this kind is reached.
    #[error("there are already {most} {what}, which is the limit; remove unused ones")]
    TooMany {
        /// The kind of object.
        what: &'static str,
        /// The limit.
        most: usize,
    },
    /// The object is still in use.
    #[error("{object} is in use by {user}; remove that first")]
    InUse {
        /// The object.
        object: String,
        /// The object that uses it.
        user: String,
    },
    /// The slot already has a task that should run.
    #[error("slot {slot} of the service already has an active task")]
    SlotTaken {
        /// The slot.
        slot: String,
    },
    /// No update in progress targets this revision, or it does not replace this slot.
    #[error("task {task} is not replaced by an update to revision {revision}")]
    NotReplaced {
        /// The task.
        task: TaskId,
        /// The revision given in the change.
        revision: u64,
    },
    /// The task cannot be assigned to the node.
    #[error("cannot assign a task to node {node}: {reason}")]
    NodeRefuses {
        /// The node.
        node: NodeId,
        /// The reason.
        reason: &'static str,
    },
    /// The observed or desired state would go backwards.
    #[error("task {task} would go back from {from} to {to}")]
    Backwards {
        /// The task.
        task: TaskId,
        /// Its current state.
        from: TaskState,
        /// The requested state.
        to: TaskState,
    },
    /// An immutable property would change.
    #[error("{what} of {object} cannot be changed")]
    SetOnce {
        /// The object.
        object: String,
        /// The property.
        what: &'static str,
    },
    /// Another drill is active.
    #[error(
        "another drill is in progress: {kind} of {target}, started by {by}; wait for it to finish; see: skep drill ls"
    )]
    Drilled {
        /// Its kind.
        kind: DrillKind,
        /// Its target.
        target: String,
        /// The user who started it.
        by: String,
    },
    /// A value exceeds its size limit.
    #[error("{object} has {bytes} bytes; the limit is {most}")]
    TooLong {
        /// The object.
        object: String,
        /// Its length.
        bytes: usize,
        /// The limit in bytes.
        most: usize,
    },
    /// The task has not stopped, or has not been told to.
    #[error("task {task} is still {state}: its resources cannot be released")]
    NotEnded {
        /// The task.
        task: TaskId,
        /// Its current state.
        state: TaskState,
    },
}

impl Outcome {
    /// Returns whether the whole entry was applied, now or earlier.
    pub fn is_fully_applied(&self) -> bool {
        self.dropped.is_empty()
    }
}
