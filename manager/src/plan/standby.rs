//! Which standby copies services ask for, and on which nodes. Pure.

mod promotion;

use std::collections::BTreeSet;

use skep_proto::backup::is_bind;
use skep_proto::ids::NodeId;
use skep_proto::level::Feature;
use skep_proto::node::Node;
use skep_proto::option::StandbyOptions;
use skep_proto::service::Service;
use skep_proto::task::Slot;
use skep_proto::time::WallTime;

use super::standby_copy::{active, responds, unfit, users};
use super::volume_home::Subject;
use super::volume_move::prepare;
use super::{moved_data, suitability};
use crate::state::{Standby, State};
pub use promotion::promotion;

pub(crate) use promotion::{failover, gap};

/// Volumes on one node that tasks mount together. A standby copy has all of them, as a move does.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(crate) struct VolumeSet {
    pub(crate) source: NodeId,
    pub(crate) volumes: Vec<String>,
    /// Why its tasks could not run on a copy.
    pub(crate) obstacle: Option<String>,
}

impl VolumeSet {
    pub(crate) fn copies<'a>(&'a self, state: &'a State) -> impl Iterator<Item = &'a Standby> {
        active(state).filter(|standby| standby.is_of(self.source, &self.volumes))
    }
}

/// Returns the volume, the host name and the time of each standby copy. It has all writes before that time.
pub fn capture_times(state: &State) -> impl Iterator<Item = (&str, String, Option<WallTime>)> {
    active(state).flat_map(move |standby| {
        let time = standby.capture.map(|capture| capture.wall);
        let names = standby.volumes.iter();
        names.map(move |name| (name.as_str(), state.host(standby.node), time))
    })
}

/// Returns the service that asks for a standby copy, with its options. Of several, the shortest interval counts.
pub(crate) fn owner<'a>(
    state: &'a State,
    standby: &Standby,
) -> Option<(&'a Service, StandbyOptions)> {
    let users = users(state, standby.source, &standby.volumes).into_iter();
    let asking = users.filter_map(|(_, service)| Some((service, service.spec.options().standby?)));
    asking.min_by_key(|(_, options)| options.interval)
}

/// Returns the volumes of a node that stand for a share, a disk or a directory.
pub(crate) fn shared_on(state: &State, node: NodeId) -> Vec<String> {
    let is_shared = |name: &&String| {
        let copy = state
            .volume(name)
            .and_then(|volume| volume.copies.get(&node));
        !is_bind(name) && copy.is_some_and(|copy| copy.shared || copy.directory)
    };
    state.volumes_on(node).filter(is_shared).cloned().collect()
}

/// Returns what a service asks standby copies of. A slot counts once a task has started on its data.
pub(crate) fn wanted(state: &State, service: &Service) -> BTreeSet<VolumeSet> {
    let asks = service.spec.options().standby.is_some() && service.removed.is_none();
    let replicas = service.spec.mode.replicas();
    let Some(replicas) = replicas.filter(|_| asks && state.has(Feature::Standby)) else {
        return BTreeSet::new();
    };
    let slots = (1..=replicas.max(1)).map(Slot::Replica);
    let subjects = slots.filter_map(|slot| Subject::of_slot(state, service, slot));
    subjects.filter_map(|subject| set_of(&subject)).collect()
}

fn set_of(subject: &Subject<'_>) -> Option<VolumeSet> {
    let state = subject.state;
    let (name, source) = subject.own_bindings().find_map(|(name, volume, _)| {
        let binding = volume.users.get(&subject.user)?;
        let source = state.node(binding.node).filter(|_| binding.writable)?;
        let is_plain = volume.usable(source.id).is_some_and(|copy| !copy.directory);
        (is_plain && moved_data::holds(state, source, name)).then_some((name, source))
    })?;

    let (volumes, _) = prepare::group(state, source, name, &shared_on(state, source.id));
    Some(VolumeSet {
        source: source.id,
        obstacle: prepare::immovable(state, source, &volumes),
        volumes,
    })
}

/// Returns the best node for another standby copy of a set.
pub(crate) fn choose_node(state: &State, set: &VolumeSet) -> Option<NodeId> {
    // A node receives one volume of a name at a time.
    let has_namesake = |node: &Node| {
        let mut here = active(state).filter(|standby| standby.node == node.id);
        here.any(|standby| set.volumes.iter().any(|name| standby.has(name)))
    };
    let fit = state.nodes().filter(|node| {
        node.id != set.source
            && responds(state, node.id)
            && suitability::takes_tasks(node)
            && !has_namesake(node)
            && unfit(state, set.source, &set.volumes, node).is_none()
    });

    let users = users(state, set.source, &set.volumes);
    let rank = |node: &Node| {
        let load = state.load_of(node.id);
        let reservations = users
            .iter()
            .map(|(_, service)| service.spec.task.reservations);
        let reserved = reservations.fold(load.reserved, |sum, more| sum.plus(more));
        // The node that the data came from is known to suit it, and a move back reuses its old copy.
        let had_it = set.volumes.iter().any(|name| {
            let copy = state
                .volume(name)
                .and_then(|volume| volume.copies.get(&node.id));
            copy.is_some_and(|copy| copy.outdated)
        });
        let standbys = active(state).filter(|standby| standby.node == node.id);
        (
            !node.description.resources.holds(reserved),
            !had_it,
            standbys.count(),
            load.tasks,
        )
    };
    fit.min_by_key(|node| rank(node)).map(|node| node.id)
}
