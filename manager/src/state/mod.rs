//! The committed cluster state: typed tables and `apply`, their only writer. Pure.
//!
//! Tables are persistent maps of shared objects, so a clone is O(1); drafts, snapshots and stale reads are clones. Only
//! `apply` maintains the indexes and dirty marks. This module uses no clock, file or random number, and never panics on
//! any input.
//!
//! Each kind of object has a table in [`State`], its variants of [`Change`], and a variant of [`Object`].

#![warn(clippy::indexing_slicing, clippy::arithmetic_side_effects)]

mod affected;
mod apply;
pub(crate) mod backups;
mod change;
mod changed;
mod conditions;
mod containers;
mod counts;
mod drills;
mod encryption;
mod endpoint;
mod events;
mod files;
#[cfg(test)]
mod files_tests;
mod firewall;
mod index;
mod jobs;
mod leases;
pub(crate) mod legacy;
pub(crate) mod listening;
mod object;
mod outcome;
pub(crate) mod owners;
mod patch;
mod placement;
mod problem;
mod read;
mod recovered;
mod removals;
pub(crate) mod routes;
pub(crate) mod sentences;
mod serving;
pub(crate) mod slot_volumes;
pub(crate) mod stacks;
mod tasks;
#[cfg(test)]
mod tests;
mod tokens;
mod turns;
pub(crate) mod volumes;
pub(crate) mod webhooks;

use std::net::Ipv4Addr;
use std::sync::Arc;

use imbl::{OrdMap, OrdSet};
use skep_proto::cluster::Cluster;
use skep_proto::drill::Drill;
use skep_proto::endpoint::ContainerEndpoint;
use skep_proto::file::{Content, File, FileId, FileKind};
use skep_proto::ids::{DrillId, NetworkId, NodeId, RequestId, ServiceId, TaskId, TokenId};
use skep_proto::image::Image;
use skep_proto::network::Network;
use skep_proto::node::Node;
use skep_proto::resources::Resources;
use skep_proto::service::Service;
use skep_proto::spec::{Protocol, PublishMode};
use skep_proto::task::Slot;
use skep_proto::time::ClusterTime;
use skep_proto::token::StoredToken;

pub use affected::AffectedNodes;
pub use backups::BackupChange;
pub use change::{Change, Entry};
pub(crate) use conditions::{task_condition, update_condition};
pub use drills::CapacityDrill;
pub(crate) use drills::DRILLS_KEPT;
pub use encryption::EncryptionSetting;
pub use endpoint::local_endpoint;
pub use events::{EVENTS_AGE, EVENTS_BYTES, EVENTS_KEPT, EventPosition};
pub use files::uses;
pub(crate) use files::{pins, take_newest};
pub(crate) use firewall::ServicePort;
pub(crate) use index::needs_vips;
pub use jobs::{Job, Run, RunStatus};
pub use object::{Meta, Object};
pub use outcome::Answer;
pub use outcome::ApplyError;
pub use outcome::Dropped;
pub use outcome::Outcome;
pub use patch::ServicePatch;
pub(crate) use problem::{Problem, ProblemKey, Severity};
pub(crate) use routes::Expiry;
pub use routes::{Certificate, Issued, Published, RecordOwner, RouteOperation};
pub use serving::NodeCondition;
pub(crate) use serving::{Cause, Impairment, Serving};
pub use slot_volumes::VolumeUser;
pub use stacks::StackChange;
use tasks::{TaskEntry, TaskKey};
pub use turns::Turn;
pub(crate) use turns::{Stop, TurnPhase};
pub use volumes::{
    CopyReport, Standby, StandbyCapture, StandbyChange, StandbyFailure, StandbyPhase,
    VolumeOperation,
};
pub use webhooks::WebhookChange;

/// Maximum number of image names per worker, since every manager keeps them in memory.
pub(crate) const MAX_IMAGE_NAMES: usize = 1000;
/// How long a retried request gets its original answer.
pub(crate) const REQUESTS_KEPT: std::time::Duration = std::time::Duration::from_secs(600);
/// Number of failures remembered per service and node. This many within five minutes rank the node last.
pub(crate) const FAILURES_KEPT: usize = 5;
/// A task that fails after this long does not count as a consecutive failure.
pub(crate) const STEADY_AFTER: std::time::Duration = std::time::Duration::from_secs(60);
/// Number of restarts remembered per slot. Higher counts within a window cannot be distinguished.
pub const RESTARTS_KEPT: usize = 1024;

