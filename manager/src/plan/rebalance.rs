//! Carries out a rebalance: moves tasks start-first, in batches of the update's parallelism and with its delay. Pure.
//!
//! It stops at the first task failure, at a move that is called off or takes too long, and when an update begins.

mod moves;

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use skep_proto::ids::NodeId;
use skep_proto::node::{Node, NodeState};
use skep_proto::service::{Rebalance, Service, TaskMove};
use skep_proto::task::{Slot, TaskState};
use skep_proto::time::ClusterTime;

use super::draft::Draft;
use super::{filter, suitability, task_edits};
use crate::state::{Change, Serving, State};

pub(crate) use moves::{NoMove, move_off};
pub use moves::{RebalanceScope, blocked, moves, obstacle};

/// How long a batch may take if the service has no progress deadline.
const BATCH_DEADLINE: Duration = Duration::from_secs(10 * 60);

/// Returns the change that starts to carry out `moves`.
pub fn start(service: &Service, moves: Vec<TaskMove>, now: ClusterTime) -> Change {
    let rebalance = Rebalance {
        waiting: moves,
        active: Vec::new(),
        started: now,
        next: now,
    };
    Change::PutService(Arc::new(Service {
        rebalance: Some(rebalance),
        ..service.clone()
    }))
}

/// Whether an update rules out moves. One that is paused waits for the user, so it does not hold up a maintenance turn.
pub(super) fn is_held_by_update(state: &State, service: &Service) -> bool {
    let is_evacuated = || {
        service.rebalance.is_some()
            && state
                .active_turn()
                .is_some_and(|turn| turn.moves.contains_key(&service.id))
    };
    service
        .unfinished()
        .is_some_and(|update| !(update.state.paused() && is_evacuated()))
}

pub(super) fn advance_all(draft: &mut Draft<'_>) {
    let services: Vec<Arc<Service>> = draft.state.rebalancing().cloned().collect();
    for service in services {
        if draft.full() {
            return;
        }
        let Some(old) = &service.rebalance else {
            continue;
        };
        if !service.moving.is_empty() && !is_held_by_update(&draft.state, &service) {
            enforce_deadline(draft, &service, old);
            continue;
        }
        let rebalance = advance(draft, &service, old.clone());
        if rebalance.as_ref() != Some(old) {
            let mut new = Service::clone(&service);
            new.moving.extend(
                rebalance
                    .iter()
                    .flat_map(|rebalance| &rebalance.active)
                    .map(|planned| planned.task),
            );
            new.rebalance = rebalance;
            draft.change(Change::PutService(Arc::new(new)));
        }
    }
}

/// Stops a rebalance whose replacements do not start. The tasks that they were to replace stay.
fn enforce_deadline(draft: &mut Draft<'_>, service: &Service, rebalance: &Rebalance) {
    let deadline = service
        .spec
        .update
        .progress_deadline
        .unwrap_or(BATCH_DEADLINE);
    let at = rebalance.next.after(deadline);
    if at > draft.now {
        return draft.wake(at);
    }
    let state = &draft.state;
    let old = service.moving.iter().filter_map(|id| state.task(*id));
    let old = old.filter(|task| task.desired == TaskState::Running && state.gives_way(task));
    let slots = old.flat_map(|old| state.tasks_in(service.id, old.slot));
    let new = slots.filter(|task| task.desired <= TaskState::Running && !state.gives_way(task));
    for task in new.map(|task| task.id).collect::<Vec<_>>() {
        task_edits::end(draft, task);
    }
    let stopped = Service {
        rebalance: None,
        moving: [].into(),
        ..service.clone()
    };
    draft.change(Change::PutService(Arc::new(stopped)));
}

