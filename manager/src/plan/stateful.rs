//! Keeps tasks with a local volume with their data: they wait longer for their node, and return to it. Pure.
//!
//! Where a task returns to is inferred here only for a volume that is named after its node.
//! Otherwise [`super::volumes`] decides.

use std::cmp::Reverse;
use std::sync::Arc;
use std::time::Duration;

use skep_proto::ids::NodeId;
use skep_proto::node::{Availability, Node};
use skep_proto::option::Overlap;
use skep_proto::service::Service;
use skep_proto::spec::TaskSpec;
use skep_proto::task::{Slot, Task, TaskState};
use skep_proto::time::ClusterTime;

use super::{Liveness, SessionState, data, filter, moved_data, node_loss, suitability};
use crate::state::slot_volumes::{self, SlotVolume};
use crate::state::{FAILURES_KEPT, State};

/// How long the node of a task may be silent before the task is replaced; `None` for as soon as the node is down.
pub(crate) fn lost_after(state: &State, task: &Task) -> Option<Duration> {
    let own = state.service(task.service)?.spec.lost_after;
    own.or_else(|| {
        let stateful = state.template(task.service, task.template)?.is_stateful();
        state
            .cluster()?
            .spec
            .stateful_lost_after
            .filter(|_| stateful)
    })
}

/// Like [`lost_after`], and also for a task whose early replacement would do harm if the task still runs.
pub(crate) fn replaced_after(state: &State, task: &Task) -> Option<Duration> {
    lost_after(state, task).or_else(|| {
        let wait = state.cluster()?.spec.stateful_lost_after?;
        must_run_alone(state, task).then_some(wait)
    })
}

/// Returns until when a task with data waits for a node that was stopped in its turn. A slow reboot is no loss.
pub(super) fn end_of_turn(state: &State, task: &Task, node: NodeId) -> Option<ClusterTime> {
    let deadline = state.expected_back(node)?;
    let has_data = data::of(state, task, false)
        .iter()
        .any(|data| *data != data::Data::Anonymous);
    (has_data && state.service(task.service)?.spec.lost_after.is_none()).then_some(deadline)
}

/// Returns until when a stopping task on a down node holds back its successor: as long as it would have stayed wanted
/// without the update or the drain. The successor of a stateful task waits when it is placed.
pub(super) fn may_run_until(state: &State, task: &Task, now: ClusterTime) -> Option<ClusterTime> {
    let node = state.node(task.node?)?;
    let is_given_up = node.spec.availability == Availability::Drain;
    let is_awaited = state.is_down(node.id)
        && !is_given_up
        && !task.status.state.ended()
        && must_run_alone(state, task)
        && !state.template(task.service, task.template)?.is_stateful();
    let wait = replaced_after(state, task).filter(|_| is_awaited)?;

    if still_runs_alone(state, task) {
        return Some(now.after(wait));
    }
    Some((node.status.since).after(wait.saturating_sub(node_loss::period(state))))
}

/// Whether a task must not get a second copy, and its node's containers are known to run. No wait makes that safe.
pub(super) fn still_runs_alone(state: &State, task: &Task) -> bool {
    task.node
        .is_some_and(|node| state.serving_since(node).is_some())
        && task.status.state == TaskState::Running
        && must_run_alone(state, task)
        && replaced_after(state, task).is_some()
        && state
            .service(task.service)
            .is_some_and(|service| service.spec.lost_after.is_none())
}

/// Whether a task is the only writer of a bind mount or a share, or belongs to a job that forbids overlapping runs.
fn must_run_alone(state: &State, task: &Task) -> bool {
    let (Some(service), Some(spec)) = (
        state.service(task.service),
        state.template(task.service, task.template),
    ) else {
        return false;
    };
    let has_written =
        || !data::of(state, task, false).is_empty() || data::share_of(state, task).is_some();
    let is_single_writer = (service.spec.is_single_writer(spec)
        || data::has_anonymous_data(state, task))
        && has_written();
    let forbids_overlap = service
        .spec
        .scheduled_job()
        .is_some_and(|job| job.overlap(service.spec.mode) == Overlap::Forbid);

    // The lease of a fenced task ends it before its replacement starts.
    !super::fence::is_fenced(state, task) && (is_single_writer || forbids_overlap)
}

/// Whether a node may have a local volume of this spec.
pub(super) fn may_have_data(spec: &TaskSpec, node: &Node) -> bool {
    let mut names = spec.container.local_volumes().map(|(name, _)| name);
    let volumes = &node.description.volumes;
    names.any(|name| volumes.iter().any(|it| it == name || name.contains("{{")))
}

/// Where a pending task goes for the sake of its volume.
pub(super) enum Home<'a> {
    /// To this node.
    Node(&'a Node),
    /// Nowhere yet: the node with the volume is coming up or has a disk fault, or its predecessor is still stopping there.
    Busy(suitability::Unfit),
    /// Nowhere until then: the node with the volume is down, and may still return.
    Awaited(ClusterTime),
    /// To any node.
    Anywhere,
}

