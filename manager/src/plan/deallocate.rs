//! Releases what all nodes know to be unused: drained backends, and the addresses of terminated tasks. Pure.
//!
//! Only nodes that are up and have an endpoint are waited for. A backend waits at most ten seconds, an address as long
//! as necessary: reusing it too early would send one task's traffic to another.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use skep_proto::ids::{NetworkId, NodeId};
use skep_proto::node::{Availability, NodeState};
use skep_proto::task::{Task, TaskState};
use skep_proto::time::ClusterTime;

use super::draft::Draft;
use crate::state::{Change, Holder, State};

/// How long a stopping task waits for nodes to remove it from DNS records and VIPs; the same as Docker's stop grace
/// period. A busy node can take three seconds, and nodes that are not up are not waited for.
const DRAIN_TIMEOUT: Duration = Duration::from_secs(10);

/// For each network, the lowest revision acknowledged by the nodes that are waited for. Computed once per pass.
#[derive(Default)]
pub(super) struct Acknowledged(BTreeMap<NetworkId, u64>);

impl Acknowledged {
    /// Whether all those nodes have acknowledged the change to `network` made at `index`.
    pub(super) fn knows(&mut self, draft: &Draft<'_>, network: NetworkId, index: u64) -> bool {
        let lowest = self
            .0
            .entry(network)
            .or_insert_with(|| lowest(draft, network));
        *lowest >= index.min(draft.base.revision(network))
    }
}

pub(super) fn release_unused(draft: &mut Draft<'_>) {
    // If the pass was truncated, an unplaced task's error may be left over from an earlier pass.
    if draft.full() {
        return;
    }
    let mut acknowledged = Acknowledged::default();
    let draining: Vec<Arc<Task>> = draft.state.draining().cloned().collect();
    for task in draining {
        if may_stop(draft, &mut acknowledged, &task) {
            draft.change(Change::Drained { task: task.id });
        }
    }
    let releasing: Vec<Arc<Task>> = draft.state.releasing().cloned().collect();
    for task in releasing {
        let held = draft
            .proxies
            .and_then(|it| it.holds_until(&draft.state, &task));
        if known_to_be_gone(draft, &mut acknowledged, &task) && !waits(draft, held) {
            draft.change(Change::Released { task: task.id });
        }
    }
}

/// Whether `until` is still to come; the planner then wakes for it.
fn waits(draft: &mut Draft<'_>, until: Option<ClusterTime>) -> bool {
    let until = until.filter(|it| draft.now < *it);
    until.inspect(|it| draft.wake(*it)).is_some()
}

fn may_stop(draft: &mut Draft<'_>, acknowledged: &mut Acknowledged, task: &Task) -> bool {
    let node = task.node.and_then(|id| draft.state.node(id));
    let Some(node) = node.filter(|node| node.status.state == NodeState::Up) else {
        return false;
    };
    let up_since = node.status.since;
    let times = draft.state.times(task.id);
    let drains = node.spec.availability == Availability::Drain;
    if times.lost && !drains && is_needed(&draft.state, task) {
        return false;
    }
    // A task that came back with its node kept serving until its replacement ran.
    let replaced = times
        .lost
        .then(|| replaced_at(&draft.state, task))
        .flatten();
    let since = replaced.or(times.stopping).unwrap_or(draft.now);
    if task.status.state < TaskState::Running || task.attachments.is_empty() {
        return true;
    }
    let revision = match times.lost {
        true => Some(u64::MAX),
        false => published_at(draft, task),
    };
    let removed = revision
        .zip(draft.base.ingress())
        .map(|(at, it)| at.min(draft.base.revision(it.id)));
    let drains = draft
        .proxies
        .and_then(|it| it.drains_until(&draft.state, task, removed, since));
    if waits(draft, drains) {
        return false;
    }
    if task
        .attachments
        .iter()
        .all(|at| revision.is_some_and(|revision| acknowledged.knows(draft, at.network, revision)))
    {
        return true;
    }
    // A node that is back must first program its routes to the backends, however long it was away.
    let until = since.max(up_since).after(DRAIN_TIMEOUT);
    if draft.now < until {
        draft.wake(until);
        return false;
    }
    let late = late(draft, task, revision);
    draft.late.push((task.id, late));
    true
}

