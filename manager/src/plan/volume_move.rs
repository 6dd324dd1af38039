//! Volume moves: which tasks they stop, where those run next, and what the leader does in each phase. Pure.
//!
//! The committed phase alone says which copy is authoritative, so a new leader continues from it. No task runs on either
//! copy between the last transfer and the end of the move.

mod prepare;

use std::sync::Arc;
use std::time::Duration;

use skep_proto::cluster::Cluster;
use skep_proto::expand::{self, TemplateContext};
use skep_proto::ids::NodeId;
use skep_proto::node::{Node, NodeState};
use skep_proto::service::Service;
use skep_proto::spec::{ContainerSpec, MountSource, TaskSpec};
use skep_proto::task::{Slot, Task, TaskState};
use skep_proto::time::ClusterTime;
use skep_proto::volume_move::{MovePhase, VolumeMove};

use super::draft::Draft;
use super::filter::{self, Unfit};
use super::orchestrate;
use crate::state::{Change, State};

pub use prepare::{MoveRequest, holders, next_to_drain, prepare, start};

/// How long the record of a failed move stays at least, so that its client learns the reason.
const FAILURE_KEPT: Duration = Duration::from_secs(60);
/// Maximum length in bytes of a stored error.
const MAX_ERROR: usize = 512;

/// Returns all records, oldest first.
pub fn all(state: &State) -> &[VolumeMove] {
    state.cluster().map_or(&[], |it| &it.volume_moves)
}

/// Returns the record of a move.
pub fn find(state: &State, id: u64) -> Option<&VolumeMove> {
    all(state).iter().find(|it| it.id == id)
}

/// Returns the host name of a node, or its id once it has been removed.
pub fn host(state: &State, node: NodeId) -> String {
    let known = state.node(node);
    known.map_or_else(|| node.to_string(), |it| it.description.hostname.clone())
}

/// Returns the named volumes of a container that may have their data on its node, also the read-only ones.
fn written_names(container: &ContainerSpec) -> impl Iterator<Item = &String> {
    container.mounts.iter().filter_map(|it| match &it.source {
        MountSource::Volume(volume) if volume.is_local() => volume.name.as_ref(),
        _ => None,
    })
}

/// Like [`written_names`], with the templates expanded for a slot.
fn names_in(service: &Service, spec: &TaskSpec, slot: Slot) -> Vec<String> {
    if let Slot::Replica(number) = slot
        && written_names(&spec.container).any(|it| it.contains("{{"))
        && let Ok(container) =
            TemplateContext::sample_in(&service.spec, number).container(&spec.container)
    {
        return written_names(&container).cloned().collect();
    }
    written_names(&spec.container).cloned().collect()
}

fn names_of(state: &State, task: &Task) -> Vec<String> {
    let found = state
        .service(task.service)
        .zip(state.template(task.service, task.template));
    found.map_or_else(Vec::new, |(service, spec)| {
        names_in(service, spec, task.slot)
    })
}

fn uses(state: &State, task: &Task, record: &VolumeMove) -> bool {
    names_of(state, task).iter().any(|it| record.has(it))
}

/// Returns the tasks on the source that mount a volume of the move and have not ended.
fn live_users<'a>(state: &'a State, record: &'a VolumeMove) -> impl Iterator<Item = &'a Arc<Task>> {
    let live = state
        .tasks_on(record.from)
        .filter(|it| !it.status.state.ended());
    live.filter(move |it| uses(state, it, record))
}

/// Returns the node on which the slot of a task last ran, or else was last placed.
fn last_node(state: &State, task: &Task) -> Option<NodeId> {
    let placed = state
        .tasks_in(task.service, task.slot)
        .filter(|it| it.node.is_some());
    let ran = |it: &Task| state.times(it.id).running.is_some() || it.status.exit_code.is_some();
    placed.max_by_key(|it| (ran(it), it.created, it.id))?.node
}

/// Whether a node's volume is what a finished move left behind.
fn is_old_copy(state: &State, node: &Node, name: &String) -> bool {
    let left = |it: &VolumeMove| it.phase == MovePhase::Done && it.from == node.id && it.has(name);
    all(state).iter().any(left) && node.description.volumes.contains(name)
}

