//! Records the evidence against nodes and their tasks, and moves the stateless tasks that would serve better elsewhere. Pure.
//!
//! The evidence is stored, because the networks' views follow from the state alone, and so that a new leader continues.

mod reachability;
mod silence;
mod steadiness;
#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use skep_proto::ids::{NodeId, ServiceId, TaskId};
use skep_proto::node::{Node, NodeState};
use skep_proto::task::{Slot, Task, TaskState};
use skep_proto::time::ClusterTime;

use crate::decision::{Call, Decisions, Observations};
use crate::plan::{data, deallocate, filter, node_loss, stop};
use crate::state::{Cause, Change, Entry, NodeCondition, State};

/// The probes have found by then whether a move has helped.
const MOVE_TRIAL: Duration = Duration::from_secs(30);

/// A daemon that is silent for no longer than this loses no task for its outdated backends.
const SHORT_PAUSE: Duration = Duration::from_secs(10);

/// How long a replaced task on a silent node may respond to the requests that it has. Its clients are then reset.
const LAST_REQUESTS: Duration = Duration::from_secs(5);

/// The records that the nodes should have.
type Conditions = BTreeMap<NodeId, NodeCondition>;

#[derive(Default)]
pub(super) struct Memory {
    reachability: reachability::Memory,
    silence: silence::Memory,
    steadiness: steadiness::Memory,
    /// The services whose tasks move unless their image has a volume.
    inspected: BTreeSet<ServiceId>,
    /// The last task of each slot that was moved, and when.
    moved: BTreeMap<(ServiceId, Slot), (TaskId, ClusterTime)>,
}

pub(super) fn decide(
    state: &State,
    observed: &Observations,
    may_scan: bool,
    memory: &mut Memory,
    decisions: &mut Decisions,
) {
    if may_scan {
        scan(state, observed, memory, decisions);
    }
    for service in &memory.inspected {
        decisions.run(Call::FindImageVolumes(*service));
    }
}

fn scan(state: &State, observed: &Observations, memory: &mut Memory, decisions: &mut Decisions) {
    // A new leader has yet to hear from the nodes, and would drop what its predecessor knew.
    let informed_at = observed
        .liveness
        .leading_since
        .after(node_loss::period(state));
    if observed.now < informed_at && state.conditions().next().is_some() {
        return decisions.wake(informed_at);
    }

    let mut conditions = Conditions::new();
    memory
        .reachability
        .examine(state, observed, &mut conditions, decisions);
    memory
        .steadiness
        .examine(state, observed, &mut conditions, decisions);
    memory.silence.examine(state, observed, &mut conditions);
    keep_open(state, observed.now, &mut conditions, decisions);

    memory.inspected.clear();
    if conditions.is_empty() {
        memory
            .moved
            .retain(|_, (_, at)| observed.now.since(*at) < MOVE_TRIAL);
    }
    for (node, _) in state.conditions() {
        let condition = conditions.entry(node).or_default();
        if *condition == NodeCondition::default() {
            continue;
        }
        for task in state.tasks_on(node) {
            if should_move(state, observed, task, decisions)
                && !has_moved_in_vain(state, task, memory)
                && leaves_no_data(state, observed, task, memory)
            {
                condition.moving.insert(task.id);
                memory
                    .moved
                    .insert((task.service, task.slot), (task.id, observed.now));
            }
        }
    }

    // One entry for each node, because the records of many would not fit into one.
    for (node, condition) in conditions {
        if state.condition(node) != Some(&condition) {
            let change = Change::SetCondition(node, Arc::new(condition));
            decisions.propose("conditions", Entry::new(vec![change]));
        }
    }
}

