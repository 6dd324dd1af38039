//! The state that a pass edits, and the parts that it must examine. Pure.

mod readiness;

use std::collections::{BTreeMap, BTreeSet};

use skep_proto::file::FileId;
use skep_proto::ids::{NetworkId, NodeId, ServiceId, TaskId};
use skep_proto::service::UpdateCondition;
use skep_proto::task::{Slot, Task, TaskState};
use skep_proto::time::{ClusterTime, WallTime};

use super::stop::{Conditions, Guard};
use super::{Ids, Inputs, Liveness, MAX_CHANGES_SIZE, MAX_PASS_OBJECTS, Scope};
use crate::record::change_size;
use crate::state::{ApplyError, Change, Mark, State};

/// A copy of the state that is edited through `apply`, with a record of the modified objects.
pub(super) struct Draft<'a> {
    pub(super) base: &'a State,
    pub(super) state: State,
    pub(super) seen: &'a Liveness,
    pub(super) heard: &'a super::LastHeard,
    pub(super) now: ClusterTime,
    pub(super) wall: WallTime,
    pub(super) ids: &'a mut Ids,
    pub(super) touched: Vec<Key>,
    pub(super) wake_at: Option<ClusterTime>,
    /// Tasks being stopped although these nodes have not confirmed that they no longer route to them.
    pub(super) late: Vec<(TaskId, BTreeSet<NodeId>)>,
    /// Some work was left undone that no new mark would trigger again, so the marks must be kept.
    pub(super) incomplete: bool,
    /// Tasks that an update replaces, with its target revision.
    pub(super) replaced: BTreeMap<TaskId, u64>,
    /// Nodes that are up and whose machines are shutting down.
    pub(super) shutting_down: BTreeSet<NodeId>,
    pub(super) unresponsive: &'a super::UnresponsiveNodes,
    pub(super) proxies: Option<&'a crate::plan::routes::ProxyReports>,
    pub(super) stalled: Option<&'a BTreeSet<NodeId>>,
    pub(super) pulls: Option<&'a super::Pulls>,
    /// The pending tasks that get their places on a node once others have stopped there.
    pub(super) claims: BTreeMap<NodeId, Vec<TaskId>>,
    /// The services whose scale-down waits to learn whether their image has volumes.
    pub(super) uninspected: BTreeSet<ServiceId>,
    pub(super) update_conditions: BTreeMap<ServiceId, UpdateCondition>,
    known: BTreeSet<Key>,
    scope: Scope,
}

/// The object that a change modifies.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(super) enum Key {
    Cluster,
    Node(NodeId),
    Gateway(NodeId),
    Service(ServiceId),
    Task(TaskId),
    Network(NetworkId),
    Endpoint(NetworkId, std::net::Ipv4Addr),
    /// An old revision of a file's content.
    Content(FileId, u64),
}

/// The slots of a service that must be examined.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(super) enum Slots {
    All,
    These(BTreeSet<Slot>),
}

impl<'a> Draft<'a> {
    pub(super) fn new(scope: Scope, base: &'a State, inputs: Inputs<'a>, ids: &'a mut Ids) -> Self {
        Self {
            base,
            state: base.draft(),
            seen: inputs.liveness,
            heard: inputs.heard,
            now: inputs.conditions.now.max(base.time()),
            wall: inputs.wall,
            ids,
            touched: Vec::new(),
            wake_at: None,
            late: Vec::new(),
            incomplete: false,
            replaced: BTreeMap::new(),
            shutting_down: inputs.conditions.shutting_down.clone(),
            unresponsive: inputs.conditions.unresponsive,
            proxies: inputs.proxies,
            stalled: inputs.stalled,
            pulls: inputs.conditions.pulls,
            claims: BTreeMap::new(),
            uninspected: BTreeSet::new(),
            update_conditions: BTreeMap::new(),
            known: BTreeSet::new(),
            scope,
        }
    }

