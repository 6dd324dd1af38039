//! One scope for all leader-only tasks, which start and stop together.
//!
//! The scope holds the planning loop, the report batcher, the session notifier and the membership loop. When leadership
//! is lost, all of them stop immediately; each proposal is either committed or not, and the next leader starts from the
//! committed state.

pub(crate) mod fitness;
pub mod hand_over;
pub mod live;
mod members;

use std::net::SocketAddr;
use std::time::Instant;

use tokio::sync::watch;
use tokio::task::JoinSet;
use tokio_util::sync::CancellationToken;

use crate::dispatch::reports::ReportBatcher;
use crate::dispatch::{Notifier, session_deadline};
use crate::raft::{Consensus, Leadership};
use crate::raft_store::RaftStore;
use crate::reconcile;
use crate::state::State;

#[doc(hidden)]
pub use crate::compat::in_leader::*;
pub use live::{LiveState, RESTART_GRACE, Session};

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

/// Runs the scope whenever this manager is the leader, until `stop` is cancelled.
pub async fn run(
    store: RaftStore,
    consensus: Consensus<State>,
    live: LiveState,
    (gatherer, changed): (ReportBatcher, Notifier),
    mut leader_state: watch::Receiver<LeaderState>,
    stop: CancellationToken,
) {
    let gatherer = tokio::spawn(gatherer.run(store.clone()));
    loop {
        let led = tokio::select! {
            led = leader_state.wait_for(|it| matches!(it, LeaderState::Leading { .. })) => led.is_ok(),
            () = stop.cancelled() => false,
        };
        if !led {
            break;
        }
        let term = leader_state.borrow_and_update().clone();
        tracing::info!(?term, "this manager leads");
        let scope = stop.child_token();
        // Apply everything committed earlier before the scope reads the state.
        if store.read().await.is_ok() {
            let full = session_deadline(&store.stale());
            live.begin(&store.stale(), scope.clone(), Instant::now(), full);
            let mut parts = JoinSet::new();
            let (cuts, cut) = watch::channel(false);
            parts.spawn(reconcile::run(
                store.clone(),
                live.clone(),
                cuts,
                scope.clone(),
            ));
            parts.spawn(changed.clone().run(store.clone(), cut));
            parts.spawn(members::run(
                store.clone(),
                consensus.clone(),
                scope.clone(),
            ));
            parts.spawn(detect_stalls(live.clone()));
            tokio::select! {
                _ = leader_state.wait_for(|it| *it != term) => {}
                () = stop.cancelled() => {}
                // If one task exits, the whole scope stops; the loop then restarts it.
                _ = parts.join_next() => {}
            }
            scope.cancel();
            parts.shutdown().await;
            live.end();
        }
        tracing::info!("leader tasks stopped");
    }
    gatherer.abort();
}

/// Publishes the current leader to the other modules.
pub(crate) fn follow_leadership(
    consensus: &Consensus<State>,
    parts: &mut JoinSet<()>,
) -> watch::Receiver<LeaderState> {
    let mut leadership = consensus.leader();
    let (sender, receiver) = watch::channel(leader_state_of(&leadership.borrow_and_update()));
    parts.spawn(async move {
        while leadership.changed().await.is_ok() {
            let now = leader_state_of(&leadership.borrow_and_update());
            sender.send_if_modified(|leader_state| {
                let changed = *leader_state != now;
                *leader_state = now;
                changed
            });
        }
    });
    receiver
}

fn leader_state_of(leadership: &Leadership) -> LeaderState {
    match &leadership.leader {
        _ if leadership.own => LeaderState::Leading {
            term: leadership.term,
        },
        Some(leader) => leader
            .address
            .parse()
            .map_or(LeaderState::Unknown, |leader| LeaderState::Following {
                leader,
            }),
        None => LeaderState::Unknown,
    }
}

/// Periodically records that this manager is running, to detect stalls.
async fn detect_stalls(live: LiveState) {
    loop {
        tokio::time::sleep(LiveState::RUNS).await;
        live.ran(Instant::now());
    }
}
