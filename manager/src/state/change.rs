//! Log entries and their changes. A change records a result, never a command to compute one. Pure.

use std::net::Ipv4Addr;
use std::sync::Arc;

use skep_proto::cluster::Cluster;
use skep_proto::drill::Drill;
use skep_proto::endpoint::ContainerEndpoint;
use skep_proto::file::{Content, File, FileId};
use skep_proto::ids::{NetworkId, NodeId, RequestId, ServiceId, TaskId, TokenId};
use skep_proto::image::Image;
use skep_proto::network::Network;
use skep_proto::node::{Node, NodeStatus};
use skep_proto::service::{Service, Update, UpdateCondition};
use skep_proto::task::{Task, TaskCondition, TaskState, TaskStatus};
use skep_proto::time::{ClusterTime, WallTime};
use skep_proto::token::StoredToken;

use super::backups::Edit;
use super::outcome::Answer;
use super::stacks::StackRecord;
use super::webhooks::Webhook;
use super::{
    BackupChange, CapacityDrill, EncryptionSetting, Job, NodeCondition, Published, RouteOperation,
    ServicePatch, StackChange, State, Turn, VolumeOperation, WebhookChange, routes,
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

impl From<Edit> for Change {
    fn from(edit: Edit) -> Self {
        Self::Backup(BackupChange(edit))
    }
}

impl From<RouteOperation> for Change {
    fn from(operation: RouteOperation) -> Self {
        Self::Route(operation)
    }
}

impl From<Published> for Change {
    fn from(published: Published) -> Self {
        RouteOperation::PutPublished(Arc::new(published)).into()
    }
}

impl WebhookChange {
    pub(crate) fn change(name: &str, webhook: Option<Webhook>) -> Change {
        Change::Webhook(Self {
            name: name.to_owned(),
            webhook: webhook.map(Arc::new),
        })
    }
}

impl StackRecord {
    pub(crate) fn into_change(self) -> Change {
        Change::Stack(StackChange(self))
    }
}

impl State {
    /// The operation that replaces the settings.
    pub(crate) fn put_route_settings(&self, settings: routes::Settings) -> Change {
        RouteOperation::PutSettings(self.route_settings_version(), Arc::new(settings)).into()
    }

    /// The smallest change that has the effect of `change` on this state.
    ///
    /// A patch names the version of the service that it was made from, as the whole service does, so it applies to
    /// that version or not at all.
    pub fn compacted(&self, change: Change) -> Change {
        match change {
            Change::PutService(new) => {
                let old = self.service(new.id).map(|old| &**old);
                Change::PatchService(Arc::new(ServicePatch::between(
                    old,
                    Arc::unwrap_or_clone(new),
                )))
            }
            change => change,
        }
    }
}
