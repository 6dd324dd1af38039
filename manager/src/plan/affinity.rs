//! Moves the tasks that break an affinity rule, and explains those that stay. Pure.

mod check;

use std::cell::RefCell;
use std::collections::BTreeSet;
use std::ops::Bound::{Excluded, Unbounded};
use std::sync::Arc;

use skep_proto::ids::ServiceId;
use skep_proto::node::Node;
use skep_proto::service::Service;
use skep_proto::task::{Task, TaskState};

use super::affinity_rules::{Rules, is_live, rules_of};
use super::data::has_local_data;
use super::draft::Draft;
use super::stop::{Conditions, Guard, Purpose, moves_start_first};
use super::{filter, task_edits};
use crate::state::{Change, FAILURES_KEPT, State};
pub use check::check;
pub(crate) use check::{check_consistent, check_names};

/// The services that may break a required rule, from one pass of a leader to the next.
pub(crate) type Misplaced = RefCell<BTreeSet<ServiceId>>;

/// Adds the services that a change may have made break a rule.
fn add_affected(draft: &Draft<'_>, services: &mut BTreeSet<ServiceId>) {
    let state = &draft.state;
    if state.with_affinity().next().is_none() {
        return;
    }
    for changed in draft
        .service_ids()
        .into_iter()
        .filter_map(|id| state.service(id))
    {
        if !rules_of(state, changed.id).is_empty() {
            services.insert(changed.id);
        }
        services.extend(
            state
                .with_affinity_to(&changed.spec.name)
                .into_iter()
                .map(|other| other.id),
        );
    }
}

/// Moves tasks that break a required rule and can run elsewhere, or else the task that one with local data follows. It moves
/// one for each service in a pass, because two might count on the same free place.
pub(super) fn enforce(draft: &mut Draft<'_>, misplaced: Option<&Misplaced>) {
    let all;
    let misplaced = if let Some(misplaced) = misplaced {
        add_affected(draft, &mut misplaced.borrow_mut());
        misplaced
    } else {
        all = RefCell::new(
            draft
                .state
                .placed_with_affinity()
                .map(|service| service.id)
                .collect(),
        );
        &all
    };

    let mut misplaced = misplaced.borrow_mut();
    misplaced.retain(|id| draft.base.service(*id).is_some());
    let mut after = Unbounded;
    while let Some(&id) = misplaced.range((after, Unbounded)).next() {
        after = Excluded(id);
        if draft.full() {
            return;
        }
        let Some(service) = draft.state.service(id).cloned() else {
            continue;
        };
        let (state, mut guard) = (&draft.state, draft.guard());
        let rules = Rules::of(state, &service);
        let hosts = state.hosts_of(service.id).filter(|it| !state.is_down(*it));
        let hosts = hosts.filter_map(|it| state.node(it));
        let wrong = Vec::from_iter(hosts.filter(|it| rules.broken(state, it).is_some()));
        // The changes of this pass may never be committed.
        if wrong.is_empty() && draft.touched.is_empty() {
            misplaced.remove(&id);
        }
        if wrong.is_empty() || state.nodes().all(|it| rules.unfit(state, it).is_some()) {
            continue;
        }
        let tasks = wrong.iter().flat_map(|it| state.tasks_on(it.id));
        let tied = wrong.iter().filter(|it| {
            has_local_data(&service.spec.task) && !draft.shutting_down.contains(&it.id)
        });
        let stopped = tasks
            .filter(|it| it.service == service.id && is_live(it))
            .chain(tied.flat_map(|it| would_join(state, &rules, it)))
            .find(|it| guard.check(it, Purpose::Affinity).is_ok())
            .cloned();
        match (stopped, guard.next_change()) {
            (Some(task), _) => {
                move_away(draft, &task);
                add_affected(draft, &mut misplaced);
            }
            (None, Some(at)) => draft.wake(at),
            (None, None) => {}
        }
    }
}

