//! Stops tasks of a lower priority so that a pending task gets their reservations. Pure.
//!
//! Nothing is stored. Each pass finds the pending task a node on which it fits once the stopping tasks have ended, and keeps
//! the tasks that it places later off that node. Otherwise they would take what has been freed, and be displaced in turn.

use std::collections::BTreeSet;
use std::sync::Arc;

use skep_proto::ids::{NodeId, TaskId};
use skep_proto::node::{Availability, Node};
use skep_proto::service::Service;
use skep_proto::spec::TaskSpec;
use skep_proto::task::{Slot, Task, TaskState, TaskStatus};
use skep_proto::time::{ClusterTime, WallTime};

use super::draft::Draft;
use super::stop::victims::{
    Need, assume_stopped, cost, is_shortage, is_stopping, preempts, stopped, victims,
};
use super::stop::{Conditions, Guard, Purpose};
use super::suitability::{self, Unfit};
use super::volume_wait::Placement;
use super::{Ids, Inputs, Liveness, Scope, filter, shutdown, task_edits, volume_move, volumes};
use crate::state::{Change, State};

/// The tasks that `task why` names for one node.
const MAX_NOTES: usize = 3;

/// Frees places for those of `tasks` that are still pending. Returns each that has one now, with what it waits for.
pub(super) fn free_places(
    draft: &mut Draft<'_>,
    service: &Service,
    spec: &TaskSpec,
    tasks: &[TaskId],
) -> Vec<(Arc<Task>, String)> {
    let tasks = tasks.iter().filter_map(|id| draft.state.task(*id));
    let pending = tasks.filter(|it| it.node.is_none() && !is_surplus(draft, service, it));
    let (mut later, mut waiting, mut is_full) = (None, Vec::new(), false);
    for task in Vec::from_iter(pending.cloned()) {
        let Some(only) = allowed_node(draft, service, spec, &task) else {
            continue;
        };
        if only.is_none() && is_full || draft.full() {
            continue;
        }
        let later = later.get_or_insert_with(|| once_stopped(draft));
        let nodes = later
            .nodes()
            .filter(|it| only.is_none_or(|id| id == it.id) && !draft.is_unavailable(it.id));
        let is_drained = replaces_drained(&draft.state, &task);
        let options = nodes.filter_map(|node| {
            let unfit = filter::unfit_for_task(later, &task, node);
            let need = Need {
                service,
                spec,
                is_drained,
            };
            let fits = unfit.is_none_or(|unfit| is_shortage(&unfit));
            let found = fits.then(|| victims(draft.guard(), later, need, node))??;
            Some((node.id, found))
        });
        let best = options.min_by_key(|(_, victims)| {
            cost(victims.iter().map(|it| draft.state.priority(it.service)))
        });
        let Some((node, victims)) = best else {
            is_full |= only.is_none() && !is_drained;
            continue;
        };
        for victim in victims {
            task_edits::end(draft, victim.id);
            assume_stopped(later, victim.id);
        }
        assume_placed(later, task.id, node);
        draft.claims.entry(node).or_default().push(task.id);
        waiting.push((task, reason(&draft.state, node)));
    }
    waiting
}

/// Explains a pending task that has found a place by displacing others.
pub(super) fn explain(
    state: &State,
    service: &Service,
    spec: &TaskSpec,
    task: &Task,
    now: ClusterTime,
) -> Option<String> {
    state.placement(service.id).filter(|it| it.preempts)?;
    let (seen, mut ids) = (Liveness::default(), Ids::new(0));
    let mut draft = Draft::new(Scope::Marked, state, Inputs::at(now, &seen), &mut ids);
    let (_, reason) = free_places(&mut draft, service, spec, &[task.id]).pop()?;
    (reason == task.status.error).then(|| format!("it is {reason}"))
}

/// Names the tasks on `node` that a pending task of `service` may not displace, and those that may displace it.
pub(super) fn notes(
    state: &State,
    service: &Service,
    node: &Node,
    unfit: &[Unfit],
    conditions: Conditions<'_>,
) -> Vec<String> {
    if unfit.is_empty() || !unfit.iter().all(is_shortage) {
        return Vec::new();
    }
    let displaces =
        |one, other| preempts(state, one) && state.priority(one) > state.priority(other);
    let mut guard = Guard::new(state, conditions);
    let live = state
        .tasks_on(node.id)
        .filter(|it| !it.status.state.ended());
    let notes = live.filter_map(|task| {
        state
            .template(task.service, task.template)
            .filter(|it| !suitability::reserves_nothing(it))?;
        let name = format!("{}.{}", state.service(task.service)?.spec.name, task.slot);
        if displaces(task.service, service.id) {
            return Some(format!(
                "{name} has a higher priority, and displaces tasks of this service"
            ));
        }
        let refusal = guard.check(task, Purpose::Preemption).err()?;
        displaces(service.id, task.service)
            .then(|| format!("{name} is not displaced, because it {refusal}"))
    });
    notes.take(MAX_NOTES).collect()
}

