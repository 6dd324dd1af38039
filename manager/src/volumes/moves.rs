//! The phases of a volume move, and the changes that lead from one to the next. Pure.
//!
//! The committed phase alone says which copy is authoritative, so a new leader continues from it.

pub(crate) mod calls;
mod decide;

use std::time::Duration;

use skep_proto::node::NodeState;
use skep_proto::task::Slot;
use skep_proto::time::ClusterTime;
use skep_proto::volume_move::{MovePhase, VolumeMove};

pub(crate) use crate::plan::moved_data::all;
pub(crate) use crate::plan::moved_data::find;
pub(crate) use crate::plan::moved_data::holders;
use crate::plan::moved_data::lists;
use crate::plan::stop::Conditions;
use crate::plan::volume_move::placement::claims;
use crate::plan::volume_move::prepare::obstacle;
pub use crate::plan::volume_move::prepare::{MoveRequest, next_to_drain, start};
pub(crate) use crate::plan::volume_move::prepare::{plan_drain, prepare, replaced_by};
pub use crate::plan::volume_move::starting;
use crate::plan::volume_move::{edited, forget_left_on, live_users, waiting};
pub(crate) use crate::plan::volume_move::{forget_old_copies, host, stop_delay};
use crate::state::{Change, State, slot_volumes};
pub(super) use decide::decide;

/// How long the record of a failed move stays at least, so that its client learns the reason.
const FAILURE_KEPT: Duration = Duration::from_secs(60);
/// Maximum length in bytes of a stored error.
const MAX_ERROR: usize = 512;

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
    /// Removes the target's incomplete copies while an abort waits for the source.
    Discard,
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
pub(crate) fn next(state: &State, record: &VolumeMove, conditions: Conditions<'_>) -> Step {
    let is_up = |id| {
        state
            .node(id)
            .is_some_and(|it| it.status.state == NodeState::Up)
    };
    let when_up = |id, step| if is_up(id) { step } else { Step::Wait };
    match record.phase {
        MovePhase::Copying => obstacle(state, record, conditions).map_or(Step::Copy, Step::Abort),
        MovePhase::Stopping => match obstacle(state, record, conditions) {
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
        MovePhase::Aborting if is_up(record.from) => Step::Reopen,
        MovePhase::Aborting => when_up(record.to, Step::Discard),
        MovePhase::Done => Step::Retire,
        MovePhase::Failed => Step::CleanUp,
    }
}

/// Returns the change that takes a move into `phase`, unless it has left the phase that `seen` has. No move stops tasks
/// while its target lists an old copy, because `Switching` would take that for the new volume.
pub fn enter(
    state: &State,
    seen: &VolumeMove,
    phase: MovePhase,
    now: ClusterTime,
) -> Option<Change> {
    find(state, seen.id).filter(|it| it.phase == seen.phase)?;
    let stops = phase == MovePhase::Stopping;
    let is_replaced = |name| replaced_by(state, seen, name).is_some();
    if stops && seen.volumes.iter().any(is_replaced) {
        return None;
    }
    edited(state, |moves| {
        if stops {
            forget_left_on(moves, seen.to, |name| seen.has(name));
        }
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

/// Returns the change that drops what is no longer needed of an ended move, whose nodes have cleaned up. `retired` are the
/// volumes that the source still keeps closed as old copies.
pub fn expire(state: &State, id: u64, retired: &[String], now: ClusterTime) -> Option<Change> {
    let record = find(state, id).filter(|it| !it.phase.is_active())?;
    if record.phase == MovePhase::Failed {
        let needed =
            now.since(record.since) < FAILURE_KEPT || waiting(state, record).next().is_some();
        return edited(state, |moves| moves.retain(|it| it.id != id)).filter(|_| !needed);
    }
    // A move back takes the old copy before the node's list shows it, which must not read as a reopened copy.
    let moves_back = |it: &VolumeMove| {
        it.phase.is_active() && it.to == record.from && it.volumes.iter().any(|it| record.has(it))
    };
    if all(state).iter().any(moves_back) {
        return None;
    }
    // The user has reopened the old copy, or created another volume of its name.
    let source = state.node(record.from);
    let reopened =
        |name: &String| !retired.contains(name) && source.is_some_and(|it| lists(it, name));
    if record.volumes.iter().any(reopened) {
        return edited(state, |moves| {
            for record in moves.iter_mut().filter(|it| it.id == id) {
                record.volumes.retain(|name| !reopened(name));
            }
            moves.retain(|it| !it.volumes.is_empty());
        });
    }
    if !retired.is_empty() || directs_tasks(state, record, now) {
        return None;
    }
    edited(state, |moves| {
        // Earlier moves of the same data must not lead to a node that no longer has it.
        let earlier = moves.iter_mut().take_while(|it| it.id != id);
        for old in earlier.filter(|it| it.phase == MovePhase::Done && it.to == record.from) {
            if old.volumes.iter().all(|name| record.has(name)) {
                old.to = record.to;
            }
        }
        moves.retain(|it| it.id != id);
    })
}

/// Whether a finished move is still watched, or is all that tells a slot that its data is on the target.
fn directs_tasks(state: &State, record: &VolumeMove, now: ClusterTime) -> bool {
    let Some(target) = state.node(record.to) else {
        return false;
    };
    let unstarted = claims(state, target).into_iter().any(|claim| {
        let replicas = claim.service.spec.mode.replicas().unwrap_or_default();
        let last = slot_volumes::last_run(state, claim.service.id, claim.slot);
        claim.slot <= Slot::Replica(replicas.max(1))
            && claim.volumes.iter().any(|it| record.has(&it.name))
            && last.is_none_or(|it| it.node != Some(record.to))
    });
    unstarted || starting(state, record, now).is_ok_and(|count| count > 0)
}
