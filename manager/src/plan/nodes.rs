//! Marks nodes as up or down, and evicts tasks from nodes that must not run them. Pure.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use skep_proto::ids::{NodeId, TaskId};
use skep_proto::node::{Availability, Node, NodeState, NodeStatus};
use skep_proto::resources::Resources;
use skep_proto::spec::{Mode, TaskSpec};
use skep_proto::task::{Slot, Task, TaskState, TaskStatus};
use skep_proto::time::ClusterTime;

use super::draft::Draft;
use super::liveness::{RESTART_GRACE, SessionState, Unresponsive};
use super::task_edits::{self, stop_guarded};
use super::{attempt, fence, filter, node_loss, stateful, stop, suitability};
use crate::state::{Change, State};

/// A task that is never restarted stays wanted for this long on a node that is down. Nothing takes its place, so giving it
/// up earlier would only stop its work when the node returns from a short cut.
const RUN_ONCE_GRACE: Duration = Duration::from_secs(20);
/// The time that a restarting daemon has while one of its tasks has to stop.
const QUICK_RESTART: Duration = Duration::from_secs(6);

pub(super) fn update_and_evict(draft: &mut Draft<'_>) {
    update_statuses(draft);
    let turns = node_loss::eviction_times(&draft.state);
    let help = schedulable_since(draft);
    // Every pass examines the nodes that are down, because their tasks may become lost later, and those that are
    // drained, because their tasks wait for others. One sorted set keeps the order equal to that of a full pass.
    let mut nodes = draft.nodes();
    nodes.extend(draft.state.down_nodes().map(|node| node.id));
    nodes.extend(draft.state.surging_nodes());
    for id in nodes {
        match draft.state.node(id).cloned() {
            None => give_up_all(draft, id, "its node is no longer in the cluster"),
            Some(node) if node.status.state == NodeState::Down => {
                withdraw_outdated(draft, id);
                evict_from_down_node(draft, &node, turns.get(&id).copied(), help);
                for task in live_on(draft, id) {
                    if fence::is_fenced(&draft.state, &task) {
                        fence::revoke(draft, task.id);
                    }
                }
            }
            Some(node) if node.spec.availability.drains() => drain(draft, &node),
            Some(node) => enforce(draft, &node),
        }
    }
    withdraw_unaccepted(draft);
    orphan(draft);
}

/// Withdraws the tasks that an unresponsive node is known not to have accepted, if another node would take them. An
/// overdue node may have started its tasks, and is soon down if it stays silent.
fn withdraw_unaccepted(draft: &mut Draft<'_>) {
    for (&node, &why) in draft.unresponsive {
        if why == Unresponsive::Overdue {
            continue;
        }
        for task in live_on(draft, node) {
            let is_unaccepted = task.desired == TaskState::Running
                && (task.status.state == TaskState::Assigned || draft.is_refused(&task));
            if is_unaccepted && can_start_elsewhere(draft, &task) {
                draft.change(Change::SetDesired {
                    task: task.id,
                    desired: TaskState::Remove,
                });
            }
        }
    }
}

/// Whether a replacement would start on another node without waiting for the end of `task`.
fn can_start_elsewhere(draft: &Draft<'_>, task: &Task) -> bool {
    let state = &draft.state;
    let (Some(service), Some(spec)) = (
        state.service(task.service),
        state.template(task.service, task.template),
    ) else {
        return false;
    };
    // An update places its own tasks again.
    let is_updated = service
        .unfinished()
        .is_some_and(|update| update.replacing.contains(&task.slot));
    let takes_it = |node: &Arc<Node>| {
        !draft.is_unavailable(node.id) && filter::unfit(state, service, spec, node).is_none()
    };

    service.spec.mode.replicas().is_some()
        && !is_updated
        && !stop::stops_first(state, task)
        && state.nodes().any(takes_it)
}

/// Returns since when some node has been available to take over tasks.
fn schedulable_since(draft: &Draft<'_>) -> Option<ClusterTime> {
    let takes_tasks = |node: &&Arc<Node>| {
        node.status.state == NodeState::Up && node.spec.availability == Availability::Active
    };
    // Usually no node is down, and the others need not be scanned.
    draft.state.down_nodes().next()?;
    let able = draft.state.nodes().filter(takes_tasks);
    able.map(|node| node.status.since).min()
}

