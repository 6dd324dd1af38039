//! How long a node may be silent. Pure.

use std::time::Duration;

use crate::state::State;

/// Returns how long a node may be silent before it is marked down.
pub(crate) fn session_deadline(state: &State) -> Duration {
    state
        .cluster()
        .map_or(Duration::from_secs(3), |cluster| cluster.spec.down_after)
}
