//! Whether something under way frees a place for a task that has no node. Pure.

use std::collections::BTreeSet;
use std::sync::Arc;

use skep_proto::ids::ServiceId;
use skep_proto::node::Node;
use skep_proto::service::{Service, UpdateState};
use skep_proto::task::{Slot, Task, TaskState, TaskStatus};
use skep_proto::time::WallTime;

use crate::plan::claim::{Claim, claim};
use crate::plan::suitability::Unfit;
use crate::plan::volume_wait::Placement;
use crate::plan::{filter, volume_home, volumes};
use crate::state::{Change, Entry, State};

/// Whether a node takes `task` now, or will once the tasks that are stopping have ended.
pub(super) fn frees_up(state: &State, service: &Service, task: &Task) -> bool {
    let Some(spec) = service.templates.get(&task.template) else {
        return false;
    };
    if task.status.state == TaskState::New {
        // It lacks an address, which a service that is being removed gives back.
        let mut tasks = state
            .removed_services()
            .flat_map(|it| state.tasks_of(it.id));
        return tasks.any(|it| it.node.is_some_and(|id| !state.is_down(id)));
    }
    let placement = volumes::place(state, task, None, state.time());
    let nodes: Vec<&Arc<Node>> = match (&placement, task.slot) {
        (Some(Placement::Node(_)), _) => return true,
        (Some(Placement::Wait(wait)), _) if wait.until.is_some() => return true,
        (Some(Placement::Wait(wait)), _) => wait
            .node
            .and_then(|id| state.node(id))
            .into_iter()
            .collect(),
        (_, Slot::Node(home)) => state.node(home).into_iter().collect(),
        (_, Slot::Replica(_)) => state.nodes().collect(),
    };
    let has_data = matches!(placement, Some(Placement::Wait(_)))
        && volume_home::has_record(state, service, task.slot);
    let unfit = |state: &State, node: &Node| {
        let filters = if has_data {
            filter::unfit_with_data
        } else {
            filter::unfit
        };
        filters(state, service, spec, node).or_else(|| volume_home::unfit(state, task, node))
    };
    let mut full = Vec::new();
    for node in nodes {
        match unfit(state, node) {
            None => return true,
            Some(
                Unfit::Cpu
                | Unfit::Memory
                | Unfit::Generic(_)
                | Unfit::MaxPerNode(_)
                | Unfit::Affinity(..)
                | Unfit::Port(_),
            ) => full.push(node),
            Some(_) => {}
        }
    }
    let rolling = rolling(state);
    let there = full.iter().flat_map(|node| state.tasks_on(node.id));
    let ends = there
        .filter(|it| will_end(state, &rolling, it))
        .map(|it| Change::Observed {
            task: it.id,
            status: TaskStatus::of(TaskState::Shutdown, WallTime::default()),
        });
    let entry = Entry {
        changes: ends.collect(),
        ..Entry::default()
    };
    let mut later = state.draft();
    later.apply(state.applied().saturating_add(1), &entry);
    full.iter().any(|node| unfit(&later, node).is_none())
}

/// Services whose update goes on and does not wait for a node itself.
fn rolling(state: &State) -> BTreeSet<ServiceId> {
    let unplaced = |it: &Arc<Task>| it.node.is_none() && !it.status.error.is_empty();
    let rolling = state.updating().filter(|service| {
        let goes_on = service
            .updating()
            .is_some_and(|it| it.state != UpdateState::Canary && it.waits_for().is_none());
        goes_on && !state.tasks_of(service.id).any(unplaced)
    });
    rolling.map(|service| service.id).collect()
}

fn will_end(state: &State, rolling: &BTreeSet<ServiceId>, task: &Task) -> bool {
    let service = state.service(task.service);
    let Some(service) = service.filter(|_| !task.status.state.ended()) else {
        return false;
    };
    task.desired > TaskState::Running
        || claim(state, service, task.slot) == Claim::Empty
        // A job that is being retried may hold its place for ever.
        || service.spec.mode.is_job() && task.start_at.is_none()
        || rolling.contains(&service.id) && task.template != service.template
}
