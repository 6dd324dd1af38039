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

use std::sync::Arc;
use std::time::Duration;

use skep_proto::ids::{NodeId, TaskId};
use skep_proto::level::Feature;
use skep_proto::node::{Availability, Node};
use skep_proto::task::{LEASE, Task, TaskState, TaskStatus};
use skep_proto::time::WallTime;

use super::draft::Draft;
use super::liveness::{RESTART_GRACE, Unresponsive};
use super::{SessionState, data, node_loss, orchestrate};
use crate::state::{Change, Standby, StandbyPhase, State, slot_volumes};

/// How long the last lease is waited for. The margin covers clocks that differ in rate, and the kill itself.
pub const WAIT: Duration = LEASE.saturating_add(Duration::from_secs(2));

/// The smallest cluster in which more than half of the nodes are left after the loss of one.
const MIN_NODES: usize = 3;
/// How often the leader looks whether it has enough witnesses.
const WITNESS_CHECK: Duration = Duration::from_secs(1);

/// How long a node may take to learn of a new witness.
const DELIVERY: Duration = Duration::from_secs(2);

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
    state.task_condition(task.id, &task.status).is_leased
}

/// Returns the nodes that can prolong the lease of a task whose spec is not fenced.
pub(crate) fn witnesses(state: &State) -> impl Iterator<Item = &Arc<Node>> {
    state.nodes().filter(|node| {
        Feature::SlotData.is_at(node.description.level) && node.listen_addr().is_some()
    })
}

/// With fewer nodes, a lease never expires: its own node is half of all.
fn has_enough_nodes(state: &State) -> bool {
    witnesses(state).nth(MIN_NODES.saturating_sub(1)).is_some()
}

/// Whether a task is to get a lease although its spec is not fenced.
pub fn needs_lease(state: &State, task: &Task) -> bool {
    let has_standby = || {
        let mut standbys = state.standbys();
        standbys
            .any(|standby| standby.phase == StandbyPhase::Active && writes(state, task, standby))
    };
    !is_spec_fenced(state, task)
        && (is_leased(state, task)
            || (fails_over_with_share(state, task) || has_standby()) && has_enough_nodes(state))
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
    let is_silent = state.node(standby.source).is_some_and(|node| {
        state.is_down(node.id)
            && node.spec.availability != Availability::Drain
            && node.description.disk_fault.is_empty()
    });
    is_silent
        && writers(state, standby).any(|task| is_leased(state, task) && !is_fenced(state, task))
}

/// Returns a writer of a lost source that nothing will stop, unless a user has given that node up.
pub fn unstoppable_writer<'a>(state: &'a State, standby: &Standby) -> Option<&'a Task> {
    let source = state
        .node(standby.source)
        .filter(|node| state.is_down(node.id) && node.spec.availability != Availability::Drain)?;
    // A node that stays down has its tasks orphaned, whether they run or not.
    let may_run = |task: &Task| {
        !task.status.state.ended()
            || task.status.state == TaskState::Orphaned
                && state.times(task.id).ended >= Some(source.status.since)
    };
    let mut tasks = state.tasks_on(source.id).map(|task| &**task);
    tasks.find(|task| {
        let has_lease =
            is_spec_fenced(state, task) || is_leased(state, task) && has_enough_nodes(state);
        may_run(task) && !has_lease && writes(state, task, standby)
    })
}

/// Ends the writers of a lost source, if a user has said that its machine is off, or has given it up. A fenced task still
/// waits for its lease.
pub fn declare_off(
    state: &State,
    standby: &Standby,
    is_forced: bool,
    wall: WallTime,
) -> Vec<Change> {
    let source = state.node(standby.source);
    let is_drained = source.is_some_and(|node| node.spec.availability == Availability::Drain);
    let ended = writers(state, standby).filter(|task| {
        // A drain asks for no statement about the machine, so a lease that will end is waited for.
        let is_off =
            is_forced || is_drained && !(is_leased(state, task) && has_enough_nodes(state));
        is_off && state.is_away(standby.source) && !is_fenced(state, task)
    });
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

/// Whether the leader has had sessions with more than half of the nodes for a whole lease. None of them has prolonged one.
fn has_witnesses(draft: &Draft<'_>, silent: &Node) -> bool {
    // The silent node does not know those that have joined since it went down, and may not know those from just before.
    let millis = |time: Duration| u64::try_from(time.as_millis()).unwrap_or(u64::MAX);
    let down_at =
        (draft.wall.unix_millis()).saturating_sub(millis(draft.now.since(silent.status.since)));
    let silence = match draft.unresponsive.get(&silent.id) {
        Some(Unresponsive::Stopped) => RESTART_GRACE,
        _ => node_loss::period(&draft.state),
    };
    let informed_at = down_at.saturating_sub(millis(silence.saturating_add(DELIVERY)));
    let known = witnesses(&draft.state)
        .filter(|node| node.created.unix_millis() <= down_at || node.id == silent.id);

    let (mut steady, others): (Vec<_>, Vec<_>) = known.partition(|node| {
        let seen = draft.seen.nodes.get(&node.id);
        node.id != silent.id
            && seen.is_some_and(|seen| seen.session == SessionState::Open && seen.is_steady)
    });
    steady.retain(|node| node.created.unix_millis() <= informed_at);
    steady.len() > others.len()
}

/// Whether `task` may run for another [`LEASE`], at the request of `node`. `state` must be from a linearizable read that began
/// after the task's node sent its request.
pub fn grants(state: &State, node: NodeId, task: TaskId) -> bool {
    let Some(task) = state.task(task) else {
        return false;
    };
    if needs_lease(state, task) && !fails_over_with_share(state, task) {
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
        let silent =
            holds_back(&draft.state, &revoked).and_then(|_| draft.state.node(revoked.node?));
        if silent.is_some() {
            // A session counts as open for this long after its last heartbeat.
            at = at.after(node_loss::period(&draft.state));
        }

        if at > draft.now {
            draft.wake(at);
        } else if silent.is_some_and(|silent| !has_witnesses(draft, silent)) {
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
    for node in Vec::from_iter(draft.state.down_nodes().cloned()) {
        let state = &draft.state;
        let leased = state.tasks_on(node.id).filter(|task| {
            !task.status.state.ended() && is_leased(state, task) && !is_fenced(state, task)
        });
        for task in Vec::from_iter(leased.cloned()) {
            let has_expired = earliest <= draft.now
                && !draft.seen.leases.contains(&task.id)
                && has_witnesses(draft, &node);
            if !has_expired {
                draft.wake(draft.now.after(WITNESS_CHECK));
            } else if !draft.full_for(task.id) {
                if task.desired <= TaskState::Running {
                    orchestrate::end(draft, task.id);
                }
                draft.change(orphaned(task.id, EXPIRED, draft.wall));
            }
        }
    }
}
