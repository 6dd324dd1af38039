//! The scheduler: finds a node for each pending task. Pure.
//!
//! Spread preferences select a group of nodes. Within it, nodes with five failures of the service in five minutes rank
//! last; then nodes rank by affinity preferences, fewest tasks of the service, least reserved resources, fewest tasks, and
//! id. `binpack` ranks by the most reserved resources and tasks instead. A slot avoids the nodes that have just rejected
//! or crashed its tasks, and those on which its task would not serve.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use skep_proto::ids::{NodeId, ServiceId, TaskId};
use skep_proto::node::{Node, NodeState};
use skep_proto::service::Service;
use skep_proto::spec::{TaskSpec, UpdateOrder};
use skep_proto::task::{Slot, Task, TaskState, TaskStatus};
use skep_proto::time::ClusterTime;

use super::affinity_rules::Rules;
use super::draft::Draft;
use super::filter::{self, count};
use super::spread::{Candidates, Leaf, Rank};
use super::stateful::{self, Home};
use super::suitability::{self, Unfit};
use super::volume_wait::Placement;
use super::{
    attempt, bind_mounts, predecessors, preempt, silent_peers, volume_home, volume_move, volumes,
};
use crate::state::{Change, FAILURES_KEPT, Load, STEADY_AFTER, State};

/// How long a service's failures on a node count against it.
const FAILURE_WINDOW: Duration = Duration::from_secs(300);

pub(super) fn place(draft: &mut Draft<'_>) {
    let mut groups: BTreeMap<(ServiceId, u64, bool), Vec<(Slot, TaskId)>> = BTreeMap::new();
    for task in draft.state.pending() {
        if task.status.state != TaskState::Pending {
            continue;
        }
        let alike = groups
            .entry((task.service, task.template, is_tied(&draft.state, task)))
            .or_default();
        alike.push((task.slot, task.id));
    }
    let mut groups = Vec::from_iter(groups);
    // A service with affinity rules comes after those that it may name.
    groups.sort_by_cached_key(|((id, _, is_tied), _)| {
        let options = draft.state.placement(*id);
        let has_rules = options.is_some_and(|it| !it.affinity.is_empty());
        (!is_tied, Reverse(draft.state.priority(*id)), has_rules)
    });
    for ((service, template, _), tasks) in groups {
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
            place_global(draft, &service, &spec, &tasks);
        } else {
            let mut tasks = tasks.clone();
            tasks.retain(|id| !awaits_predecessor(draft, &spec, *id));
            tasks.retain(|id| !place_directed(draft, &service, &spec, *id));
            if !draft.shutting_down.is_empty() {
                tasks.retain(|id| !place_awaiting(draft, &service, &spec, *id));
            }
            if !tasks.is_empty() {
                place_group(draft, &service, &spec, &tasks);
            }
        }
        if draft
            .state
            .placement(service.id)
            .is_some_and(|it| it.preempts)
        {
            for (task, reason) in preempt::free_places(draft, &service, &spec, &tasks) {
                set_pending_reason(draft, &task, &reason);
            }
        }
    }
}

/// Whether a task needs its reservations back: on the node with its data, or from the task that an update has stopped
/// for it. It is placed before all others, which would otherwise take them.
fn is_tied(state: &State, task: &Task) -> bool {
    let is_updated = || {
        let update = state.service(task.service).and_then(|it| it.updating());
        update.is_some_and(|it| {
            it.config.order == UpdateOrder::StopFirst && it.replacing.contains(&task.slot)
        })
    };
    let spec = state.template(task.service, task.template);
    spec.is_some_and(|it| !suitability::reserves_nothing(it))
        && (is_updated() || volume_home::waits_for(state, task))
}

/// Orders tasks by lowest slot, because scaling down removes the highest: it then removes the unplaced tasks, and the
/// rest stay spread. But a slot that an update is replacing comes first and gets the capacity that it freed, or the
/// update would stall.
fn in_turn(service: &Service, mut tasks: Vec<(Slot, TaskId)>) -> Vec<TaskId> {
    let gave_up = |slot| {
        service
            .unfinished()
            .is_some_and(|it| it.replacing.contains(&slot))
    };
    tasks.sort_by_key(|(slot, _)| (!gave_up(*slot), *slot));
    tasks.into_iter().map(|(_, id)| id).collect()
}