/// The whole cluster state. Two replicas that applied the same log are equal.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct State {
    meta: Meta,
    cluster: Option<Arc<Cluster>>,
    nodes: OrdMap<NodeId, Arc<Node>>,
    services: OrdMap<ServiceId, Arc<Service>>,
    tasks: OrdMap<TaskKey, TaskEntry>,
    networks: OrdMap<NetworkId, Arc<Network>>,
    images: OrdMap<String, Arc<Image>>,
    files: OrdMap<FileId, Arc<File>>,
    /// Stored contents of secrets and configs, by revision.
    contents: OrdMap<(FileId, u64), Content>,
    tokens: OrdMap<TokenId, Arc<StoredToken>>,
    /// The deploy tokens that may read the last output of failed tasks.
    failure_log_tokens: OrdSet<TokenId>,
    /// The tokens that a recovery has brought back, and that no administrator has readmitted.
    suspended_tokens: OrdSet<TokenId>,
    /// The published ports that an upgrade has left outside the firewalls of the nodes.
    unfiltered_ports: OrdSet<ServicePort>,
    drills: OrdMap<DrillId, Arc<Drill>>,
    /// Oldest first.
    capacity_drills: Arc<Vec<CapacityDrill>>,
    /// Addresses of nodes on the ingress network.
    gateways: OrdMap<NodeId, Ipv4Addr>,
    /// Standalone containers on overlays.
    containers: OrdMap<(NetworkId, Ipv4Addr), Arc<ContainerEndpoint>>,
    requests: OrdMap<RequestId, AppliedRequest>,
    restarts: OrdMap<(ServiceId, Slot), Arc<Restarts>>,
    failures: OrdMap<(ServiceId, NodeId), Arc<Vec<ClusterTime>>>,
    /// Removed nodes, with the log index of the removal.
    removals: OrdMap<NodeId, u64>,
    /// Log index of the last change to anything in a network's view.
    revisions: OrdMap<NetworkId, u64>,
    /// Dirty marks: objects changed since the planner last saw them, with the log index of the last change.
    marks: OrdMap<Mark, u64>,
    /// The silent nodes whose containers answer their peers, with the time since when.
    serving: OrdMap<NodeId, ClusterTime>,
    /// Only the nodes against which there is evidence. Each pass of the leader reads them all.
    conditions: OrdMap<NodeId, Arc<NodeCondition>>,
    leases: OrdMap<TaskId, Arc<[NodeId]>>,
    encryption: EncryptionSetting,
    volumes: volumes::VolumeTables,
    jobs: jobs::JobTables,
    turns: turns::Turns,
    stacks: stacks::StackTables,
    routes: routes::RouteTables,
    webhooks: webhooks::Webhooks,
    backups: backups::BackupTables,
    journal: events::Journal,
    index: Index,
}

