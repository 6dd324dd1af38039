//! Standby copies: which ones services ask for, which nodes can keep them, and when one may be promoted. Pure.

mod promotion;

use std::collections::BTreeSet;

use skep_proto::backup::is_bind;
use skep_proto::ids::NodeId;
use skep_proto::level::Feature;
use skep_proto::node::{Node, NodeState};
use skep_proto::option::StandbyOptions;
use skep_proto::service::Service;
use skep_proto::task::Slot;
use skep_proto::time::WallTime;

use super::volume_move::prepare;
use super::volumes::{self, Subject};
use super::{filter, volume_move};
use crate::state::{Standby, StandbyPhase, State, VolumeUser};
pub use promotion::{Refusal, promotable, promotion};
pub(crate) use promotion::{command, failover, gap, has_lost_source, obstacle};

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

pub(crate) fn active(state: &State) -> impl Iterator<Item = &Standby> {
    let all = state.standbys();
    all.filter(|standby| standby.phase == StandbyPhase::Active)
}

/// Returns the volume, the host name and the time of each standby copy. It has all writes before that time.
pub fn capture_times(state: &State) -> impl Iterator<Item = (&str, String, Option<WallTime>)> {
    active(state).flat_map(move |standby| {
        let time = standby.capture.map(|capture| capture.wall);
        let names = standby.volumes.iter();
        names.map(move |name| (name.as_str(), state.host(standby.node), time))
    })
}

/// Returns the slots that mount one of these volumes, and have their data on `source`.
pub(crate) fn users<'a>(
    state: &'a State,
    source: NodeId,
    names: &[String],
) -> Vec<(&'a VolumeUser, &'a Service)> {
    let mut found = BTreeSet::new();
    for name in names {
        let bound = state
            .volume(name)
            .into_iter()
            .flat_map(|volume| volume.users_on(source));
        let bound = bound.map(|(user, _)| user);
        found.extend(bound.filter(|user| volumes::on_loss(state, user, name).is_some()));
    }
    let with_service = |user: &'a VolumeUser| Some((user, &**state.service_named(&user.service)?));
    found.into_iter().filter_map(with_service).collect()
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
        (is_plain && volume_move::holds(state, source, name)).then_some((name, source))
    })?;

    let (volumes, _) = prepare::group(state, source, name, &shared_on(state, source.id));
    Some(VolumeSet {
        source: source.id,
        obstacle: prepare::immovable(state, source, &volumes),
        volumes,
    })
}

/// Whether a node responds, and knows standby copies.
pub(crate) fn responds(state: &State, node: NodeId) -> bool {
    state.node(node).is_some_and(|node| {
        node.status.state == NodeState::Up && Feature::Standby.is_at(node.description.level)
    })
}

/// Returns why the tasks on the volumes of `source` could not go on with a copy on `node`, even if that is up.
pub(crate) fn unfit(
    state: &State,
    source: NodeId,
    names: &[String],
    node: &Node,
) -> Option<String> {
    let host = &node.description.hostname;
    if node.spec.availability.drains() {
        return Some(format!("node {host} is drained"));
    }
    let is_used = |name: &&String| {
        let volume = state.volume(name);
        volume.is_some_and(|volume| !volume.is_idle(state, node.id))
    };
    if let Some(name) = names.iter().find(is_used) {
        return Some(format!("node {host} has a volume {name} that is in use"));
    }
    users(state, source, names)
        .into_iter()
        .find_map(|(user, service)| {
            let reason = filter::unsuitable(&service.spec.task, node)?.text();
            Some(format!("{user} cannot run on node {host}: {reason}"))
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
            && filter::takes_tasks(node)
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
