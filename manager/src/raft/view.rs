//! What Raft knows of the current term.

use std::time::Duration;

use openraft::errors::Fatal;
use openraft::{Instant as _, Raft, ServerState};

use super::machine::{Machine, Replicated};
use super::types::{LogId, Types, Vote};

/// Raft's view of the current term.
pub(super) struct View {
    pub vote: Vote,
    /// Time since the vote was cast, or its leader was last heard from.
    pub age: Duration,
    pub last_log_id: Option<LogId>,
    pub state: ServerState,
}

impl View {
    /// Returns the vote that the manager `id` would campaign with.
    pub(super) fn next_vote(&self, id: u64) -> Vote {
        Vote::new(self.vote.leader_id.term.saturating_add(1), id)
    }
}

pub(super) async fn view<S: Replicated>(
    raft: &Raft<Types, Machine<S>>,
) -> Result<View, Fatal<Types>> {
    raft.with_raft_state(|state| View {
        vote: *state.vote_ref(),
        age: (state.vote_last_modified()).map_or(Duration::MAX, |at| at.elapsed()),
        last_log_id: state.log_ids.last().copied(),
        state: state.server_state,
    })
    .await
}