fn update_statuses(draft: &mut Draft<'_>) {
    for (node, status) in status_changes(draft) {
        draft.change(Change::Turned { node, status });
    }

    let stopped = draft
        .unresponsive
        .iter()
        .filter(|(_, why)| **why == Unresponsive::Stopped);
    for (&node, _) in stopped {
        give_up_waiting_for_daemon(draft, node);
    }
}

/// Marks a node as down before the grace of a daemon restart ends, if a task there has to stop. Its successor would wait
/// for that while nothing serves. The node's other tasks keep their traffic and their grace.
fn give_up_waiting_for_daemon(draft: &mut Draft<'_>, node: NodeId) {
    let state = &draft.state;
    let Some(silent_since) = state.serving_since(node).filter(|_| !state.is_down(node)) else {
        return;
    };
    let live = live_on(draft, node);
    let Some(stopping) = live
        .iter()
        .filter_map(|task| state.times(task.id).stopping)
        .min()
    else {
        return;
    };

    let at = stopping
        .max(silent_since)
        .after(node_loss::period(state).max(QUICK_RESTART));
    if at > draft.now {
        return draft.wake(at);
    }
    let status = NodeStatus {
        state: NodeState::Down,
        since: draft.now,
        message: "its daemon is stopped".to_owned(),
        paced: false,
    };
    draft.change(Change::Turned { node, status });
}

