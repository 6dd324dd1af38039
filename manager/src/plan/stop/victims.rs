//! Chooses the tasks of a lower priority whose reservations a task needs. Pure.

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::sync::Arc;

use skep_proto::ids::{ServiceId, TaskId};
use skep_proto::node::Node;
use skep_proto::service::Service;
use skep_proto::spec::TaskSpec;
use skep_proto::task::{Task, TaskState, TaskStatus};
use skep_proto::time::WallTime;

use super::{Guard, Purpose};
use crate::plan::filter;
use crate::plan::suitability::Unfit;
use crate::state::{Change, State};

/// Partial selections that the search for the cheapest tasks keeps. Beyond that, its result may not be the cheapest.
const MAX_SELECTIONS: usize = 256;

pub(crate) fn preempts(state: &State, service: ServiceId) -> bool {
    state.placement(service).is_some_and(|it| it.preempts)
}

pub(in crate::plan) fn is_shortage(unfit: &Unfit) -> bool {
    matches!(unfit, Unfit::Cpu | Unfit::Memory | Unfit::Generic(_))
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

pub(in crate::plan) fn is_stopping(task: &Task) -> bool {
    task.desired > TaskState::Running && !task.status.state.ended()
}

pub(in crate::plan) fn stopped(task: TaskId) -> Change {
    let status = TaskStatus::of(TaskState::Shutdown, WallTime::default());
    Change::Observed { task, status }
}

pub(in crate::plan) fn assume_stopped(state: &mut State, task: TaskId) {
    drop(state.try_change(state.applied(), state.time(), &stopped(task)));
}

/// A task that needs a place.
#[derive(Clone, Copy)]
pub(in crate::plan) struct Need<'a> {
    pub(in crate::plan) service: &'a Service,
    pub(in crate::plan) spec: &'a TaskSpec,
    /// It replaces a task of a drained node, so what it displaces is a planned stop.
    pub(in crate::plan) is_drained: bool,
}

/// Returns the cheapest tasks without which the one in need fits on `node`, if there are any.
pub(in crate::plan) fn victims(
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
pub(in crate::plan) fn cost(priorities: impl Iterator<Item = i32>) -> Vec<i32> {
    let mut priorities = Vec::from_iter(priorities);
    priorities.sort_unstable_by_key(|priority| Reverse(*priority));
    priorities
}

/// Selects the offers with the lowest [`cost`] that cover all the missing amounts, and among those the earliest.
pub(in crate::plan) fn cheapest<T: Clone>(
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
