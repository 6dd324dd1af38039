//! Puts a standby copy in the place of its source, by a user's command or by itself. Pure.

use std::time::Duration;

use skep_proto::task::{Task, TaskState};
use skep_proto::time::{ClusterTime, WallTime};
use skep_proto::volume_move::MovePhase;

use super::owner;
use crate::plan::standby_copy::{moves, promotable, users};
use crate::plan::{fence, moved_data, stateful, volume_home, volume_move};
use crate::state::{Entry, Standby, StandbyChange, State, VolumeOperation};

/// Returns the age that a copy had when its source was found to be down, or else its age now.
pub(crate) fn gap(
    state: &State,
    standby: &Standby,
    now: ClusterTime,
    wall: WallTime,
) -> Option<Duration> {
    let source = state
        .node(standby.source)
        .filter(|node| state.is_down(node.id));
    let down_for = source.map_or(Duration::ZERO, |node| now.since(node.status.since));
    Some(standby.capture?.age(now, wall).saturating_sub(down_for))
}

/// Returns the entry that promotes a copy.
pub fn promotion(state: &State, standby: &Standby, now: ClusterTime) -> Entry {
    let aborted = Vec::from_iter(moves(state, standby).map(|record| record.id));
    let mut records = moved_data::all(state).to_vec();
    for record in records
        .iter_mut()
        .filter(|record| aborted.contains(&record.id))
    {
        record.phase = MovePhase::Failed;
        record.since = now;
    }
    // The promoted copy must not pass for the old one that a move has left on its node.
    volume_move::forget_left_on(&mut records, standby.node, |name| standby.has(name));
    let change = (records != moved_data::all(state))
        .then(|| volume_move::edited(state, |moves| *moves = records));

    let is_source_away = state.is_away(standby.source);
    let operation = VolumeOperation::Standby(standby.id, StandbyChange::Promote { is_source_away });
    Entry::atomic(Vec::from_iter(change.flatten())).with(vec![operation.into()])
}

/// Whether the leader is to promote a copy by itself: its service asks for that, waits for the source in vain, and is known
/// to have stopped there.
pub(crate) fn failover(state: &State, standby: &Standby, now: ClusterTime, wall: WallTime) -> bool {
    // Restored records may name a source that has long been replaced.
    if !state.is_away(standby.source) || state.volume_restore().is_some() {
        return false;
    }
    let Some(gap) = gap(state, standby, now, wall).filter(|_| owner(state, standby).is_some())
    else {
        return false;
    };
    // Only the end of a lease shows that a task has stopped which its node has not reported.
    let may_run = |task: &Task| {
        let is_presumed =
            task.status.state == TaskState::Orphaned && !fence::is_fenced(state, task);
        !task.status.state.ended() || is_presumed
    };
    if state
        .tasks_on(standby.source)
        .any(|task| may_run(task) && fence::writes(state, task, standby))
    {
        return false;
    }

    let mut is_awaited = false;
    for (user, service) in users(state, standby.source, &standby.volumes) {
        let Some(max_age) = service
            .spec
            .options()
            .standby
            .and_then(|options| options.failover)
        else {
            continue;
        };
        if gap > max_age {
            return false;
        }
        // A task that stopped with its node's shutdown gives that node the same time to return as one that fell silent.
        let has_waited = |task: &Task| {
            let source = state.node(standby.source);
            let until = source
                .and_then(|node| stateful::awaited_until(state, &service.spec.task, task, node));
            until.is_none_or(|until| until <= now)
        };
        let mut tasks = state.tasks_in(service.id, user.slot);
        is_awaited |=
            tasks.any(|task| task.node.is_none() && volume_home::is_live(task) && has_waited(task));
    }

    let is_best = |name: &String| promotable(state, name).is_ok_and(|best| best.id == standby.id);
    is_awaited && standby.volumes.first().is_some_and(is_best)
}
