//! Writes objects to their tables and maintains the indexes. Pure.
//!
//! Each function removes the old object from all indexes and inserts the new one. Validation and dirty marks are left
//! to `apply`.

use std::collections::BTreeSet;
use std::net::Ipv4Addr;
use std::sync::Arc;

use imbl::OrdMap;
use skep_proto::ids::{NetworkId, NodeId, ServiceId, TaskId};
use skep_proto::network::Network;
use skep_proto::node::{Availability, Node, NodeState};
use skep_proto::service::Service;
use skep_proto::spec::{EndpointMode, Protocol, PublishMode, ServiceSpec, TaskSpec};
use skep_proto::task::{Slot, Task, TaskState};
use skep_proto::time::ClusterTime;

use super::counts::runs;
use super::files::files_of;
use super::{Holder, State, TaskEntry, TaskKey, TaskTimes};

impl State {
    pub(super) fn index_node(&mut self, id: NodeId, new: Option<Arc<Node>>) {
        if let Some(old) = self.nodes.remove(&id) {
            self.index.down.remove(&id);
            self.index.surging.remove(&id);
            self.index.managers.remove(&id);
            if self.index.numbers.get(&old.number) == Some(&id) {
                self.index.numbers.remove(&old.number);
            }
        }
        if let Some(node) = new {
            if node.status.state == NodeState::Down {
                self.index.down.insert(id);
            }
            if node.spec.availability == Availability::Surge {
                self.index.surging.insert(id);
            }
            if node.manages() {
                self.index.managers.insert(id);
            }
            if node.number != 0 {
                self.index.numbers.insert(node.number, id);
            }
            self.nodes.insert(id, node);
        }
    }

    pub(super) fn index_gateway(&mut self, node: NodeId, new: Option<Ipv4Addr>) {
        let Some(ingress) = self.ingress().map(|network| network.id) else {
            return;
        };
        if let Some(old) = self.gateways.remove(&node) {
            self.index.addresses.remove(&(ingress, old));
        }
        if let Some(address) = new {
            self.index
                .addresses
                .insert((ingress, address), Holder::Node(node));
            self.gateways.insert(node, address);
        }
    }

    pub(super) fn index_network(&mut self, id: NetworkId, new: Option<Arc<Network>>) {
        if let Some(old) = self.networks.remove(&id) {
            self.index.network_names.remove(&old.spec.name);
            self.index.vnis.remove(&old.vni);
        }
        if let Some(network) = new {
            self.index
                .network_names
                .insert(network.spec.name.clone(), id);
            self.index.vnis.insert(network.vni, id);
            self.networks.insert(id, network);
        }
    }

    fn index_options(&mut self, id: ServiceId, kept: Option<&Service>) {
        self.index_stack(id, kept);
        self.index_placement(id, kept);
        self.index_routes(id, kept);
        self.index_job(id, kept, self.job(id).cloned());
    }

    pub(super) fn index_service(&mut self, id: ServiceId, new: Option<Arc<Service>>) {
        self.index_options(id, new.as_deref().filter(|it| it.removed.is_none()));
        self.index_run(id, new.as_deref());

        let old = self.services.get(&id).zip(new.as_ref());
        let found_alike = old.is_some_and(|(old, new)| same_index_keys(old, new));
        if found_alike && let Some(service) = &new {
            self.services.insert(id, service.clone());
            return;
        }
        if let Some(old) = self.services.remove(&id) {
            if self.index.service_names.get(&old.spec.name) == Some(&id) {
                self.index.service_names.remove(&old.spec.name);
            }
            for (network, vip) in &old.vips {
                self.index.addresses.remove(&(*network, *vip));
            }
            for network in networks_of(&old) {
                self.index.by_network.remove(&(network, id));
            }
            for file in files_of(&old) {
                self.index.by_file.remove(&(file, id));
            }
            for (protocol, port, _) in held_ports(&old) {
                self.index.ports.remove(&(protocol, port, id));
            }
            self.index.removed.remove(&id);
            self.index.updating.remove(&id);
            self.index.rebalancing.remove(&id);
            self.index.lacking.remove(&id);
            self.index.global.remove(&id);
        }
        if let Some(service) = new {
            for (network, vip) in &service.vips {
                self.index
                    .addresses
                    .insert((*network, *vip), Holder::Vip(id));
            }
            for network in networks_of(&service) {
                self.index.by_network.insert((network, id));
            }
            for file in files_of(&service) {
                self.index.by_file.insert((file, id));
            }
            if service.spec.mode.is_global() {
                self.index.global.insert(id);
            }
            if service.removed.is_some() {
                self.index.removed.insert(id);
            } else {
                self.index
                    .service_names
                    .insert(service.spec.name.clone(), id);
                for (protocol, port, mode) in held_ports(&service) {
                    self.index.ports.insert((protocol, port, id), mode);
                }
                if service.updating().is_some() {
                    self.index.updating.insert(id);
                }
                if service.rebalance.is_some() {
                    self.index.rebalancing.insert(id);
                }
                if needs_allocation(&service) {
                    self.index.lacking.insert(id);
                }
            }
            self.services.insert(id, service);
        }
    }

