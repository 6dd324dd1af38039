//! Takes nodes out one at a time: gives a node its turn, evacuates it, checks again just before the stop, and ends the turn
//! when the node serves again or its deadline passes. Pure.
//!
//! The client only claims the turn and stops the node. All else is stored, so a turn outlives its client and its leader.

mod recovery;
pub(crate) mod requests;
#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use skep_proto::service::TaskMove;
use skep_proto::time::ClusterTime;

use crate::decision::{Decisions, Observations};
use crate::plan::costs::{self, Cost, Effect, Facts, Kind};
use crate::plan::{SessionState, rebalance};
use crate::state::{Change, Entry, State, Turn, TurnPhase};

/// Nothing wakes the leader when a voter comes or goes, so open turns are examined at this interval.
const INTERVAL: Duration = Duration::from_millis(250);
/// How long a turn that is ready waits for its client. One that has exited must not hold up the other nodes.
const CLAIM_TIMEOUT: Duration = Duration::from_secs(30);
/// How long a node and the services must stay healthy. A task that fails just after its start must not let the next node go.
const STABLE: Duration = Duration::from_secs(3);
/// Costs that the error of a turn names.
const MAX_REASONS: usize = 10;

#[derive(Default)]
pub(crate) struct Memory {
    next: ClusterTime,
    /// The version of the turn that recovers, and since when all has been well.
    healthy: Option<(u64, ClusterTime)>,
}

pub(crate) fn decide(
    state: &State,
    observed: &Observations,
    memory: &mut Memory,
    decisions: &mut Decisions,
) {
    let mut open = Vec::from_iter(state.turns().filter(|turn| turn.is_open()));
    if open.is_empty() {
        return;
    }
    if observed.now < memory.next {
        return decisions.wake(memory.next);
    }

    // One change in a pass, because each depends on the others. The oldest request comes first.
    open.sort_unstable_by_key(|turn| (!turn.is_active(), turn.requested, turn.node));
    let entry = open.into_iter().find_map(|turn| {
        let step = Step {
            state,
            observed,
            turn,
        };
        if turn.phase < TurnPhase::Granted {
            step.prepare()
        } else {
            step.await_return(memory).map(put)
        }
    });
    if let Some(entry) = entry {
        decisions.propose("maintenance", entry);
    } else {
        memory.next = observed.now.after(INTERVAL);
        decisions.wake(memory.next);
    }
}

fn put(turn: Turn) -> Entry {
    Entry::new(vec![Change::PutTurn(Arc::new(turn))])
}

/// Returns a turn at the start of a phase.
fn entering(turn: &Turn, phase: TurnPhase, now: ClusterTime) -> Turn {
    let timeout = match phase {
        TurnPhase::Ready | TurnPhase::Claimed => CLAIM_TIMEOUT,
        _ => turn.timeout,
    };
    Turn {
        phase,
        deadline: now.after(timeout),
        ..turn.clone()
    }
}

/// Returns a turn that has ended, without what only an open one needs.
fn ended(turn: &Turn, error: Option<String>) -> Turn {
    Turn {
        phase: if error.is_some() {
            TurnPhase::Failed
        } else {
            TurnPhase::Succeeded
        },
        error: error.unwrap_or_default(),
        with_image_volumes: BTreeSet::new(),
        moves: BTreeMap::new(),
        served: BTreeMap::new(),
        ..turn.clone()
    }
}

/// Decides about one open turn.
struct Step<'a> {
    state: &'a State,
    observed: &'a Observations,
    turn: &'a Turn,
}