    /// Returns a guard for the current state of the pass.
    pub(super) fn guard(&self) -> Guard<'_> {
        let conditions = Conditions {
            now: self.now,
            shutting_down: &self.shutting_down,
            unresponsive: self.unresponsive,
            pulls: self.pulls,
        };
        Guard::new(&self.state, conditions)
    }

    /// Whether a node that is up would not start a new task.
    pub(super) fn is_unavailable(&self, node: NodeId) -> bool {
        self.shutting_down.contains(&node) || self.unresponsive.contains_key(&node)
    }

    /// Whether a task waits for an order that its node cannot store.
    pub(super) fn is_refused(&self, task: &Task) -> bool {
        let why = task.node.and_then(|node| self.unresponsive.get(&node));
        why == Some(&super::Unresponsive::Refusing)
            && matches!(task.status.state, TaskState::Assigned | TaskState::Ready)
    }

    /// Applies a change to the draft. A rejected change is skipped, and the next pass sees the cause.
    pub(super) fn change(&mut self, change: Change) {
        match self.attempt(change) {
            // Looking again does not make it smaller.
            Ok(()) | Err(ApplyError::TooLong { .. }) => {}
            Err(_) => self.incomplete = true,
        }
    }

    /// Applies a change to the draft, or returns why it was rejected, for callers that handle that.
    pub(super) fn attempt(&mut self, change: Change) -> Result<(), ApplyError> {
        let Some(key) = key_of(&change) else {
            return Ok(());
        };
        if let Key::Service(id) = key {
            self.check_size(id, &change)?;
        }
        let index = self.base.applied().saturating_add(1);
        self.state.try_change(index, self.now, &change)?;
        if self.known.insert(key) {
            self.touched.push(key);
        }
        Ok(())
    }

    /// A change that fits no entry would keep the whole plan, and so every other service, from being committed.
    fn check_size(&self, id: ServiceId, change: &Change) -> Result<(), ApplyError> {
        let bytes = change_size(&self.base.compacted(change.clone()));
        match self.base.service(id) {
            Some(service) if bytes > MAX_CHANGES_SIZE => Err(ApplyError::TooLong {
                object: format!("service \"{}\"", service.spec.name),
                bytes,
                most: MAX_CHANGES_SIZE,
            }),
            _ => Ok(()),
        }
    }

    /// Marks a task as replaced by the update to `revision`.
    pub(super) fn replace(&mut self, task: TaskId, revision: u64) {
        self.replaced.insert(task, revision);
        self.change(Change::Replaced { task, revision });
    }

    /// Schedules another pass at `at` or earlier.
    pub(super) fn wake(&mut self, at: ClusterTime) {
        self.wake_at = Some(self.wake_at.map_or(at, |known| known.min(at)));
    }

    /// Whether a running task is known to have run until `end`. If not, another pass follows.
    pub(super) fn confirms(&mut self, task: &Task, end: ClusterTime) -> bool {
        let is_confirmed = self.heard.confirms(&self.state, task, end);
        if !is_confirmed {
            self.wake(end.max(self.now.after(super::heard::POLL_INTERVAL)));
        }
        is_confirmed
    }

    /// Whether the pass has reached its size limit. If so, it is truncated and another pass is scheduled.
    pub(super) fn full(&mut self) -> bool {
        let full = self.touched.len() >= MAX_PASS_OBJECTS;
        if full {
            self.incomplete = true;
            self.wake(self.now);
        }
        full
    }

    /// Like [`Draft::full`], for a task change: a task that this pass has already modified does not count again.
    pub(super) fn full_for(&mut self, task: TaskId) -> bool {
        !self.known.contains(&Key::Task(task)) && self.full()
    }

    pub(super) fn everywhere(&self) -> bool {
        self.scope == Scope::Full
    }

    /// Returns the marks of the cluster and its nodes that no plan of this leader has processed, including the draft's own.
    fn marks(&self) -> impl Iterator<Item = Mark> + '_ {
        let looked = self.seen.looked;
        self.state
            .marks()
            .take_while(|(mark, _)| matches!(mark, Mark::Cluster | Mark::Node(_)))
            .filter(move |(_, at)| *at > looked)
            .map(|(mark, _)| mark)
    }

    /// Returns the nodes to examine, including deleted ones.
    pub(super) fn nodes(&self) -> BTreeSet<NodeId> {
        if self.everywhere() {
            let there = self.state.nodes().map(|node| node.id);
            return there
                .chain(self.state.tasks_unordered().filter_map(|task| task.node))
                .collect();
        }
        let nodes = self.marks().filter_map(|mark| match mark {
            Mark::Node(id) => Some(id),
            _ => None,
        });
        nodes.collect()
    }

    /// Returns the services and slots to examine, in ascending order.
    pub(super) fn services(&self) -> BTreeMap<ServiceId, Slots> {
        self.marked(&Slots::These(BTreeSet::new()))
    }

    /// Like [`Draft::services`], without the cost of collecting their slots.
    pub(super) fn service_ids(&self) -> BTreeSet<ServiceId> {
        self.marked(&Slots::All).into_keys().collect()
    }

    /// A service with a marked slot starts with the slots `initial`.
    fn marked(&self, initial: &Slots) -> BTreeMap<ServiceId, Slots> {
        if self.everywhere() {
            return self
                .state
                .services()
                .map(|service| (service.id, Slots::All))
                .collect();
        }
        let mut found = BTreeMap::new();
        let mut last = None;
        // Slot marks sort after service marks: skip those of a service whose slots are all examined anyway.
        while let Some(all) = self.gather(last, initial, &mut found) {
            last = Some(State::last_slot_mark(all));
        }
        found
    }

    /// Adds the marks after `last`. Stops at the slot marks of a service whose slots are all examined, and returns that
    /// service.
    fn gather(
        &self,
        last: Option<Mark>,
        initial: &Slots,
        found: &mut BTreeMap<ServiceId, Slots>,
    ) -> Option<ServiceId> {
        for (mark, at) in self.state.marks_after(last) {
            if let Mark::Slot(id, _) = mark
                && found.get(&id) == Some(&Slots::All)
            {
                return Some(id);
            }
            if at <= self.seen.looked {
                continue;
            }
            match mark {
                Mark::Service(id) => {
                    found.insert(id, Slots::All);
                }
                Mark::Slot(id, slot) => {
                    let slots = found.entry(id).or_insert_with(|| initial.clone());
                    if let Slots::These(slots) = slots {
                        slots.insert(slot);
                    }
                }
                Mark::Node(id) => self.slots_by_node(id, found),
                _ => {}
            }
        }
        None
    }

    /// Adds the slots that a node change may affect: the node's slot in every global service, and the slots of its
    /// tasks.
    fn slots_by_node(&self, id: NodeId, found: &mut BTreeMap<ServiceId, Slots>) {
        let own = self.state.global_services();
        let own = own.map(|service| (service.id, Slot::Node(id)));
        let there = self.state.tasks_on(id);
        let there = there.filter(|task| task.desired <= TaskState::Running);
        let there = there.map(|task| (task.service, task.slot));
        for (service, slot) in own.chain(there) {
            let slots = found
                .entry(service)
                .or_insert_with(|| Slots::These(BTreeSet::new()));
            if let Slots::These(slots) = slots {
                slots.insert(slot);
            }
        }
    }

    /// Returns the slots with the given kind of task among the services to examine, in ascending order. For a partly
    /// examined service that has any, returns all of its marked slots.
    pub(super) fn slots(&self, with: SlotFilter) -> BTreeSet<(ServiceId, Slot)> {
        let state = &self.state;
        if self.everywhere() {
            // The full pass is the test oracle, so it uses no index.
            let tasks = state.tasks_unordered();
            return tasks.map(|it| (it.service, it.slot)).collect();
        }
        let indexed = |id: ServiceId| -> Box<dyn Iterator<Item = Slot> + '_> {
            match with {
                SlotFilter::Several => Box::new(state.doubled(id)),
                SlotFilter::Over => Box::new(state.over(id)),
                SlotFilter::Leaving => Box::new(state.leaving(id)),
            }
        };
        let (mut found, mut services) = (BTreeSet::new(), self.service_ids());
        services.retain(|id| indexed(*id).next().is_some());
        if services.is_empty() {
            return found;
        }
        for (id, slots) in self.services() {
            match slots {
                _ if !services.contains(&id) => {}
                Slots::These(slots) => found.extend(slots.into_iter().map(|it| (id, it))),
                Slots::All => found.extend(indexed(id).map(|it| (id, it))),
            }
        }
        found
    }
}

