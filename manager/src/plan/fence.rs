//! Fencing: which tasks may hold a lease, and when a task that gets none is known to have stopped. Pure.
//!
//! A fenced task runs only while it holds a lease, and gets its first once all earlier tasks of its slot have ended. A
//! task whose node cannot report that is ended here: its leases are revoked, and the last one is waited out.
//!
//! The only writer of a share gets a lease without asking. Other nodes prolong it while at least half of all have no leader, so
//! it has certainly expired only once the leader has had more than half of them for as long as it lasts.
//!
//! So does a writer of a volume with a standby copy. Nothing replaces it by itself, so it is not fenced: it gets its lease through any
//! node until that copy is promoted, and the copy is installed only once the task has ended.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use skep_proto::assignment::TaskLease;
use skep_proto::ids::{NodeId, TaskId};
use skep_proto::node::Availability;
use skep_proto::task::{LEASE, Task, TaskState, TaskStatus};
use skep_proto::time::{ClusterTime, WallTime};

use super::draft::Draft;
use super::{SessionState, data, node_loss, task_edits};
use crate::state::{Change, Standby, StandbyPhase, State, slot_volumes};

/// How long the last lease is waited for. The margin covers clocks that differ in rate, and the kill itself.
pub const WAIT: Duration = LEASE.saturating_add(Duration::from_secs(2));

/// The smallest cluster in which more than half of the nodes are left after the loss of one.
const MIN_NODES: usize = 3;
/// How often the leader looks whether it has enough witnesses.
const WITNESS_CHECK: Duration = Duration::from_secs(1);

const WAITING: &str = "its node is unreachable; waiting for its lease to expire";
const EXPIRED: &str = "its node was unreachable until its lease expired";
const DECLARED_OFF: &str = "its node was declared to be off";

/// Whether a task runs only under a lease, which it loses with its node.
pub fn is_fenced(state: &State, task: &Task) -> bool {
    let spec = state.template(task.service, task.template);
    spec.is_some_and(|spec| {
        spec.fenced
            || !spec.container.mounts.is_empty()
                && is_leased(state, task)
                && fails_over_with_share(state, task)
    })
}

/// Whether a task is the only writer of a share, and may be replaced on another node. One with a local volume is not.
fn fails_over_with_share(state: &State, task: &Task) -> bool {
    let spec = state.template(task.service, task.template);
    data::share_of(state, task).is_some()
        && (spec.is_some_and(|spec| !spec.is_stateful()) || data::is_disposable(state, task))
}

fn is_spec_fenced(state: &State, task: &Task) -> bool {
    let spec = state.template(task.service, task.template);
    spec.is_some_and(|spec| spec.fenced)
}

/// Whether a task runs under a lease although its spec is not fenced.
pub(crate) fn is_leased(state: &State, task: &Task) -> bool {
    state.lease_nodes(task.id).is_some()
}

/// Whether enough of the nodes that could prolong the lease of a task are left to show that it has expired.
fn can_expire(state: &State, task: &Task) -> bool {
    has_majority(state, task, |node| state.node(node).is_some())
}

/// Whether more than half of the nodes that could prolong the lease of a task are other nodes that match.
fn has_majority(state: &State, task: &Task, matches: impl Fn(NodeId) -> bool) -> bool {
    let nodes = state.lease_nodes(task.id).unwrap_or_default();
    let matching = (nodes.iter()).filter(|node| Some(**node) != task.node && matches(**node));
    matching.count() > nodes.len() / 2
}

/// Whether a task is to have a lease although its spec is not fenced.
pub fn needs_lease(state: &State, task: &Task) -> bool {
    let is_leased = is_leased(state, task);
    let has_standby = || {
        state.standbys().any(|standby| {
            let counts = standby.phase == StandbyPhase::Active
                || is_leased && standby.phase == StandbyPhase::Promoting;
            counts && writes(state, task, standby)
        })
    };
    // With fewer nodes, a lease never expires: its own node is half of all.
    let has_enough_nodes = || state.witnesses().nth(MIN_NODES.saturating_sub(1)).is_some();
    !is_spec_fenced(state, task)
        && (is_leased && task.desired > TaskState::Running
            || (fails_over_with_share(state, task) || has_standby()) && has_enough_nodes())
}

