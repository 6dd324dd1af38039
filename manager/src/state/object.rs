//! The state as a sequence of objects, for snapshots: `objects` exports and `from_objects` imports. Pure.
//!
//! Indexes are not exported; they are rebuilt.

use std::net::Ipv4Addr;
use std::sync::Arc;

use ipnet::Ipv4Net;
use skep_proto::cluster::Cluster;
use skep_proto::drill::Drill;
use skep_proto::endpoint::ContainerEndpoint;
use skep_proto::event::Event;
use skep_proto::file::{Content, File, FileId};
use skep_proto::ids::{NetworkId, NodeId, RequestId, ServiceId, TaskId, TokenId};
use skep_proto::image::Image;
use skep_proto::network::Network;
use skep_proto::node::Node;
use skep_proto::service::{Service, UpdateCondition};
use skep_proto::task::{Slot, Task, TaskCondition};
use skep_proto::time::ClusterTime;
use skep_proto::token::StoredToken;

use super::volumes::{Volume, VolumeSettings};
use super::{
    AppliedRequest, BackupChange, CapacityDrill, EncryptionSetting, Job, Mark, NodeCondition,
    Restarts, RouteOperation, ServicePort, StackChange, State, TaskTimes, Turn, WebhookChange,
};

/// The state's metadata, apart from its tables.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct Meta {
    /// Log index of the last entry.
    pub index: u64,
    /// The latest time of any entry.
    pub time: ClusterTime,
    /// The planner has processed all changes up to this index.
    pub looked: u64,
    /// The last allocated VXLAN identifier; 0 before the first.
    pub last_vni: u32,
    /// The last subnet allocated from the pool.
    pub last_subnet: Option<Ipv4Net>,
    /// The last allocated node number.
    pub last_number: u16,
    /// Revision of the last evicted event; 0 if none was evicted.
    pub events_gone: u64,
}

/// One object of a state snapshot.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Object {
    /// Comes first.
    Meta(Meta),
    /// The cluster object.
    Cluster(Arc<Cluster>),
    /// A node.
    Node(Arc<Node>),
    /// A node's address on ingress; comes after the networks.
    Gateway(NodeId, Ipv4Addr),
    /// A secret or config; comes before services.
    File(Arc<File>),
    /// The content of a file revision; comes after its file.
    Content(FileId, u64, Content),
    /// A service; comes before its tasks.
    Service(Arc<Service>),
    /// A task and its timestamps.
    Task(Arc<Task>, TaskTimes),
    /// A network.
    Network(Arc<Network>),
    /// Log index of the last change in a network's view.
    Revision(NetworkId, u64),
    /// A standalone container on an overlay.
    Endpoint(Arc<ContainerEndpoint>),
    /// A token.
    Token(Arc<StoredToken>),
    /// An image name.
    Image(Arc<Image>),
    /// A request that was applied.
    Request(RequestId, AppliedRequest),
    /// The restart history of a slot.
    Restarts(ServiceId, Slot, Arc<Restarts>),
    /// When a service failed on a node.
    Failures(ServiceId, NodeId, Arc<Vec<ClusterTime>>),
    /// A dirty mark, with the log index of the change.
    Mark(Mark, u64),
    /// A drill.
    Drill(Arc<Drill>),
    /// A removed node, with the log index of the removal.
    Removal(NodeId, u64),
    /// An event.
    Event(Arc<Event>),
    /// A deploy token that may read the last output of failed tasks.
    FailureLogToken(TokenId),
    /// A token that waits for an administrator.
    SuspendedToken(TokenId),
    /// A published port outside the firewalls of the nodes.
    UnfilteredPort(ServicePort),
    /// The setting that encrypts all traffic between nodes.
    Encryption(EncryptionSetting),
    /// A setting, key or certificate of routes.
    Route(RouteOperation),
    /// A webhook.
    Webhook(WebhookChange),
    /// A record of backups or restores.
    Backup(BackupChange),
    /// Since when a silent node's containers answer its peers.
    ServingNode(NodeId, ClusterTime),
    /// The evidence against a node and its tasks.
    NodeCondition(NodeId, Arc<NodeCondition>),
    /// The condition of a task.
    TaskCondition(TaskId, TaskCondition),
    /// The nodes that can prolong the lease of a task.
    Lease(TaskId, Arc<[NodeId]>),
    /// The condition of a service's update.
    UpdateCondition(ServiceId, UpdateCondition),
    /// The result of a capacity drill.
    CapacityDrill(CapacityDrill),
    /// A node's maintenance turn.
    Turn(Arc<Turn>),
    /// A release of a stack, or the rights of a stack token.
    Stack(StackChange),
    /// The cluster's settings for volumes.
    VolumeSettings(VolumeSettings),
    /// The record of a volume, with its name.
    Volume(String, Arc<Volume>),
    /// The record of a scheduled job.
    Job(ServiceId, Arc<Job>),
}

