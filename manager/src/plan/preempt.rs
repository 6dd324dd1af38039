//! Stops tasks of a lower priority so that a pending task gets their reservations. Pure.
//!
//! Nothing is stored. Each pass finds the pending task a node on which it fits once the stopping tasks have ended, and keeps
//! the tasks that it places later off that node. Otherwise they would take what has been freed, and be displaced in turn.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use skep_proto::ids::{NodeId, ServiceId, TaskId};
use skep_proto::node::{Availability, Node};
use skep_proto::service::Service;
use skep_proto::spec::TaskSpec;
use skep_proto::task::{Slot, Task, TaskState, TaskStatus};
use skep_proto::time::{ClusterTime, WallTime};

use super::draft::Draft;
use super::filter::{self, Unfit};
use super::stop::{Conditions, Guard, Purpose};
use super::volumes::{self, Placement};
use super::{Ids, Inputs, Liveness, Scope, orchestrate, shutdown, update, volume_move};
use crate::state::{Change, State};

/// Partial selections that the search for the cheapest tasks keeps. Beyond that, its result may not be the cheapest.
const MAX_SELECTIONS: usize = 256;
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
            orchestrate::end(draft, victim.id);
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
            .filter(|it| !update::reserves_nothing(it))?;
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

pub(crate) fn preempts(state: &State, service: ServiceId) -> bool {
    state.placement(service).is_some_and(|it| it.preempts)
}

fn is_shortage(unfit: &Unfit) -> bool {
    matches!(unfit, Unfit::Cpu | Unfit::Memory | Unfit::Generic(_))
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

/// Whether a service preempts, and a task of its newest spec would fit on `node` in the state `later` once the stopping
/// tasks and those that it may displace have ended.
pub(super) fn has_place(guard: Guard<'_>, later: &State, service: &Service, node: &Node) -> bool {
    if !preempts(later, service.id) {
        return false;
    }
    let mut stopped = later.draft();
    for task in later.tasks_on(node.id).filter(|task| is_stopping(task)) {
        assume_stopped(&mut stopped, task.id);
    }
    let need = Need {
        service,
        spec: &service.spec.task,
        is_drained: false,
    };
    victims(guard, &stopped, need, node).is_some()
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

fn is_stopping(task: &Task) -> bool {
    task.desired > TaskState::Running && !task.status.state.ended()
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

fn stopped(task: TaskId) -> Change {
    let status = TaskStatus::of(TaskState::Shutdown, WallTime::default());
    Change::Observed { task, status }
}

fn assume_stopped(state: &mut State, task: TaskId) {
    drop(state.try_change(state.applied(), state.time(), &stopped(task)));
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

/// A task that needs a place.
#[derive(Clone, Copy)]
struct Need<'a> {
    service: &'a Service,
    spec: &'a TaskSpec,
    /// It replaces a task of a drained node, so what it displaces is a planned stop.
    is_drained: bool,
}

/// Returns the cheapest tasks without which the one in need fits on `node`, if there are any.
fn victims(
    mut guard: Guard<'_>,
    later: &State,
    need: Need<'_>,
    node: &Node,
) -> Option<Vec<Arc<Task>>> {
    let Need { service, spec, .. } = need;
    let unfit = filter::all_unfit(later, service, spec, node);
    if !unfit.iter().all(is_shortage) {
        return None;
    }
    let (has, options) = (&node.description, later.placement(service.id)?);
    let short = later
        .load_of(node.id)
        .reserved
        .plus(spec.reservations)
        .less(has.resources);
    let amount = |of: &BTreeMap<String, u64>, kind| of.get(kind).copied().unwrap_or_default();
    let generic = spec.generic.iter().map(|(kind, wanted)| {
        wanted
            .saturating_add(later.generic_taken(node.id, kind))
            .saturating_sub(amount(&has.generic, kind))
    });
    let missing = [short.nano_cpus, short.memory]
        .into_iter()
        .chain(generic)
        .collect();
    let is_followed = |task: &Task| {
        let mut rules = options.affinity.iter().filter(|it| !it.away);
        rules.any(|rule| {
            later
                .service_named(&rule.service)
                .is_some_and(|it| it.id == task.service)
        })
    };
    let mut tasks = Vec::from_iter(later.tasks_on(node.id).filter(|it| {
        !it.status.state.ended()
            && later.priority(it.service) < options.priority
            && !is_followed(it)
            && guard.check(it, Purpose::Preemption).is_ok()
    }));
    tasks.sort_by_key(|it| {
        (
            later.priority(it.service),
            guard.is_healthy(it),
            Reverse(it.slot),
        )
    });
    if need.is_drained {
        keep_minimum(&mut guard, later, &mut tasks);
    }
    let offers = tasks.into_iter().filter_map(|task| {
        let its = later.template(task.service, task.template)?;
        let generic = spec.generic.keys().map(|kind| amount(&its.generic, kind));
        let frees = [its.reservations.nano_cpus, its.reservations.memory]
            .into_iter()
            .chain(generic);
        Some((task.clone(), frees.collect()))
    });
    cheapest(missing, offers, |task| later.priority(task.service))
}

/// Drops the healthy tasks that their services cannot spare.
fn keep_minimum(guard: &mut Guard<'_>, state: &State, tasks: &mut Vec<&Arc<Task>>) {
    let mut spare: BTreeMap<ServiceId, usize> = BTreeMap::new();
    tasks.retain(|task| {
        let service = state.service(task.service);
        let Some(service) = service.filter(|_| guard.is_healthy(task)) else {
            return true;
        };
        let left = spare
            .entry(service.id)
            .or_insert_with(|| guard.spare_tasks(service));
        let is_spare = *left > 0;
        *left = left.saturating_sub(1);
        is_spare
    });
}

/// Orders selections by their highest priority, then by how many tasks have it, and so on down the priorities.
fn cost(priorities: impl Iterator<Item = i32>) -> Vec<i32> {
    let mut priorities = Vec::from_iter(priorities);
    priorities.sort_unstable_by_key(|priority| Reverse(*priority));
    priorities
}

/// Selects the offers with the lowest [`cost`] that cover all the missing amounts, and among those the earliest.
fn cheapest<T: Clone>(
    missing: Vec<u64>,
    offers: impl Iterator<Item = (T, Vec<u64>)>,
    priority: impl Fn(&T) -> i32,
) -> Option<Vec<T>> {
    let cost_of = |chosen: &[T]| cost(chosen.iter().map(&priority));
    let covered = vec![0; missing.len()];
    // The best selection for each remainder.
    let mut selections = BTreeMap::from([(missing, Vec::<T>::new())]);
    for (offer, amounts) in offers {
        for (rest, mut chosen) in selections.clone() {
            let rest: Vec<u64> = rest
                .iter()
                .zip(&amounts)
                .map(|(rest, it)| rest.saturating_sub(*it))
                .collect();
            chosen.push(offer.clone());
            if [&rest, &covered].iter().all(|it| {
                selections
                    .get(*it)
                    .is_none_or(|best| cost_of(&chosen) < cost_of(best))
            }) {
                selections.insert(rest, chosen);
            }
        }
        while selections.len() > MAX_SELECTIONS {
            selections.pop_last();
        }
    }
    selections.remove(&covered)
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
                super::cheapest(missing.into(), offers, |_| 0),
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
            let found = super::cheapest(vec![missing], offers.into_iter(), |offer| *offer);
            assert_eq!(found, Some(expected), "{missing}");
        }
    }
}