/// Returns the nodes that may still route clients to the task.
fn late(draft: &Draft<'_>, task: &Task, published_at: Option<u64>) -> BTreeSet<NodeId> {
    let mut found = BTreeSet::new();
    for at in &task.attachments {
        let revision = draft.base.revision(at.network);
        let wanted = published_at.map_or(u64::MAX, |published_at| published_at.min(revision));
        let nodes = waited_for(&draft.state, at.network).into_iter();
        found.extend(nodes.filter(|node| draft.seen.acknowledged(*node, at.network) < wanted));
    }
    found
}

/// Returns the log index from which views show the task as stopping, or `None` if that is not committed yet.
fn published_at(draft: &Draft<'_>, task: &Task) -> Option<u64> {
    let committed = draft.base.task(task.id)?;
    (committed.desired > TaskState::Running).then_some(committed.version)
}

/// Whether a task that came back with its node keeps running, because its replacement is starting but not running yet.
/// An unschedulable replacement is not waited for, as it may need this task's resources, port, volume or address.
/// Neither is an update's task that is ready and held until the rest of its slot has stopped.
fn is_needed(state: &State, lost: &Task) -> bool {
    // The rename waits for this task, and the replacement may wait for the rename.
    if state.awaits_set_aside(lost) {
        return false;
    }

    let mut on_its_way = false;
    for task in state.tasks_in(lost.service, lost.slot) {
        if task.desired > TaskState::Running || task.status.state.ended() {
            continue;
        }
        let node = task.node.and_then(|id| state.node(id));
        let up = node.is_some_and(|node| node.status.state == NodeState::Up);
        let runs = up && task.status.state == TaskState::Running;
        let finds_no_place = task.node.is_none() && !task.status.error.is_empty();
        let held = task.desired == TaskState::Ready && task.start_at.is_none();
        let waits = held && task.status.state == TaskState::Ready;
        if runs || finds_no_place || waits {
            return false;
        }
        on_its_way = true;
    }
    on_its_way
}

/// Returns when the task's replacement started running.
pub(crate) fn replaced_at(state: &State, lost: &Task) -> Option<ClusterTime> {
    let others = state.tasks_in(lost.service, lost.slot);
    let later = others.filter(|task| (task.created, task.id) > (lost.created, lost.id));
    later.filter_map(|task| state.times(task.id).running).min()
}

fn known_to_be_gone(draft: &Draft<'_>, acknowledged: &mut Acknowledged, task: &Task) -> bool {
    let Some(committed) = draft.base.task(task.id) else {
        return false;
    };
    let ended = committed.status.state.ended();
    let mut networks = task.attachments.iter().map(|at| at.network);
    ended && networks.all(|network| acknowledged.knows(draft, network, committed.version))
}

fn lowest(draft: &Draft<'_>, network: NetworkId) -> u64 {
    let nodes = waited_for(&draft.state, network);
    let revisions = nodes
        .into_iter()
        .map(|node| draft.seen.acknowledged(node, network));
    revisions.min().unwrap_or(u64::MAX)
}

/// Returns the nodes that are up and program the network: those with an endpoint on it, or all for ingress.
pub(crate) fn waited_for(state: &State, network: NetworkId) -> BTreeSet<NodeId> {
    if state
        .network(network)
        .is_some_and(|network| network.spec.ingress)
    {
        let up = state
            .nodes()
            .filter(|node| node.status.state == NodeState::Up);
        return up.map(|node| node.id).collect();
    }
    let tasks = state
        .addresses(network)
        .filter_map(|(_, holder)| match holder {
            Holder::Task(id) => state.task(id),
            Holder::Vip(_) | Holder::Node(_) | Holder::Container => None,
        });
    let up = |id: &NodeId| {
        let node = state.node(*id);
        node.is_some_and(|node| node.status.state == NodeState::Up)
    };
    tasks
        .filter(|task| state.endpoint(task).is_some())
        .filter_map(|task| task.node)
        .chain(state.containers_on(network).map(|it| it.node))
        .filter(up)
        .collect()
}
