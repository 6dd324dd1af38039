//! Affinity: where the tasks of a service may run, given the tasks of the services that its rules name. Pure.
//!
//! A rule also binds the service that it names. That one stays away too, or prefers the places of its followers.

use std::cell::RefCell;
use std::collections::BTreeMap;

use skep_proto::ids::{NodeId, ServiceId};
use skep_proto::node::{Availability, Node};
use skep_proto::option::AffinityRule;
use skep_proto::service::Service;
use skep_proto::task::{Slot, Task, TaskState};

use super::suitability::Unfit;
use super::volume_home;
use crate::state::State;

/// The rules that bind one service. It remembers where other services run, so it lasts only while those stay unchanged.
pub(crate) struct Rules<'a> {
    pub(super) service: &'a Service,
    pub(super) rules: Vec<Bound>,
}

pub(super) struct Bound {
    pub(super) rule: AffinityRule,
    /// The name of the service that has the rule, if that is another.
    pub(super) owner: Option<String>,
    /// The service at the other end, if it exists.
    pub(super) other: Option<ServiceId>,
    /// The node with the volume of a job that stays away. It has no task there between its runs.
    job_data: Option<NodeId>,
    /// Whether that runs in a zone.
    known: RefCell<BTreeMap<String, bool>>,
}

pub(super) fn rules_of(state: &State, id: ServiceId) -> &[AffinityRule] {
    state.placement(id).map_or(&[], |it| &it.affinity)
}

fn job_data(state: &State, id: ServiceId) -> Option<NodeId> {
    let job = state.service(id).filter(|it| it.spec.mode.is_job())?;
    Some(volume_home::node_of(state, job, Slot::Replica(1))?.id)
}

impl<'a> Rules<'a> {
    pub(crate) fn of(state: &State, service: &'a Service) -> Self {
        let bound = |rule: &AffinityRule, owner, other: Option<ServiceId>| Bound {
            rule: rule.clone(),
            owner,
            other,
            job_data: other
                .filter(|it| rule.away && *it != service.id)
                .and_then(|it| job_data(state, it)),
            known: RefCell::default(),
        };
        let own = rules_of(state, service.id).iter();
        let mut rules = Vec::from_iter(
            own.map(|it| bound(it, None, state.service_named(&it.service).map(|it| it.id))),
        );
        let name = &service.spec.name;
        for owner in state
            .with_affinity_to(name)
            .into_iter()
            .filter(|it| it.id != service.id)
        {
            let theirs = rules_of(state, owner.id)
                .iter()
                .filter(|it| it.service == *name);
            rules.extend(theirs.map(|it| bound(it, Some(owner.spec.name.clone()), Some(owner.id))));
        }
        Self { service, rules }
    }

    /// Returns the first required rule that excludes `node` for a new task.
    pub(super) fn unfit(&self, state: &State, node: &Node) -> Option<Unfit> {
        let mut required = self.rules.iter().filter(|it| it.is_required());
        required
            .find(|it| !self.holds(state, it, node, 0))
            .map(Bound::unfit)
    }

    /// Counts the preferences that a new task on `node` would not meet.
    pub(crate) fn unmet(&self, state: &State, node: &Node) -> usize {
        let is_unmet = |it: &&Bound| {
            it.job_data == Some(node.id) || !it.is_required() && !self.holds(state, it, node, 0)
        };
        self.rules.iter().filter(is_unmet).count()
    }

    /// Whether a rebalance may move a task to `node`: it goes against no preference.
    pub(super) fn welcome(&self, state: &State, node: &Node) -> bool {
        self.rules.iter().all(|it| {
            it.is_follower() || it.job_data != Some(node.id) && self.holds(state, it, node, 0)
        })
    }

    /// Whether a task of another service runs at the place of `node` in order to be with this one.
    pub(super) fn has_followers(&self, state: &State, node: &Node) -> bool {
        self.rules
            .iter()
            .any(|it| it.is_follower() && it.other_is_at(state, node))
    }

    /// Whether a task may take its data to `to` before the services that it follows are there: no node but `from` has them.
    pub(crate) fn may_go_ahead(&self, state: &State, from: &Node, to: &Node) -> bool {
        let mut away = self
            .rules
            .iter()
            .filter(|it| it.is_required() && it.rule.away);
        away.all(|it| self.holds(state, it, to, 0))
            && state
                .nodes()
                .all(|it| it.id == from.id || self.unfit(state, it).is_some())
    }

    /// Returns a required rule that a task breaks by staying on `node`.
    pub(super) fn broken(&self, state: &State, node: &Node) -> Option<Unfit> {
        let mut own = self
            .rules
            .iter()
            .filter(|it| it.is_required() && it.owner.is_none());
        own.find(|it| !self.holds(state, it, node, 1))
            .map(Bound::unfit)
    }

