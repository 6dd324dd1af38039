//! Scheduler filters: whether a node can take a task, and if not, why. Pure.
//!
//! Some filters depend only on the node and hold until it changes; the others depend on what runs there and are
//! evaluated again after each placement.

use std::collections::BTreeMap;
use std::sync::Arc;

use skep_proto::expand::has_templates;
use skep_proto::ids::NodeId;
use skep_proto::node::{Availability, Node};
use skep_proto::service::Service;
use skep_proto::spec::TaskSpec;
use skep_proto::task::{Task, TaskState};

use super::affinity_rules::{self, Rules};
use super::suitability::{
    Unfit, cannot_encrypt, cannot_run_hooks, explain, occupied, ports_in_use, short_of, too_many,
    unmet, unready, unsuitable, wrong_platform,
};
use super::{moved_data, volume_home};
use crate::state::{State, slot_volumes, uses};

/// Returns the first filter that excludes `node` for this spec.
pub(crate) fn unfit(
    state: &State,
    service: &Service,
    spec: &TaskSpec,
    node: &Node,
) -> Option<Unfit> {
    unfit_alone(state, service, spec, node).or_else(|| Rules::of(state, service).unfit(state, node))
}

/// Like [`unfit`], without the affinity rules.
pub(super) fn unfit_alone(
    state: &State,
    service: &Service,
    spec: &TaskSpec,
    node: &Node,
) -> Option<Unfit> {
    unready(node)
        .next()
        .or_else(|| cannot_run_hooks(spec, node))
        .or_else(|| cannot_encrypt(state, spec, node))
        .or_else(|| unsuitable(spec, node))
        .or_else(|| volume_home::lacks_driver(state, spec, node))
        .or_else(|| occupied(state, service, spec, node))
        .or_else(|| moved_data::unusable(state, slot_volumes::written_names(spec), node))
}

/// Like [`unfit`], for the node that has the task's data: neither a pause nor an affinity rule excludes it.
pub(super) fn unfit_with_data(
    state: &State,
    service: &Service,
    spec: &TaskSpec,
    node: &Node,
) -> Option<Unfit> {
    let is_paused = node.spec.availability == Availability::Pause;
    let mut all = all_unfit(state, service, spec, node).into_iter();
    all.find(|it| match it {
        Unfit::NotActive => !is_paused,
        Unfit::Affinity(..) => false,
        _ => true,
    })
}

/// Returns every filter that excludes `node` for this spec.
pub(crate) fn all_unfit(
    state: &State,
    service: &Service,
    spec: &TaskSpec,
    node: &Node,
) -> Vec<Unfit> {
    let mut found: Vec<Unfit> = unready(node).collect();
    found.extend(cannot_run_hooks(spec, node));
    found.extend(cannot_encrypt(state, spec, node));
    found.extend(unmet(spec, node).map(Unfit::Constraint));
    found.extend(wrong_platform(spec, node));
    found.extend(volume_home::lacks_driver(state, spec, node));
    found.extend(short_of(state, spec, node));
    found.extend(too_many(state, service, spec, node));
    found.extend(ports_in_use(state, service, node).map(Unfit::Port));
    found.extend(moved_data::unusable(
        state,
        slot_volumes::written_names(spec),
        node,
    ));
    found.extend(Rules::of(state, service).unfit(state, node));
    found
}

/// Whether this spec uses templates that are expanded for each task.
pub fn templated(state: &State, spec: &TaskSpec) -> bool {
    let mut files = uses(spec).filter_map(|(id, _)| state.file(id));
    has_templates(&spec.container) || files.any(|file| file.spec.template)
}

/// Explains why no available node suits this spec, regardless of load. Returns `None` if one does.
pub fn no_suitable_node(state: &State, spec: &TaskSpec) -> Option<String> {
    let mut turned_away = BTreeMap::new();
    for node in state.nodes() {
        let down = state.is_down(node.id).then_some(Unfit::NotUp);
        count(&mut turned_away, unsuitable(spec, node).or(down)?);
    }
    Some(explain(&turned_away))
}

/// Returns the first filter that excludes `node` for this task, but maybe not for others with its spec.
pub(super) fn unfit_for_task(state: &State, task: &Task, node: &Node) -> Option<Unfit> {
    // A job that started now would be killed half way.
    if state.rebooting_node() == Some(node.id) && state.service(task.service)?.spec.mode.is_job() {
        return Some(Unfit::NotUp);
    }

    let unfit = former(state, task, node.id).or_else(|| volume_home::unfit(state, task, node));
    let unfit = unfit.or_else(|| affinity_rules::unfit_for_task(state, task, node));
    unfit.or_else(|| {
        let spec = state.template(task.service, task.template)?;
        let templated = slot_volumes::written_names(spec).any(|it| it.contains("{{"));
        if !templated || moved_data::all(state).is_empty() {
            return None;
        }
        let volumes = slot_volumes::of_task(state, task, Some(node));
        moved_data::unusable(state, volumes.iter().map(|it| &it.name), node)
    })
}

/// What was lost with its node and came back runs until it has been told to end: beside it, a new one would write to the
/// same volumes, where there are any. Nor does a task that is moved come back to its node.
fn former(state: &State, task: &Task, node: NodeId) -> Option<Unfit> {
    let service = state.service(task.service);
    if let Some(service) = service.filter(|it| !it.moving.is_empty() && it.updating().is_none()) {
        let mut slot = state.tasks_in(task.service, task.slot);
        if slot.any(|it| it.node == Some(node) && service.moving.contains(&it.id)) {
            return Some(Unfit::Former);
        }
    }
    if !super::data::writes(state, task) {
        return None;
    }
    let still_there = |it: &Arc<Task>| {
        let stopping = it.desired > TaskState::Running && !it.status.state.ended();
        it.node == Some(node) && stopping && state.times(it.id).lost
    };
    let mut slot = state.tasks_in(task.service, task.slot);
    slot.any(still_there).then_some(Unfit::Former)
}

/// Counts one more node as excluded for this reason.
pub(super) fn count(turned_away: &mut BTreeMap<Unfit, usize>, unfit: Unfit) {
    let count = turned_away.entry(unfit).or_default();
    *count = count.saturating_add(1);
}
