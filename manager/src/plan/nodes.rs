//! Turns nodes up and down, and takes their tasks from those that are not to have any. Pure.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use skep_proto::ids::{NodeId, TaskId};
use skep_proto::node::{Availability, Node, NodeState, NodeStatus};
use skep_proto::resources::Resources;
use skep_proto::task::{Slot, Task, TaskState, TaskStatus};
use skep_proto::time::ClusterTime;

use super::draft::Draft;
use super::seen::Session;
use super::{attempt, filter, orchestrate, storm};
use crate::state::Change;

/// A task that is never restarted stays wanted for this long on a node that is down. Nothing takes its place, so giving it
/// up earlier would only stop its work when the node returns from a short cut.
const RUN_ONCE_GRACE: Duration = Duration::from_secs(20);

pub(super) fn turn_and_evict(draft: &mut Draft<'_>) {
    turn(draft);
    let turns = storm::turns(&draft.state);
    let help = helped_since(draft);
    // A node that is down is looked at in every pass: its tasks may be lost only later. All have one order, so that
    // the full pass says the same.
    let mut nodes = draft.nodes();
    nodes.extend(draft.state.down_nodes().map(|node| node.id));
    for id in nodes {
        match draft.state.node(id).cloned() {
            None => give_up_all(draft, id, "its node is no longer in the cluster"),
            Some(node) if node.status.state == NodeState::Down => {
                lose(draft, &node, turns.get(&id).copied(), help);
            }
            Some(node) if node.spec.availability.drains() => drain(draft, &node),
            Some(node) => enforce(draft, &node),
        }
    }
    orphan(draft);
}

/// Since when there is a node that takes the tasks of others.
fn helped_since(draft: &Draft<'_>) -> Option<ClusterTime> {
    let takes_tasks = |node: &&Arc<Node>| {
        node.status.state == NodeState::Up && node.spec.availability == Availability::Active
    };
    // Nearly always none is down: then the others need not be looked at.
    draft.state.down_nodes().next()?;
    let able = draft.state.nodes().filter(takes_tasks);
    able.map(|node| node.status.since).min()
}

fn turn(draft: &mut Draft<'_>) {
    for (node, status) in turned(draft) {
        draft.change(Change::Turned { node, status });
    }
}

/// Nodes whose session says something else of them than their state.
fn turned(draft: &Draft<'_>) -> Vec<(NodeId, NodeStatus)> {
    let mut found: Vec<(NodeId, NodeStatus)> = Vec::new();
    // Both go by id: side by side they are much cheaper than a search for each.
    let mut nodes = draft.state.nodes().peekable();
    for (id, live) in &draft.seen.nodes {
        while nodes.next_if(|node| node.id < *id).is_some() {}
        let Some(node) = nodes.next_if(|node| node.id == *id) else {
            continue;
        };
        let (state, message) = match live.session {
            Session::Open => (NodeState::Up, String::new()),
            Session::Silent => {
                let deadline = storm::period(&draft.state);
                (NodeState::Down, format!("nothing heard for {deadline:?}"))
            }
            Session::Left => (NodeState::Down, "it left".to_owned()),
            Session::Away | Session::Opening => continue,
        };
        if node.status.state != state {
            let status = NodeStatus {
                state,
                since: draft.now,
                message,
                paced: false,
            };
            found.push((*id, status));
        }
    }
    found
}

fn live_on(draft: &Draft<'_>, id: NodeId) -> Vec<Arc<Task>> {
    let tasks = draft.state.tasks_on(id);
    let live = tasks.filter(|task| !task.status.state.ended());
    live.cloned().collect()
}

/// A drained node's tasks end and their slots get new ones at once; where it surges, a task that runs waits
/// for its replacement, unless both would write to the same files.
fn drain(draft: &mut Draft<'_>, node: &Node) {
    for task in live_on(draft, node.id) {
        let state = &draft.state;
        let waits = node.spec.availability == Availability::Surge
            && state.gives_way(&task)
            && !filter::writes(state, &task)
            && !attempt::runs_once(state, &task);
        if task.desired <= TaskState::Running && !waits {
            orchestrate::end(draft, task.id);
        }
    }
}

