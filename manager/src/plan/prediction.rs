//! Predicts what the loss of some nodes does, by running the planner on a copy of the state. Pure.
//!
//! The other nodes are assumed to start and stop every task at once, and a user to promote the standby copies.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use skep_proto::ids::NodeId;
use skep_proto::task::{Slot, Task, TaskState, TaskStatus};
use skep_proto::time::{ClusterTime, WallTime};

use super::claim::{Claim, claim};
use super::{
    Ids, Inputs, Liveness, Scope, SessionState, attempt, standby, standby_copy, volume_home,
};
use crate::state::{Change, Entry, StandbyChange, State, VolumeOperation};

/// A task that waits longer for its node counts as one without a place.
const HORIZON: Duration = Duration::from_secs(3600);
/// A task that has no place after so many passes counts as one without.
const MAX_PASSES: usize = 2000;

/// What the loss of some nodes does. Tasks are named as SERVICE.SLOT.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Prediction {
    /// Their tasks that would not run again, with the reason.
    pub unplaced: BTreeMap<String, String>,
    /// The tasks on other nodes that would be stopped.
    pub displaced: BTreeSet<String>,
    /// The volumes of services whose only current copy they have.
    pub volumes: BTreeSet<String>,
    /// The volumes whose standby copies would be promoted.
    pub promoted: BTreeSet<String>,
}

/// Predicts the loss of the nodes in `lost`, as if the managers kept their quorum.
pub fn predict_loss(
    state: &State,
    seen: &Liveness,
    now: ClusterTime,
    lost: &BTreeSet<NodeId>,
) -> Prediction {
    let (after, promoted) = settled(state, seen, now, lost);
    let mut found = Prediction::default();
    for task in state
        .tasks()
        .filter(|it| is_live(it) && matches!(it.slot, Slot::Replica(_)))
    {
        let service = state
            .service(task.service)
            .filter(|it| claim(state, it, task.slot) == Claim::Fill);
        let Some((service, node)) = service.zip(task.node) else {
            continue;
        };
        let name = || format!("{}.{}", service.spec.name, task.slot);
        if lost.contains(&node) {
            found
                .unplaced
                .extend(why_unplaced(state, &after, task).map(|it| (name(), it)));
        } else if after.task(task.id).is_none_or(|it| !is_live(it)) {
            let stops_anyway = service.updating().is_some()
                || service.rebalance.is_some()
                || state.gives_way(task)
                || state.is_down(node);
            found.displaced.extend((!stops_anyway).then(name));
        }
    }
    for node in lost {
        let is_needed = |name: &&String| {
            let local = state
                .volume(name)
                .filter(|it| it.usable(*node).is_some_and(|it| !it.shared));
            let mut users = local.into_iter().flat_map(|it| it.users_on(*node));
            users.any(|(user, _)| volume_home::on_loss(state, user, name).is_some())
        };
        for name in state.volumes_on(*node).filter(is_needed) {
            let mut copies = state
                .standbys()
                .filter(|copy| copy.source == *node && copy.has(name));
            if copies.any(|copy| promoted.contains(&copy.id)) {
                found.promoted.insert(name.clone());
            } else {
                found.volumes.insert(name.clone());
            }
        }
    }
    found
}

fn is_live(task: &Task) -> bool {
    task.desired <= TaskState::Running && !task.status.state.ended()
}

fn why_unplaced(before: &State, after: &State, task: &Task) -> Option<String> {
    let live = || {
        after
            .tasks_in(task.service, task.slot)
            .filter(|it| is_live(it))
    };
    if live().any(|it| it.node.is_some_and(|id| !after.is_down(id))) {
        return None;
    }
    Some(match live().find(|it| it.node.is_none()) {
        Some(pending) => pending.status.error.clone(),
        None if attempt::runs_once(before, task) => "it is never restarted".to_owned(),
        None => "it waits for its node".to_owned(),
    })
}

/// Returns the state after the loss, and the standby copies that were promoted for it.
fn settled(
    state: &State,
    seen: &Liveness,
    start: ClusterTime,
    lost: &BTreeSet<NodeId>,
) -> (State, BTreeSet<u64>) {
    let mut promoted = BTreeSet::new();
    let (mut state, mut seen, mut now) = (state.draft(), seen.clone(), start);
    let (mut ids, wall) = (Ids::new(0), WallTime::default());
    for node in lost {
        seen.nodes.entry(*node).or_default().session = SessionState::Silent;
    }
    // Leases expire as time passes: the other sessions last, and a lost node renews none.
    for node in seen.nodes.values_mut() {
        node.is_steady = true;
    }
    seen.leases.retain(|task| {
        let node = state.task(*task).and_then(|task| task.node);
        node.is_some_and(|node| !lost.contains(&node))
    });
    for _ in 0..MAX_PASSES {
        let inputs = Inputs::at(now, &seen);
        let mut pass = super::pass(Scope::Marked, &state, inputs, &mut ids);
        let wake_at = pass.wake_at.filter(|it| it.since(start) <= HORIZON);
        // A prediction follows only the tasks.
        pass.conditions.clear();
        let mut entry: Entry = pass.into_entry(now, wall);
        if entry.changes.is_empty() {
            entry.changes = state.tasks().filter_map(|it| report(&state, it)).collect();
        }
        match wake_at {
            _ if !entry.changes.is_empty() => {
                drop(state.apply(state.applied().saturating_add(1), &entry))
            }
            Some(at) => now = now.max(at),
            None => match promote(&mut state, lost, now) {
                Some(id) if promoted.insert(id) => {}
                _ => break,
            },
        }
    }
    (state, promoted)
}

/// Promotes one standby copy of a lost node's volumes, as the leader or a user would, and returns its ID.
fn promote(state: &mut State, lost: &BTreeSet<NodeId>, now: ClusterTime) -> Option<u64> {
    let copies = standby_copy::active(state).filter(|copy| lost.contains(&copy.source));
    let copy = copies
        .filter_map(|copy| standby_copy::promotable(state, copy.volumes.first()?).ok())
        .find(|copy| lost.contains(&copy.source))?;

    let id = copy.id;
    let installed = VolumeOperation::Standby(id, StandbyChange::Installed { was_found: true });
    let installed = Entry::new(Vec::new()).with(vec![installed.into()]);
    for entry in [standby::promotion(state, copy, now), installed] {
        drop(state.apply(state.applied().saturating_add(1), &entry));
    }
    Some(id)
}

/// What a task's node would report next.
fn report(state: &State, task: &Task) -> Option<Change> {
    let reached = task.desired.min(TaskState::Shutdown);
    let is_due =
        !task.status.state.ended() && task.status.state < reached && !state.is_down(task.node?);
    is_due.then(|| Change::Observed {
        task: task.id,
        status: TaskStatus::of(reached, WallTime::default()),
    })
}