fn keep_open(
    state: &State,
    now: ClusterTime,
    conditions: &mut Conditions,
    decisions: &mut Decisions,
) {
    for (node, _) in state.serving_nodes() {
        for task in state.tasks_on(node) {
            let has_connections =
                task.status.state == TaskState::Running && !task.attachments.is_empty();
            // What a second writer acknowledges is lost.
            if !has_connections || stop::stops_first(state, task) {
                continue;
            }
            if let Some(replaced) = deallocate::replaced_at(state, task) {
                let due = replaced.after(LAST_REQUESTS);
                if due <= now || state.endpoint(task).is_none() {
                    continue;
                }
                decisions.wake(due);
            }
            conditions.entry(node).or_default().open.insert(task.id);
        }
    }
}

/// Whether a node's daemon is in contact, so that its reports are current.
fn responds(state: &State, observed: &Observations, node: NodeId) -> bool {
    !observed.unresponsive.contains_key(&node)
        && !observed.shutting_down.contains(&node)
        && state
            .node(node)
            .is_some_and(|node| node.status.state == NodeState::Up)
}

/// A node that keeps disappearing needs no move: it loses its tasks whenever it is down, and does not get them back.
fn should_move(
    state: &State,
    observed: &Observations,
    task: &Task,
    decisions: &mut Decisions,
) -> bool {
    let serving = state.serving(task);
    let outdated = serving.impaired_by(Cause::Outdated).map(|impairment| {
        let silent_since = task.node.and_then(|node| state.serving_since(node));
        let pause_end = silent_since.unwrap_or(impairment.since).after(SHORT_PAUSE);
        impairment.lasting_at().max(pause_end)
    });
    let due = state
        .unreported_exit(task)
        .or(serving.cut_off().map(|impairment| impairment.lasting_at()))
        .or(outdated);
    let (Some(due), Some(service), Some(spec)) = (
        due,
        state.service(task.service),
        state.template(task.service, task.template),
    ) else {
        return false;
    };
    if task.desired != TaskState::Running
        || service.spec.lost_after.is_some()
        || stop::why_no_overlap(&service.spec).is_some()
        || stop::stops_first(state, task)
    {
        return false;
    }
    if due > observed.now {
        decisions.wake(due);
        return false;
    }

    // The replacement may have taken the last place.
    let is_replacement = |other: &Arc<Task>| {
        other.id != task.id && other.desired <= TaskState::Running && other.node.is_some()
    };
    // Nothing probes a node without tasks, so it has no record even if it is cut off too.
    let is_no_better = |node| {
        let report = observed.probes.get(&node);
        serving.cut_off().is_some() && report.is_some_and(|it| it.hears_nobody)
    };
    let takes_it = |node: &Arc<Node>| {
        responds(state, observed, node.id)
            && !is_no_better(node.id)
            && state.impairment_on(node.id, task).is_none()
            && filter::unfit(state, service, spec, node).is_none()
    };
    state.is_evacuated(task) && state.tasks_in(task.service, task.slot).any(is_replacement)
        || state.nodes().any(takes_it)
}

/// The fault may follow the task, as when it drops probes. A slot must not wander from one node to the next.
fn has_moved_in_vain(state: &State, task: &Task, memory: &Memory) -> bool {
    let isolation = state.serving(task).cut_off();
    let last = memory.moved.get(&(task.service, task.slot));
    isolation.zip(last).is_some_and(|(isolation, (moved, at))| {
        *moved != task.id && isolation.since < at.after(MOVE_TRIAL)
    })
}

/// Whether a move leaves no data behind. An image that could not be inspected may declare a volume.
fn leaves_no_data(
    state: &State,
    observed: &Observations,
    task: &Task,
    memory: &mut Memory,
) -> bool {
    // The successor of a task that has exited gets new anonymous volumes on any node.
    if state.is_evacuated(task) || state.unreported_exit(task).is_some() {
        return true;
    }

    memory.inspected.insert(task.service);
    let mut inspected = observed.calls.image_volumes();
    let may_have_volume = !inspected.any(|found| found == (task.service, Some(false)));
    data::of(state, task, may_have_volume).is_empty()
}
