//! Decides what the leader does for standby copies: creates, refreshes, replaces, promotes and removes them. Pure.

use std::collections::BTreeSet;
use std::time::Duration;

use skep_proto::level::Feature;

use super::moves::{self, MoveRequest};
use crate::decision::{Call, CallId, Decisions, Observations, Output, StandbyOutput, StandbyStep};
use crate::plan::costs::{self, Effect, Facts, Kind};
use crate::plan::standby::{self, VolumeSet};
use crate::plan::{Pull, SessionState, fence, standby_copy};
use crate::state::{
    Entry, Standby, StandbyChange, StandbyFailure, StandbyPhase, State, TurnPhase, VolumeOperation,
};

const STEP: &str = "standby copies";
/// How long the node of a copy may be down before another one gets all the data. A reboot takes less.
const REPLACE_AFTER: Duration = Duration::from_secs(60);
/// While the source of a copy is away, the leader looks at this interval whether its service has waited long enough.
const FAILOVER_CHECK: Duration = Duration::from_secs(1);
/// Maximum length in bytes of a stored error.
const MAX_ERROR: usize = 512;

fn changed(standby: &Standby, change: StandbyChange) -> Entry {
    Entry::new(vec![VolumeOperation::Standby(standby.id, change).into()])
}

pub(super) fn decide(
    state: &State,
    observed: &Observations,
    may_scan: bool,
    decisions: &mut Decisions,
) {
    let is_restoring = state
        .volume_restore()
        .is_some_and(|restore| restore.holds_all);
    if is_restoring || !state.has(Feature::Standby) {
        return;
    }

    for standby in state.standbys() {
        if let Some(step) = next_step(state, standby) {
            perform(observed, standby, step, decisions);
        }
    }
    for standby in
        standby_copy::active(state).filter(|standby| standby_copy::responds(state, standby.node))
    {
        // A promotion must not wait for a registry.
        for (_, service) in standby_copy::users(state, standby.source, &standby.volumes) {
            decisions.run(Call::Pull(Pull {
                service: service.id,
                template: service.template,
                node: standby.node,
            }));
        }
    }

    if may_scan {
        let entries = reconcile(state, observed, decisions);
        for entry in entries.into_iter().chain(switch_for_turn(state, observed)) {
            decisions.propose(STEP, entry);
        }
    }
}

fn next_step(state: &State, standby: &Standby) -> Option<StandbyStep> {
    let nodes = [standby.source, standby.node];
    let responds = |node| standby_copy::responds(state, node);
    match standby.phase {
        StandbyPhase::Active => {
            // A move writes to the standby node itself, and restored records may name an old source.
            let is_changing = standby.volumes.iter().any(|name| {
                let copy = state
                    .volume(name)
                    .and_then(|volume| volume.copies.get(&standby.source));
                let mut records = moves::all(state).iter();
                copy.is_some_and(|copy| copy.set_aside.is_some())
                    || records.any(|record| record.phase.is_active() && record.has(name))
            });
            let restore = state.volume_restore();
            let is_unreported =
                |node| restore.is_some_and(|restore| restore.pending.contains(node));
            let is_ready = nodes.into_iter().all(responds)
                && !(is_changing || nodes.iter().any(is_unreported))
                && !standby_copy::has_lost_source(state, standby);
            let (_, options) = standby::owner(state, standby).filter(|_| is_ready)?;
            Some(StandbyStep::Refresh(options))
        }
        StandbyPhase::Promoting => {
            let is_written = fence::writers(state, standby).next().is_some();
            (responds(standby.node) && !is_written).then_some(StandbyStep::Install)
        }
        StandbyPhase::Ending => {
            let are_removed = nodes.iter().all(|node| state.node(*node).is_none());
            (are_removed || nodes.into_iter().any(responds)).then_some(StandbyStep::CleanUp)
        }
    }
}

/// Has the nodes carry out a step, and records its result.
fn perform(
    observed: &Observations,
    standby: &Standby,
    step: StandbyStep,
    decisions: &mut Decisions,
) {
    let id = CallId::Standby(standby.id, step);
    decisions.run(Call::Standby(standby.id, step));

    let failed = |message: &str, is_full: bool| {
        let failure = StandbyFailure {
            message: message[..message.floor_char_boundary(MAX_ERROR)].to_owned(),
            is_full: is_full
                || standby
                    .failure
                    .as_ref()
                    .is_some_and(|earlier| earlier.is_full),
        };
        (standby.failure.as_ref() != Some(&failure)).then_some(StandbyChange::Failed(failure))
    };
    if let Some((_, Output::Standby(output))) = observed.calls.returned(&id) {
        let change = match output {
            StandbyOutput::Refreshed(capture, _) => Some(StandbyChange::Refreshed(*capture)),
            StandbyOutput::Replaced => Some(StandbyChange::End),
            StandbyOutput::Full(message) => failed(message, true),
            StandbyOutput::Installed(was_found) => Some(StandbyChange::Installed {
                was_found: *was_found,
            }),
            StandbyOutput::CleanedUp => Some(StandbyChange::Forget),
        };
        decisions.record(
            id,
            Vec::from_iter(change.map(|change| changed(standby, change))),
        );
    } else if standby.phase != StandbyPhase::Ending
        && let Some(error) = observed.calls.get(&id).and_then(|call| call.error.as_ref())
        && let Some(change) = failed(&error.message, false)
    {
        decisions.propose(STEP, changed(standby, change));
    }
}

