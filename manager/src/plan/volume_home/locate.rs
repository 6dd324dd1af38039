//! Finds the node that has the data of a slot. Pure.

use skep_proto::backup::is_bind;
use skep_proto::ids::NodeId;
use skep_proto::node::Node;
use skep_proto::service::Service;
use skep_proto::task::Slot;

use super::{Subject, is_surplus};
use crate::plan::suitability;
use crate::state::slot_volumes::SlotVolume;
use crate::state::volumes::{Binding, Presence, Volume, is_pinned};
use crate::state::{FAILURES_KEPT, State, VolumeUser};

/// A copy of a volume.
#[derive(Clone, Debug)]
pub(crate) struct Located<'a> {
    pub(in crate::plan) volume: String,
    pub(in crate::plan) node: &'a Node,
}

/// Where the data of a slot is.
#[derive(Clone, Debug)]
pub(crate) enum Home<'a> {
    /// It has none.
    None,
    /// The slot has used this copy.
    Own(Located<'a>),
    /// The slot is new, and is to use this copy.
    Existing(Located<'a>),
    /// The current copy of this volume was on that node.
    Lost(String, NodeId),
    /// These nodes have this volume, and nothing tells which copy is current.
    Ambiguous(String, Vec<&'a Node>),
    /// The slot has data on two nodes.
    Split(Located<'a>, Located<'a>),
}

/// Returns the node on which the next task of a slot finds its data.
pub(in crate::plan) fn node_of<'a>(
    state: &'a State,
    service: &'a Service,
    slot: Slot,
) -> Option<&'a Node> {
    match Subject::of_slot(state, service, slot)?.home() {
        Home::Own(it) | Home::Existing(it) | Home::Split(it, _) => Some(it.node),
        Home::None | Home::Lost(..) | Home::Ambiguous(..) => None,
    }
}

/// Whether a slot has data of its own, even if that is lost.
pub(in crate::plan) fn has_record(state: &State, service: &Service, slot: Slot) -> bool {
    Subject::of_slot(state, service, slot).is_some_and(|it| it.own_bindings().next().is_some())
}