    fn index_run(&mut self, id: ServiceId, new: Option<&Service>) {
        if new.is_some_and(|job| super::owners::run_of(&job.spec).is_some()) {
            self.index.runs.insert(id);
        } else {
            self.index.runs.remove(&id);
        }
    }

    /// Writes only the indexes that change: a task state transition affects few of them.
    pub(super) fn index_task(&mut self, id: TaskId, new: Option<(Arc<Task>, TaskTimes)>) {
        let old = match &new {
            Some((task, times)) => self
                .tasks
                .insert(TaskKey(id), TaskEntry::new(task.clone(), *times)),
            None => self.tasks.remove(&TaskKey(id)),
        };
        let was = old.as_ref().map(|it| Waits::of(&it.task, it.times()));
        let is = new.as_ref().map(|(task, times)| Waits::of(task, *times));
        self.index_waits(id, was.unwrap_or_default(), is.unwrap_or_default());
        let one = old.as_ref().map(|it| &*it.task);
        let other = new.as_ref().map(|(task, _)| &**task);
        self.index_slot(one, other);
        self.index_attempts(one, other);
        self.index_addresses(one, other);
        self.index_usage(one, other);
        self.index_spread(one, other);
        self.index_running(one, other);
    }

    fn index_waits(&mut self, id: TaskId, was: Waits, is: Waits) {
        let index = &mut self.index;
        for (set, was, is) in [
            (&mut index.held, was.held, is.held),
            (&mut index.draining, was.draining, is.draining),
            (&mut index.releasing, was.releasing, is.releasing),
        ] {
            if was && !is {
                set.remove(&id);
            } else if is && !was {
                set.insert(id);
            }
        }
        if was.pending != is.pending {
            if let Some((service, template)) = was.pending {
                index.pending.remove(&(service, template, id));
            }
            if let Some((service, template)) = is.pending {
                index.pending.insert((service, template, id));
            }
        }
        if was.revoked && !is.revoked {
            index.revoked.remove(&id);
        } else if is.revoked && !was.revoked {
            index.revoked.insert(id);
        }
        if was.delayed != is.delayed {
            if let Some(at) = was.delayed {
                index.delayed.remove(&(at, id));
            }
            if let Some(at) = is.delayed {
                index.delayed.insert((at, id));
            }
        }
    }

    fn index_slot(&mut self, old: Option<&Task>, new: Option<&Task>) {
        let key = |task: &Task| (task.service, task.slot, task.id);
        let (was, is) = (old.map(key), new.map(key));
        if was != is {
            if let Some(key) = was {
                self.index.by_service.remove(&key);
            }
            if let Some(key) = is {
                self.index.by_service.insert(key);
            }
        }
    }

    /// Tracks per slot how many tasks should run, which of those have finished, and which tasks were told to stop.
    fn index_attempts(&mut self, old: Option<&Task>, new: Option<&Task>) {
        let key = |task: &Task| (task.service, task.slot, task.id);
        let wanted = |task: &&Task| task.desired <= TaskState::Running;
        let over = |task: &&Task| wanted(task) && task.status.state.ended();
        let is_restart = |task: &&Task| wanted(task) && task.start_at.is_some();
        let (was, is) = (old.filter(wanted), new.filter(wanted));
        if was.is_some() != is.is_some() {
            let direction = if is.is_some() {
                Direction::Up
            } else {
                Direction::Down
            };
            if let Some(task) = is.or(was) {
                self.count_wanted((task.service, task.slot), direction);
            }
        }
        let index = &mut self.index;
        for (set, was, is) in [
            (&mut index.over, old.filter(over), new.filter(over)),
            (
                &mut index.restarted,
                old.filter(is_restart),
                new.filter(is_restart),
            ),
            (
                &mut index.leaving,
                old.filter(|task| !wanted(task)),
                new.filter(|task| !wanted(task)),
            ),
        ] {
            match (was, is) {
                (Some(task), None) => set.remove(&key(task)),
                (None, Some(task)) => set.insert(key(task)),
                _ => None,
            };
        }
    }

