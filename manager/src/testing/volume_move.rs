//! The steps of a volume move, knowing of no shutdown and no pull.

use skep_proto::time::ClusterTime;
use skep_proto::volume_move::VolumeMove;

pub use crate::plan::moved_data::all;
pub use crate::plan::moved_data::find;
use crate::plan::stop::Conditions;
use crate::state::State;
use crate::volumes::moves;
pub use crate::volumes::moves::{
    MoveRequest, Step, abort, enter, expire, next_to_drain, start, starting,
};

/// Returns the record of a new move.
///
/// # Errors
/// Fails with the reason why the volume cannot move.
pub fn prepare(
    state: &State,
    request: MoveRequest<'_>,
    now: ClusterTime,
) -> Result<VolumeMove, String> {
    moves::prepare(state, request, Conditions::without_leader(now))
}

/// Returns the next step of a move.
pub fn next(state: &State, record: &VolumeMove) -> Step {
    moves::next(state, record, Conditions::without_leader(state.time()))
}