/// Returns the lease for the assignment of a task. One that is no longer needed lasts until its node has confirmed that.
///
/// The leader judges by the confirmed witnesses, which today's may replace at any moment. So the node must satisfy both lists.
pub(crate) fn lease(state: &State, task: &Task) -> Option<TaskLease> {
    let confirmed = state.lease_nodes(task.id);
    let is_needed = needs_lease(state, task);
    if confirmed.is_none() && !is_needed {
        return None;
    }

    let current = Vec::from_iter(state.witnesses().map(|node| node.id));
    let confirmed = confirmed.unwrap_or(&current);
    let others = state
        .witnesses()
        .filter(|node| Some(node.id) != task.node && confirmed.binary_search(&node.id).is_ok());
    Some(TaskLease {
        witnesses: others.filter_map(|node| node.listen_addr()).collect(),
        voters: u32::try_from(confirmed.len().max(current.len())).unwrap_or(u32::MAX),
        report: if is_needed { current } else { Vec::new() },
    })
}

/// Whether a task mounts the source of a standby copy for writing.
pub(super) fn writes(state: &State, task: &Task, standby: &Standby) -> bool {
    let is_named = || {
        let owned = slot_volumes::owned_by_task(state, task);
        owned
            .iter()
            .any(|volume| volume.writable && standby.has(&volume.name))
    };
    // After a promotion, only the record tells that an anonymous volume is the task's.
    let is_recorded = || {
        let volumes = standby.volumes.iter().filter_map(|name| state.volume(name));
        let mut mounts = volumes.flat_map(|volume| &volume.mounts);
        mounts.any(|((_, id), mount)| *id == task.id && mount.binding.writable)
    };
    task.node == Some(standby.source) && (is_named() || is_recorded())
}

/// Returns the tasks that may still write to the source of a standby copy.
pub(crate) fn writers<'a>(
    state: &'a State,
    standby: &'a Standby,
) -> impl Iterator<Item = &'a Task> {
    let tasks = state.tasks_on(standby.source).map(|task| &**task);
    tasks.filter(|task| !task.status.state.ended() && writes(state, task, standby))
}

/// Whether a promotion is to wait for a lease that ends by itself. That of a fenced task, or of one whose node only has a disk
/// fault, ends only after the promotion.
pub fn awaits_lease(state: &State, standby: &Standby) -> bool {
    let source = state.node(standby.source);
    let is_silent =
        source.is_none_or(|node| state.is_down(node.id) && node.description.disk_fault.is_empty());
    is_silent
        && writers(state, standby).any(|task| is_leased(state, task) && !is_fenced(state, task))
}

/// Returns a writer of a lost source that nothing will stop.
pub fn unstoppable_writer<'a>(state: &'a State, standby: &Standby) -> Option<&'a Task> {
    let source = standby.source;
    let since = state.node(source).map(|node| node.status.since);
    // A node that stays down has its tasks orphaned, whether they run or not. The removal of a node has asked about those.
    let may_run = |task: &Task| {
        !task.status.state.ended()
            || since.is_some_and(|since| is_orphaned_since(state, task, since))
                && !is_leased(state, task)
    };
    let mut tasks = state
        .tasks_on(source)
        .map(|task| &**task)
        .filter(|_| is_unreachable(state, source));
    tasks.find(|task| {
        let has_lease = is_spec_fenced(state, task) || can_expire(state, task);
        may_run(task) && !has_lease && writes(state, task, standby)
    })
}

fn is_orphaned_since(state: &State, task: &Task, since: ClusterTime) -> bool {
    task.status.state == TaskState::Orphaned && state.times(task.id).ended >= Some(since)
}

/// Returns for how long tasks may have written after their source was found to be down, or `None` if one may still do so.
pub(crate) fn later_writes(state: &State, standby: &Standby) -> Option<Duration> {
    let source = state.node(standby.source);
    let Some(since) = (source.filter(|node| state.is_down(node.id))).map(|node| node.status.since)
    else {
        return Some(Duration::ZERO);
    };
    let tasks = state.tasks_on(standby.source).filter(|task| {
        (!task.status.state.ended() || is_orphaned_since(state, task, since))
            && writes(state, task, standby)
    });
    let written_for = |task: &Arc<Task>| match is_spec_fenced(state, task) {
        true => Some(LEASE),
        false if is_leased(state, task) => Some(state.times(task.id).ended?.since(since)),
        false => None,
    };
    tasks
        .map(written_for)
        .try_fold(Duration::ZERO, |longest, time| Some(longest.max(time?)))
}

/// Returns the other lost nodes that may be prolonging the lease of a writer of a lost source.
pub(crate) fn lost_witnesses(state: &State, standby: &Standby) -> BTreeSet<NodeId> {
    let nodes = writers(state, standby).filter_map(|task| state.lease_nodes(task.id));
    let others = nodes
        .flatten()
        .copied()
        .filter(|node| *node != standby.source);
    others.filter(|node| state.is_down(*node)).collect()
}

