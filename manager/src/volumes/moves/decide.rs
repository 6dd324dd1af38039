//! Decides what the leader does next for each volume move, and when it gives one up. Pure.

use skep_proto::volume_move::{MovePhase, VolumeMove};

use super::{MoveRequest, Step, abort, all, enter, expire, next, prepare, start};
use crate::decision::{
    Call, CallError, CallId, Decisions, ErrorKind, MoveStep, Observations, Output,
};
use crate::plan::volume_home;
use crate::state::{Change, Entry, State, slot_volumes};

/// Failures of a transfer, other than refusals, after which its move is aborted.
const MAX_FAILURES: u32 = 6;

pub(in crate::volumes) fn decide(
    state: &State,
    observed: &Observations,
    decisions: &mut Decisions,
) {
    for record in all(state) {
        let view = observed.leader_view();
        let mut perform = |step| perform(state, observed, record, step, decisions);
        let change = match next(state, record, view.conditions()) {
            Step::Wait => None,
            Step::Enter(phase) => enter(state, record, phase, observed.now),
            Step::Abort(reason) => abort(state, record, &reason, observed.now),
            Step::Copy => perform(MoveStep::Copy),
            Step::Finish => perform(MoveStep::Finish),
            Step::Install => perform(MoveStep::Install),
            Step::Discard => perform(MoveStep::Discard),
            Step::Reopen => perform(MoveStep::Reopen),
            Step::Retire => perform(MoveStep::Retire),
            Step::CleanUp => perform(MoveStep::CleanUp),
        };
        if let Some(change) = change {
            decisions.propose("volume moves", Entry::new(vec![change]));
        }
    }

    if let Some(change) = finish_drain(state, observed) {
        decisions.propose("volume moves", Entry::new(vec![change]));
    }
}

/// Takes along an anonymous volume that was first written to when a drain stopped its task. The drain could not be refused for
/// it, and its slot would wait for the drained node.
fn finish_drain(state: &State, observed: &Observations) -> Option<Change> {
    if all(state).iter().any(|record| record.phase.is_active()) {
        return None;
    }
    let view = observed.leader_view();
    for node in state.surging_nodes().filter_map(|id| state.node(id)) {
        let waiting = state
            .pending()
            .filter(|task| volume_home::waits_for(state, task));
        for volume in waiting.flat_map(|task| slot_volumes::of_task(state, task, Some(node))) {
            let is_here = state
                .volume(&volume.name)
                .is_some_and(|record| record.users_on(node.id).next().is_some());
            // The record of a failed move stays for a minute, which paces the attempts.
            let has_failed =
                |record: &VolumeMove| record.phase == MovePhase::Failed && record.has(&volume.name);
            if volume.anonymous.is_none() || !is_here || all(state).iter().any(has_failed) {
                continue;
            }
            let request = MoveRequest {
                // Those of users are random.
                id: state.applied(),
                name: &volume.name,
                from: node,
                to: None,
                shared: &[],
            };
            if let Ok(record) = prepare(state, request, view.conditions()) {
                return start(state, record);
            }
        }
    }
    None
}

/// Has the nodes carry out a step, and records its result. Returns the abort of a move that cannot succeed.
fn perform(
    state: &State,
    observed: &Observations,
    record: &VolumeMove,
    step: MoveStep,
    decisions: &mut Decisions,
) -> Option<Change> {
    let (id, now) = (CallId::Move(record.id, step), observed.now);
    decisions.run(Call::Move(record.clone(), step));

    if let Some((_, output)) = observed.calls.returned(&id) {
        let change = match (step, output) {
            (_, Output::CleanedUp(retired)) => expire(state, record.id, retired, now),
            (MoveStep::Copy, _) => enter(state, record, MovePhase::Stopping, now),
            (MoveStep::Finish, _) => enter(state, record, MovePhase::Switching, now),
            (MoveStep::Reopen, _) => enter(state, record, MovePhase::Failed, now),
            // The target's report of its new volumes ends `Install`, and the source's return ends `Discard`.
            _ => None,
        };
        decisions.record(id, Vec::from_iter(change.map(Entry::from)));
        return None;
    }

    let call = observed.calls.get(&id)?;
    let error = call.error.as_ref()?;
    if is_hopeless(step, error, call.failures) {
        return abort(state, record, &error.message, now);
    }
    None
}

fn is_hopeless(step: MoveStep, error: &CallError, failures: u32) -> bool {
    match step {
        MoveStep::Copy | MoveStep::Finish => {
            let is_final = matches!(
                error.kind,
                ErrorKind::Refused | ErrorKind::NotFound | ErrorKind::TimedOut
            );
            is_final || failures >= MAX_FAILURES
        }
        // The target has lost its copy. After any other failure, that copy is the authoritative one.
        MoveStep::Install => error.kind == ErrorKind::NotFound,
        _ => false,
    }
}
