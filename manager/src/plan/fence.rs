//! Fencing: which tasks may hold a lease, and when a task that gets none is known to have stopped. Pure.
//!
//! A fenced task runs only while it holds a lease, and gets its first once all earlier tasks of its slot have ended. A
//! task whose node cannot report that is ended here: its leases are revoked, and the last one is waited out.

use std::sync::Arc;
use std::time::Duration;

use skep_proto::ids::{NodeId, TaskId};
use skep_proto::task::{LEASE, Task, TaskState, TaskStatus};

use super::draft::Draft;
use crate::state::{Change, State};

/// How long the last lease is waited for. The margin covers clocks that differ in rate, and the kill itself.
pub const WAIT: Duration = LEASE.saturating_add(Duration::from_secs(2));

const WAITING: &str = "its node is unreachable; waiting for its lease to expire";
const EXPIRED: &str = "its node was unreachable until its lease expired";

/// Whether a task runs only under a lease.
pub fn is_fenced(state: &State, task: &Task) -> bool {
    let spec = state.template(task.service, task.template);
    spec.is_some_and(|spec| spec.fenced)
}

/// Whether `node` may run `task` for another [`LEASE`]. `state` must be from a linearizable read that began after the
/// node sent its request.
pub fn grants(state: &State, node: NodeId, task: TaskId) -> bool {
    let Some(task) = state.task(task).filter(|it| it.node == Some(node)) else {
        return false;
    };
    let may_run = |other: &Arc<Task>| {
        let earlier = other.id != task.id && other.created <= task.created;
        let placed = other.node.is_some() || other.desired <= TaskState::Running;
        earlier && placed && !other.status.state.ended() && is_fenced(state, other)
    };
    !is_unreachable(state, node)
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

/// Revokes the leases of a task that is given up with its node.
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
    if committed && given_up && is_fenced(&draft.state, &task) {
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
    let revoked: Vec<_> = revoked
        .filter_map(|it| Some((it.id, it.lease_end?.max(earliest))))
        .collect();
    for (task, at) in revoked {
        if at > draft.now {
            draft.wake(at);
        } else if !draft.full_for(task) {
            let mut status = TaskStatus::of(TaskState::Orphaned, draft.wall);
            EXPIRED.clone_into(&mut status.error);
            draft.change(Change::Observed { task, status });
        }
    }
}