impl State {
    /// Returns the state as a manager would load it from a snapshot, with its indexes rebuilt.
    #[must_use]
    pub fn reloaded(&self) -> Self {
        Self::from_objects(self.objects())
    }

    /// Returns the whole state, in the order that `from_objects` requires.
    pub fn objects(&self) -> impl Iterator<Item = Object> + '_ {
        self.core_objects().chain(self.dependent_objects())
    }

    fn core_objects(&self) -> impl Iterator<Item = Object> + '_ {
        std::iter::once(Object::Meta(self.meta))
            .chain(self.cluster.iter().cloned().map(Object::Cluster))
            .chain(self.nodes.values().cloned().map(Object::Node))
            .chain(self.networks.values().cloned().map(Object::Network))
            .chain(
                self.gateways
                    .iter()
                    .map(|(id, at)| Object::Gateway(*id, *at)),
            )
            .chain(
                self.revisions
                    .iter()
                    .map(|(id, index)| Object::Revision(*id, *index)),
            )
            .chain(self.files.values().cloned().map(Object::File))
            .chain(
                self.contents()
                    .map(|(id, revision, it)| Object::Content(id, revision, it.clone())),
            )
            .chain(self.services.values().cloned().map(Object::Service))
            .chain(
                self.tasks
                    .values()
                    .map(|it| Object::Task(it.task.clone(), it.times())),
            )
            .chain(self.containers.values().cloned().map(Object::Endpoint))
            .chain(self.tokens.values().cloned().map(Object::Token))
            .chain(self.images.values().cloned().map(Object::Image))
            .chain(
                self.requests
                    .iter()
                    .map(|(id, it)| Object::Request(*id, it.clone())),
            )
            .chain(
                self.restarts
                    .iter()
                    .map(|(key, it)| Object::Restarts(key.0, key.1, it.clone())),
            )
            .chain(
                self.failures
                    .iter()
                    .map(|(key, it)| Object::Failures(key.0, key.1, it.clone())),
            )
            .chain(
                self.marks
                    .iter()
                    .map(|(mark, index)| Object::Mark(*mark, *index)),
            )
            .chain(self.drills.values().cloned().map(Object::Drill))
            .chain(
                self.removals
                    .iter()
                    .map(|(id, index)| Object::Removal(*id, *index)),
            )
            .chain(self.events().cloned().map(Object::Event))
    }

    /// Returns the objects that belong to the cluster, or to one of its nodes, services, tasks or tokens.
    fn dependent_objects(&self) -> impl Iterator<Item = Object> + '_ {
        let failure_log_tokens = self.failure_log_tokens.iter().copied();
        let ports = self.unfiltered_ports.iter().copied();
        let encryption = Some(self.encryption).filter(|setting| setting.version > 0);
        let serving = self.serving_nodes();
        let conditions = self.conditions();
        let drills = self.capacity_drills().iter().cloned();
        let settings = self.volume_settings().cloned();
        let volumes = self.all_volumes();
        let jobs = self.jobs();

        failure_log_tokens
            .map(Object::FailureLogToken)
            .chain(self.suspended_tokens().map(Object::SuspendedToken))
            .chain(ports.map(Object::UnfilteredPort))
            .chain(encryption.map(Object::Encryption))
            .chain(self.route_records().map(Object::Route))
            .chain(self.webhook_records().map(Object::Webhook))
            .chain(self.backup_snapshot().map(Object::Backup))
            .chain(serving.map(|(node, since)| Object::ServingNode(node, since)))
            .chain(conditions.map(|(node, found)| Object::NodeCondition(node, found.clone())))
            .chain(self.condition_records())
            .chain((self.leases.iter()).map(|(task, nodes)| Object::Lease(*task, nodes.clone())))
            .chain(drills.map(Object::CapacityDrill))
            .chain(self.turns().cloned().map(Object::Turn))
            .chain(self.stack_records().map(StackChange).map(Object::Stack))
            .chain(settings.map(Object::VolumeSettings))
            .chain(volumes.map(|(name, volume)| Object::Volume(name.clone(), volume.clone())))
            .chain(jobs.map(|(service, job)| Object::Job(service.id, job.clone())))
    }

    /// Builds a state from its objects, keeping their versions and rebuilding the indexes.
    pub fn from_objects(objects: impl IntoIterator<Item = Object>) -> Self {
        let mut state = Self::default();
        for object in objects {
            state.load(object);
        }
        state
    }

    fn load(&mut self, object: Object) {
        match object {
            Object::Meta(meta) => self.meta = meta,
            Object::Cluster(cluster) => self.cluster = Some(cluster),
            Object::Node(node) => self.index_node(node.id, Some(node)),
            Object::Gateway(node, address) => self.index_gateway(node, Some(address)),
            Object::Network(network) => self.index_network(network.id, Some(network)),
            Object::Revision(network, index) => {
                self.revisions.insert(network, index);
            }
            Object::File(file) => self.index_file(file.id, Some(file)),
            Object::Content(id, revision, it) => self.index_content(id, revision, Some(it)),
            Object::Service(service) => self.index_service(service.id, Some(service)),
            Object::Task(task, times) => self.index_task(task.id, Some((task, times))),
            Object::Endpoint(it) => self.index_container((it.network, it.address), Some(it)),
            Object::Token(stored) => self.index_token(stored.token.id, Some(stored)),
            Object::Image(image) => {
                self.images.insert(image.name.clone(), image);
            }
            Object::Request(id, answered) => {
                self.index.requests.insert((answered.at, id));
                self.requests.insert(id, answered);
            }
            Object::Restarts(service, slot, restarts) => {
                self.restarts.insert((service, slot), restarts);
            }
            Object::Failures(service, node, times) => {
                self.failures.insert((service, node), times);
            }
            Object::Mark(mark, index) => {
                self.marks.insert(mark, index);
            }
            Object::Drill(drill) => {
                self.drills.insert(drill.id, drill);
            }
            Object::Removal(node, index) => {
                self.removals.insert(node, index);
            }
            Object::Event(event) => self.load_event(event),
            Object::FailureLogToken(id) => {
                self.failure_log_tokens.insert(id);
            }
            Object::SuspendedToken(id) => {
                self.suspended_tokens.insert(id);
            }
            Object::UnfilteredPort(port) => {
                self.unfiltered_ports.insert(port);
            }
            Object::Encryption(setting) => self.encryption = setting,
            Object::Route(record) => self.load_route_record(record),
            Object::Webhook(record) => self.load_webhook(record),
            Object::Backup(record) => self.load_backup_record(record),
            Object::ServingNode(node, since) => {
                self.serving.insert(node, since);
            }
            Object::NodeCondition(node, condition) => {
                self.conditions.insert(node, condition);
            }
            Object::TaskCondition(id, condition) => self.put_task_condition(id, condition),
            Object::Lease(id, nodes) => {
                self.leases.insert(id, nodes);
            }
            Object::UpdateCondition(id, condition) => self.put_update_condition(id, condition),
            Object::CapacityDrill(drill) => self.add_capacity_drill(drill),
            Object::Turn(turn) => self.load_turn(turn),
            Object::Stack(record) => self.load_stack_record(record.0),
            Object::VolumeSettings(settings) => self.load_volume_settings(settings),
            Object::Volume(name, volume) => self.load_volume(&name, volume),
            Object::Job(id, job) => self.load_job(id, job),
        }
    }
}
