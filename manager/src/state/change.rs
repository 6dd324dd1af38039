//! Log entries and their changes. A change records a result, never a command to compute one. Pure.

use std::net::Ipv4Addr;
use std::sync::Arc;

use skep_proto::cluster::Cluster;
use skep_proto::drill::{Drill, DrillKind};
use skep_proto::endpoint::ContainerEndpoint;
use skep_proto::file::{Content, File, FileId};
use skep_proto::ids::{
    ClusterId, DrillId, NetworkId, NodeId, RequestId, ServiceId, TaskId, TokenId,
};
use skep_proto::image::{Digest, Image};
use skep_proto::network::Network;
use skep_proto::node::{Node, NodeStatus};
use skep_proto::service::{Service, Update};
use skep_proto::task::{Task, TaskCondition, TaskState, TaskStatus};
use skep_proto::time::{ClusterTime, WallTime};
use skep_proto::token::StoredToken;

use super::{
    BackupChange, CapacityDrill, EncryptionSetting, Job, NodeCondition, RouteOperation,
    ServicePatch, StackChange, Turn, UpdateCondition, VolumeOperation, WebhookChange,
};

/// One change to the state. A `Put…` variant carries the whole object. Its `version` field is the version it is based
/// on (0 for a new object), and `apply` replaces that with the entry's index.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Change {
    /// Creates or updates the cluster object.
    PutCluster(Arc<Cluster>),
    /// Creates or updates a node.
    PutNode(Arc<Node>),
    /// Removes a node from the cluster.
    DeleteNode {
        /// The node.
        node: NodeId,
        /// The expected version.
        version: u64,
    },
    /// A node went up or down.
    Turned {
        /// The node.
        node: NodeId,
        /// Its new status.
        status: NodeStatus,
    },
    /// Assigns a node its address on the ingress network.
    GaveIngress {
        /// The node.
        node: NodeId,
        /// The address.
        address: Ipv4Addr,
    },
    /// Creates or updates a service. Setting `removed` starts its removal.
    PutService(Arc<Service>),
    /// Adds a revision to a service. Like `PutService`, but carries only the new part of the history.
    Revised {
        /// The service without the retained revisions.
        service: Arc<Service>,
        /// The numbers of the retained revisions, ascending.
        kept: Vec<u64>,
    },
    /// A service, without the revisions and templates that are stored already.
    PatchService(Arc<ServicePatch>),
    /// A service update advanced or stopped.
    Progressed {
        /// The service.
        service: ServiceId,
        /// The expected version.
        version: u64,
        /// The new state of the update.
        update: Arc<Update>,
    },
    /// Deletes a removed service that has no tasks left.
    DeleteService {
        /// The service.
        service: ServiceId,
        /// The expected version.
        version: u64,
    },
    /// Creates or updates a task.
    PutTask(Arc<Task>),
    /// Deletes a task.
    DeleteTask {
        /// The task.
        task: TaskId,
        /// The expected version.
        version: u64,
    },
    /// Sets a task's desired state, which never goes backwards.
    SetDesired {
        /// The task.
        task: TaskId,
        /// The new desired state.
        desired: TaskState,
    },
    /// Shuts down a task that an update replaces. A running task is stopped only if the update lists its slot as being
    /// replaced, or if its replacement is running. A drain that starts replacements first also stops tasks this way.
    Replaced {
        /// The task.
        task: TaskId,
        /// The target revision of the update.
        revision: u64,
    },
    /// Records a task status reported by a worker. The state never goes backwards.
    Observed {
        /// The task.
        task: TaskId,
        /// The reported status.
        status: TaskStatus,
    },
    /// A stopping task has been removed from DNS records and VIPs on all nodes.
    Drained {
        /// The task.
        task: TaskId,
    },
    /// Frees the addresses of a finished task, once all affected nodes know that it is gone.
    Released {
        /// The task.
        task: TaskId,
    },
    /// Creates or updates a network.
    PutNetwork(Arc<Network>),
    /// Deletes a network.
    DeleteNetwork {
        /// The network.
        network: NetworkId,
        /// The expected version.
        version: u64,
    },
    /// Attaches a standalone container to an overlay, or ends its endpoint.
    PutEndpoint(Arc<ContainerEndpoint>),
    /// Frees the address of an endpoint that has ended.
    DeleteEndpoint {
        /// The network.
        network: NetworkId,
        /// The address.
        address: Ipv4Addr,
        /// The expected version.
        version: u64,
    },
    /// Creates or updates a secret or config.
    PutFile {
        /// The secret or config.
        file: Arc<File>,
        /// The content of its newest revision, if that revision is new.
        content: Option<Content>,
    },
    /// Deletes a secret or config with the content of all its revisions.
    DeleteFile {
        /// The secret or config.
        file: FileId,
        /// The expected version.
        version: u64,
    },
    /// Drops the content of an old revision that is no longer used.
    DropContent {
        /// The secret or config.
        file: FileId,
        /// The revision; never the newest.
        revision: u64,
    },
    /// Creates a token.
    PutToken(Arc<StoredToken>),
    /// Deletes a token, which revokes it.
    DeleteToken {
        /// The token.
        token: TokenId,
        /// The expected version.
        version: u64,
    },
    /// Records the start, acknowledgement or end of a drill.
    PutDrill(Arc<Drill>),
    /// Maps an image name to an image.
    PutImage(Arc<Image>),
    /// Removes an image name.
    DeleteImage {
        /// The name.
        name: String,
    },
    /// A change to the records of volumes.
    Volume(VolumeOperation),
    /// The new record of a scheduled job.
    PutJob(ServiceId, Arc<Job>),
    /// Lets the deploy token that the same entry creates read the last output of failed tasks.
    AllowFailureLogs(TokenId),
    /// Suspends a token, or readmits it.
    SetSuspended(TokenId, bool),
    /// Keeps the result of a capacity drill.
    AddCapacityDrill(CapacityDrill),
    /// Lets the firewalls of the nodes apply to the ports that an upgrade has left open.
    FilterAllPorts,
    /// A change to the settings or certificates of routes.
    Route(RouteOperation),
    /// Since when a silent node's containers answer its peers, or `None` if that has ended.
    SetServing(NodeId, Option<ClusterTime>),
    /// The setting that encrypts all traffic between nodes, or its next stage.
    SetEncryption(EncryptionSetting),
    /// The new record of a webhook, or its removal.
    Webhook(WebhookChange),
    /// A change to the records of backups and restores.
    Backup(BackupChange),
    /// The evidence against a node and its tasks.
    SetCondition(NodeId, Arc<NodeCondition>),
    /// The new record of a node's maintenance turn.
    PutTurn(Arc<Turn>),
    /// A change to the releases of a stack, or the rights of a new stack token.
    Stack(StackChange),
    /// The condition of a task that the same entry changes.
    SetTaskCondition(TaskId, TaskCondition),
    /// The condition of an update that the same entry changes.
    SetUpdateCondition(ServiceId, UpdateCondition),
}

