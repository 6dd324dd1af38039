//! Predicts which tasks a drain would leave unschedulable. Pure.

use std::sync::Arc;

use skep_proto::ids::NodeId;
use skep_proto::node::{Availability, Node};
use skep_proto::task::{Slot, Task, TaskState};
use skep_proto::time::ClusterTime;

use super::stop::{Conditions, Guard, Purpose, Refusal};
use super::{Ids, Inputs, Liveness, Scope, preempt, update};
use crate::state::{Change, Entry, State};

/// Enough passes to move a node's tasks; any task still unplaced after them counts as unschedulable.
const MAX_PASSES: usize = 64;

/// Returns the tasks of `node` that no other node could take if it were drained now, as names with reasons. Simulates
/// the drain on a copy of the state.
pub fn unschedulable_after_drain(
    state: &State,
    seen: &Liveness,
    now: ClusterTime,
    node: NodeId,
) -> Vec<(String, String)> {
    predict_drain(state, seen, now, node, Availability::Drain).unplaced
}

/// What a drain would do. Tasks are named as SERVICE.SLOT.
#[derive(Default)]
pub(crate) struct DrainPrediction {
    /// The tasks of the node that no other node could take, with the reason.
    pub(crate) unplaced: Vec<(String, String)>,
    /// The tasks on other nodes that would be stopped for them, and not get another node.
    pub(crate) displaced: Vec<String>,
}

/// Predicts a drain: a forced one with [`Availability::Drain`], or else one with [`Availability::Surge`].
pub(crate) fn predict_drain(
    state: &State,
    seen: &Liveness,
    now: ClusterTime,
    node: NodeId,
    availability: Availability,
) -> DrainPrediction {
    let Some(found) = state.node(node) else {
        return DrainPrediction::default();
    };
    // Unless it is forced, the drain lets a running job finish.
    let mut guard = Guard::new(state, Conditions::without_leader(now));
    let moved = Vec::from_iter(state.tasks_on(node).filter(|task| {
        matches!(task.slot, Slot::Replica(_))
            && is_live(task)
            && (availability == Availability::Drain
                || guard.check(task, Purpose::Drain) != Err(Refusal::JobRunning))
    }));

    let mut drained = Node::clone(found);
    drained.spec.availability = availability;
    let mut copy = state.clone();
    apply(&mut copy, now, vec![Change::PutNode(Arc::new(drained))]);
    let changes = Vec::from_iter(moved.iter().map(|task| first_step(&copy, task)));
    apply(&mut copy, now, changes);
    let after = planned(copy, seen, now);

    let pending = |task: &Arc<Task>| {
        let mut slot = after.tasks_in(task.service, task.slot);
        let next =
            slot.find(|other| other.node.is_none() && other.desired <= TaskState::Running)?;
        let name = &after.service(task.service)?.spec.name;
        Some((format!("{name}.{}", task.slot), next.status.error.clone()))
    };
    let displaced = state.tasks().filter(|task| {
        task.node.is_some_and(|id| id != node)
            && is_live(task)
            && after.task(task.id).is_none_or(|task| !is_live(task))
    });
    DrainPrediction {
        unplaced: moved.into_iter().filter_map(pending).collect(),
        displaced: displaced
            .filter_map(pending)
            .map(|(name, _)| name)
            .collect(),
    }
}

/// Begins the move of a task. The order in which tasks stop does not change where their replacements fit.
fn first_step(state: &State, task: &Task) -> Change {
    let service = state.service(task.service);
    let stuck = service
        .filter(|service| service.updating().is_some())
        .and_then(|service| update::delays_drain(state, service, task.slot));
    let (task, desired) = match stuck {
        Some((new, _)) => (new, TaskState::Remove),
        None => (task.id, TaskState::Shutdown),
    };
    Change::SetDesired { task, desired }
}

fn is_live(task: &Task) -> bool {
    task.desired <= TaskState::Running && !task.status.state.ended()
}

/// Returns the state once the planner has nothing more to do.
fn planned(mut copy: State, seen: &Liveness, now: ClusterTime) -> State {
    let mut ids = Ids::new(0);
    for _ in 0..MAX_PASSES {
        let mut pass = super::pass(Scope::Marked, &copy, Inputs::at(now, seen), &mut ids);
        if pass.changes.is_empty() {
            pass.changes = preempt::awaited_stops(&copy);
        }
        if pass.changes.is_empty() {
            break;
        }
        apply(&mut copy, now, pass.changes);
    }
    copy
}

fn apply(state: &mut State, time: ClusterTime, changes: Vec<Change>) {
    let entry = Entry {
        time,
        changes,
        ..Entry::default()
    };
    state.apply(state.applied().saturating_add(1), &entry);
}

#[cfg(test)]
mod tests;
