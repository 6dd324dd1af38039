//! Chooses the fewest moves that spread services evenly. Pure.

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::sync::Arc;

use skep_proto::constraint::Key;
use skep_proto::ids::{NodeId, ServiceId, TaskId};
use skep_proto::node::{Availability, Node};
use skep_proto::resources::Resources;
use skep_proto::service::{Service, TaskMove};
use skep_proto::task::TaskState;

use super::{available, separated};
use crate::plan::affinity_rules::Rules;
use crate::plan::suitability::{self, Unfit};
use crate::plan::{filter, stop};
use crate::state::{Serving, State};

/// Maximum number of moves of one service in one rebalance. They are stored with the service.
const MAX_MOVES: usize = 1000;

/// What a rebalance evens out.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum RebalanceScope {
    /// The tasks of each service.
    Services,
    /// Also the nodes' total numbers of tasks, which matters for services with few replicas.
    Nodes,
}

/// Returns why the tasks of a service are not moved, if so.
pub fn obstacle(service: &Service) -> Option<&'static str> {
    stop::why_immovable(&service.spec).or_else(|| why_busy(service))
}

fn why_busy(service: &Service) -> Option<&'static str> {
    Some(match () {
        () if service.removed.is_some() => "it is being removed",
        () if service.unfinished().is_some() => "an update is not finished",
        () if service.rebalance.is_none() && !service.moving.is_empty() => {
            "its tasks are still moving after a scale-down"
        }
        () => return None,
    })
}

/// Returns the moves for `services`, which must have no [`obstacle`] and no rebalance in progress.
pub fn moves(
    state: &State,
    services: &[&Service],
    reach: RebalanceScope,
) -> BTreeMap<ServiceId, Vec<TaskMove>> {
    moves_between(state, services, reach, available(state).collect())
}

/// Returns those of `services` that would have moves if all nodes could reach each other.
pub fn blocked(state: &State, services: &[&Service], reach: RebalanceScope) -> Vec<ServiceId> {
    if separated(state).is_empty() {
        return Vec::new();
    }
    let nodes = state.nodes().map(AsRef::as_ref);
    let nodes = nodes
        .filter(|node| suitability::takes_tasks(node))
        .collect();
    let moves = moves_between(state, services, reach, nodes);
    moves.into_keys().collect()
}