/// Compares the records with what the services ask for.
fn reconcile(state: &State, observed: &Observations, decisions: &mut Decisions) -> Vec<Entry> {
    let wanted = state
        .services()
        .flat_map(|service| standby::wanted(state, service));
    let wanted = BTreeSet::from_iter(wanted.filter(|set| set.obstacle.is_none()));

    let mut entries = Vec::new();
    for standby in state
        .standbys()
        .filter(|standby| standby.phase != StandbyPhase::Ending)
    {
        let is_active = standby.phase == StandbyPhase::Active;
        if state.node(standby.node).is_none() || is_active && is_obsolete(state, standby, &wanted) {
            entries.push(changed(standby, StandbyChange::End));
        } else if is_active && state.is_away(standby.source) {
            decisions.wake(observed.now.after(FAILOVER_CHECK));
            entries.extend(fail_over(state, observed, standby));
        }
    }
    // Each choice of a node depends on the earlier ones.
    if entries.is_empty() {
        let mut reachable = wanted
            .iter()
            .filter(|set| standby_copy::responds(state, set.source));
        entries.extend(reachable.find_map(|set| keep_one(state, observed, set, decisions)));
    }
    entries
}

/// A copy whose source is lost stays even without its service, which may be deployed again.
fn is_obsolete(state: &State, standby: &Standby, wanted: &BTreeSet<VolumeSet>) -> bool {
    if !state.follows_current(standby) {
        return true;
    }
    let has_other_volumes = wanted.iter().any(|set| {
        set.source == standby.source
            && set.volumes != standby.volumes
            && set.volumes.iter().any(|name| standby.has(name))
    });
    !standby_copy::has_lost_source(state, standby)
        && (has_other_volumes || standby::owner(state, standby).is_none())
}

fn fail_over(state: &State, observed: &Observations, standby: &Standby) -> Option<Entry> {
    // The source may have returned, and not count as up yet.
    let session = observed
        .liveness
        .nodes
        .get(&standby.source)
        .map(|live| live.session);
    let is_back = matches!(session, Some(SessionState::Open | SessionState::Opening));
    (!is_back && standby::failover(state, standby, observed.now, observed.wall))
        .then(|| standby::promotion(state, standby, observed.now))
}

/// Adds a copy to a set that has no sound one. The others end only once that has the data.
fn keep_one(
    state: &State,
    observed: &Observations,
    set: &VolumeSet,
    decisions: &mut Decisions,
) -> Option<Entry> {
    let mut is_sound = |standby: &&Standby| {
        let Some(node) = state.node(standby.node) else {
            return false;
        };
        if state.is_down(node.id) {
            let lost_at = node.status.since.after(REPLACE_AFTER);
            let lost_at = state
                .expected_back(node.id)
                .map_or(lost_at, |back| back.max(lost_at));
            if lost_at <= observed.now {
                return false;
            }
            decisions.wake(lost_at);
        }
        !standby
            .failure
            .as_ref()
            .is_some_and(|failure| failure.is_full)
            && standby_copy::unfit(state, set.source, &set.volumes, node).is_none()
    };
    // A move in progress gives the volumes another source.
    let mut records = moves::all(state).iter();
    if records
        .any(|record| record.phase.is_active() && set.volumes.iter().any(|name| record.has(name)))
    {
        return None;
    }

    let captured = |standby: &Standby| standby.capture.map(|capture| capture.at);
    let sound = set.copies(state).filter(&mut is_sound);
    let Some(best) = sound.max_by_key(|standby| captured(standby)) else {
        let operation = VolumeOperation::CreateStandby {
            volumes: set.volumes.clone(),
            source: set.source,
            node: standby::choose_node(state, set)?,
        };
        return Some(Entry::new(vec![operation.into()]));
    };

    let is_in_sync = best.capture.is_some() && standby_copy::responds(state, best.node);
    let mut others = set.copies(state).filter(|other| other.id != best.id);
    let surplus = others.find(|other| is_in_sync && captured(other) <= captured(best))?;
    Some(changed(surplus, StandbyChange::End))
}

/// Starts a move that the costs of the active maintenance turn call for.
fn switch_for_turn(state: &State, observed: &Observations) -> Option<Entry> {
    let turn = state
        .active_turn()
        .filter(|turn| turn.phase == TurnPhase::Evacuating)?;
    standby_copy::active(state).find(|standby| standby.source == turn.node)?;

    let view = observed.leader_view();
    let facts = Facts {
        conditions: view.conditions(),
        liveness: &observed.liveness,
        voters: &observed.voters,
    };
    let costs = costs::of(state, facts, turn.node, turn.stop);
    let switches = costs
        .iter()
        .filter(|cost| cost.kind == Kind::Standby && cost.effect == Effect::Moving);
    let shared = standby::shared_on(state, turn.node);
    switches
        .filter_map(|cost| cost.volume.as_ref())
        .find_map(|name| {
            let request = MoveRequest {
                // Those of users are random.
                id: state.applied(),
                name,
                from: state.node(turn.node)?,
                to: None,
                shared: &shared,
            };
            let record = moves::prepare(state, request, view.conditions()).ok()?;
            moves::start(state, record).map(Entry::from)
        })
}

#[cfg(test)]
pub(crate) mod tests;