/// Ends the writers of a lost source, whose machine a user has said is off. A fenced task still waits for its lease.
pub fn declare_off(state: &State, standby: &Standby, wall: WallTime) -> Vec<Change> {
    let ended = writers(state, standby)
        .filter(|task| state.is_away(standby.source) && !is_fenced(state, task));
    ended
        .map(|task| orphaned(task.id, DECLARED_OFF, wall))
        .collect()
}

fn orphaned(task: TaskId, reason: &str, wall: WallTime) -> Change {
    let mut status = TaskStatus::of(TaskState::Orphaned, wall);
    reason.clone_into(&mut status.error);
    Change::Observed { task, status }
}

/// Returns why no successor may start while the node of `task` is down, if so: it may still write to a share.
pub(super) fn holds_back<'a>(state: &'a State, task: &Task) -> Option<&'a str> {
    let node = state.node(task.node?)?;
    let is_given_up =
        node.spec.availability == Availability::Drain || data::is_disposable(state, task);
    let may_run = state.is_down(node.id) && !task.status.state.ended();
    let spec = state.template(task.service, task.template)?;
    data::share_of(state, task).filter(|_| may_run && !is_given_up && !spec.fenced)
}

/// Returns a share that a task on a node writes to without a lease. Once that node is removed, nothing holds its successor back.
pub fn unfenced_share(state: &State, node: NodeId) -> Option<&str> {
    let mut tasks = state
        .tasks_on(node)
        .filter(|task| !task.status.state.ended() && !is_fenced(state, task));
    tasks.find_map(|task| data::share_of(state, task))
}

/// Whether the leader has had sessions with most witnesses of a task for a whole lease. None of them has prolonged it.
fn has_witnesses(draft: &Draft<'_>, task: &Task) -> bool {
    has_majority(&draft.state, task, |node| {
        let seen = draft.seen.nodes.get(&node);
        seen.is_some_and(|seen| seen.session == SessionState::Open && seen.is_steady)
    })
}

/// Whether `task` may run for another [`LEASE`], at the request of `node`. `state` must be from a linearizable read that began
/// after the task's node sent its request.
pub fn grants(state: &State, node: NodeId, task: TaskId) -> bool {
    let Some(task) = state.task(task) else {
        return false;
    };
    if !is_spec_fenced(state, task) && !fails_over_with_share(state, task) {
        let is_superseded = |standby: &Standby| {
            standby.phase == StandbyPhase::Promoting && writes(state, task, standby)
        };
        return !task.status.state.ended()
            && task.lease_end.is_none()
            && !state.standbys().any(is_superseded);
    }

    let may_run = |other: &Arc<Task>| {
        let earlier = other.id != task.id && other.created <= task.created;
        let placed = other.node.is_some() || other.desired <= TaskState::Running;
        earlier && placed && !other.status.state.ended() && is_fenced(state, other)
    };
    task.node == Some(node)
        && !is_unreachable(state, node)
        && task.lease_end.is_none()
        && !task.status.state.ended()
        && !state.tasks_in(task.service, task.slot).any(may_run)
        && (task.status.state >= TaskState::Running || !predecessors(state, task).any(may_run))
}

/// Returns the tasks in the same slot of removed services with the same name.
fn predecessors<'a>(state: &'a State, task: &'a Task) -> impl Iterator<Item = &'a Arc<Task>> {
    let name = state.service(task.service).map(|it| &it.spec.name);
    let removed = state.services().filter(|it| it.removed.is_some());
    let namesakes = removed.filter(move |it| Some(&it.spec.name) == name);
    namesakes.flat_map(|it| state.tasks_in(it.id, task.slot))
}

fn is_unreachable(state: &State, node: NodeId) -> bool {
    state.node(node).is_none() || state.is_down(node)
}

/// Revokes the leases of a task that has some, and is given up with its node.
///
/// Leases are granted until the node's loss is committed, which may take any time. So the wait begins only in a pass
/// that starts from that commit.
pub(super) fn revoke(draft: &mut Draft<'_>, id: TaskId) {
    let Some(task) = draft.state.task(id).cloned() else {
        return;
    };
    let committed = task
        .node
        .is_some_and(|node| is_unreachable(draft.base, node));
    let given_up = task.desired > TaskState::Running && task.lease_end.is_none();
    if committed && given_up {
        let mut task = Task::clone(&task);
        task.lease_end = Some(draft.now.after(WAIT));
        WAITING.clone_into(&mut task.status.error);
        draft.change(Change::PutTask(Arc::new(task)));
    }
}

