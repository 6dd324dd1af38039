//! Takes volume moves through their phases. No data is simulated: invariants 19 and 20 have their own worlds.

use std::sync::Arc;

use skep_manager::plan::volume_move::{self, Step};
use skep_manager::state::{Change, Entry, State};
use skep_proto::ids::NodeId;
use skep_proto::node::Node;
use skep_proto::task::{Task, TaskState};
use skep_proto::time::ClusterTime;
use skep_proto::volume_move::{MovePhase, VolumeMove};

use crate::world::World;
use crate::world::leader::{Kind, Leader};

/// The name of the volume that each slot of a service with data has.
pub(super) fn volume_name(service: &str, slot: impl std::fmt::Display) -> String {
    format!("{service}-{slot}")
}

/// The volume of a task, if it has one.
pub(super) fn volume_of(state: &State, task: &Task) -> Option<String> {
    let service = state.service(task.service)?;
    let has_data = service.spec.task.is_stateful();
    has_data.then(|| volume_name(&service.spec.name, task.slot))
}

impl World {
    /// Reports one new volume, or takes one move a step further.
    pub(in crate::world) fn move_volumes(&mut self, number: u64, leader: &mut Leader) {
        if self.stops.is_none() || leader.proposed(Kind::Volumes) || self.rng.in_thousand(500) {
            return;
        }
        let (state, (time, wall)) = (self.state(number), self.time(number));
        let mut moves = volume_move::all(&state).iter();
        let change = created(&state).or_else(|| moves.find_map(|it| step(&state, it, time)));
        if let Some(change) = change {
            let entry = Entry {
                time,
                wall,
                changes: vec![change],
                ..Entry::default()
            };
            self.propose(number, leader, entry, Kind::Volumes);
        }
    }
}

fn created(state: &State) -> Option<Change> {
    let mut running = state.tasks();
    running.find_map(|task| {
        let name = volume_of(state, task).filter(|_| task.status.state == TaskState::Running)?;
        with_volumes(state, task.node?, &[name], true)
    })
}

/// The change after which a node has these volumes, or lacks them; `None` if that is so already.
fn with_volumes(state: &State, node: NodeId, names: &[String], has: bool) -> Option<Change> {
    let old = state.node(node)?;
    let is_listed = |name| old.description.volumes.contains(name);
    if names.iter().all(|name| is_listed(name) == has) {
        return None;
    }
    let mut node = Node::clone(old);
    let volumes = &mut node.description.volumes;
    volumes.retain(|it| !names.contains(it));
    volumes.extend(names.iter().filter(|_| has).cloned());
    Some(Change::PutNode(Arc::new(node)))
}

fn step(state: &State, record: &VolumeMove, now: ClusterTime) -> Option<Change> {
    let enter = |phase| volume_move::enter(state, record, phase, now);
    let expire = || volume_move::expire(state, record.id, &[], now);
    match volume_move::next(state, record) {
        Step::Wait | Step::Discard => None,
        Step::Copy => enter(MovePhase::Stopping),
        Step::Finish => enter(MovePhase::Switching),
        Step::Install => with_volumes(state, record.to, &record.volumes, true),
        Step::Reopen => enter(MovePhase::Failed),
        Step::Enter(phase) => enter(phase),
        Step::Abort(reason) => volume_move::abort(state, record, &reason, now),
        Step::Retire => with_volumes(state, record.from, &record.volumes, false).or_else(expire),
        Step::CleanUp => expire(),
    }
}