/// Why no task can be moved off a node.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum NoMove {
    /// The spec of the service does not allow it in this cluster.
    Never(&'static str),
    /// It needs a change to finish, or a repair.
    NotNow(&'static str),
}

/// Returns the move of one running task of `service`, which must have no rebalance in progress, from a node to another.
pub(crate) fn move_off(state: &State, service: &Service, from: &Node) -> Result<TaskMove, NoMove> {
    let paused = as_it_runs(state, service, from.id);
    let service = paused.as_ref().unwrap_or(service);
    if let Some(reason) = stop::why_no_overlap(&service.spec) {
        return Err(NoMove::Never(reason));
    }

    let (load, spread) = (Load::of(state), Spread::of(state, service));
    let keys = &service.spec.task.spread;
    let best_of = |mut nodes: Vec<&Node>| {
        nodes.retain(|node| node.id != from.id);
        let inner = keys.get(1..).unwrap_or_default();
        load.target(&spread, &grouped(&nodes, keys), inner)
    };
    let active = state.nodes().map(AsRef::as_ref);
    let active = active.filter(|node| suitability::takes_tasks(node));
    // The spec of an unfinished update may be one that fits nowhere, while the task's own does.
    if service.unfinished().is_none() && best_of(active.collect()).is_none() {
        let may_return = |node: &Node| {
            let unfit = filter::all_unfit(state, service, &service.spec.task, node);
            let is_paused = node.spec.availability == Availability::Pause;
            let is_down = matches!(unfit[..], [Unfit::NotUp]);
            node.id != from.id
                && (is_down || (is_paused && matches!(unfit[..], [Unfit::NotActive])))
        };
        return Err(if state.nodes().any(|node| may_return(node)) {
            NoMove::NotNow("the nodes that could take it are paused or down")
        } else {
            NoMove::Never("no other node can take it")
        });
    }

    if let Some(reason) = why_busy(service) {
        return Err(NoMove::NotNow(reason));
    }
    if from.spec.availability.drains() {
        return Err(NoMove::NotNow("the drain of its node is not finished"));
    }
    let Some((_, to)) = best_of(available(state).collect()) else {
        if state.evacuated_node().is_some_and(|node| node != from.id) {
            return Err(NoMove::NotNow("another node has its maintenance turn"));
        }
        return Err(NoMove::NotNow(
            "the nodes cannot reach each other; see: skep network doctor",
        ));
    };
    match spread.movable.get(&from.id).map(|tasks| tasks.last()) {
        Some(Some(task)) => Ok(TaskMove { task: *task, to }),
        Some(None) => Err(NoMove::Never("other tasks there have an affinity to it")),
        None => Err(NoMove::NotNow("no task of its current version runs there")),
    }
}

/// Returns a service whose update is paused as if it had only the version that serves on a node. A moved task keeps its version.
fn as_it_runs(state: &State, service: &Service, node: NodeId) -> Option<Service> {
    service
        .unfinished()
        .filter(|update| update.state.paused())?;
    let serving = state.tasks_of(service.id).filter(|task| {
        task.node == Some(node)
            && task.desired == TaskState::Running
            && state.serving(task) != Serving::No
    });
    let template = serving.map(|task| task.template).min()?;

    let mut running = Service {
        template,
        update: None,
        ..service.clone()
    };
    Arc::make_mut(&mut running.spec)
        .task
        .clone_from(service.templates.get(&template)?);
    Some(running)
}

fn moves_between(
    state: &State,
    services: &[&Service],
    reach: RebalanceScope,
    nodes: Vec<&Node>,
) -> BTreeMap<ServiceId, Vec<TaskMove>> {
    let mut load = Load::of(state);
    let mut spreads: Vec<Spread<'_>> = services.iter().map(|it| Spread::of(state, it)).collect();
    for spread in spreads
        .iter_mut()
        .filter(|it| it.service.spec.mode.replicas() > Some(1))
    {
        let keys = &spread.service.spec.task.spread;
        load.even_out(spread, &nodes, keys);
    }
    while reach == RebalanceScope::Nodes && load.even_out_totals(&mut spreads, &nodes) {}
    let moved = spreads.into_iter().filter(|it| !it.moves.is_empty());
    moved.map(|it| (it.service.id, it.moves)).collect()
}

/// Where the tasks of one service are once its moves are done.
struct Spread<'a> {
    service: &'a Service,
    rules: Rules<'a>,
    counts: BTreeMap<NodeId, usize>,
    /// Running tasks that no move takes yet.
    movable: BTreeMap<NodeId, Vec<TaskId>>,
    moves: Vec<TaskMove>,
}

impl<'a> Spread<'a> {
    fn of(state: &State, service: &'a Service) -> Self {
        let (mut counts, mut movable) = (BTreeMap::new(), BTreeMap::<_, Vec<_>>::new());
        let tasks = state.tasks_of(service.id);
        for task in tasks.filter(|it| it.desired <= TaskState::Running && !it.status.state.ended())
        {
            let Some(node) = task.node else { continue };
            adjust(&mut counts, node, 1);
            if state.serving(task) != Serving::No && task.template == service.template {
                movable.entry(node).or_default().push(task.id);
            }
        }
        let rules = Rules::of(state, service);
        for (node, tasks) in &mut movable {
            if state
                .node(*node)
                .is_some_and(|it| rules.has_followers(state, it))
            {
                tasks.pop();
            }
        }
        Self {
            service,
            rules,
            counts,
            movable,
            moves: Vec::new(),
        }
    }

