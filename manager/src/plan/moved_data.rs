//! Which node has the authoritative copy of a volume, and which move a task waits for. Pure.
//!
//! The volume lists of the nodes decide. Records and task history only choose among the nodes that have a volume, so a
//! stale one never sends a task to a node without it.

use std::sync::Arc;

use skep_proto::ids::NodeId;
use skep_proto::node::{Node, NodeState};
use skep_proto::spec::TaskSpec;
use skep_proto::task::{Slot, Task};
use skep_proto::volume_move::{MovePhase, VolumeMove};

use super::suitability::{self, Unfit};
use super::volume_home;
use crate::state::State;
use crate::state::slot_volumes::{self, SlotVolume};

/// Whether a node reports a volume, which may be an old copy.
pub(crate) fn lists(node: &Node, name: &String) -> bool {
    node.description.volumes.contains(name)
}

/// Whether a node's volume is what a finished move left behind.
pub(crate) fn is_old_copy(state: &State, node: &Node, name: &String) -> bool {
    let left = |it: &VolumeMove| it.phase == MovePhase::Done && it.from == node.id && it.has(name);
    all(state).iter().any(left) && lists(node, name)
}

/// Whether a node has a volume that is not an old copy.
pub(crate) fn holds(state: &State, node: &Node, name: &String) -> bool {
    lists(node, name) && !is_old_copy(state, node, name)
}

/// Returns the nodes that have a volume, without those that only have an old copy.
pub fn holders<'a>(state: &'a State, name: &String) -> Vec<&'a Arc<Node>> {
    let is_outdated = |node: NodeId| {
        state
            .volume(name)
            .and_then(|it| it.copies.get(&node))
            .is_some_and(|it| it.outdated)
    };
    let holders = state
        .nodes()
        .filter(|node| holds(state, node, name) && !is_outdated(node.id));
    holders.collect()
}

fn moves_any(record: &VolumeMove, volumes: &[SlotVolume]) -> bool {
    volumes.iter().any(|it| record.has(&it.name))
}

/// Returns the position of the newest move that brought one of these volumes to a node.
pub(in crate::plan) fn arrival(
    state: &State,
    node: NodeId,
    volumes: &[SlotVolume],
) -> Option<usize> {
    let brought =
        |it: &VolumeMove| it.phase == MovePhase::Done && it.to == node && moves_any(it, volumes);
    all(state).iter().rposition(brought)
}

/// Returns the node that now has the volumes which a placed task used.
pub(in crate::plan) fn data_node<'a>(
    state: &'a State,
    task: &Task,
    volumes: &[SlotVolume],
) -> Option<&'a Arc<Node>> {
    let node = state.node(slot_volumes::moved_to(state, task, volumes)?)?;
    let has = volumes.iter().any(|it| holds(state, node, &it.name));
    has.then_some(node)
}

/// Returns the node that has the data of a task's slot: by the records, or by the slot's last task if its volumes are
/// named after their node.
pub(crate) fn slot_node<'a>(
    state: &'a State,
    task: &Task,
    volumes: &[SlotVolume],
) -> Option<&'a Node> {
    if volumes.iter().any(|it| it.portable) {
        return volume_home::node_of(state, state.service(task.service)?, task.slot);
    }
    let last = slot_volumes::last_placed(state, task.service, task.slot)?;
    data_node(state, last, volumes).map(|it| &**it)
}

/// The scheduler filter: a node takes no task that mounts a volume which is arriving, sealed or an old copy there.
pub(in crate::plan) fn unusable<'a>(
    state: &State,
    mut names: impl Iterator<Item = &'a String>,
    node: &Node,
) -> Option<Unfit> {
    let busy = |it: &&VolumeMove| {
        it.from == node.id && it.phase.holds_tasks() || it.to == node.id && it.phase.is_active()
    };
    names.find_map(|name| {
        if all(state).iter().filter(busy).any(|it| it.has(name)) {
            return Some(Unfit::VolumeMoving(name.clone()));
        }
        is_old_copy(state, node, name).then(|| Unfit::VolumeMoved(name.clone()))
    })
}

/// What an unplaced task waits for because of a move.
pub(super) enum Awaited<'a> {
    /// The end of the move.
    Move,
    /// The node with the authoritative copy.
    Node(&'a Node),
}

/// Returns the move that keeps an unplaced task from starting on an empty volume, if any.
pub(super) fn awaited<'a>(state: &'a State, task: &Task) -> Option<(&'a VolumeMove, Awaited<'a>)> {
    if all(state).is_empty() || !matches!(task.slot, Slot::Replica(_)) {
        return None;
    }
    let mut volumes = slot_volumes::of_task(state, task, None);
    volumes.retain(|it| it.portable);
    let moves = || all(state).iter().filter(|it| moves_any(it, &volumes));
    moves().next()?;
    let last = slot_volumes::last_placed(state, task.service, task.slot);
    let known = slot_node(state, task, &volumes);
    let concerns = |record: &&VolumeMove| match known {
        Some(node) => record.from == node.id,
        None => {
            let own = |it: &SlotVolume| it.exclusive && record.has(&it.name);
            record.phase.holds_tasks() || volumes.iter().any(own)
        }
    };
    if let Some(record) = moves().filter(|it| it.phase.is_active()).find(concerns) {
        return match record.phase.holds_tasks() {
            true => Some((record, Awaited::Move)),
            false => Some((record, Awaited::Node(state.node(record.from)?))),
        };
    }
    let (last, node) = last.zip(known)?;
    let spec = state.template(task.service, task.template)?;
    let record = moves().rfind(|record| match record.phase {
        MovePhase::Done => record.to == node.id && last.node != Some(node.id),
        MovePhase::Failed => record.from == node.id && displaced(state, record, last, spec, node),
        _ => false,
    })?;
    Some((record, Awaited::Node(node)))
}

/// Whether a slot lost its task during a failed move, unless a drain or a constraint takes it off the source anyway.
fn displaced(
    state: &State,
    record: &VolumeMove,
    last: &Task,
    spec: &TaskSpec,
    source: &Node,
) -> bool {
    let during = |at| (record.started..=record.since).contains(&at);
    let went_down = source.status.state != NodeState::Up && during(source.status.since);
    let leaves =
        source.spec.availability.drains() || suitability::unsuitable(spec, source).is_some();
    !leaves && (went_down || state.times(last.id).stopping.is_some_and(during))
}

/// Returns all records, oldest first.
pub fn all(state: &State) -> &[VolumeMove] {
    state.cluster().map_or(&[], |it| &it.volume_moves)
}

/// Returns the record of a move.
pub fn find(state: &State, id: u64) -> Option<&VolumeMove> {
    all(state).iter().find(|it| it.id == id)
}

/// Whether an unplaced task waits for a move that is under way.
pub(super) fn delays(state: &State, task: &Task) -> bool {
    awaited(state, task).is_some_and(|(record, _)| record.phase.is_active())
}