/// The scheduler filter: a node takes no task that mounts a volume which is arriving, sealed or an old copy there.
pub(super) fn unusable(state: &State, spec: &TaskSpec, node: &Node) -> Option<Unfit> {
    let busy = |it: &&VolumeMove| {
        it.from == node.id && it.phase.holds_tasks() || it.to == node.id && it.phase.is_active()
    };
    written_names(&spec.container).find_map(|name| {
        if all(state).iter().filter(busy).any(|it| it.has(name)) {
            return Some(Unfit::VolumeMoving(name.clone()));
        }
        is_old_copy(state, node, name).then(|| Unfit::VolumeMoved(name.clone()))
    })
}

/// Returns the newest move of the data of an unplaced task.
fn followed<'a>(state: &'a State, task: &Task) -> Option<&'a VolumeMove> {
    if all(state).is_empty() || !matches!(task.slot, Slot::Replica(_)) {
        return None;
    }
    let (service, spec) = state
        .service(task.service)
        .zip(state.template(task.service, task.template))?;
    let names = names_in(service, spec, task.slot);
    let mut moves = all(state)
        .iter()
        .filter(|it| names.iter().any(|name| it.has(name)));
    let Some(mut node) = last_node(state, task) else {
        // Replicas that share a name each have their own volume, and a new one has none yet.
        let own = service.spec.mode.replicas() == Some(1)
            || written_names(&spec.container).any(|it| expand::may_name_slot(it));
        return moves.rfind(|it| own || it.phase.holds_tasks());
    };
    let mut newest = None;
    for record in moves {
        if record.from == node {
            newest = Some(record);
            if record.phase == MovePhase::Done {
                node = record.to;
            }
        }
    }
    newest
}

/// Places a task whose data is or was being moved. It waits for the node with the authoritative copy, so that a move never
/// makes it start on an empty volume. Returns `None` if no move concerns it.
pub(super) fn place(
    state: &State,
    service: &Service,
    spec: &TaskSpec,
    task: &Task,
) -> Option<Result<NodeId, Unfit>> {
    let record = followed(state, task)?;
    let node = match record.phase {
        MovePhase::Copying | MovePhase::Failed => state.node(record.from)?,
        MovePhase::Done => state.node(record.to)?,
        MovePhase::Stopping | MovePhase::Switching | MovePhase::Aborting => {
            return Some(Err(Unfit::VolumeMoving(record.volumes.join(", "))));
        }
    };
    let unfit =
        filter::unfit(state, service, spec, node).or_else(|| filter::former(state, task, node.id));
    Some(unfit.map_or(Ok(node.id), Err))
}

/// Stops the tasks on volumes that are about to change nodes.
pub(super) fn stop_users(draft: &mut Draft<'_>) {
    let state = &draft.state;
    let holding = all(state)
        .iter()
        .filter(|it| it.phase == MovePhase::Stopping);
    let wanted = holding
        .flat_map(|it| live_users(state, it))
        .filter(|it| it.desired <= TaskState::Running);
    for task in wanted.map(|it| it.id).collect::<Vec<_>>() {
        orchestrate::end(draft, task);
    }
}

/// Returns the unplaced tasks that wait for the data of this move.
fn waiting<'a>(state: &'a State, record: &'a VolumeMove) -> impl Iterator<Item = &'a Arc<Task>> {
    state
        .pending()
        .filter(move |task| followed(state, task).is_some_and(|it| it.id == record.id))
}

/// Returns how many tasks of a finished move do not run yet.
///
/// # Errors
/// Fails with the reason if one of them has failed on the target or cannot be placed there.
pub fn starting(state: &State, record: &VolumeMove) -> Result<usize, String> {
    let name = |task: &Task| {
        let service = state.service(task.service);
        format!("{}.{}", service.map_or("", |it| &it.spec.name), task.slot)
    };
    let mut count = 0usize;
    for task in waiting(state, record) {
        let found = state
            .service(task.service)
            .zip(state.template(task.service, task.template));
        if let Some(Err(unfit)) =
            found.and_then(|(service, spec)| place(state, service, spec, task))
        {
            return Err(format!(
                "{} cannot be placed there: {}",
                name(task),
                unfit.text()
            ));
        }
        count = count.saturating_add(1);
    }
    let there = state
        .tasks_on(record.to)
        .filter(|it| it.created >= record.started);
    for task in there.filter(|it| uses(state, it, record)) {
        if matches!(task.status.state, TaskState::Failed | TaskState::Rejected) {
            return Err(format!("{} {}", name(task), super::attempt::end_of(task)));
        }
        if task.desired <= TaskState::Running && task.status.state < TaskState::Running {
            if state.is_down(record.to) {
                return Err("the node is down".to_owned());
            }
            count = count.saturating_add(1);
        }
    }
    Ok(count)
}

