//! Lets the simulation act as the client of maintenance turns.

use std::collections::BTreeSet;
use std::time::Duration;

use skep_proto::ids::{NodeId, RequestId};
use skep_proto::time::ClusterTime;

use crate::decision::Observations;
use crate::maintenance::requests::{self, ClientStep, TurnRequest};
pub use crate::plan::Voters;
use crate::state::{Change, State, Stop, TurnPhase};

/// Returns the next change of a `node reboot`: the request of the turn `id`, or its claim.
pub fn pursue(state: &State, node: NodeId, id: RequestId, now: ClusterTime) -> Option<Change> {
    if let Some(turn) = state.turn(node).filter(|turn| turn.id == id) {
        return requests::advance(turn, ClientStep::Claim, now);
    }
    let request = TurnRequest {
        id,
        node,
        stop: Stop::Reboot,
        force: false,
        timeout: Duration::from_secs(40),
        with_image_volumes: BTreeSet::new(),
    };
    requests::queue(state, request, now).ok()
}

/// Whether the client of the turn `id` may stop its node.
pub fn is_granted(state: &State, id: RequestId) -> bool {
    state
        .turns()
        .any(|turn| turn.id == id && turn.phase == TurnPhase::Granted)
}

/// Returns whether the turn `id` has succeeded, once it has ended.
pub fn verdict(state: &State, id: RequestId) -> Option<bool> {
    let turn = state
        .turns()
        .find(|turn| turn.id == id && !turn.is_open())?;
    Some(turn.phase == TurnPhase::Succeeded)
}

/// Adds what the runner observes for turns.
pub fn observe(
    observed: &mut Observations,
    state: &State,
    voters: Voters,
    boot_id: &dyn Fn(NodeId) -> String,
) {
    observed.voters = voters;
    observed.boot_id = state.active_turn().map(|turn| boot_id(turn.node));
}