/// Tasks of a node that is down are replaced elsewhere: at once, or when their service and a storm say so.
/// What belongs to the node itself has no other place and stays; so does all while no other node could take it. One that
/// came back a moment ago is not taken for such: the rest may follow.
fn lose(draft: &mut Draft<'_>, node: &Node, turn: Option<ClusterTime>, help: Option<ClusterTime>) {
    let period = storm::period(&draft.state);
    let drains = node.spec.availability.drains();
    let helped = match help {
        Some(since) if since > node.status.since => since.after(period),
        Some(_) => node.status.since,
        None if drains => node.status.since,
        None => return,
    };
    let mut waits = false;
    for task in live_on(draft, node.id) {
        let at_home = matches!(task.slot, Slot::Node(_)) && !drains;
        if task.desired > TaskState::Running || at_home {
            continue;
        }
        let service = draft.state.service(task.service);
        let patience = service.and_then(|service| service.spec.lost_after);
        let more = patience.unwrap_or(period).saturating_sub(period);
        let begun = task.desired == TaskState::Running && task.status.state >= TaskState::Accepted;
        let more = match begun && attempt::runs_once(&draft.state, &task) {
            true => more.max(RUN_ONCE_GRACE),
            false => more,
        };
        let lost = node.status.since.after(more).max(helped);
        let at = turn.map_or(lost, |turn| lost.max(turn));
        if at > draft.now && !drains {
            waits |= turn.is_some_and(|turn| turn > draft.now);
            draft.wake(at);
        } else {
            orchestrate::end(draft, task.id);
        }
    }
    if waits && !node.status.paced {
        let status = NodeStatus {
            message: format!("{}; {}", node.status.message, storm::reason(&draft.state)),
            paced: true,
            ..node.status.clone()
        };
        draft.change(Change::Turned {
            node: node.id,
            status,
        });
    }
}

/// What a spec demands of its node holds as long as the task runs: a node that no longer meets it gives the
/// task away. Where a node has less than its tasks reserve, the youngest go.
fn enforce(draft: &mut Draft<'_>, node: &Node) {
    let mut tasks = live_on(draft, node.id);
    tasks.retain(|task| task.desired <= TaskState::Running);
    tasks.sort_by_key(|task| (task.created, task.id));
    let mut kept = Resources::default();
    let mut things: BTreeMap<String, u64> = BTreeMap::new();
    let has = &node.description;
    for task in tasks {
        let Some(spec) = draft.state.template(task.service, task.template).cloned() else {
            continue;
        };
        let sum = kept.plus(spec.reservations);
        let short = !has.resources.holds(sum);
        let lacks = |(kind, amount): (&String, &u64)| {
            let sum = things.get(kind).copied().unwrap_or_default();
            sum.saturating_add(*amount) > has.generic.get(kind).copied().unwrap_or_default()
        };
        if short || spec.generic.iter().any(lacks) || filter::unsuitable(&spec, node).is_some() {
            orchestrate::end(draft, task.id);
            continue;
        }
        kept = sum;
        for (kind, amount) in &spec.generic {
            let sum = things.entry(kind.clone()).or_default();
            *sum = sum.saturating_add(*amount);
        }
    }
}

/// Tasks of a node that was down for too long are given up: their addresses may be used again.
fn orphan(draft: &mut Draft<'_>) {
    let Some(cluster) = draft.state.cluster() else {
        return;
    };
    let after = cluster.spec.orphan_after;
    let down = draft
        .state
        .down_nodes()
        .map(|node| (node.id, node.status.since.after(after)));
    let down: Vec<_> = down.collect();
    for (node, at) in down {
        if live_on(draft, node).is_empty() {
            continue;
        }
        if at > draft.now {
            draft.wake(at);
            continue;
        }
        give_up_all(draft, node, "its node has been down for too long");
    }
}

fn give_up_all(draft: &mut Draft<'_>, node: NodeId, why: &str) {
    for task in live_on(draft, node) {
        if task.desired <= TaskState::Running {
            orchestrate::end(draft, task.id);
        }
        let mut status = TaskStatus::of(TaskState::Orphaned, draft.wall);
        status.error = why.to_owned();
        let task: TaskId = task.id;
        draft.change(Change::Observed { task, status });
    }
}
