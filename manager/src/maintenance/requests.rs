//! What a client may do to a turn. Only the leader's step grants one. Pure.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use skep_proto::ids::{NodeId, RequestId, ServiceId};
use skep_proto::time::ClusterTime;

use super::{ended, entering};
use crate::state::{Change, State, Stop, Turn, TurnPhase};

pub(crate) struct TurnRequest {
    pub(crate) id: RequestId,
    pub(crate) node: NodeId,
    pub(crate) stop: Stop,
    pub(crate) force: bool,
    pub(crate) timeout: Duration,
    pub(crate) with_image_volumes: BTreeSet<ServiceId>,
}

/// A node has one turn at a time. The client repeats its request when that has ended.
#[derive(Debug, thiserror::Error)]
#[error(
    "node {0} is in a maintenance turn already; if its command has exited, end it with: skep node maintain --end {0}"
)]
pub(crate) struct InProgress(String);

/// What a client reports.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum ClientStep {
    Claim,
    Extend,
    Finish,
    Cancel,
}

/// Queues a node. A forced request takes the place of one that still waits for its costs.
pub(crate) fn queue(
    state: &State,
    request: TurnRequest,
    now: ClusterTime,
) -> Result<Change, InProgress> {
    let old = state.turn(request.node);
    let replaces = |old: &Turn| request.force && !old.force && old.phase < TurnPhase::Granted;
    if old.is_some_and(|old| old.is_open() && !replaces(old)) {
        return Err(InProgress(state.host(request.node)));
    }
    Ok(Change::PutTurn(Arc::new(Turn {
        node: request.node,
        id: request.id,
        version: old.map_or(0, |old| old.version),
        stop: request.stop,
        force: request.force,
        phase: TurnPhase::Queued,
        timeout: request.timeout,
        requested: now,
        deadline: now.after(request.timeout),
        boot_id: None,
        with_image_volumes: request.with_image_volumes,
        moves: BTreeMap::new(),
        served: BTreeMap::new(),
        error: String::new(),
    })))
}

/// Returns `None` if the step does not fit the phase, as when it is repeated.
pub(crate) fn advance(turn: &Turn, step: ClientStep, now: ClusterTime) -> Option<Change> {
    let next = match (step, turn.phase) {
        (ClientStep::Claim, TurnPhase::Ready) => entering(turn, TurnPhase::Claimed, now),
        (ClientStep::Extend, TurnPhase::Granted) => entering(turn, TurnPhase::Granted, now),
        (ClientStep::Finish, TurnPhase::Granted) => entering(turn, TurnPhase::Recovering, now),
        (ClientStep::Cancel, _) if turn.is_open() => {
            ended(turn, Some("the turn was cancelled".to_owned()))
        }
        _ => return None,
    };
    Some(Change::PutTurn(Arc::new(next)))
}