/// Selects the slots that a step handles.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum SlotFilter {
    /// Several tasks that are desired to run.
    Several,
    /// A task that is desired to run but has terminated.
    Over,
    /// A task that has been told to stop.
    Leaving,
}

fn key_of(change: &Change) -> Option<Key> {
    Some(match change {
        Change::PutCluster(_) => Key::Cluster,
        Change::PutNode(node) => Key::Node(node.id),
        Change::Turned { node, .. } => Key::Node(*node),
        Change::GaveIngress { node, .. } => Key::Gateway(*node),
        Change::PutService(service) | Change::Revised { service, .. } => Key::Service(service.id),
        Change::PatchService(patch) => Key::Service(patch.service.id),
        Change::DeleteService { service, .. } | Change::Progressed { service, .. } => {
            Key::Service(*service)
        }
        Change::PutTask(task) => Key::Task(task.id),
        Change::DeleteTask { task, .. }
        | Change::SetDesired { task, .. }
        | Change::Replaced { task, .. }
        | Change::Observed { task, .. }
        | Change::Drained { task }
        | Change::Released { task } => Key::Task(*task),
        Change::PutNetwork(network) => Key::Network(network.id),
        Change::PutEndpoint(it) => Key::Endpoint(it.network, it.address),
        Change::DeleteEndpoint {
            network, address, ..
        } => Key::Endpoint(*network, *address),
        Change::DropContent { file, revision } => Key::Content(*file, *revision),
        // A plan has no other changes.
        _ => return None,
    })
}