/// What the leader does next for a move.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Step {
    /// Nothing until the state changes.
    Wait,
    /// Copies the volumes while they are in use; then enters `Stopping`.
    Copy,
    /// Seals the source, copies the rest and verifies it; then enters `Switching`.
    Finish,
    /// Turns the target's copies into volumes.
    Install,
    /// Lets the source admit tasks again; then enters `Failed`.
    Reopen,
    /// Enters this phase.
    Enter(MovePhase),
    /// Aborts the move for this reason.
    Abort(String),
    /// Marks the source's copies as old. The record expires once they are gone.
    Retire,
    /// Removes what a failed move left on those of its nodes that are still members. The record expires after that.
    CleanUp,
}

/// Returns the next step of a move.
pub fn next(state: &State, record: &VolumeMove) -> Step {
    let is_up = |id| {
        state
            .node(id)
            .is_some_and(|it| it.status.state == NodeState::Up)
    };
    let when_up = |id, step| if is_up(id) { step } else { Step::Wait };
    match record.phase {
        MovePhase::Copying => prepare::obstacle(state, record).map_or(Step::Copy, Step::Abort),
        MovePhase::Stopping => match prepare::obstacle(state, record) {
            Some(reason) => Step::Abort(reason),
            None if live_users(state, record).next().is_some() => Step::Wait,
            None => Step::Finish,
        },
        MovePhase::Switching => match state.node(record.to) {
            // No task has run there, so the source's copy is still complete.
            None => Step::Abort("the target was removed from the cluster".to_owned()),
            Some(node)
                if record
                    .volumes
                    .iter()
                    .all(|it| node.description.volumes.contains(it)) =>
            {
                Step::Enter(MovePhase::Done)
            }
            Some(_) => when_up(record.to, Step::Install),
        },
        MovePhase::Aborting if state.node(record.from).is_none() => Step::Enter(MovePhase::Failed),
        MovePhase::Aborting => when_up(record.from, Step::Reopen),
        MovePhase::Done => Step::Retire,
        MovePhase::Failed => Step::CleanUp,
    }
}

fn edited(state: &State, edit: impl FnOnce(&mut Vec<VolumeMove>)) -> Option<Change> {
    let mut cluster = Cluster::clone(state.cluster()?);
    edit(&mut cluster.volume_moves);
    Some(Change::PutCluster(Arc::new(cluster)))
}

/// Returns the change that takes a move into `phase`, unless it has left the phase that `seen` has.
pub fn enter(
    state: &State,
    seen: &VolumeMove,
    phase: MovePhase,
    now: ClusterTime,
) -> Option<Change> {
    find(state, seen.id).filter(|it| it.phase == seen.phase)?;
    edited(state, |moves| {
        for record in moves.iter_mut().filter(|it| it.id == seen.id) {
            (record.phase, record.since) = (phase, now);
            record.error.clone_from(&seen.error);
        }
    })
}

/// Like [`enter`], for an abort. The source is not sealed before `Stopping`.
pub fn abort(state: &State, seen: &VolumeMove, reason: &str, now: ClusterTime) -> Option<Change> {
    let phase = match seen.phase {
        MovePhase::Copying => MovePhase::Failed,
        MovePhase::Stopping | MovePhase::Switching => MovePhase::Aborting,
        MovePhase::Done | MovePhase::Aborting | MovePhase::Failed => return None,
    };
    let error = reason
        .get(..reason.floor_char_boundary(MAX_ERROR))?
        .to_owned();
    enter(
        state,
        &VolumeMove {
            error,
            ..seen.clone()
        },
        phase,
        now,
    )
}

/// Returns the change that drops the record of an ended move, unless a client or a task may still need it.
pub fn expire(state: &State, id: u64, now: ClusterTime) -> Option<Change> {
    let record = find(state, id).filter(|it| !it.phase.is_active())?;
    let fresh = record.phase == MovePhase::Failed && now.since(record.since) < FAILURE_KEPT;
    if fresh || waiting(state, record).next().is_some() {
        return None;
    }
    edited(state, |moves| moves.retain(|it| it.id != id))
}