impl Change {
    /// Whether it applies after the other changes of its entry. The stored entry has a second list for these kinds, which
    /// keeps their order only among themselves.
    pub fn applies_last(&self) -> bool {
        matches!(
            self,
            Self::Volume(..)
                | Self::PutJob(..)
                | Self::AllowFailureLogs(..)
                | Self::SetSuspended(..)
                | Self::AddCapacityDrill(..)
                | Self::FilterAllPorts
                | Self::Route(..)
                | Self::SetServing(..)
                | Self::SetEncryption(..)
                | Self::Webhook(..)
                | Self::Backup(..)
                | Self::SetCondition(..)
                | Self::PutTurn(..)
                | Self::Stack(..)
                | Self::SetTaskCondition(..)
                | Self::SetUpdateCondition(..)
        )
    }
}

impl From<VolumeOperation> for Change {
    fn from(operation: VolumeOperation) -> Self {
        Self::Volume(operation)
    }
}

/// A log entry.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Entry {
    /// Cluster time of its proposal.
    pub time: ClusterTime,
    /// Wall clock of its proposal, for display.
    pub wall: WallTime,
    /// The request id of a user's command. A retry gets the first answer and changes nothing.
    pub request: Option<RequestId>,
    /// The answer to return to a retry.
    pub answer: Answer,
    /// Set by the planner: it has processed all changes up to this index.
    pub looked: Option<u64>,
    /// All or nothing; set for user commands. Otherwise only the conflicting changes are dropped.
    pub atomic: bool,
    /// The requester, as `user@host`; empty if no user requested it.
    pub by: String,
    /// The changes, in the order in which they apply, except that the kinds from [`Change::Volume`] on follow all others.
    pub changes: Vec<Change>,
}

impl Entry {
    /// Returns an entry of the managers themselves, in which each change applies or is dropped on its own.
    pub fn new(changes: Vec<Change>) -> Self {
        Self {
            changes,
            ..Self::default()
        }
    }

    /// Like [`Self::new`], for changes that apply together or not at all.
    pub(crate) fn atomic(changes: Vec<Change>) -> Self {
        Self {
            atomic: true,
            ..Self::new(changes)
        }
    }

    /// Appends changes.
    #[must_use]
    pub fn with(mut self, changes: Vec<Change>) -> Self {
        self.changes.extend(changes);
        self
    }

    pub(super) fn changes_in_order(&self) -> impl Iterator<Item = &Change> {
        let first = self.changes.iter().filter(|change| !change.applies_last());
        first.chain(self.changes.iter().filter(|change| change.applies_last()))
    }
}

impl From<Change> for Entry {
    fn from(change: Change) -> Self {
        Self::new(vec![change])
    }
}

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
