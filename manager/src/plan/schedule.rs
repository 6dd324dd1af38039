//! Finds a node for each task that waits for one. Pure.
//!
//! Spread preferences choose the part of the cluster; in it nodes are ranked: those with five failures of the
//! service within five minutes last, then fewest tasks of the service, then least reserved, then fewest
//! tasks, then by id.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use skep_proto::ids::{NodeId, ServiceId, TaskId};
use skep_proto::node::{Node, NodeState};
use skep_proto::service::Service;
use skep_proto::spec::TaskSpec;
use skep_proto::task::{Slot, Task, TaskState, TaskStatus};
use skep_proto::time::ClusterTime;

use super::draft::Draft;
use super::filter::{self, Unfit, count};
use super::spread::{Candidates, Leaf, Rank};
use crate::state::{Change, FAILURES_KEPT, State};

/// Failures of a service on a node count for so long.
const FAILURES_COUNT_FOR: Duration = Duration::from_secs(300);

pub(super) fn place(draft: &mut Draft<'_>) {
    let mut groups: BTreeMap<(ServiceId, u64), Vec<(Slot, TaskId)>> = BTreeMap::new();
    for task in draft.state.pending() {
        if task.status.state != TaskState::Pending {
            continue;
        }
        let alike = groups.entry((task.service, task.template)).or_default();
        alike.push((task.slot, task.id));
    }
    for ((service, template), tasks) in groups {
        let Some(service) = draft.state.service(service).cloned() else {
            continue;
        };
        let Some(spec) = service.templates.get(&template).cloned() else {
            continue;
        };
        let tasks = in_turn(&service, tasks);
        if tasks.iter().all(|id| draft.full_for(*id)) {
            continue;
        }
        if service.spec.mode.is_global() {
            place_at_home(draft, &service, &spec, &tasks);
        } else {
            place_group(draft, &service, &spec, &tasks);
        }
    }
}

/// The lowest slots first, since scaling down takes the highest: what goes then is what found no place, and what stays is
/// still spread. But a place that an update made free is for the slot that gave it up, or the update would not go on.
fn in_turn(service: &Service, mut tasks: Vec<(Slot, TaskId)>) -> Vec<TaskId> {
    let gave_up = |slot| {
        service
            .unfinished()
            .is_some_and(|it| it.replacing.contains(&slot))
    };
    tasks.sort_by_key(|(slot, _)| (!gave_up(*slot), *slot));
    tasks.into_iter().map(|(_, id)| id).collect()
}

/// Places tasks that belong to a node each: there or nowhere.
fn place_at_home(draft: &mut Draft<'_>, service: &Service, spec: &TaskSpec, tasks: &[TaskId]) {
    for id in tasks {
        if draft.full_for(*id) {
            continue;
        }
        let Some(task) = draft.state.task(*id).cloned() else {
            continue;
        };
        let home = match task.slot {
            Slot::Node(home) => draft.state.node(home).cloned(),
            Slot::Replica(_) => None,
        };
        let Some(home) = home else { continue };
        let unfit = filter::unfit(&draft.state, service, spec, &home);
        match unfit.or_else(|| filter::former(&draft.state, &task, home.id)) {
            None => assign(draft, &task, home.id),
            Some(unfit) => {
                let reason = filter::explain(&BTreeMap::from([(unfit, 1)]));
                say_why(draft, &task, &reason);
            }
        }
    }
}

/// Places tasks that are alike: once one of them finds no node, none does, unless the task before it was in the way.
fn place_group(draft: &mut Draft<'_>, service: &Service, spec: &TaskSpec, tasks: &[TaskId]) {
    let leaving = replaced_soon(&draft.state, service.id);
    let (mut found, mut turned_away) = candidates(draft, (service, spec), &leaving);
    let mut reason = None;
    for id in tasks {
        if draft.full_for(*id) {
            continue;
        }
        let Some(task) = draft.state.task(*id).cloned() else {
            continue;
        };
        let fits = |node: &Node| filter::occupied(&draft.state, service, spec, node);
        match next_node(&draft.state, &task, fits, &mut found, &mut turned_away) {
            Ok((leaf, node)) => {
                assign(draft, &task, node);
                if let Some(node) = draft.state.node(node) {
                    let rank = rank((&draft.state, draft.now), service.id, node, &leaving);
                    found.offer(leaf, rank);
                    found.count(leaf, 1);
                }
            }
            Err(0) => {
                let reason = reason.get_or_insert_with(|| filter::explain(&turned_away));
                say_why(draft, &task, reason);
            }
            Err(formers) => {
                let mut turned_away = turned_away.clone();
                turned_away.insert(Unfit::Former, formers);
                say_why(draft, &task, &filter::explain(&turned_away));
            }
        }
    }
}