    fn can_give(&self, node: &Node) -> bool {
        self.moves.len() < MAX_MOVES && self.movable.get(&node.id).is_some_and(|it| !it.is_empty())
    }
}

fn adjust(counts: &mut BTreeMap<NodeId, usize>, node: NodeId, by: isize) {
    let count = counts.entry(node).or_default();
    *count = count.saturating_add_signed(by);
}

fn sum(counts: &BTreeMap<NodeId, usize>, nodes: &[&Node]) -> usize {
    nodes.iter().filter_map(|it| counts.get(&it.id)).sum()
}

/// Divides nodes by the first spread preference, or one by one after the last.
fn grouped<'a>(nodes: &[&'a Node], keys: &[Key]) -> Vec<Vec<&'a Node>> {
    let Some(key) = keys.first() else {
        return nodes.iter().map(|node| vec![*node]).collect();
    };
    let mut groups: BTreeMap<_, Vec<&Node>> = BTreeMap::new();
    for node in nodes {
        groups
            .entry(key.of(node).unwrap_or_default())
            .or_default()
            .push(node);
    }
    groups.into_values().collect()
}

/// The load of all nodes once the moves are done. A moved task holds its old resources until it has stopped.
struct Load<'a> {
    state: &'a State,
    totals: BTreeMap<NodeId, usize>,
    reserved: BTreeMap<NodeId, Resources>,
    generic: BTreeMap<(NodeId, String), u64>,
}

impl<'a> Load<'a> {
    fn of(state: &'a State) -> Self {
        let mut totals = BTreeMap::new();
        let tasks = state
            .tasks_unordered()
            .filter(|it| it.desired <= TaskState::Running && !it.status.state.ended());
        for node in tasks
            .filter(|it| !state.gives_way(it))
            .filter_map(|it| it.node)
        {
            adjust(&mut totals, node, 1);
        }
        let rebalances = state.rebalancing().filter_map(|it| it.rebalance.as_ref());
        for waiting in rebalances.flat_map(|it| &it.waiting) {
            if let Some(from) = state.task(waiting.task).and_then(|it| it.node) {
                adjust(&mut totals, from, -1);
                adjust(&mut totals, waiting.to, 1);
            }
        }
        Self {
            state,
            totals,
            reserved: BTreeMap::new(),
            generic: BTreeMap::new(),
        }
    }

    fn can_take(&self, spread: &Spread<'_>, node: &Node) -> bool {
        let (state, spec, has) = (self.state, &spread.service.spec.task, &node.description);
        let planned = self.reserved.get(&node.id).copied().unwrap_or_default();
        let reserved = state.load_of(node.id).reserved.plus(planned);
        let generic_fits = |(kind, amount): (&String, &u64)| {
            let planned = self
                .generic
                .get(&(node.id, kind.clone()))
                .copied()
                .unwrap_or_default();
            let taken = state.generic_taken(node.id, kind).saturating_add(planned);
            has.generic
                .get(kind)
                .is_some_and(|all| all.saturating_sub(taken) >= *amount)
        };
        let count = u32::try_from(sum(&spread.counts, &[node])).unwrap_or(u32::MAX);
        has.resources.less(reserved).holds(spec.reservations)
            && spec.generic.iter().all(generic_fits)
            && spec.max_per_node.is_none_or(|max| count < max)
            && filter::unfit_alone(state, spread.service, spec, node).is_none()
            && spread.rules.welcome(state, node)
    }

    fn shift(&mut self, spread: &mut Spread<'_>, from: NodeId, to: NodeId) {
        let task = spread.movable.get_mut(&from).and_then(Vec::pop);
        spread.moves.extend(task.map(|task| TaskMove { task, to }));
        for counts in [&mut spread.counts, &mut self.totals] {
            adjust(counts, from, -1);
            adjust(counts, to, 1);
        }
        let spec = &spread.service.spec.task;
        let reserved = self.reserved.entry(to).or_default();
        *reserved = reserved.plus(spec.reservations);
        for (kind, amount) in &spec.generic {
            let taken = self.generic.entry((to, kind.clone())).or_default();
            *taken = taken.saturating_add(*amount);
        }
    }