/// For a trial of the planner: the reports of the stopping tasks, if a pending task may be waiting for them.
pub(super) fn awaited_stops(state: &State) -> Vec<Change> {
    if !state.pending().any(|it| preempts(state, it.service)) {
        return Vec::new();
    }
    state
        .tasks_where(is_stopping)
        .map(|it| stopped(it.id))
        .collect()
}

/// Whether a task is started beside one that can stay, as in a rebalance, or whose place it is about to get.
fn is_surplus(draft: &Draft<'_>, service: &Service, task: &Task) -> bool {
    let state = &draft.state;
    let is_update = service.updating().is_some() && task.template == service.template;
    state.tasks_in(task.service, task.slot).any(|old| {
        let node = old.node.and_then(|id| state.node(id));
        old.desired <= TaskState::Running
            && node.is_some_and(|node| !node.spec.availability.drains())
            && (!is_update
                || old.template == task.template
                || draft.guard().needs_place_of(service, old))
    })
}

/// Whether the last task that had a node in the slot of `task` is being drained, without force.
fn replaces_drained(state: &State, task: &Task) -> bool {
    let placed = state
        .tasks_in(task.service, task.slot)
        .filter(|other| other.node.is_some());
    let last = placed.max_by_key(|other| (other.created, other.id));
    let node = last.and_then(|last| state.node(last.node?));
    node.is_some_and(|node| {
        node.spec.availability == Availability::Surge && !state.is_down(node.id)
    })
}

/// Returns the only node that can get a task, `Some(None)` if any can, or `None` if it waits for more than a place.
fn allowed_node(
    draft: &Draft<'_>,
    service: &Service,
    spec: &TaskSpec,
    task: &Task,
) -> Option<Option<NodeId>> {
    let state = &draft.state;
    if let Slot::Node(node) = task.slot {
        return Some(Some(node));
    }
    if volume_move::place(state, service, spec, task).is_some()
        || shutdown::awaited_node(draft, service, spec, task).is_some()
    {
        return None;
    }
    match volumes::place(state, task, Some(draft.seen), draft.now) {
        Some(Placement::Node(node)) => Some(Some(node)),
        Some(Placement::Wait(wait)) => wait.node.map(Some),
        Some(Placement::Anywhere) | None => Some(None),
    }
}

/// The state once the stopping tasks have ended and those that wait for them are placed.
fn once_stopped(draft: &Draft<'_>) -> State {
    let mut later = draft.state.draft();
    for task in draft.state.tasks_where(is_stopping) {
        assume_stopped(&mut later, task.id);
    }
    for (node, tasks) in &draft.claims {
        tasks
            .iter()
            .for_each(|it| assume_placed(&mut later, *it, *node));
    }
    later
}

fn assume_placed(state: &mut State, task: TaskId, node: NodeId) {
    if let Some(task) = state.task(task) {
        let status = TaskStatus::of(TaskState::Assigned, WallTime::default());
        let placed = Arc::new(Task {
            node: Some(node),
            status,
            ..Task::clone(task)
        });
        drop(state.try_change(state.applied(), state.time(), &Change::PutTask(placed)));
    }
}

fn reason(state: &State, node: NodeId) -> String {
    let stopping = state.tasks_on(node).filter(|it| is_stopping(it));
    let slots: BTreeSet<_> = stopping
        .filter_map(|it| Some((&state.service(it.service)?.spec.name, it.slot)))
        .collect();
    let names = slots
        .into_iter()
        .map(|(name, slot)| format!("{name}.{slot}"));
    format!(
        "taking the place of {} on {}",
        Vec::from_iter(names).join(", "),
        state.host(node)
    )
}

#[cfg(test)]
mod tests {
    #[test]
    fn the_fewest_and_earliest_offers_are_selected() {
        let offers = [[1, 1], [1, 1], [3, 3], [4, 0], [0, 4], [3, 3]];
        for (missing, expected) in [
            ([0, 0], Some(vec![])),
            ([1, 0], Some(vec![0])),
            ([2, 2], Some(vec![2])),
            ([4, 4], Some(vec![0, 2])),
            ([7, 3], Some(vec![2, 3])),
            ([13, 0], None),
        ] {
            let offers = offers.into_iter().map(Vec::from).enumerate();
            assert_eq!(
                crate::plan::stop::victims::cheapest(missing.into(), offers, |_| 0),
                expected,
                "{missing:?}"
            );
        }
    }

    #[test]
    fn lower_priorities_come_before_fewer_tasks() {
        // Each offer is its own priority.
        let offers = [(0, 2), (0, 2), (50, 3), (50, 3), (90, 9)];
        for (missing, expected) in [
            (3, vec![0, 0]),
            (6, vec![0, 0, 50]),
            (8, vec![0, 50, 50]),
            (11, vec![0, 90]),
        ] {
            let offers = offers.map(|(priority, amount)| (priority, vec![amount]));
            let found =
                crate::plan::stop::victims::cheapest(vec![missing], offers.into_iter(), |offer| {
                    *offer
                });
            assert_eq!(found, Some(expected), "{missing}");
        }
    }
}
