//! Read access to the state for other modules. Pure.
//!
//! Lookups use indexes; only the iterators documented as such scan a whole table.

use std::net::Ipv4Addr;
use std::ops::Bound;
use std::sync::Arc;

use skep_proto::cluster::Cluster;
use skep_proto::ids::{NetworkId, NodeId, RequestId, ServiceId, TaskId};
use skep_proto::image::Image;
use skep_proto::network::Network;
use skep_proto::node::{Availability, Node, Role};
use skep_proto::service::Service;
use skep_proto::spec::{Mode, Protocol, PublishMode, TaskSpec};
use skep_proto::task::{Slot, Task, TaskState};
use skep_proto::time::ClusterTime;

use super::{AppliedRequest, Holder, Load, Mark, Meta, Restarts, State};

const MIN_ID: TaskId = TaskId::new(0);
const MAX_ID: TaskId = TaskId::new(u128::MAX);
const FIRST_SLOT: Slot = Slot::Replica(0);
const LAST_SLOT: Slot = Slot::Node(NodeId::new(u128::MAX));

impl State {
    /// Returns the metadata, such as the last log index and the cluster time.
    pub fn meta(&self) -> &Meta {
        &self.meta
    }

    /// Log index of the last entry.
    pub fn applied(&self) -> u64 {
        self.meta.index
    }

    /// The latest time of any entry.
    pub fn time(&self) -> ClusterTime {
        self.meta.time
    }

    /// Returns the cluster object, once the cluster is initialized.
    pub fn cluster(&self) -> Option<&Arc<Cluster>> {
        self.cluster.as_ref()
    }

    /// A node.
    pub fn node(&self, id: NodeId) -> Option<&Arc<Node>> {
        self.nodes.get(&id)
    }

    /// The same state at a later time, for decisions that depend on how long tasks have run.
    #[must_use]
    pub fn at(mut self, now: ClusterTime) -> Self {
        self.meta.time = self.meta.time.max(now);
        self
    }

    /// Whether a task runs on a node that surges, or is being moved: it is ended once its replacement runs, not before.
    /// Tasks of jobs and those that belong to their node have no replacement to wait for.
    pub fn gives_way(&self, task: &Task) -> bool {
        task.status.state == TaskState::Running
            && self.services.get(&task.service).is_some_and(|service| {
                matches!(service.spec.mode, Mode::Replicated { .. })
                    && (service.moving.contains(&task.id)
                        || self.is_draining(task)
                        || self.is_evacuated(task)
                        || self.index.strays.contains(&task.id))
            })
    }

    /// Whether the node of a task is being drained without force.
    pub(crate) fn is_draining(&self, task: &Task) -> bool {
        let node = task.node.and_then(|id| self.nodes.get(&id));
        node.is_some_and(|node| node.spec.availability == Availability::Surge)
    }

    /// All nodes, ascending by id.
    pub fn nodes(&self) -> impl Iterator<Item = &Arc<Node>> {
        self.nodes.values()
    }

    /// Returns the managers, excluding those being demoted, ascending by id.
    pub fn managers(&self) -> impl Iterator<Item = &Arc<Node>> {
        let managers = self.index.managers.iter();
        managers.filter_map(|id| self.nodes.get(id))
    }

    /// Returns all nodes that apply the log: managers, and nodes being promoted or demoted.
    pub(crate) fn voices(&self) -> impl Iterator<Item = &Arc<Node>> {
        let voice = |node: &&Arc<Node>| node.spec.role == Role::Manager || node.manager.is_some();
        self.nodes.values().filter(voice)
    }

    /// Nodes that are down, ascending by id.
    pub fn down_nodes(&self) -> impl Iterator<Item = &Arc<Node>> {
        self.index.down.iter().filter_map(|id| self.nodes.get(id))
    }