pub(super) fn home<'a>(
    (state, seen, now): (&'a State, &Liveness, ClusterTime),
    service: &Service,
    spec: &TaskSpec,
    task: &Task,
) -> Home<'a> {
    let unfit_on = |node: &Node| {
        filter::unfit(state, service, spec, node)
            .or_else(|| filter::unfit_for_task(state, task, node))
    };
    let holders = holders(state, task, |node| unfit_on(node).is_none());
    let Some((&node, others)) = holders.split_first() else {
        return Home::Anywhere;
    };
    let Some(unfit) = unfit_on(node) else {
        return Home::Node(node);
    };
    if let Some(until) = awaited_until(state, spec, task, node).filter(|until| *until > now) {
        return Home::Awaited(until);
    }
    // The disk recovers, or the node is soon marked down.
    if unfit == suitability::Unfit::DiskFault {
        return Home::Busy(unfit);
    }
    // A rebooted node may report its failed task before it counts as up.
    let session = seen.nodes.get(&node.id).map(|it| it.session);
    if unfit == suitability::Unfit::NotUp && session == Some(SessionState::Opening) {
        return Home::Busy(unfit);
    }
    let stops = |it: &Arc<Task>| {
        it.node == Some(node.id) && it.desired > TaskState::Running && !it.status.state.ended()
    };
    let passes = unfit == suitability::Unfit::Former
        || Some(unfit) == suitability::occupied(state, service, spec, node);
    if passes && state.tasks_in(task.service, task.slot).any(stops) {
        return Home::Busy(suitability::Unfit::Former);
    }
    let other = others.iter().copied().find(|it| unfit_on(it).is_none());
    other.map_or(Home::Anywhere, Home::Node)
}

/// Returns when a task of this slot that ran on a down node is replaced. An update or a new slot waits as long.
pub(crate) fn awaited_until(
    state: &State,
    spec: &TaskSpec,
    task: &Task,
    node: &Node,
) -> Option<ClusterTime> {
    let could_run = node.spec.availability == Availability::Active
        && suitability::unsuitable(spec, node).is_none();
    if !(could_run && state.is_down(node.id)) {
        return None;
    }
    let lost = lost_after(state, task).map(|wait| {
        node.status
            .since
            .after(wait.saturating_sub(node_loss::period(state)))
    });
    lost.max(end_of_turn(state, task, node.id))
}

/// Returns the nodes with the data of a task's slot, the one with the authoritative copy first.
fn holders<'a>(state: &'a State, task: &Task, fits: impl Fn(&Node) -> bool) -> Vec<&'a Node> {
    if !matches!(task.slot, Slot::Replica(_)) {
        return Vec::new();
    }
    let mut volumes = slot_volumes::of_task(state, task, None);
    let moved = |name: &String| moved_data::all(state).iter().any(|it| it.has(name));
    volumes.retain(|it| it.writable || moved(&it.name));
    if volumes.is_empty() {
        return Vec::new();
    }
    let last = slot_volumes::last_run(state, task.service, task.slot);
    let per_node = volumes.iter().any(|it| !it.portable);
    volumes.retain(|it| it.portable);
    let known = last.and_then(|last| {
        let stays = || state.node(last.node?).filter(|_| per_node);
        moved_data::data_node(state, last, &volumes).or_else(stays)
    });
    // Replicas that share a name each have their own volume, so only the history tells which is the slot's.
    volumes.retain(|it| it.exclusive);
    let held = |node: &Node| {
        let has = |it: &&SlotVolume| moved_data::holds(state, node, &it.name);
        volumes.iter().filter(has).count()
    };
    let arrival = |node: &Node| moved_data::arrival(state, node.id, &volumes);
    // A node that cannot start the task at all is given up, unless the slot is known to have data there.
    let placed = state
        .tasks_in(task.service, task.slot)
        .filter(|it| it.node.is_some());
    let newest = placed.max_by_key(|it| (it.created, it.id));
    let rejected = newest.is_some_and(|it| it.status.state == TaskState::Rejected);
    let given_up = |node: &Node| {
        rejected
            && state.failures(task.service, node.id).len() >= FAILURES_KEPT
            && arrival(node).is_none()
    };
    let others = state.nodes().map(|it| &**it);
    let mut others: Vec<&Node> = others.filter(|it| held(it) > 0 && !given_up(it)).collect();
    others.sort_by_cached_key(|it| Reverse((arrival(it), held(it), fits(it))));
    known.map(|it| &**it).into_iter().chain(others).collect()
}

/// Returns the ended task that tells on which node a slot has its data, however many were rejected since.
pub(super) fn last_user<'a>(
    state: &'a State,
    service: &Service,
    slot: Slot,
) -> Option<&'a Arc<Task>> {
    slot_volumes::written_names(&service.spec.task).next()?;
    slot_volumes::last_run(state, service.id, slot).filter(|_| matches!(slot, Slot::Replica(_)))
}