/// Returns the next state of a rebalance whose current batch is over; `None` if it has ended.
fn advance(
    draft: &mut Draft<'_>,
    service: &Service,
    mut rebalance: Rebalance,
) -> Option<Rebalance> {
    let state = &draft.state;
    let runs = |planned: &TaskMove| {
        let task = state.task(planned.task);
        task.is_some_and(|task| {
            task.desired == TaskState::Running && state.serving(task) != Serving::No
        })
    };
    let failed = |node: &Arc<Node>| {
        state
            .failures(service.id, node.id)
            .iter()
            .any(|at| *at > rebalance.started)
    };
    if is_held_by_update(state, service)
        || rebalance.active.iter().any(runs)
        || state.nodes().any(failed)
    {
        return None;
    }
    let config = &service.spec.update;
    if !std::mem::take(&mut rebalance.active).is_empty() {
        // A moved task that fails within the monitor time stops the rebalance.
        let delay = (!rebalance.waiting.is_empty()).then_some(config.delay);
        rebalance.next = draft
            .now
            .after(config.monitor.max(delay.unwrap_or_default()));
    }
    let excluded = excluded(state);
    let fits = |planned: &TaskMove| {
        let task = state
            .task(planned.task)
            .filter(|task| task.template == service.template || service.unfinished().is_some());
        let spec = task.and_then(|task| service.templates.get(&task.template));
        let node = state
            .node(planned.to)
            .filter(|_| !excluded.contains(&planned.to));
        spec.zip(node)
            .is_some_and(|(spec, node)| filter::unfit(state, service, spec, node).is_none())
    };
    rebalance
        .waiting
        .retain(|planned| runs(planned) && fits(planned));
    if rebalance.next > draft.now {
        draft.wake(rebalance.next);
        return Some(rebalance);
    }
    if rebalance.waiting.is_empty() {
        return None;
    }
    rebalance.next = draft.now;
    let all = rebalance.waiting.len();
    let batch = usize::try_from(config.parallelism)
        .ok()
        .filter(|size| *size > 0);
    rebalance.active = rebalance
        .waiting
        .drain(..batch.unwrap_or(all).min(all))
        .collect();
    if service.unfinished().is_some() {
        end_trials(draft, &rebalance.active);
    }
    Some(rebalance)
}

/// Ends the new tasks that a paused update has left beside the moved ones. They would count as their replacements.
fn end_trials(draft: &mut Draft<'_>, moves: &[TaskMove]) {
    let state = &draft.state;
    let mut trials = Vec::new();
    for old in moves.iter().filter_map(|planned| state.task(planned.task)) {
        let slot = state.tasks_in(old.service, old.slot);
        let new =
            slot.filter(|task| task.template != old.template && task.desired <= TaskState::Running);
        trials.extend(new.map(|task| task.id));
    }
    for task in trials {
        task_edits::end(draft, task);
    }
}

/// Returns the node to which the task of a slot is being moved.
pub(super) fn target<'a>(state: &'a State, service: &Service, slot: Slot) -> Option<&'a Node> {
    let active = &service.rebalance.as_ref()?.active;
    let mut tasks = state.tasks_in(service.id, slot);
    let old = tasks
        .find(|task| task.desired == TaskState::Running && service.moving.contains(&task.id))?;
    let to = active.iter().find(|planned| planned.task == old.id)?.to;
    state.node(to).map(AsRef::as_ref)
}

/// Returns the nodes that are up and cannot reach another such node over the data path, or be reached by it.
fn separated(state: &State) -> BTreeSet<NodeId> {
    let is_up = |id: NodeId| {
        state
            .node(id)
            .is_some_and(|node| node.status.state == NodeState::Up)
    };
    let pairs = state.nodes().flat_map(|node| {
        let peers = node.description.network.unreachable.iter();
        peers.map(|peer| [node.id, *peer])
    });
    // A task there would not serve. The pairs also cover nodes without tasks, and clusters that record no conditions.
    let isolated = state.conditions().filter(|(node, condition)| {
        is_up(*node) && condition.isolated.or(condition.separated).is_some()
    });
    pairs
        .filter(|pair| pair.iter().copied().all(is_up))
        .flatten()
        .chain(isolated.map(|(node, _)| node))
        .collect()
}

/// Returns the nodes to which no task is moved, although they take tasks.
fn excluded(state: &State) -> BTreeSet<NodeId> {
    let mut nodes = separated(state);
    nodes.extend(state.evacuated_node());
    nodes
}

/// Returns the nodes that a rebalance moves tasks between.
pub(crate) fn available(state: &State) -> impl Iterator<Item = &Node> {
    let excluded = excluded(state);
    let nodes = state.nodes().map(AsRef::as_ref);
    nodes.filter(move |node| suitability::takes_tasks(node) && !excluded.contains(&node.id))
}

#[cfg(test)]
mod tests;