/// Whether the node of a leased task is lost, and a successor would write to the same data or to its standby copy.
fn is_awaited(state: &State, task: &Task) -> bool {
    let is_removed = task.node.is_some_and(|node| state.node(node).is_none());
    let is_lost = task.node.is_some_and(|node| is_unreachable(state, node));
    holds_back(state, task).is_some()
        || is_removed && is_needed_by_successor(state, task)
        || is_lost && !is_fenced(state, task) && is_needed_by_successor(state, task)
}

/// Whether only the lease of a task, which its spec does not ask for, keeps its data from having two writers.
fn is_needed_by_successor(state: &State, task: &Task) -> bool {
    let has_share = data::share_of(state, task).is_some() && !data::is_disposable(state, task);
    is_leased(state, task)
        && !task.status.state.ended()
        && (has_share || state.standbys().any(|standby| writes(state, task, standby)))
}

/// Returns the tasks on `node` and on lost nodes whose leases could never be seen to expire once `node` is removed.
pub(crate) fn stranded_without(state: &State, node: NodeId) -> impl Iterator<Item = &Task> {
    let leased = state.leased_tasks().filter_map(|task| state.task(task));
    leased.map(|task| &**task).filter(move |task| {
        let is_affected = task.node == Some(node)
            || task.node.is_some_and(|own| is_unreachable(state, own)) && can_expire(state, task);
        is_affected
            && is_needed_by_successor(state, task)
            && !has_majority(state, task, |other| {
                other != node && state.node(other).is_some()
            })
    })
}

/// Ends those of them for which a user has no other command, after the forced removal of `node`. A drain gives up the writer of a
/// share, and a forced promotion that of a standby copy.
pub(crate) fn end_stranded(state: &State, node: NodeId, wall: WallTime) -> Vec<Change> {
    let ended = stranded_without(state, node).filter(|task| {
        let is_removed = task.node.is_some_and(|own| state.node(own).is_none());
        task.node == Some(node) || is_removed && is_fenced(state, task)
    });
    ended
        .map(|task| orphaned(task.id, DECLARED_OFF, wall))
        .collect()
}

/// Ends the tasks whose last lease has expired.
pub(super) fn end_expired(draft: &mut Draft<'_>) {
    // Cluster time may jump forward with a new leader, so each leader waits by its own clock.
    let earliest = draft.seen.leading_since.after(WAIT);
    let revoked = draft.state.revoked();
    for revoked in Vec::from_iter(revoked.cloned()) {
        let (task, mut at) = (
            revoked.id,
            revoked.lease_end.unwrap_or(earliest).max(earliest),
        );
        let is_silent = is_awaited(&draft.state, &revoked);
        if is_silent {
            // A session counts as open for this long after its last heartbeat.
            at = at.after(node_loss::period(&draft.state));
        }

        if at > draft.now {
            draft.wake(at);
        } else if is_silent && !has_witnesses(draft, &revoked) {
            draft.wake(draft.now.after(WITNESS_CHECK));
        } else if !is_spec_fenced(&draft.state, &revoked)
            && revoked
                .node
                .is_some_and(|node| !is_unreachable(&draft.state, node))
        {
            // Its node is back, may have prolonged the lease until now, and reports the end itself.
        } else if !draft.full_for(task) {
            draft.change(orphaned(task, EXPIRED, draft.wall));
        }
    }
    end_unrenewed(draft);
}

/// Ends the tasks on down nodes whose leases are never revoked, once nobody has asked for them for a whole lease.
fn end_unrenewed(draft: &mut Draft<'_>) {
    let earliest = draft
        .seen
        .leading_since
        .after(WAIT)
        .after(node_loss::period(&draft.state));
    let state = &draft.state;
    let leased = state.leased_tasks().filter_map(|task| state.task(task));
    let silent = leased.filter(|task| {
        task.node.is_some_and(|node| state.is_down(node))
            && !task.status.state.ended()
            && !is_fenced(state, task)
    });
    for task in Vec::from_iter(silent.cloned()) {
        let has_expired = earliest <= draft.now
            && !draft.seen.leases.contains(&task.id)
            && has_witnesses(draft, &task);
        if !has_expired {
            draft.wake(draft.now.after(WITNESS_CHECK));
        } else if !draft.full_for(task.id) {
            if task.desired <= TaskState::Running {
                task_edits::end(draft, task.id);
            }
            draft.change(orphaned(task.id, EXPIRED, draft.wall));
        }
    }
}