    /// Returns the nodes that are drained without force.
    pub(crate) fn surging_nodes(&self) -> impl Iterator<Item = NodeId> + '_ {
        self.index.surging.iter().copied()
    }

    /// Returns whether a node is down. Faster than looking up the node, since few are down.
    pub fn is_down(&self, id: NodeId) -> bool {
        self.index.down.contains(&id)
    }

    /// Returns the node with this node number.
    pub fn node_numbered(&self, number: u16) -> Option<NodeId> {
        self.index.numbers.get(&number).copied()
    }

    /// Returns the nodes without a node number, ascending by id.
    pub(crate) fn unnumbered_nodes(&self) -> impl Iterator<Item = &Arc<Node>> {
        let lacking = self.nodes.len().saturating_sub(self.index.numbers.len());
        self.nodes
            .values()
            .filter(|node| node.number == 0)
            .take(lacking)
    }

    /// Nodes that have no address on ingress, ascending by id.
    pub(crate) fn nodes_without_gateway(&self) -> impl Iterator<Item = NodeId> + '_ {
        let mut given = self.gateways.keys().peekable();
        let without = self
            .nodes
            .keys()
            .filter(move |node| given.next_if_eq(node).is_none());
        without
            .copied()
            .take(self.nodes.len().saturating_sub(self.gateways.len()))
    }

    /// A node's address on ingress.
    pub fn gateway(&self, node: NodeId) -> Option<Ipv4Addr> {
        self.gateways.get(&node).copied()
    }

    /// Returns a service, even a removed one.
    pub fn service(&self, id: ServiceId) -> Option<&Arc<Service>> {
        self.services.get(&id)
    }

    /// Returns all services, including removed ones, ascending by id.
    pub fn services(&self) -> impl Iterator<Item = &Arc<Service>> {
        self.services.values()
    }

    /// Returns the service with this name, unless it is removed.
    pub fn service_named(&self, name: &str) -> Option<&Arc<Service>> {
        self.index
            .service_names
            .get(name)
            .and_then(|id| self.services.get(id))
    }

    /// Returns the services that are removed but not yet deleted.
    pub fn removed_services(&self) -> impl Iterator<Item = &Arc<Service>> {
        self.index
            .removed
            .iter()
            .filter_map(|id| self.services.get(id))
    }

    /// Returns the services with an update in progress, ascending by id.
    pub fn updating(&self) -> impl Iterator<Item = &Arc<Service>> {
        self.index
            .updating
            .iter()
            .filter_map(|id| self.services.get(id))
    }

    /// Returns the jobs of `service run`, including removed ones.
    pub(crate) fn runs(&self) -> impl Iterator<Item = &Arc<Service>> {
        self.index
            .runs
            .iter()
            .filter_map(|id| self.services.get(id))
    }

    /// Returns the services with a rebalance in progress, ascending by id.
    pub fn rebalancing(&self) -> impl Iterator<Item = &Arc<Service>> {
        let ids = self.index.rebalancing.iter();
        ids.filter_map(|id| self.services.get(id))
    }

    /// Returns the tasks that get no more leases and have not ended.
    pub fn revoked(&self) -> impl Iterator<Item = &Arc<Task>> {
        self.index.revoked.iter().filter_map(|id| self.task(*id))
    }

    /// Returns the services that still need a VIP or port allocated, ascending by id.
    pub fn lacking(&self) -> impl Iterator<Item = ServiceId> + '_ {
        self.index.lacking.iter().copied()
    }

    /// The task spec of a service at a revision.
    pub fn template(&self, service: ServiceId, revision: u64) -> Option<&Arc<TaskSpec>> {
        self.services.get(&service)?.templates.get(&revision)
    }

    /// Returns the services on a network, including removed ones, ascending by id.
    pub fn services_on(&self, network: NetworkId) -> impl Iterator<Item = &Arc<Service>> {
        let (least, max) = (ServiceId::new(0), ServiceId::new(u128::MAX));
        let range = self
            .index
            .by_network
            .range((network, least)..=(network, max));
        range.filter_map(|(_, id)| self.services.get(id))
    }

    /// Returns the services that use a network, ascending by id, by the rules of `users_of_file`, plus removed services
    /// until they are deleted. Finished tasks may outlive their networks.
    pub(crate) fn users_of_network(
        &self,
        network: NetworkId,
    ) -> impl Iterator<Item = &Arc<Service>> {
        self.services_on(network)
            .filter(move |service| self.is_on(service, network))
    }

    /// Returns whether a service uses a network, or is removed but not yet deleted.
    pub(super) fn is_on(&self, service: &Service, network: NetworkId) -> bool {
        let names = |spec: &TaskSpec| spec.networks.iter().any(|it| it.network == network);
        service.removed.is_some() || self.may_run(service, names)
    }

    /// Returns the services that hold this published port, with their publish mode.
    pub(crate) fn port_holders(
        &self,
        protocol: Protocol,
        port: u16,
    ) -> impl Iterator<Item = (ServiceId, PublishMode)> + '_ {
        let (least, max) = (ServiceId::new(0), ServiceId::new(u128::MAX));
        let range = self
            .index
            .ports
            .range((protocol, port, least)..=(protocol, port, max));
        range.map(|((_, _, id), mode)| (*id, *mode))
    }

    /// All published ports that are held.
    pub fn ports(&self) -> impl Iterator<Item = (Protocol, u16, ServiceId, PublishMode)> + '_ {
        self.index
            .ports
            .iter()
            .map(|((protocol, port, id), mode)| (*protocol, *port, *id, *mode))
    }

    /// Tasks of a service, ascending by slot, then id.
    pub fn tasks_of(&self, service: ServiceId) -> impl Iterator<Item = &Arc<Task>> {
        let range = (service, FIRST_SLOT, MIN_ID)..=(service, LAST_SLOT, MAX_ID);
        self.index
            .by_service
            .range(range)
            .filter_map(|(_, _, id)| self.task(*id))
    }

    /// Tasks in a slot, ascending by id.
    pub fn tasks_in(&self, service: ServiceId, slot: Slot) -> impl Iterator<Item = &Arc<Task>> {
        let range = (service, slot, MIN_ID)..=(service, slot, MAX_ID);
        self.index
            .by_service
            .range(range)
            .filter_map(|(_, _, id)| self.task(*id))
    }

    /// Returns the slots of a service with a task that should run, ascending.
    pub fn filled(&self, service: ServiceId) -> impl Iterator<Item = Slot> + '_ {
        let range = (service, FIRST_SLOT)..=(service, LAST_SLOT);
        self.index.filled.range(range).map(|((_, slot), _)| *slot)
    }

    /// Returns the slots of a service with several tasks that should run, ascending.
    pub fn doubled(&self, service: ServiceId) -> impl Iterator<Item = Slot> + '_ {
        let range = (service, FIRST_SLOT)..=(service, LAST_SLOT);
        self.index.doubled.range(range).map(|(_, slot)| *slot)
    }

    pub(crate) fn all_doubled(&self) -> impl Iterator<Item = (ServiceId, Slot)> + '_ {
        self.index.doubled.iter().copied()
    }

    /// Returns the slots of a service with a task that should run but has finished, ascending.
    pub fn over(&self, service: ServiceId) -> impl Iterator<Item = Slot> + '_ {
        let range = (service, FIRST_SLOT, MIN_ID)..=(service, LAST_SLOT, MAX_ID);
        self.index.over.range(range).map(|(_, slot, _)| *slot)
    }

    /// Returns the slots of a service with a task that was told to stop, ascending.
    pub fn leaving(&self, service: ServiceId) -> impl Iterator<Item = Slot> + '_ {
        let range = (service, FIRST_SLOT, MIN_ID)..=(service, LAST_SLOT, MAX_ID);
        self.index.leaving.range(range).map(|(_, slot, _)| *slot)
    }

    /// Returns the slots of a service with a task that stops once its replacement runs, unordered and possibly with
    /// duplicates.
    pub fn giving_way(&self, service: ServiceId) -> impl Iterator<Item = Slot> + '_ {
        let there = self.index.surging.iter().flat_map(|id| self.tasks_on(*id));
        let gives = move |task: &&Arc<Task>| task.service == service && self.gives_way(task);
        let moving = self
            .services
            .get(&service)
            .into_iter()
            .flat_map(|it| &it.moving);
        let evacuated = self
            .conditions
            .values()
            .flat_map(|condition| &condition.moving);
        let moving = moving.chain(evacuated).chain(&self.index.strays);
        let moving = moving.filter_map(|id| self.task(*id));
        there.chain(moving).filter(gives).map(|task| task.slot)
    }

    /// Returns the slots of a service that have a task, ascending from `first`.
    pub(crate) fn slots_from(
        &self,
        service: ServiceId,
        first: Slot,
    ) -> impl Iterator<Item = Slot> + '_ {
        let range = (service, first, MIN_ID)..=(service, LAST_SLOT, MAX_ID);
        self.index.by_service.range(range).map(|(_, slot, _)| *slot)
    }

    /// Returns the tasks assigned to a node, including finished ones, ascending by id.
    pub fn tasks_on(&self, node: NodeId) -> impl Iterator<Item = &Arc<Task>> {
        let range = self.index.by_node.range((node, MIN_ID)..=(node, MAX_ID));
        range.filter_map(|(_, id)| self.task(*id))
    }

    /// Returns the load of a node's unfinished tasks.
    pub fn load_of(&self, node: NodeId) -> Load {
        self.index.loads.get(&node).copied().unwrap_or_default()
    }

    /// Returns how much of a generic resource a node's unfinished tasks reserve.
    pub fn generic_taken(&self, node: NodeId, kind: &str) -> u64 {
        // The key is allocated only for the few specs that use generic resources.
        let key = (node, kind.to_owned());
        self.index.generic.get(&key).copied().unwrap_or_default()
    }

    /// Returns the global services, including removed ones, ascending by id.
    pub(crate) fn global_services(&self) -> impl Iterator<Item = &Arc<Service>> {
        self.index
            .global
            .iter()
            .filter_map(|id| self.services.get(id))
    }

    /// Returns how many of a service's tasks on a node have neither finished nor been told to stop.
    pub fn spread_of(&self, service: ServiceId, node: NodeId) -> u32 {
        self.index
            .spread
            .get(&(service, node))
            .copied()
            .unwrap_or_default()
    }

    /// Tasks that wait for a node, ascending by service, spec revision and id.
    pub fn pending(&self) -> impl Iterator<Item = &Arc<Task>> {
        self.index
            .pending
            .iter()
            .filter_map(|(_, _, id)| self.task(*id))
    }

    /// Returns the tasks with a delayed start, ascending by start time, including those that finished before it.
    pub fn delayed(&self) -> impl Iterator<Item = (ClusterTime, &Arc<Task>)> {
        let found = self.index.delayed.iter();
        found.filter_map(|(at, id)| Some((*at, self.task(*id)?)))
    }

    /// Returns the ready tasks that wait for the previous task in their slot to finish.
    pub fn held(&self) -> impl Iterator<Item = &Arc<Task>> {
        self.index.held.iter().filter_map(|id| self.task(*id))
    }

    /// Returns the tasks that should stop but must be drained before they get the stop signal.
    pub(crate) fn draining(&self) -> impl Iterator<Item = &Arc<Task>> {
        self.index.draining.iter().filter_map(|id| self.task(*id))
    }

    /// Tasks that ended and still hold addresses.
    pub fn releasing(&self) -> impl Iterator<Item = &Arc<Task>> {
        self.index.releasing.iter().filter_map(|id| self.task(*id))
    }

    /// Returns the restart history of a slot.
    pub fn restarts(&self, service: ServiceId, slot: Slot) -> Option<&Arc<Restarts>> {
        self.restarts.get(&(service, slot))
    }

    /// The services with a task that is a restart, ascending by id.
    pub(crate) fn restarted_services(&self) -> impl Iterator<Item = ServiceId> {
        use std::ops::Bound::{Excluded, Unbounded};
        let first = self.index.restarted.get_min().map(|(service, ..)| *service);
        std::iter::successors(first, |service| {
            let last = (*service, LAST_SLOT, MAX_ID);
            let mut later = self.index.restarted.range((Excluded(last), Unbounded));
            later.next().map(|(service, ..)| *service)
        })
    }

    /// Returns the times of a service's last five failures on a node, ascending.
    pub fn failures(&self, service: ServiceId, node: NodeId) -> &[ClusterTime] {
        self.failures
            .get(&(service, node))
            .map_or(&[], |times| times.as_slice())
    }

    /// A network.
    pub fn network(&self, id: NetworkId) -> Option<&Arc<Network>> {
        self.networks.get(&id)
    }

    /// All networks, ascending by id.
    pub fn networks(&self) -> impl Iterator<Item = &Arc<Network>> {
        self.networks.values()
    }

    /// The network of this name.
    pub fn network_named(&self, name: &str) -> Option<&Arc<Network>> {
        self.index
            .network_names
            .get(name)
            .and_then(|id| self.networks.get(id))
    }

    /// Returns the ingress network.
    pub fn ingress(&self) -> Option<&Arc<Network>> {
        self.networks.values().find(|network| network.spec.ingress)
    }

    /// The network with this VXLAN identifier.
    pub(crate) fn network_numbered(&self, vni: u32) -> Option<NetworkId> {
        self.index.vnis.get(&vni).copied()
    }

    /// Log index of the last change to anything in a network's view.
    pub fn revision(&self, network: NetworkId) -> u64 {
        self.revisions.get(&network).copied().unwrap_or_default()
    }

    /// Addresses held on a network, ascending.
    pub fn addresses(&self, network: NetworkId) -> impl Iterator<Item = (Ipv4Addr, Holder)> + '_ {
        self.addresses_from(network, Ipv4Addr::UNSPECIFIED)
    }

    /// Returns the addresses held on a network, ascending from `from`.
    pub(crate) fn addresses_from(
        &self,
        network: NetworkId,
        from: Ipv4Addr,
    ) -> impl Iterator<Item = (Ipv4Addr, Holder)> + '_ {
        let held = self
            .index
            .addresses
            .range((network, from)..=(network, Ipv4Addr::BROADCAST));
        held.map(|((_, address), holder)| (*address, *holder))
    }

    /// Returns the holder of an address.
    pub fn holder(&self, network: NetworkId, address: Ipv4Addr) -> Option<Holder> {
        self.index.addresses.get(&(network, address)).copied()
    }

    /// An image by its name with tag.
    pub fn image(&self, name: &str) -> Option<&Arc<Image>> {
        self.images.get(name)
    }

    /// All images, ascending by name.
    pub fn images(&self) -> impl Iterator<Item = &Arc<Image>> {
        self.images.values()
    }

    /// A request that was applied in the last ten minutes.
    pub fn answered(&self, request: RequestId) -> Option<&AppliedRequest> {
        self.requests.get(&request)
    }

    /// Returns the dirty marks, each with the log index of its last change.
    pub fn marks(&self) -> impl Iterator<Item = (Mark, u64)> + '_ {
        self.marks.iter().map(|(mark, index)| (*mark, *index))
    }

    /// Like [`State::marks`], but only those after `last`, ascending.
    pub(crate) fn marks_after(&self, last: Option<Mark>) -> impl Iterator<Item = (Mark, u64)> + '_ {
        let from = last.map_or(Bound::Unbounded, Bound::Excluded);
        let marks = self.marks.range((from, Bound::Unbounded));
        marks.map(|(mark, index)| (*mark, *index))
    }

    /// Returns the greatest possible slot mark of a service.
    pub(crate) fn last_slot_mark(service: ServiceId) -> Mark {
        Mark::Slot(service, LAST_SLOT)
    }
}