    fn count_wanted(&mut self, slot: (ServiceId, Slot), direction: Direction) {
        if direction.count(&mut self.index.filled, slot) > 1 {
            self.index.doubled.insert(slot);
        } else {
            self.index.doubled.remove(&slot);
        }
    }

    fn index_addresses(&mut self, old: Option<&Task>, new: Option<&Task>) {
        if old.map(|task| &task.attachments) == new.map(|task| &task.attachments) {
            return;
        }
        for at in old.into_iter().flat_map(|task| task.attachments.iter()) {
            self.index.addresses.remove(&(at.network, at.address));
            Direction::Down.count(&mut self.index.attached, at.network);
        }
        for (task, at) in new
            .into_iter()
            .flat_map(|task| task.attachments.iter().map(move |at| (task.id, at)))
        {
            let key = (at.network, at.address);
            self.index.addresses.insert(key, Holder::Task(task));
            Direction::Up.count(&mut self.index.attached, at.network);
        }
    }

    /// Tracks a task's node and the resources it reserves there until it finishes.
    fn index_usage(&mut self, old: Option<&Task>, new: Option<&Task>) {
        let there = |task: &Task| Some((task.node?, task.id));
        let (was, is) = (old.and_then(there), new.and_then(there));
        if was != is {
            if let Some(key) = was {
                self.index.by_node.remove(&key);
            }
            self.index.by_node.extend(is);
        }
        let takes = |task: &Task| task.node.filter(|_| reserves_resources(task));
        let (was, is) = (old.and_then(takes), new.and_then(takes));
        if was == is {
            return;
        }
        if let Some((task, node)) = old.zip(was) {
            self.count(task, node, Direction::Down);
        }
        if let Some((task, node)) = new.zip(is) {
            self.count(task, node, Direction::Up);
        }
    }

    fn index_spread(&mut self, old: Option<&Task>, new: Option<&Task>) {
        let key = |task: &Task| Some((task.service, task.node.filter(|_| spreads(task))?));
        let (was, is) = (old.and_then(key), new.and_then(key));
        if was == is {
            return;
        }
        if let Some((service, node)) = was {
            Direction::Down.count(&mut self.index.spread, (service, node));
        }
        if let Some((service, node)) = is {
            Direction::Up.count(&mut self.index.spread, (service, node));
        }
    }

    fn index_running(&mut self, old: Option<&Task>, new: Option<&Task>) {
        let (task, direction) = match (old.filter(|it| runs(it)), new.filter(|it| runs(it))) {
            (Some(task), None) => (task, Direction::Down),
            (None, Some(task)) => (task, Direction::Up),
            _ => return,
        };
        direction.count(&mut self.index.running, task.service);
    }

    /// Adds or subtracts a task's reservations. The amounts match because its spec is immutable while the task exists.
    fn count(&mut self, task: &Task, node: NodeId, direction: Direction) {
        let Some(spec) = self.template(task.service, task.template).cloned() else {
            return;
        };
        self.count_generic(&spec, node, direction);
        let (mut load, reserved) = (self.load_of(node), spec.reservations);
        match direction {
            Direction::Up => {
                load.tasks = load.tasks.saturating_add(1);
                load.reserved = load.reserved.plus(reserved);
            }
            Direction::Down => {
                load.tasks = load.tasks.saturating_sub(1);
                load.reserved = load.reserved.less(reserved);
            }
        }
        if load.tasks == 0 {
            self.index.loads.remove(&node);
        } else {
            self.index.loads.insert(node, load);
        }
    }

    fn count_generic(&mut self, spec: &TaskSpec, node: NodeId, direction: Direction) {
        for (kind, amount) in &spec.generic {
            let taken = self.generic_taken(node, kind);
            let taken = match direction {
                Direction::Up => taken.saturating_add(*amount),
                Direction::Down => taken.saturating_sub(*amount),
            };
            let key = (node, kind.clone());
            if taken == 0 {
                self.index.generic.remove(&key);
            } else {
                self.index.generic.insert(key, taken);
            }
        }
    }
}