/// Secondary indexes, derived entirely from the tables.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
struct Index {
    service_names: OrdMap<String, ServiceId>,
    network_names: OrdMap<String, NetworkId>,
    file_names: OrdMap<(FileKind, String), FileId>,
    /// The secrets and configs that are templates.
    templates: OrdSet<FileId>,
    token_names: OrdMap<String, TokenId>,
    numbers: OrdMap<u16, NodeId>,
    vnis: OrdMap<u32, NetworkId>,
    by_service: OrdSet<(ServiceId, Slot, TaskId)>,
    /// Number of tasks that should run, for each slot that has any.
    filled: OrdMap<(ServiceId, Slot), u32>,
    /// Slots with several tasks that should run.
    doubled: OrdSet<(ServiceId, Slot)>,
    /// Tasks that should run but have finished.
    over: OrdSet<(ServiceId, Slot, TaskId)>,
    /// Tasks that were told to stop.
    leaving: OrdSet<(ServiceId, Slot, TaskId)>,
    /// Tasks that should run, and are a restart. The record of a slot's restarts does not follow a task to another slot.
    restarted: OrdSet<(ServiceId, Slot, TaskId)>,
    /// Tasks with [`skep_proto::task::TaskCondition::is_stray`].
    strays: OrdSet<TaskId>,
    by_node: OrdSet<(NodeId, TaskId)>,
    by_network: OrdSet<(NetworkId, ServiceId)>,
    by_file: OrdSet<(FileId, ServiceId)>,
    /// Without removed services.
    by_stack: OrdSet<(String, ServiceId)>,
    /// Stored contents that are not the newest of their file.
    superseded: OrdSet<(FileId, u64)>,
    addresses: OrdMap<(NetworkId, Ipv4Addr), Holder>,
    /// The endpoints of standalone containers that have not ended, by node, and those that have.
    containers_by_node: OrdSet<(NodeId, NetworkId, Ipv4Addr)>,
    ended_containers: OrdSet<(NetworkId, Ipv4Addr)>,
    /// Number of addresses held by tasks, for each network that has any.
    attached: OrdMap<NetworkId, u32>,
    ports: OrdMap<(Protocol, u16, ServiceId), PublishMode>,
    loads: OrdMap<NodeId, Load>,
    spread: OrdMap<(ServiceId, NodeId), u32>,
    /// Number of tasks that run and should run, for each service that has any.
    running: OrdMap<ServiceId, u32>,
    /// Tasks waiting for a node, grouped by service and spec.
    pending: OrdSet<(ServiceId, u64, TaskId)>,
    /// Ready tasks with a delayed start, ascending by start time.
    delayed: OrdSet<(ClusterTime, TaskId)>,
    /// Tasks that get no more leases and have not ended.
    revoked: OrdSet<TaskId>,
    /// Ready tasks waiting for the previous task in their slot to finish.
    held: OrdSet<TaskId>,
    /// Tasks that should stop but must be drained before they get the stop signal.
    draining: OrdSet<TaskId>,
    /// Tasks that ended and still hold addresses.
    releasing: OrdSet<TaskId>,
    /// Generic resources reserved by unfinished tasks, by node and kind.
    generic: OrdMap<(NodeId, String), u64>,
    placement: placement::PlacementIndex,
    /// Global services.
    global: OrdSet<ServiceId>,
    /// Services that are removed but not yet deleted.
    removed: OrdSet<ServiceId>,
    /// Services with an update in progress.
    updating: OrdSet<ServiceId>,
    /// Services with a rebalance in progress.
    rebalancing: OrdSet<ServiceId>,
    /// The jobs of `service run`, including removed ones.
    runs: OrdSet<ServiceId>,
    /// Services that still need a VIP or port allocated.
    lacking: OrdSet<ServiceId>,
    /// Nodes that are down.
    down: OrdSet<NodeId>,
    /// Nodes with availability `Surge`, whose tasks stop once their replacements run.
    surging: OrdSet<NodeId>,
    /// Managers, excluding those being demoted.
    managers: OrdSet<NodeId>,
    /// Answered requests by age.
    requests: OrdSet<(ClusterTime, RequestId)>,
}

/// The holder of an address on a network.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Holder {
    /// A task.
    Task(TaskId),
    /// A service, as its VIP.
    Vip(ServiceId),
    /// A node: its address on ingress.
    Node(NodeId),
    /// A standalone container.
    Container,
}

/// The load of a node's unfinished tasks.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct Load {
    /// Their total reservations.
    pub reserved: Resources,
    /// Their number.
    pub tasks: u32,
}

/// A task's lifecycle timestamps, in cluster time.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct TaskTimes {
    /// When it was observed running.
    pub running: Option<ClusterTime>,
    /// When it was told to stop.
    pub stopping: Option<ClusterTime>,
    /// When it was observed to have finished.
    pub ended: Option<ClusterTime>,
    /// It is removed from DNS records and VIPs on all nodes, so the stop signal may be sent.
    pub drained: bool,
    /// Its node was down when it was told to stop, so it was replaced without being stopped.
    pub lost: bool,
}

/// The restart history of a slot.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Restarts {
    /// The template of these restarts. A different template resets the history.
    pub template: u64,
    /// Total number of restarts.
    pub total: u64,
    /// Times of the last [`RESTARTS_KEPT`] restarts, ascending.
    pub times: Vec<ClusterTime>,
    /// Number of consecutive attempts that failed soon after starting.
    pub failed: u32,
}

/// A request that was applied.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct AppliedRequest {
    /// When it was applied.
    pub at: ClusterTime,
    /// Log index of its entry.
    pub index: u64,
    /// Its result.
    pub answer: Answer,
}

/// A dirty mark: a changed object that the planner must visit.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum Mark {
    /// The cluster settings.
    Cluster,
    /// A node, its status or the presence of its tasks.
    Node(NodeId),
    /// A service object.
    Service(ServiceId),
    /// A task in a slot.
    Slot(ServiceId, Slot),
    /// A network object.
    Network(NetworkId),
}
