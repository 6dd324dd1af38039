//! Local volumes: the records of their copies, users' choices among those, moves between nodes and standby copies.
//! `plan::volumes` and `plan::volume_move` have the rules for placing and stopping tasks.

pub(crate) mod calls;
pub(crate) mod choice;
pub(crate) mod moves;
mod records;
pub(crate) mod requests;
pub(crate) mod standby;

use crate::decision::{Decisions, Observations};
use crate::state::State;
pub(crate) use records::Memory;

pub(crate) fn decide(
    state: &State,
    observed: &Observations,
    may_scan: bool,
    memory: &mut Memory,
    decisions: &mut Decisions,
) {
    records::decide(state, observed, memory, decisions);
    moves::decide(state, observed, decisions);
    standby::decide(state, observed, may_scan, decisions);
}
