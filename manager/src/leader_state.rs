//! Which manager leads.

use std::net::SocketAddr;

/// The current leader, as known to this manager.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum LeaderState {
    /// This manager is the leader.
    Leading {
        /// Raft term.
        term: u64,
    },
    /// Another manager is the leader.
    Following {
        /// The address of the leader's manager endpoint.
        leader: SocketAddr,
    },
    /// There is no leader, or it is not known.
    Unknown,
}