/// Places global tasks, each on its own node or not at all.
fn place_global(draft: &mut Draft<'_>, service: &Service, spec: &TaskSpec, tasks: &[TaskId]) {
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
        match unfit.or_else(|| filter::unfit_for_task(&draft.state, &task, &home)) {
            None => assign(draft, &task, home.id),
            Some(unfit) => {
                let reason = suitability::explain(&BTreeMap::from([(unfit, 1)]));
                set_pending_reason(draft, &task, &reason);
            }
        }
    }
}

/// Handles a task that takes over the data of a removed service which still runs. Returns `false` if it does not.
fn awaits_predecessor(draft: &mut Draft<'_>, spec: &TaskSpec, id: TaskId) -> bool {
    let Some(task) = draft.state.task(id).cloned() else {
        return false;
    };
    let Some(reason) = predecessors::wait_reason(&draft.state, spec, &task) else {
        return false;
    };
    if !draft.full_for(id) {
        set_pending_reason(draft, &task, &reason);
    }
    true
}

/// Handles a task that belongs on one node: the target of a rebalance, or the node with its data. Returns `false` if
/// any node will do.
fn place_directed(draft: &mut Draft<'_>, service: &Service, spec: &TaskSpec, id: TaskId) -> bool {
    let state = &draft.state;
    let has_data = spec
        .container
        .mounts
        .iter()
        .any(|mount| mount.data_source().is_some())
        || state.uses_anonymous_volumes(service);
    if service.rebalance.is_none() && !has_data {
        return false;
    }
    let Some(task) = state.task(id).cloned() else {
        return false;
    };
    let mut awaited = None;
    let explain = |unfit| suitability::explain(&BTreeMap::from([(unfit, 1)]));
    let moved = volume_move::place(state, service, spec, &task);
    let place = moved.map(|it| it.map_err(|hold| hold.reason)).or_else(|| {
        if let Some(node) = super::rebalance::target(state, service, task.slot) {
            return Some(
                filter::unfit(state, service, spec, node)
                    .map(explain)
                    .map_or(Ok(node.id), Err),
            );
        }
        match volumes::place(state, &task, Some(draft.seen), draft.now) {
            Some(Placement::Anywhere) => None,
            Some(Placement::Node(node)) => Some(Ok(node)),
            Some(Placement::Wait(wait)) => {
                awaited = wait.until;
                Some(Err(wait.text()))
            }
            None => match stateful::home((state, draft.seen, draft.now), service, spec, &task) {
                Home::Node(node) => Some(Ok(node.id)),
                Home::Busy(unfit) => Some(Err(explain(unfit))),
                Home::Awaited(until) => {
                    awaited = Some(until);
                    Some(Err(
                        "waiting for the node with its volume to return".to_owned()
                    ))
                }
                Home::Anywhere => None,
            },
        }
    });
    let with_bind_mount =
        || Some(bind_mounts::place(draft, service, spec, &task)?.map_err(explain));
    let Some(place) = place.or_else(with_bind_mount) else {
        return false;
    };
    if let Some(until) = awaited {
        draft.wake(until);
    }
    match place {
        _ if draft.full_for(id) => {}
        Ok(node) => assign(draft, &task, node),
        Err(reason) => set_pending_reason(draft, &task, &reason),
    }
    true
}

/// Handles a task that waits for a node to reboot. Returns `false` if it does not.
fn place_awaiting(draft: &mut Draft<'_>, service: &Service, spec: &TaskSpec, id: TaskId) -> bool {
    let Some(task) = draft.state.task(id).cloned() else {
        return false;
    };
    match super::shutdown::awaited_node(draft, service, spec, &task) {
        None => return false,
        Some(_) if draft.full_for(id) => {}
        Some(Ok(node)) => assign(draft, &task, node),
        Some(Err(unfit)) => {
            let reason = suitability::explain(&BTreeMap::from([(unfit, 1)]));
            set_pending_reason(draft, &task, &reason);
        }
    }
    true
}