    /// Moves tasks from the fullest group to the emptiest while they differ by two, then does so within each group.
    fn even_out(&mut self, spread: &mut Spread<'_>, nodes: &[&Node], keys: &[Key]) {
        let (groups, inner) = (grouped(nodes, keys), keys.get(1..).unwrap_or_default());
        while let Some((most, from)) = self.source(spread, &groups, inner)
            && let Some((least, to)) = self.target(spread, &groups, inner)
            && most.saturating_sub(least) >= 2
        {
            self.shift(spread, from, to);
        }
        for group in groups.iter().filter(|it| it.len() > 1) {
            self.even_out(spread, group, inner);
        }
    }

    /// Returns the task count of the fullest group that can give a task, and the best node in it.
    fn source(
        &self,
        spread: &Spread<'_>,
        groups: &[Vec<&Node>],
        inner: &[Key],
    ) -> Option<(usize, NodeId)> {
        let able = groups
            .iter()
            .filter(|group| group.iter().any(|it| spread.can_give(it)));
        let group = able.max_by_key(|it| (sum(&spread.counts, it), sum(&self.totals, it)))?;
        let node = match group.as_slice() {
            [only] => only.id,
            _ => {
                self.source(
                    spread,
                    &grouped(group, inner),
                    inner.get(1..).unwrap_or_default(),
                )?
                .1
            }
        };
        Some((sum(&spread.counts, group), node))
    }

    /// Returns the task count of the emptiest group that can take a task, and the best node in it.
    fn target(
        &self,
        spread: &Spread<'_>,
        groups: &[Vec<&Node>],
        inner: &[Key],
    ) -> Option<(usize, NodeId)> {
        let able = groups
            .iter()
            .filter(|group| group.iter().any(|it| self.can_take(spread, it)));
        let group = able.min_by_key(|it| (sum(&spread.counts, it), sum(&self.totals, it)))?;
        let node = match group.as_slice() {
            [only] => only.id,
            _ => {
                self.target(
                    spread,
                    &grouped(group, inner),
                    inner.get(1..).unwrap_or_default(),
                )?
                .1
            }
        };
        Some((sum(&spread.counts, group), node))
    }

    /// Moves tasks from the busiest nodes to the idlest, where that makes no service less even. Returns whether it
    /// moved any.
    fn even_out_totals(&mut self, spreads: &mut [Spread<'_>], nodes: &[&Node]) -> bool {
        let (mut sources, mut targets, mut moved) = (nodes.to_vec(), nodes.to_vec(), false);
        loop {
            let total = |node: &Node| sum(&self.totals, &[node]);
            sources.sort_by_key(|it| (total(it), Reverse(it.id)));
            targets.sort_by_key(|it| (total(it), it.id));
            let Some(from) = sources.last().copied() else {
                return moved;
            };
            let givers = spreads
                .iter()
                .enumerate()
                .filter(|(_, it)| it.can_give(from));
            let givers: Vec<(usize, &Spread<'_>)> = givers.collect();
            let mut idle = targets
                .iter()
                .take_while(|to| total(from).saturating_sub(total(to)) >= 2);
            let found = idle.find_map(|to| {
                let suits = |spread: &Spread<'_>| {
                    let mut keys = spread.service.spec.task.spread.iter();
                    sum(&spread.counts, &[from]) > sum(&spread.counts, &[to])
                        && keys.all(|key| key.of(from) == key.of(to))
                        && self.can_take(spread, to)
                };
                givers
                    .iter()
                    .find(|(_, it)| suits(it))
                    .map(|(at, _)| (*at, to.id))
            });
            match found.and_then(|(at, to)| Some((spreads.get_mut(at)?, to))) {
                Some((spread, to)) => {
                    self.shift(spread, from.id, to);
                    moved = true;
                }
                None => drop(sources.pop()),
            }
        }
    }
}
