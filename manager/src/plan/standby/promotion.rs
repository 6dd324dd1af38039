//! When a standby copy may take the place of its source, by a user's command or by itself. Pure.

use std::time::Duration;

use skep_proto::task::{Task, TaskState};
use skep_proto::time::{ClusterTime, WallTime};
use skep_proto::volume_move::{MovePhase, VolumeMove};

use super::{active, owner, responds, unfit, users};
use crate::plan::volumes::{self, Subject};
use crate::plan::{fence, stateful, volume_move};
use crate::state::{Entry, Standby, StandbyChange, State, VolumeOperation};

/// Why a volume has no standby copy that can be promoted.
#[derive(Debug, thiserror::Error)]
#[error("{0}")]
pub struct Refusal(String);

fn moves<'a>(state: &'a State, standby: &'a Standby) -> impl Iterator<Item = &'a VolumeMove> {
    let all = volume_move::all(state).iter();
    all.filter(|record| {
        record.phase.is_active() && standby.volumes.iter().any(|name| record.has(name))
    })
}

/// Returns the tasks on the source that mount one of the volumes and have not ended.
fn tasks_on_source<'a>(state: &'a State, standby: &'a Standby) -> impl Iterator<Item = &'a Task> {
    let volumes = standby.volumes.iter().filter_map(|name| state.volume(name));
    let mounts = volumes.flat_map(|volume| volume.mounts_on(standby.source));
    mounts.filter_map(|(_, task)| state.task(*task).map(|task| &**task))
}

/// Whether the node with the current data is away, or lacks one of the volumes.
pub(crate) fn has_lost_source(state: &State, standby: &Standby) -> bool {
    let is_missing = |name: &String| {
        let volume = state.volume(name);
        volume.is_none_or(|volume| volume.usable(standby.source).is_none())
    };
    state.is_away(standby.source) || standby.volumes.iter().any(is_missing)
}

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

fn source_obstacle(state: &State, standby: &Standby) -> Option<String> {
    let source = state.host(standby.source);
    let runs = tasks_on_source(state, standby).any(|task| task.status.state == TaskState::Running);
    if state.is_away(standby.source) {
        return (runs && state.serving_since(standby.source).is_some()).then(|| {
            format!("the daemon on {source} is away, but other nodes reach its containers, which have newer data; start that daemon, or switch the machine off")
        });
    }
    // A source that cannot be captured may have lost its disk, and still list the volume.
    let may_be_damaged = has_lost_source(state, standby) || standby.failure.is_some();
    (runs || !may_be_damaged).then(|| {
        format!(
            "node {source} is up, and has newer data; to switch without a loss: skep volume move {} --from {source} --to {}",
            standby.volumes.first().map_or("", String::as_str),
            state.host(standby.node)
        )
    })
}

/// Returns why a copy could not be promoted even after the loss of its source.
pub(crate) fn obstacle(state: &State, standby: &Standby) -> Option<String> {
    let host = state.host(standby.node);
    let Some(node) = state
        .node(standby.node)
        .filter(|node| responds(state, node.id))
    else {
        return Some(format!("node {host}, which has the standby copy, is down"));
    };
    if standby.capture.is_none() {
        return Some(format!(
            "the first refresh of the copy on {host} has not ended"
        ));
    }
    // An abort ends only when the source is back. In the other phases, the target may get all the data.
    if moves(state, standby).any(|record| record.phase != MovePhase::Aborting) {
        return Some("it is being moved; wait for that, or cancel it".to_owned());
    }
    if standby
        .volumes
        .iter()
        .any(|name| state.restore_into(standby.node, name).is_some())
    {
        return Some(format!("a backup of it is being restored on {host}"));
    }

    for (user, service) in users(state, standby.source, &standby.volumes) {
        let Some(subject) = Subject::of_slot(state, service, user.slot) else {
            continue;
        };
        let mut left = subject
            .own_bindings()
            .filter(|(_, _, binding)| binding.node == standby.source);
        if let Some((name, ..)) =
            left.find(|(name, _, binding)| binding.writable && !standby.has(name))
        {
            let data = volumes::described(name);
            return Some(format!(
                "{user} also writes to {data}, which the standby copy lacks"
            ));
        }
    }
    unfit(state, standby.source, &standby.volumes, node)
}

/// Returns the newest standby copy of a volume that can be promoted.
///
/// # Errors
/// Fails with the reason if there is none.
pub fn promotable<'a>(state: &'a State, name: &str) -> Result<&'a Standby, Refusal> {
    let copies =
        active(state).filter(|standby| standby.has(name) && state.follows_current(standby));
    let mut copies = Vec::from_iter(copies);
    // Replicas that share a name have a copy on each of their nodes.
    copies.sort_by_key(|standby| {
        let captured = standby.capture.map(|capture| capture.at);
        std::cmp::Reverse((has_lost_source(state, standby), captured))
    });

    let mut first = None;
    for standby in copies {
        match source_obstacle(state, standby).or_else(|| obstacle(state, standby)) {
            None => return Ok(standby),
            Some(reason) => first.get_or_insert(reason),
        };
    }
    let none = || "it has no standby copy; see: skep volume ls --cluster".to_owned();
    Err(Refusal(first.unwrap_or_else(none)))
}

/// Returns the command that promotes a copy, with the condition for it if there is one.
pub(crate) fn command(state: &State, standby: &Standby, name: &str) -> String {
    match fence::unstoppable_writer(state, standby) {
        Some(_) => format!(
            "make sure that {} is off, and run: skep volume promote --force {name}",
            state.host(standby.source)
        ),
        None => format!("skep volume promote {name}"),
    }
}

/// Returns the entry that promotes a copy.
pub fn promotion(state: &State, standby: &Standby, now: ClusterTime) -> Entry {
    let aborted = Vec::from_iter(moves(state, standby).map(|record| record.id));
    let mut records = volume_move::all(state).to_vec();
    for record in records
        .iter_mut()
        .filter(|record| aborted.contains(&record.id))
    {
        record.phase = MovePhase::Failed;
        record.since = now;
    }
    // The promoted copy must not pass for the old one that a move has left on its node.
    volume_move::forget_left_on(&mut records, standby.node, |name| standby.has(name));
    let change = (records != volume_move::all(state))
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
            tasks.any(|task| task.node.is_none() && volumes::is_live(task) && has_waited(task));
    }

    let is_best = |name: &String| promotable(state, name).is_ok_and(|best| best.id == standby.id);
    is_awaited && standby.volumes.first().is_some_and(is_best)
}