/// What a task is waiting for, which determines the small indexes that list it.
#[derive(Clone, Copy, Default)]
struct Waits {
    /// Its service and spec revision.
    pending: Option<(ServiceId, u64)>,
    held: bool,
    draining: bool,
    releasing: bool,
    revoked: bool,
    delayed: Option<ClusterTime>,
}

impl Waits {
    fn of(task: &Task, times: TaskTimes) -> Self {
        let ended = task.status.state.ended();
        let to_run = task.desired <= TaskState::Running;
        Self {
            pending: (task.node.is_none() && to_run && !ended)
                .then_some((task.service, task.template)),
            held: task.desired == TaskState::Ready && task.start_at.is_none() && !ended,
            draining: !to_run && !ended && task.node.is_some() && !times.drained,
            releasing: ended && !task.attachments.is_empty(),
            revoked: task.lease_end.is_some() && !ended,
            delayed: task.start_at.filter(|_| task.desired == TaskState::Ready),
        }
    }
}

#[derive(Clone, Copy)]
enum Direction {
    Up,
    Down,
}

impl Direction {
    /// Increments or decrements a count and returns the new value. Zero counts are removed.
    fn count<K: Ord + Clone>(self, counts: &mut OrdMap<K, u32>, key: K) -> u32 {
        let before = counts.get(&key).copied().unwrap_or_default();
        let now = match self {
            Self::Up => before.saturating_add(1),
            Self::Down => before.saturating_sub(1),
        };
        match now {
            0 => counts.remove(&key),
            _ => counts.insert(key, now),
        };
        now
    }
}

/// Returns whether `task` reserves resources on its node, which it does until it finishes.
fn reserves_resources(task: &Task) -> bool {
    !task.status.state.ended()
}

/// Returns whether `task` counts for spreading its service over nodes. A task that was told to stop does not.
fn spreads(task: &Task) -> bool {
    reserves_resources(task) && task.desired <= TaskState::Running
}

/// Returns whether two versions of a service have the same index entries, which then need no update.
fn same_index_keys(old: &Service, new: &Service) -> bool {
    let flags = |it: &Service| {
        let (removed, updating) = (it.removed.is_some(), it.updating().is_some());
        (
            it.spec.mode.is_global(),
            removed,
            updating,
            it.rebalance.is_some(),
            needs_allocation(it),
        )
    };
    old.spec.name == new.spec.name
        && old.vips == new.vips
        && flags(old) == flags(new)
        && held_ports(old) == held_ports(new)
        && networks_of(old) == networks_of(new)
        && files_of(old) == files_of(new)
}

/// Returns whether a service still needs a VIP or port allocated.
fn needs_allocation(service: &Service) -> bool {
    let has_vips = needs_vips(&service.spec);
    let spec = service.templates.get(&service.template);
    let spec = spec.filter(|_| has_vips);
    let mut networks = spec.into_iter().flat_map(|spec| &spec.networks);
    service.ports.len() < service.spec.ports.len()
        || networks.any(|used| !service.vips.contains_key(&used.network))
}

/// With `dnsrr`, a name resolves to the tasks. So does that of a scheduled job, which would hold its VIPs between its runs.
pub(crate) fn needs_vips(spec: &ServiceSpec) -> bool {
    spec.endpoint == EndpointMode::Vip && !spec.is_scheduled()
}

/// Returns the networks in any of the service's templates, and those on which it has a VIP.
pub(super) fn networks_of(service: &Service) -> BTreeSet<NetworkId> {
    let templates = service
        .templates
        .values()
        .flat_map(|spec| spec.networks.iter());
    templates
        .map(|used| used.network)
        .chain(service.vips.keys().copied())
        .collect()
}

/// Returns the ports that a service holds: those in its spec and those allocated to it.
pub(super) fn held_ports(service: &Service) -> Vec<(Protocol, u16, PublishMode)> {
    let named = service.spec.ports.iter();
    let named = named.filter_map(|port| Some((port.protocol, port.published?, port.mode)));
    let given = service
        .ports
        .iter()
        .map(|port| (port.protocol, port.published, port.mode));
    named.chain(given).collect()
}
