//! Volume moves: which tasks they stop, and where those run next. Pure.
//!
//! No task runs on either copy between the last transfer and the end of the move.

pub(crate) mod placement;
pub(crate) mod prepare;

use std::sync::Arc;

use skep_proto::cluster::Cluster;
use skep_proto::ids::NodeId;
use skep_proto::task::{Task, TaskState};
use skep_proto::time::ClusterTime;
use skep_proto::volume_move::{MovePhase, VolumeMove};

use super::draft::Draft;
use super::moved_data::{all, awaited};
use super::stop::{Conditions, Guard, Purpose};
use super::{attempt, task_edits};
use crate::state::{Change, State, slot_volumes};

pub(super) use placement::{Remedy, place};

/// Returns the change that edits the records of moves.
pub(crate) fn edited(state: &State, edit: impl FnOnce(&mut Vec<VolumeMove>)) -> Option<Change> {
    let mut cluster = Cluster::clone(state.cluster()?);
    edit(&mut cluster.volume_moves);
    Some(Change::PutCluster(Arc::new(cluster)))
}

/// Returns the change that makes the old copies of finished moves ordinary volumes again, if there are any.
pub(crate) fn forget_old_copies(state: &State, node: NodeId, names: &[String]) -> Option<Change> {
    all(state).iter().find(|record| {
        record.phase == MovePhase::Done
            && record.from == node
            && names.iter().any(|name| record.has(name))
    })?;
    edited(state, |moves| {
        forget_left_on(moves, node, |name| names.contains(name))
    })
}

/// Drops volumes from the records of the moves that left them on a node, which has no old copy of them any more.
pub(crate) fn forget_left_on(
    moves: &mut Vec<VolumeMove>,
    node: NodeId,
    is_gone: impl Fn(&String) -> bool,
) {
    let left = |it: &&mut VolumeMove| it.phase == MovePhase::Done && it.from == node;
    for old in moves.iter_mut().filter(left) {
        old.volumes.retain(|name| !is_gone(name));
    }
    moves.retain(|pending| !pending.volumes.is_empty());
}

/// Returns the host name of a node, or its id once it has been removed.
pub fn host(state: &State, node: NodeId) -> String {
    state.host(node)
}

/// Whether a task mounts a volume of the move. An unplaced one is taken to be on the source.
pub(crate) fn uses(state: &State, task: &Task, record: &VolumeMove) -> bool {
    let node = state.node(task.node.unwrap_or(record.from));
    let volumes = slot_volumes::of_task(state, task, node.map(|it| &**it));
    volumes.iter().any(|it| record.has(&it.name))
}

/// Returns the tasks on the source that mount a volume of the move and have not ended.
pub(crate) fn live_users<'a>(
    state: &'a State,
    record: &'a VolumeMove,
) -> impl Iterator<Item = &'a Arc<Task>> {
    let live = state
        .tasks_on(record.from)
        .filter(|it| !it.status.state.ended());
    live.filter(move |it| uses(state, it, record))
}

fn is_scheduled_run(state: &State, task: &Task) -> bool {
    state
        .service(task.service)
        .is_some_and(|service| service.spec.is_scheduled())
}

/// Stops the tasks on volumes that are about to change nodes. Those of one move stop together, because none runs again
/// before all have stopped.
pub(super) fn stop_users(draft: &mut Draft<'_>) {
    let holding = all(&draft.state)
        .iter()
        .filter(|it| it.phase == MovePhase::Stopping);
    for record in holding.cloned().collect::<Vec<_>>() {
        let (state, mut guard) = (&draft.state, draft.guard());
        let (wanted, stopping): (Vec<_>, Vec<_>) = live_users(state, &record)
            .cloned()
            .partition(|it| it.desired <= TaskState::Running);
        // A scheduled run starts and stops on its own, so it does not show that the move has taken a service down.
        let mut absent = stopping.iter().chain(waiting(state, &record));
        let has_begun = absent.any(|task| !is_scheduled_run(state, task));
        drop(absent);
        if has_begun
            || wanted
                .iter()
                .all(|it| guard.check(it, Purpose::VolumeMove).is_ok())
        {
            for task in wanted {
                task_edits::end(draft, task.id);
            }
        } else if let Some(at) = guard.next_change() {
            draft.wake(at);
        }
    }
}

/// Returns why a move that has copied its volumes does not stop their tasks yet.
pub(crate) fn stop_delay(
    state: &State,
    record: &VolumeMove,
    conditions: Conditions<'_>,
) -> Option<String> {
    let mut guard = Guard::new(state, conditions);
    live_users(state, record).find_map(|task| {
        let refusal = guard.check(task, Purpose::VolumeMove).err()?;
        let service = &state.service(task.service)?.spec.name;
        Some(format!("{service}.{} {refusal}", task.slot))
    })
}

/// Returns the unplaced tasks that wait for the data of this move.
pub(crate) fn waiting<'a>(
    state: &'a State,
    record: &'a VolumeMove,
) -> impl Iterator<Item = &'a Arc<Task>> {
    state
        .pending()
        .filter(move |task| awaited(state, task).is_some_and(|(it, _)| it.id == record.id))
}

/// Whether a task needs its networks, and the other nodes would not reach it on `node`.
fn is_isolated_on(state: &State, node: NodeId, task: &Task) -> bool {
    state.is_isolated(node) && !task.attachments.is_empty()
}

/// Returns how many tasks of a finished move have not yet run on the target for the monitor time of their service.
///
/// # Errors
/// Fails with the reason if one of them has failed on the target or cannot be placed there.
pub fn starting(state: &State, record: &VolumeMove, now: ClusterTime) -> Result<usize, String> {
    let mut count = 0usize;
    let there = state
        .tasks_on(record.to)
        .filter(|it| it.created >= record.started && uses(state, it, record));
    for task in waiting(state, record).chain(there) {
        let found = state
            .service(task.service)
            .zip(state.template(task.service, task.template));
        let Some((service, spec)) = found else {
            continue;
        };
        let name = format!("{}.{}", service.spec.name, task.slot);
        if task.node.is_none()
            && let Some(Err(hold)) = place(state, service, spec, task)
        {
            return Err(format!("{name} cannot start: {}", hold.reason));
        }
        let failed = match task.status.state {
            TaskState::Failed | TaskState::Rejected => true,
            TaskState::Complete => !stopped_first(state, task),
            _ => false,
        };
        if failed && !attempt::succeeded(state, service, task) {
            return Err(format!("{name} {}", attempt::end_of(task)));
        }
        if is_isolated_on(state, record.to, task) {
            return Err(format!(
                "the other nodes cannot reach {name} there; see: skep status"
            ));
        }
        let running = state.times(task.id).running;
        let stable = running.is_some_and(|at| now.since(at) >= attempt::monitor(service));
        if task.desired <= TaskState::Running && !task.status.state.ended() && !stable {
            if state.is_down(record.to) {
                return Err("the node is down".to_owned());
            }
            count = count.saturating_add(1);
        }
    }
    Ok(count)
}

/// Whether a task was told to stop before it ended, for example by an update.
fn stopped_first(state: &State, task: &Task) -> bool {
    let times = state.times(task.id);
    times.stopping.is_some() && times.stopping < times.ended
}