/// Places tasks with the same spec: if one finds no node, none does, unless the reason applies to that task alone.
fn place_group(draft: &mut Draft<'_>, service: &Service, spec: &TaskSpec, tasks: &[TaskId]) {
    let leaving = replaced_soon(&draft.state, service.id);
    let rules = Rules::of(&draft.state, service);
    let (mut found, mut turned_away) = candidates(draft, (service, spec), &rules, &leaving);
    let avoided = silent_peers::avoided(&draft.state, service);
    let mut reason = None;
    for id in tasks {
        if draft.full_for(*id) {
            continue;
        }
        let Some(task) = draft.state.task(*id).cloned() else {
            continue;
        };
        let fits = |node: &Node| suitability::occupied(&draft.state, service, spec, node);
        match next_node(
            &draft.state,
            (
                &task,
                &(&rejected_by(&draft.state, &task, draft.now) | &avoided),
            ),
            (fits, &rules),
            &mut found,
            &mut turned_away,
        ) {
            Ok((leaf, node)) => {
                assign(draft, &task, node);
                if let Some(node) = draft.state.node(node) {
                    let tasks = draft.state.spread_of(service.id, node.id);
                    let kept = kept_there(tasks, node.id, &leaving);
                    let rank = rank(
                        draft,
                        (service, &rules),
                        node,
                        (draft.state.load_of(node.id), kept),
                    );
                    found.put_back(leaf, rank);
                    found.count(leaf, 1);
                }
            }
            Err(own) if own.is_empty() => {
                let reason = reason.get_or_insert_with(|| suitability::explain(&turned_away));
                set_pending_reason(draft, &task, reason);
            }
            Err(own) => {
                let mut turned_away = turned_away.clone();
                own.into_iter()
                    .for_each(|unfit| count(&mut turned_away, unfit));
                set_pending_reason(draft, &task, &suitability::explain(&turned_away));
            }
        }
    }
}

/// Counts, per node, the tasks of a service that stop once their replacement runs. They are ignored for spreading:
/// otherwise a node that is about to be empty would look full, and the new tasks would cluster on others.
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

/// Returns how many of the service's `tasks` on a node stay there.
fn kept_there(tasks: u32, node: NodeId, leaving: &BTreeMap<NodeId, u32>) -> u32 {
    tasks.saturating_sub(leaving.get(&node).copied().unwrap_or_default())
}

fn candidates(
    draft: &Draft<'_>,
    (service, spec): (&Service, &TaskSpec),
    rules: &Rules<'_>,
    leaving: &BTreeMap<NodeId, u32>,
) -> (Candidates, BTreeMap<Unfit, usize>) {
    let mut found = Candidates::new();
    let mut turned_away: BTreeMap<Unfit, usize> = BTreeMap::new();
    for (node, load, tasks) in draft.state.nodes_with_usage(service.id) {
        let kept = kept_there(tasks, node.id, leaving);
        let up = node.status.state == NodeState::Up;
        let has = if up && !spec.spread.is_empty() {
            kept
        } else {
            0
        };
        let leaf = found.hang(&spec.spread, node, has);
        let leaves = draft.is_unavailable(node.id).then_some(Unfit::NotUp);
        let unfit = leaves.or_else(|| filter::unfit_alone(&draft.state, service, spec, node));
        let unfit = unfit.or_else(|| rules.unfit(&draft.state, node));
        match unfit.or_else(|| is_claimed(draft, spec, node.id).then_some(Unfit::Claimed)) {
            None => {
                let rank = rank(draft, (service, rules), node, (load, kept));
                found.offer(leaf, rank);
            }
            Some(unfit) => count(&mut turned_away, unfit),
        }
    }
    (found, turned_away)
}