impl<'a> Subject<'a> {
    pub(crate) fn home(&self) -> Home<'a> {
        let mut own: Vec<Located<'a>> = Vec::new();
        let has_awaited_data = self.has_awaited_data();
        for (name, record, binding) in self.own_bindings() {
            let is_stray = !binding.writable
                && self
                    .writer_of(name)
                    .is_some_and(|nodes| !nodes.contains(&binding.node));
            if is_stray || has_awaited_data && binding.writable && !self.is_awaited(name) {
                continue;
            }
            let node = self
                .state
                .node(binding.node)
                .filter(|_| record.usable(binding.node).is_some());
            match node {
                _ if self.chooses_another(binding, node.map(|it| &**it)) => {}
                Some(node) => own.push(Located {
                    volume: name.clone(),
                    node,
                }),
                None => return Home::Lost(name.clone(), binding.node),
            }
        }
        // A node that is away comes first: nothing can be moved from it.
        own.sort_by_key(|it| !self.state.is_down(it.node.id));
        let Some(first) = own.first().cloned() else {
            return self.existing();
        };
        match own.into_iter().find(|it| it.node.id != first.node.id) {
            Some(other) if !self.state.is_down(first.node.id) => Home::Split(first, other),
            _ => Home::Own(first),
        }
    }

    /// Returns the local volumes that this slot has used, or is about to. A pre-update job has those of its service.
    pub(crate) fn own_bindings(&self) -> impl Iterator<Item = (&String, &'a Volume, Binding)> {
        let user = match self.parent() {
            Some(parent) => VolumeUser::new(&parent.spec.name, Slot::Replica(1)),
            None => self.user.clone(),
        };
        self.volumes.iter().filter_map(move |volume| {
            let record = self.state.volume(&volume.name)?;
            let binding = record.binding_of(self.state, &user)?;
            let shared = record.copies.get(&binding.node).is_some_and(|it| it.shared);
            (!shared).then_some((&volume.name, record, binding))
        })
    }

    /// Whether a new service is pinned to another node than the one where its predecessor had its data.
    fn chooses_another(&self, binding: Binding, node: Option<&Node>) -> bool {
        binding.service != self.service.id
            && is_pinned(self.spec)
            && self.parent().is_none()
            && node.is_none_or(|it| !self.suits(it))
    }

    pub(in crate::plan) fn suits(&self, node: &Node) -> bool {
        suitability::unsuitable(self.spec, node).is_none()
    }

    /// Whether a new slot takes a copy that exists, instead of the one on whichever node it is placed.
    pub(in crate::plan) fn follows(&self, volume: &SlotVolume) -> bool {
        volume.exclusive || self.service.spec.mode.is_job()
    }

    /// Finds the copy for a slot that has none. A volume that no other service uses counts most, because one that many
    /// use may well exist on each node.
    fn existing(&self) -> Home<'a> {
        let found = self
            .volumes
            .iter()
            .filter(|it| self.follows(it))
            .filter_map(|volume| {
                let record = self.state.volume(&volume.name)?;
                let home = self.current_copy(volume, record);
                let home = home.or_else(|| {
                    // The copy of a bind mount exists only through its users.
                    (volume.exclusive && !is_bind(&volume.name))
                        .then(|| self.unused_copy(&volume.name, record))?
                })?;
                let mut others = record
                    .users
                    .keys()
                    .filter(|it| it.service != self.user.service);
                let is_common = others.any(|it| self.state.service_named(&it.service).is_some());
                Some(((is_common, !volume.writable), home))
            });
        found.min_by_key(|it| it.0).map_or(Home::None, |it| it.1)
    }

    /// Returns the copy that another user wrote to last, among those on nodes that meet the constraints.
    fn current_copy(&self, volume: &SlotVolume, record: &'a Volume) -> Option<Home<'a>> {
        let placed = record
            .mounts
            .iter()
            .filter(|(_, it)| it.binds && !it.started && !it.is_unwritten);
        let all = placed
            .map(|((user, _), it)| (user, &it.binding))
            .chain(&record.users);
        let others: Vec<_> = all.filter(|(user, _)| **user != self.user).collect();
        let usable = others.iter().filter_map(|(user, binding)| {
            record
                .usable(binding.node)
                .filter(|it| !(it.shared || it.outdated))?;
            let node = self.state.node(binding.node).filter(|it| self.suits(it))?;
            // A replica that was added for a while has started last, but on a copy of its own.
            let is_extra = match self.state.service_named(&user.service) {
                Some(service) => is_surplus(service, user.slot),
                None => !binding.exclusive && user.slot != Slot::Replica(1),
            };
            Some(((binding.writable, !is_extra, binding.generation), node))
        });
        if let Some((_, node)) = usable.max_by_key(|it| it.0) {
            let volume = volume.name.clone();
            return Some(Home::Existing(Located { volume, node }));
        }
        let all_lost = others.iter().all(|it| record.usable(it.1.node).is_none());
        let lost = others
            .first()
            .filter(|_| all_lost && !is_pinned(self.spec))?;
        Some(Home::Lost(volume.name.clone(), lost.1.node))
    }

    /// Returns the only copy that a user has created or restored, and no slot has used yet.
    fn unused_copy(&self, name: &str, record: &'a Volume) -> Option<Home<'a>> {
        let copies = record.copies.iter().filter(|(node, copy)| {
            copy.presence > Presence::Expected
                && !(copy.shared || copy.outdated)
                && record.users_on(**node).next().is_none()
        });
        let copies = copies.filter_map(|(node, copy)| Some((&**self.state.node(*node)?, copy)));
        let mut copies: Vec<_> = copies.filter(|(node, _)| self.suits(node)).collect();
        // A node that cannot start the task at all is given up, although its attempts have created the volume.
        let rejects =
            |node: &Node| self.state.failures(self.service.id, node.id).len() >= FAILURES_KEPT;
        copies.retain(|(node, copy)| !(copy.empty && rejects(node)));
        if copies.len() > 1 {
            let is_recent = |node: &Node, at| at >= Some(self.since) || self.state.is_down(node.id);
            copies.retain(|(node, copy)| !(copy.empty && is_recent(node, copy.checked)));
        }
        let volume = name.to_owned();
        match copies.as_slice() {
            [] => None,
            [(node, _)] => Some(Home::Existing(Located { volume, node })),
            several => Some(Home::Ambiguous(
                volume,
                several.iter().map(|it| it.0).collect(),
            )),
        }
    }
}