/// Tasks of a service by node that end once a later one of their slot runs. They count no more where it is spread: beside
/// them a node would look full that is about to be empty, and the new ones would gather on others.
fn replaced_soon(state: &State, service: ServiceId) -> BTreeMap<NodeId, u32> {
    let mut found: BTreeMap<NodeId, u32> = BTreeMap::new();
    for slot in state.doubled(service) {
        let there = state.tasks_in(service, slot);
        let there =
            there.filter(|task| task.desired <= TaskState::Running && !task.status.state.ended());
        let mut there: Vec<&Arc<Task>> = there.collect();
        there.sort_by_key(|task| (task.created, task.id));
        there.pop();
        for node in there.into_iter().filter_map(|task| task.node) {
            let count = found.entry(node).or_default();
            *count = count.saturating_add(1);
        }
    }
    found
}

/// Tasks of a service that a node has and keeps.
fn kept_there(
    state: &State,
    service: ServiceId,
    node: NodeId,
    leaving: &BTreeMap<NodeId, u32>,
) -> u32 {
    let leaving = leaving.get(&node).copied().unwrap_or_default();
    state.spread_of(service, node).saturating_sub(leaving)
}

fn candidates(
    draft: &Draft<'_>,
    (service, spec): (&Service, &TaskSpec),
    leaving: &BTreeMap<NodeId, u32>,
) -> (Candidates, BTreeMap<Unfit, usize>) {
    let mut found = Candidates::new();
    let mut turned_away: BTreeMap<Unfit, usize> = BTreeMap::new();
    for node in draft.state.nodes() {
        let up = node.status.state == NodeState::Up;
        let has = if up && !spec.spread.is_empty() {
            kept_there(&draft.state, service.id, node.id, leaving)
        } else {
            0
        };
        let leaf = found.hang(&spec.spread, node, has);
        match filter::unfit(&draft.state, service, spec, node) {
            None => {
                let rank = rank((&draft.state, draft.now), service.id, node, leaving);
                found.offer(leaf, rank);
            }
            Some(unfit) => count(&mut turned_away, unfit),
        }
    }
    (found, turned_away)
}

/// The best node that is still fit: tasks placed a moment ago may have filled it. If there is none: on how many nodes
/// only the task before this one is in the way.
fn next_node(
    state: &State,
    task: &Task,
    unfit: impl Fn(&Node) -> Option<Unfit>,
    found: &mut Candidates,
    turned_away: &mut BTreeMap<Unfit, usize>,
) -> Result<(Leaf, NodeId), usize> {
    let mut aside = Vec::new();
    let mut chosen = None;
    while let Some((leaf, best)) = found.take() {
        let Some(node) = state.node(best.node) else {
            continue;
        };
        match unfit(node) {
            Some(unfit) => count(turned_away, unfit),
            None if filter::former(state, task, best.node).is_some() => aside.push((leaf, best)),
            None => {
                chosen = Some((leaf, best.node));
                break;
            }
        }
    }
    let formers = aside.len();
    for (leaf, rank) in aside {
        found.put_back(leaf, rank);
    }
    chosen.ok_or(formers)
}

fn rank(
    (state, now): (&State, ClusterTime),
    service: ServiceId,
    node: &Node,
    leaving: &BTreeMap<NodeId, u32>,
) -> Rank {
    let recent = state.failures(service, node.id).iter();
    let recent = recent
        .filter(|at| now.since(**at) < FAILURES_COUNT_FOR)
        .count();
    let load = state.load_of(node.id);
    let has = node.description.resources;
    let share = |taken: u64, of: u64| {
        u128::from(taken)
            .saturating_mul(1000)
            .checked_div(u128::from(of))
            .unwrap_or_default()
    };
    let cpus = share(load.reserved.nano_cpus, has.nano_cpus);
    let reserved = cpus.max(share(load.reserved.memory, has.memory));
    Rank {
        fails: recent >= FAILURES_KEPT,
        of_service: kept_there(state, service, node.id, leaving),
        reserved: u64::try_from(reserved).unwrap_or(u64::MAX),
        tasks: load.tasks,
        node: node.id,
    }
}

fn assign(draft: &mut Draft<'_>, task: &Task, node: NodeId) {
    let status = TaskStatus::of(TaskState::Assigned, draft.wall);
    let task = Task {
        node: Some(node),
        status,
        ..Task::clone(task)
    };
    draft.change(Change::PutTask(Arc::new(task)));
}

fn say_why(draft: &mut Draft<'_>, task: &Task, reason: &str) {
    if task.status.error == reason {
        return;
    }
    let mut status = TaskStatus::of(TaskState::Pending, draft.wall);
    status.error = reason.to_owned();
    // It quotes constraints, and every pending task holds a copy.
    let status = status.shortened();
    if task.status.error == status.error {
        return;
    }
    draft.change(Change::Observed {
        task: task.id,
        status,
    });
}