/// Returns the nodes whose session state contradicts their stored state, with the new status.
fn status_changes(draft: &Draft<'_>) -> Vec<(NodeId, NodeStatus)> {
    let mut found: Vec<(NodeId, NodeStatus)> = Vec::new();
    // Both are sorted by id: a merge is much cheaper than one lookup per node.
    let mut nodes = draft.state.nodes().peekable();
    for (id, live) in &draft.seen.nodes {
        while nodes.next_if(|node| node.id < *id).is_some() {}
        let Some(node) = nodes.next_if(|node| node.id == *id) else {
            continue;
        };
        let (state, message) = match live.session {
            SessionState::Open => (NodeState::Up, String::new()),
            SessionState::Silent => (NodeState::Down, "no heartbeat".to_owned()),
            SessionState::DiskFault => (NodeState::Down, "it cannot write to its disk".to_owned()),
            SessionState::Left => (NodeState::Down, "it left".to_owned()),
            SessionState::Away | SessionState::Opening => continue,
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

/// Stops the tasks of a drained node; their slots get new tasks immediately. Only a forced drain stops them all at once.
fn drain(draft: &mut Draft<'_>, node: &Node) {
    let mut tasks = live_on(draft, node.id);
    tasks.retain(|task| task.desired <= TaskState::Running);
    if node.spec.availability == Availability::Surge {
        return stop_guarded(draft, tasks);
    }
    for task in tasks {
        task_edits::end(draft, task.id);
    }
}

/// How long a task stays wanted once its node is down.
pub(crate) fn wait_on_down_node(state: &State, task: &Task) -> Duration {
    let timeout = stateful::replaced_after(state, task).unwrap_or_default();
    let wait = timeout.saturating_sub(node_loss::period(state));
    let started = task.desired == TaskState::Running && task.status.state >= TaskState::Accepted;
    if started && attempt::runs_once(state, task) {
        wait.max(RUN_ONCE_GRACE)
    } else {
        wait
    }
}

/// Returns until when the tasks of a node stay wanted because only its daemon is away.
///
/// There is no grace if something on the node has stopped working, or if some peers do not reach it. Its tasks then keep
/// their traffic only until their replacements run.
fn end_of_grace(draft: &Draft<'_>, node: NodeId) -> Option<ClusterTime> {
    let since = draft.state.serving_since(node)?;
    let is_stalled = draft.stalled.is_some_and(|nodes| nodes.contains(&node));
    let is_cut_off = draft.state.nodes().any(|peer| {
        peer.description.network.unreachable.contains(&node)
            && peer.status.state == NodeState::Up
            && !draft.unresponsive.contains_key(&peer.id)
    });
    (!is_stalled && !is_cut_off).then(|| since.after(RESTART_GRACE))
}

/// The grace does not help a task that has yet to start. A fenced one ends with its lease, and a service's own `lost_after`
/// holds as it is.
fn gets_grace(state: &State, task: &Task) -> bool {
    task.status.state == TaskState::Running
        && !fence::is_fenced(state, task)
        && state
            .service(task.service)
            .is_some_and(|service| service.spec.lost_after.is_none())
}

/// Gives up the global tasks of a silent node that an update has passed over. The old version must get no more traffic.
fn withdraw_outdated(draft: &mut Draft<'_>, node: NodeId) {
    if draft.state.serving_since(node).is_none() {
        return;
    }
    for task in live_on(draft, node) {
        let service = draft.state.service(task.service);
        let is_outdated = service.is_some_and(|service| {
            service.spec.mode == Mode::Global
                && service.unfinished().is_none()
                && service.template != task.template
        });
        if is_outdated && task.desired <= TaskState::Running {
            task_edits::end(draft, task.id);
        }
    }
}

/// Reschedules the tasks of a node that is down: immediately, or after the service's `lost_after` and the pacing for
/// mass node loss. Global tasks stay, and so do all tasks while no other node could take them. A node that has only
/// just come back does not count yet, because the others may follow.
fn evict_from_down_node(
    draft: &mut Draft<'_>,
    node: &Node,
    turn: Option<ClusterTime>,
    help: Option<ClusterTime>,
) {
    let period = node_loss::period(&draft.state);
    let drains = node.spec.availability.drains();
    let helped = match help {
        Some(since) if since > node.status.since => since.after(period),
        Some(_) => node.status.since,
        None if drains => node.status.since,
        None => return,
    };
    let grace = end_of_grace(draft, node.id);
    let mut waits = false;
    for task in live_on(draft, node.id) {
        let at_home = matches!(task.slot, Slot::Node(_)) && !drains;
        if task.desired > TaskState::Running
            || at_home
            || !drains && stateful::still_runs_alone(&draft.state, &task)
        {
            continue;
        }
        let more = wait_on_down_node(&draft.state, &task);
        let lost = node.status.since.after(more).max(helped);
        let grace = grace.filter(|_| gets_grace(&draft.state, &task));
        let grace = grace.max(stateful::end_of_turn(&draft.state, &task, node.id));
        let lost = grace.map_or(lost, |end| end.max(lost));
        let at = turn.map_or(lost, |turn| lost.max(turn));
        if at > draft.now && !drains {
            waits |= turn.is_some_and(|turn| turn > draft.now);
            draft.wake(at);
        } else {
            task_edits::end(draft, task.id);
        }
    }
    if waits && !node.status.paced {
        let status = NodeStatus {
            message: format!("{}; {}", node.status.message, node_loss::REASON),
            paced: true,
            ..node.status.clone()
        };
        draft.change(Change::Turned {
            node: node.id,
            status,
        });
    }
}

/// Enforces placement requirements while tasks run: a node that no longer meets them has the task evicted. If a node
/// has fewer resources than its tasks reserve, the newest tasks are evicted.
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
        let unfit = suitability::unsuitable(&spec, node).is_some() || is_stuck(&task, &spec, node);
        if short || spec.generic.iter().any(lacks) || unfit {
            task_edits::end(draft, task.id);
            continue;
        }
        kept = sum;
        for (kind, amount) in &spec.generic {
            let sum = things.entry(kind.clone()).or_default();
            *sum = sum.saturating_add(*amount);
        }
    }
}

/// Whether a task cannot start because of its node's disk, and may start on another node.
fn is_stuck(task: &Task, spec: &TaskSpec, node: &Node) -> bool {
    !node.description.disk_fault.is_empty()
        && task.status.state < TaskState::Starting
        && matches!(task.slot, Slot::Replica(_))
        && !stateful::may_have_data(spec, node)
}

/// Orphans the tasks of a node that has been down for too long, so that their addresses can be reused.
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
            task_edits::end(draft, task.id);
        }
        if fence::is_fenced(&draft.state, &task) || fence::is_leased(&draft.state, &task) {
            fence::revoke(draft, task.id);
            continue;
        }
        let mut status = TaskStatus::of(TaskState::Orphaned, draft.wall);
        status.error = why.to_owned();
        let task: TaskId = task.id;
        draft.change(Change::Observed { task, status });
    }
}
