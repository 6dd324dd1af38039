//! Holds back the messages of a leader that has lost its majority.

use std::collections::BTreeSet;
use std::sync::atomic::{AtomicU64, Ordering};

use parking_lot::Mutex;

use super::transport::Lane;
use super::types::Vote;

/// Decides which of a leader's append requests are sent.
#[derive(Default)]
pub(crate) struct Gate {
    /// This manager's term. A heartbeat that waits for its response is repeated, and may outlive its own term.
    term: AtomicU64,
    pub(super) silence: Mutex<Option<Silence>>,
}

impl Gate {
    /// Holds back the requests of all earlier terms.
    pub(super) fn enter_term(&self, term: u64) {
        self.term.store(term, Ordering::Relaxed);
    }

    /// Whether the leader elected by `vote` may send an append request to the manager `to`.
    pub(crate) fn allows(&self, vote: &Vote, to: u64, lane: Lane) -> bool {
        match &*self.silence.lock() {
            Some(silence) if silence.vote == *vote => {
                silence.ahead.contains(&to) || (lane == Lane::Log && silence.behind.contains(&to))
            }
            _ => vote.leader_id.term >= self.term.load(Ordering::Relaxed),
        }
    }
}

/// A term whose leader has no majority, and the managers that it still sends to.
pub(super) struct Silence {
    pub(super) vote: Vote,
    /// They lack entries. The leader votes for none of them until they have caught up.
    pub(super) behind: BTreeSet<u64>,
    /// They have left the term. Their response to a heartbeat makes the leader step down.
    pub(super) ahead: BTreeSet<u64>,
}