impl Step<'_> {
    /// Returns the costs that keep the node from being stopped.
    fn obstacles(&self) -> Vec<Cost> {
        let Self {
            state,
            observed,
            turn,
        } = *self;
        let view = observed.leader_view();
        let facts = Facts {
            conditions: view.conditions(),
            liveness: &observed.liveness,
            voters: &observed.voters,
        };

        // A forced turn also moves what it can, until its time for that is over.
        let has_time = turn.phase <= TurnPhase::Evacuating && observed.now < turn.deadline;
        let mut costs =
            costs::with_images(state, facts, turn.node, turn.stop, &turn.with_image_volumes);
        costs.retain(|cost| match cost.effect {
            Effect::Warn => false,
            Effect::Move(_) | Effect::Moving => !turn.force || has_time,
            Effect::Wait | Effect::Refuse => !turn.force || cost.kind == Kind::Turn,
            Effect::Forbid => true,
        });
        costs
    }

    fn prepare(&self) -> Option<Entry> {
        let turn = self.turn;
        let now = self.observed.now;
        let is_late = now >= turn.deadline;
        if !turn.is_active() && self.state.active_turn().is_some() && !is_late {
            return None;
        }

        let mut obstacles = self.obstacles();
        let is_refusal = |cost: &Cost| matches!(cost.effect, Effect::Refuse | Effect::Forbid);
        if obstacles.iter().any(is_refusal) {
            obstacles.retain(is_refusal);
            return Some(self.fail("the node was not stopped", &obstacles));
        }
        if is_late && !obstacles.is_empty() {
            return Some(self.fail(
                "the node was not stopped, because the timeout has passed",
                &obstacles,
            ));
        }

        let enter = |phase| Some(put(entering(turn, phase, now)));
        match turn.phase {
            // A node that waits, for example for a long job, lets the others go first.
            TurnPhase::Queued if obstacles.iter().any(|cost| cost.effect == Effect::Wait) => None,
            TurnPhase::Queued => enter(TurnPhase::Evacuating),
            TurnPhase::Evacuating if obstacles.is_empty() => enter(TurnPhase::Ready),
            TurnPhase::Evacuating => obstacles.iter().find_map(|cost| match cost.effect {
                Effect::Move(planned) => self.start_move(planned),
                _ => None,
            }),
            // The deadline counts from the request, so that a cost which comes and goes cannot keep the turn open.
            _ if !obstacles.is_empty() => Some(put(entering(
                turn,
                TurnPhase::Evacuating,
                now.min(turn.requested.after(turn.timeout)),
            ))),
            TurnPhase::Claimed => self.grant().map(put),
            _ => {
                is_late.then(|| self.fail("the command that requested it has not claimed it", &[]))
            }
        }
    }

    fn fail(&self, summary: &str, obstacles: &[Cost]) -> Entry {
        let mut error = summary.to_owned();
        for cost in obstacles.iter().take(MAX_REASONS) {
            error.push_str("\n  ");
            error.push_str(&cost.text);
        }
        if let Some(rest) = obstacles.get(MAX_REASONS..).filter(|rest| !rest.is_empty()) {
            error += &format!("\n  and {} more, which --plan lists", rest.len());
        }
        let can_force = |cost: &Cost| cost.effect != Effect::Forbid && cost.kind != Kind::Turn;
        if !obstacles.is_empty() && obstacles.iter().all(can_force) {
            error.push_str("\nTo accept that, add --force");
        }
        put(ended(self.turn, Some(error)))
    }

    fn start_move(&self, planned: TaskMove) -> Option<Entry> {
        let service = self.state.service(self.state.task(planned.task)?.service)?;
        let mut turn = self.turn.clone();
        turn.moves.insert(service.id, planned.task);

        Some(Entry::atomic(vec![
            rebalance::start(service, vec![planned], self.observed.now),
            Change::PutTurn(Arc::new(turn)),
        ]))
    }

    fn grant(&self) -> Option<Turn> {
        let Self {
            state,
            observed,
            turn,
        } = *self;
        // A new leader has yet to learn the boot ID.
        let session = observed
            .liveness
            .nodes
            .get(&turn.node)
            .map(|live| live.session);
        if matches!(session, Some(SessionState::Away | SessionState::Opening))
            && observed.now < turn.deadline
        {
            return None;
        }
        Some(Turn {
            boot_id: observed.boot_id.clone(),
            served: recovery::served(state, turn),
            ..entering(turn, TurnPhase::Granted, observed.now)
        })
    }

    fn await_return(&self, memory: &mut Memory) -> Option<Turn> {
        let Self {
            state,
            observed,
            turn,
        } = *self;
        let now = observed.now;
        let expire = |reason: String| {
            (now >= turn.deadline).then(|| {
                ended(
                    turn,
                    Some(format!("not healthy after {:?}: {reason}", turn.timeout)),
                )
            })
        };

        let lack = recovery::lack(state, observed, turn);
        if turn.phase == TurnPhase::Granted {
            let boots = turn.boot_id.as_ref().zip(observed.boot_id.as_ref());
            let has_rebooted = boots.is_some_and(|(before, current)| before != current);

            // The boot ID comes before the node's first report. Until that is committed, the tasks that ended with the machine
            // still count as running, and only the granted turn keeps other stops from relying on them.
            let live = observed.liveness.nodes.get(&turn.node);
            let has_reported = live.is_none_or(|live| live.session == SessionState::Open);
            if has_rebooted && has_reported {
                return Some(entering(turn, TurnPhase::Recovering, now));
            }
            return expire(lack.unwrap_or_else(|| {
                "it has not rebooted, and its command has not finished".to_owned()
            }));
        }

        memory
            .healthy
            .take_if(|(version, _)| lack.is_some() || *version != turn.version);
        if let Some(reason) = lack {
            return expire(reason);
        }
        let (_, since) = *memory.healthy.get_or_insert((turn.version, now));
        (now.since(since) >= STABLE).then(|| ended(turn, None))
    }
}