/// Returns the nodes on which recent tasks of this slot and version could not be started, or crashed early after one had
/// worked elsewhere. The cause is often the node's: a full disk, a missing device or path, a registry that it cannot reach.
fn rejected_by(state: &State, task: &Task, now: ClusterTime) -> BTreeSet<NodeId> {
    let earlier = || {
        let all = state.tasks_in(task.service, task.slot);
        all.filter(|other| other.template == task.template)
    };
    let crashed_early = |other: &Task| {
        other.status.state == TaskState::Failed
            && attempt::lifetime(state, other) < Some(STEADY_AFTER)
    };
    let worked = earlier()
        .filter(|other| state.times(other.id).running.is_some() && !crashed_early(other))
        .max_by_key(|other| other.created);
    let rejected = earlier().filter(|other| {
        (other.status.state == TaskState::Rejected
            || crashed_early(other)
                && worked.is_some_and(|it| it.node != other.node && it.created <= other.created))
            && (state.times(other.id).ended).is_some_and(|at| now.since(at) < FAILURE_WINDOW)
    });
    rejected.filter_map(|other| other.node).collect()
}

/// Takes the best node that still fits; tasks placed a moment ago may have filled it. One of `avoided` is taken only if no
/// other fits. If there is none, returns the reason of each node that refuses only this task.
fn next_node(
    state: &State,
    (task, avoided): (&Task, &BTreeSet<NodeId>),
    (unfit, rules): (impl Fn(&Node) -> Option<Unfit>, &Rules<'_>),
    found: &mut Candidates,
    turned_away: &mut BTreeMap<Unfit, usize>,
) -> Result<(Leaf, NodeId), Vec<Unfit>> {
    let (mut aside, mut own) = (Vec::new(), Vec::new());
    let (mut chosen, mut last_resort) = (None, None);
    // A node in a container takes reservations up to the memory of its host, but only if no other has the memory.
    let mut overcommitted = None;
    let memory = state
        .template(task.service, task.template)
        .map_or(0, |spec| spec.reservations.memory);
    let replaces_impaired = || {
        state
            .tasks_in(task.service, task.slot)
            .any(|other| state.is_evacuated(other))
    };
    while let Some((leaf, best)) = found.take() {
        let Some(node) = state.node(best.node) else {
            continue;
        };
        let unmet = rules.unmet(state, node);
        let is_impaired = state.impairment_on(node.id, task).is_some();
        if let Some(unfit) = unfit(node).or_else(|| rules.unfit(state, node)) {
            count(turned_away, unfit);
        } else if unmet != best.unmet {
            // A task was placed in its zone since it was ranked.
            found.put_back(leaf, Rank { unmet, ..best });
        } else if let Some(unfit) = filter::unfit_for_task(state, task, node) {
            aside.push((leaf, best));
            own.push(unfit);
        } else if is_impaired && replaces_impaired() {
            aside.push((leaf, best));
            own.push(Unfit::NetworkFault);
        } else if is_impaired
            || avoided.contains(&node.id)
            || state.evacuated_node() == Some(node.id)
        {
            last_resort.get_or_insert((leaf, best.node));
            aside.push((leaf, best));
        } else if memory > 0
            && state
                .load_of(node.id)
                .reserved
                .memory
                .saturating_add(memory)
                > node.description.usable_memory()
        {
            overcommitted.get_or_insert((leaf, best.node));
            aside.push((leaf, best));
        } else {
            chosen = Some((leaf, best.node));
            break;
        }
    }

    let chosen = chosen.or(overcommitted).or(last_resort);
    for (leaf, rank) in aside {
        if chosen != Some((leaf, rank.node)) {
            found.put_back(leaf, rank);
        }
    }
    chosen.ok_or(own)
}

/// Returns the age up to which failures count against a node. Those from before an update or a rollback were of another version.
fn failure_window(draft: &Draft<'_>, service: &Service) -> Duration {
    let started = service
        .update
        .as_ref()
        .map(|update| update.started.unix_millis());
    let age = started.and_then(|at| draft.wall.unix_millis().checked_sub(at));
    age.map_or(FAILURE_WINDOW, Duration::from_millis)
        .min(FAILURE_WINDOW)
}

fn rank(
    draft: &Draft<'_>,
    (service, rules): (&Service, &Rules<'_>),
    node: &Node,
    (load, of_service): (Load, u32),
) -> Rank {
    let (state, window) = (&draft.state, failure_window(draft, service));
    let recent = state.failures(service.id, node.id).iter();
    let recent = recent.filter(|at| draft.now.since(**at) < window).count();
    let has = node.description.resources;
    let share = |taken: u64, of: u64| {
        u128::from(taken)
            .saturating_mul(1000)
            .checked_div(u128::from(of))
            .unwrap_or_default()
    };
    let cpus = share(load.reserved.nano_cpus, has.nano_cpus);
    let reserved = cpus.max(share(load.reserved.memory, has.memory));
    let rank = Rank {
        fails: recent >= FAILURES_KEPT,
        unmet: rules.unmet(state, node),
        of_service,
        reserved: u64::try_from(reserved).unwrap_or(u64::MAX),
        tasks: load.tasks,
        node: node.id,
    };
    if state
        .placement(service.id)
        .is_some_and(|options| options.binpack)
    {
        // The complement reverses the order.
        return Rank {
            of_service: 0,
            reserved: !rank.reserved,
            tasks: !rank.tasks,
            ..rank
        };
    }
    rank
}

/// Whether a task with this spec would take resources that are being freed for another.
fn is_claimed(draft: &Draft<'_>, spec: &TaskSpec, node: NodeId) -> bool {
    draft.claims.contains_key(&node) && !suitability::reserves_nothing(spec)
}

fn assign(draft: &mut Draft<'_>, task: &Task, node: NodeId) {
    let spec = || draft.state.template(task.service, task.template);
    if !draft.claims.is_empty() && spec().is_some_and(|it| is_claimed(draft, it, node)) {
        let reason = suitability::explain(&BTreeMap::from([(Unfit::Claimed, 1)]));
        return set_pending_reason(draft, task, &reason);
    }
    let status = TaskStatus::of(TaskState::Assigned, draft.wall);
    let task = Task {
        node: Some(node),
        status,
        ..Task::clone(task)
    };
    draft.change(Change::PutTask(Arc::new(task)));
}

fn set_pending_reason(draft: &mut Draft<'_>, task: &Task, reason: &str) {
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
    // A reason that this pass has replaced and now restores keeps its time, so that nothing is proposed.
    let before = draft
        .base
        .task(task.id)
        .filter(|it| it.status.error == status.error);
    let status = before.map_or(status, |it| it.status.clone());
    draft.change(Change::Observed {
        task: task.id,
        status,
    });
}

#[cfg(test)]
mod tests {
    use skep_proto::spec::Mode;

    use super::*;
    use crate::plan::rolled_back;
    use crate::problems::tests::world::{World, spec};

    #[test]
    fn the_failures_of_a_version_that_was_rolled_back_count_against_no_node() {
        let (mut world, mut web) = (World::new(), spec("web", "works"));
        web.mode = Mode::Replicated { replicas: 3 };
        web.task.restart.delay = Duration::from_millis(100);
        web.update.failure_action = skep_proto::spec::FailureAction::Pause;
        world.create(web);
        world.run(10);
        world.set_image("web", "crashes");
        world.run(60);
        let service = world.service("web");
        let failures = |node: &Arc<Node>| world.state.failures(service.id, node.id).len();
        assert_eq!(world.state.nodes().map(failures).max(), Some(FAILURES_KEPT));

        let back = rolled_back(&world.state, &service, None, world.author());
        world.change(Change::PutService(Arc::new(back.unwrap())));
        world.run(30);
        world.update("web", |spec| spec.mode = Mode::Replicated { replicas: 6 });
        world.run(10);

        let counts = world
            .state
            .nodes()
            .map(|node| world.state.spread_of(service.id, node.id));
        assert_eq!(Vec::from_iter(counts), [2, 2, 2]);
    }
}