/// Has a task replaced on another node, in the update order of its service.
fn move_away(draft: &mut Draft<'_>, task: &Task) {
    let service = draft
        .state
        .service(task.service)
        .filter(|service| task.status.state == TaskState::Running && moves_start_first(service));
    let Some(mut service) = service.map(|service| Service::clone(service)) else {
        return task_edits::end(draft, task.id);
    };
    service.moving.insert(task.id);
    draft.change(Change::PutService(Arc::new(service)));
}

/// Returns the services that have a rule or are named by one, and have tasks that are being moved. A change of another
/// service may take the reason for those moves away.
pub(super) fn moving_services(state: &State) -> impl Iterator<Item = ServiceId> {
    let is_bound = move |service: &&Arc<Service>| {
        !rules_of(state, service.id).is_empty()
            || !state.with_affinity_to(&service.spec.name).is_empty()
    };
    let bound = state.with_moving_tasks().filter(is_bound);
    bound.map(|service| service.id)
}

/// Whether a rule still needs the move of `task`. Called off, it would only be started again.
pub(super) fn needs_move(state: &State, service: &Service, task: &Task) -> bool {
    let node = task.node.and_then(|id| state.node(id));
    let is_excluded =
        node.is_some_and(|node| Rules::of(state, service).unfit(state, node).is_some());
    let is_waiting = |follower: &Arc<Service>| {
        let rules = Rules::of(state, follower);
        let mut hosts = state.hosts_of(follower.id).filter_map(|id| state.node(id));
        has_local_data(&follower.spec.task) && hosts.any(|node| rules.broken(state, node).is_some())
    };
    is_excluded
        || state
            .with_affinity_to(&service.spec.name)
            .into_iter()
            .any(is_waiting)
}

/// Returns the tasks of a followed service that no follower needs where they are, and that would start again beside the
/// follower on `node`. Nothing may rank another node higher, or they would be stopped again and again.
fn would_join<'a>(state: &'a State, follower: &Rules<'_>, node: &Node) -> Vec<&'a Arc<Task>> {
    let mut with = follower
        .rules
        .iter()
        .filter(|it| it.is_required() && !it.rule.away);
    let missing = with.find(|it| !it.other_is_at(state, node));
    let Some(other) = missing.and_then(|it| state.service(it.other?)) else {
        return Vec::new();
    };
    let (rules, spec) = (Rules::of(state, other), &other.spec.task);
    let live = || state.tasks_of(other.id).filter(|it| is_live(it));
    let is_chosen = spec.spread.is_empty()
        && state.failures(other.id, node.id).len() < FAILURES_KEPT
        && rules.unmet(state, node) == 0
        && filter::unfit(state, other, spec, node).is_none()
        && live().all(|it| it.status.state == TaskState::Running);
    let is_spare = |task: &&Arc<Task>| {
        let own = task.node.and_then(|id| state.node(id));
        is_chosen && own.is_some_and(|it| !rules.has_followers(state, it))
    };
    live().filter(is_spare).collect()
}

/// Names the label or the service that a required rule lacks.
pub(super) fn notes(state: &State, service: &Service, node: &Node) -> impl Iterator<Item = String> {
    let required = rules_of(state, service.id)
        .iter()
        .filter(|it| !it.preferred);
    required.filter_map(|rule| match &rule.by {
        Some(key) if key.of(node).is_none() => Some(format!("it has no {key}")),
        _ if rule.away || state.service_named(&rule.service).is_some() => None,
        _ => Some(format!("there is no service {}", rule.service)),
    })
}

/// Explains why a running task stays where it breaks a rule.
pub(super) fn delay(
    state: &State,
    service: &Service,
    task: &Task,
    node: &Node,
    conditions: Conditions<'_>,
) -> Option<String> {
    let broken = Rules::of(state, service).broken(state, node)?.text();
    let refusal = Guard::new(state, conditions)
        .check(task, Purpose::Affinity)
        .err()?;
    (task.status.state == TaskState::Running)
        .then(|| format!("it is running with {broken}, because it {refusal}"))
}