    /// `placed` is 1 if the task in question is on the node already.
    fn holds(&self, state: &State, bound: &Bound, node: &Node, placed: usize) -> bool {
        if bound
            .rule
            .by
            .as_ref()
            .is_some_and(|key| key.of(node).is_none())
        {
            return bound.owner.is_some() && bound.rule.away;
        }
        let is_alone = || {
            let hosts = hosts_beside(state, &bound.rule, self.service.id, node);
            hosts
                .flat_map(|host| 0..self.staying(state, host))
                .nth(placed)
                .is_none()
        };
        if bound.other == Some(self.service.id) {
            !bound.rule.away || is_alone()
        } else if bound.is_follower() {
            // A task that an update is replacing does not serve them for long.
            let is_outdated = || {
                let mut tasks = hosts_beside(state, &bound.rule, self.service.id, node)
                    .flat_map(|it| state.tasks_on(it));
                !tasks.any(|it| {
                    (it.service, it.template) == (self.service.id, self.service.template)
                        && is_live(it)
                })
            };
            bound.other_is_at(state, node)
                && (is_alone() || self.service.updating().is_some() && is_outdated())
        } else {
            bound.other_is_at(state, node) != bound.rule.away
        }
    }

    /// Counts the service's tasks on a node, without those that stop once their replacement runs.
    fn staying(&self, state: &State, node: NodeId) -> usize {
        let all = usize::try_from(state.spread_of(self.service.id, node)).unwrap_or(usize::MAX);
        let surges = state
            .node(node)
            .is_some_and(|it| it.spec.availability == Availability::Surge);
        if !surges && self.service.moving.is_empty() {
            return all;
        }
        let own = state
            .tasks_on(node)
            .filter(|it| it.service == self.service.id && is_live(it));
        own.filter(|it| !state.gives_way(it)).count()
    }
}

impl Bound {
    fn is_follower(&self) -> bool {
        self.owner.is_some() && !self.rule.away
    }

    pub(super) fn is_required(&self) -> bool {
        !self.rule.preferred && !self.is_follower()
    }

    pub(super) fn unfit(&self) -> Unfit {
        Unfit::Affinity(self.rule.to_string(), self.owner.clone())
    }

    /// A task on a node that is down attracts no others, but may still run and so keeps them away.
    pub(super) fn other_is_at(&self, state: &State, node: &Node) -> bool {
        let Some(other) = self.other else {
            return false;
        };
        let find = || {
            hosts_beside(state, &self.rule, other, node)
                .any(|it| self.rule.away || !state.is_down(it))
        };
        let Some(zone) = self.rule.by.as_ref().and_then(|key| key.of(node)) else {
            return find();
        };
        let mut known = self.known.borrow_mut();
        known
            .get(&*zone)
            .copied()
            .unwrap_or_else(|| *known.entry(zone.into_owned()).or_insert_with(find))
    }
}

pub(super) fn is_live(task: &Task) -> bool {
    task.desired <= TaskState::Running && !task.status.state.ended()
}

/// The nodes with a task of `service` that are the same place as `node` for this rule.
fn hosts_beside(
    state: &State,
    rule: &AffinityRule,
    service: ServiceId,
    node: &Node,
) -> impl Iterator<Item = NodeId> {
    let itself = (state.spread_of(service, node.id) > 0).then_some(node.id);
    let zone = rule.by.iter().filter_map(|key| Some((key, key.of(node)?)));
    let others = zone.flat_map(move |(key, zone)| {
        let hosts = state.hosts_of(service).filter(|it| *it != node.id);
        hosts.filter(move |id| state.node(*id).and_then(|it| key.of(it)).as_deref() == Some(&*zone))
    });
    itself.into_iter().chain(others)
}

/// Where replicas stay away from each other, a task that is being moved leaves its place only to its own replacement.
pub(super) fn unfit_for_task(state: &State, task: &Task, node: &Node) -> Option<Unfit> {
    let is_own = |rule: &AffinityRule| {
        state
            .service_named(&rule.service)
            .is_some_and(|it| it.id == task.service)
    };
    let mut rules = rules_of(state, task.service)
        .iter()
        .filter(|it| it.away && !it.preferred && is_own(it));
    let broken = rules.find(|rule| {
        let mut tasks =
            hosts_beside(state, rule, task.service, node).flat_map(|it| state.tasks_on(it));
        tasks.any(|it| it.service == task.service && it.slot != task.slot && is_live(it))
    });
    broken.map(|it| Unfit::Affinity(it.to_string(), None))
}
