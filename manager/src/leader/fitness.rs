//! Transfers leadership when the other managers cannot connect to this one, or its disk hangs.

use std::net::SocketAddr;
use std::time::{Duration, Instant};

use futures_util::future::join_all;
use skep_proto::ids::NodeId;
use tokio::sync::watch;
use tokio::task::JoinSet;

use super::deadline::session_deadline;
use super::hand_over::{ConnectBack, HandOver, RETRY_DELAY};
use super::{LeaderState, LiveState, connect_back};
use crate::peers::Peers;
use crate::raft::Consensus;
use crate::raft_store::RaftStore;
use crate::state::State;

/// Observations per node deadline: enough to notice silent followers before any node's deadline passes.
const TICKS_PER_DEADLINE: u32 = 12;
/// A long deadline does not delay a transfer.
const MAX_TICK: Duration = Duration::from_millis(250);

/// Watches whether this manager is fit to lead.
pub(crate) struct Monitor {
    pub node: NodeId,
    pub store: RaftStore,
    pub consensus: Consensus<State>,
    pub live: LiveState,
    pub peers: Peers,
}

impl Monitor {
    /// Runs until the manager stops.
    pub(crate) async fn run(self, mut leader_state: watch::Receiver<LeaderState>) {
        let (mut hand_over, mut disk_transfer) = (HandOver::default(), None);
        let leads = |it: &LeaderState| matches!(it, LeaderState::Leading { .. });
        while leader_state.wait_for(leads).await.is_ok() {
            let term = leader_state.borrow_and_update().clone();
            hand_over.begin_term();
            tokio::select! {
                _ = leader_state.wait_for(|it| *it != term) => {}
                () = self.watch(&mut hand_over, &mut disk_transfer), if leads(&term) => {}
            }
        }
    }

    /// Never returns. Checks and transfers run beside it, so that deadlines are extended meanwhile.
    async fn watch(&self, hand_over: &mut HandOver, disk_transfer: &mut Option<Instant>) {
        let (mut checks, mut transfers) = (JoinSet::<Vec<ConnectBack>>::new(), JoinSet::new());
        loop {
            let (now, down_after) = (Instant::now(), session_deadline(&self.store.stale()));
            let (followers, voters) = self.followers();
            let soon = now + down_after / 2;
            let silent = followers.iter().filter(|it| self.live.is_due(it.0, soon));
            if hand_over.observe((silent.count(), voters), now, down_after) {
                self.live.postpone(now, soon);
            }
            let can_elect = followers.len() > voters / 2;
            while transfers.try_join_next().is_some() {}
            if let Some(Ok(results)) = checks.try_join_next()
                && hand_over.checked((&results, voters), now)
            {
                transfers.spawn(self.transfer("the other managers cannot connect to this one"));
            }
            if can_elect && checks.is_empty() && hand_over.is_check_due(now) {
                let request = |(_, address)| connect_back::request(self.peers.clone(), address);
                checks.spawn(join_all(followers.into_iter().map(request)));
            }
            let may_retry = disk_transfer.is_none_or(|at| now >= at + RETRY_DELAY);
            if can_elect && may_retry && self.live.has_disk_fault(self.node) {
                *disk_transfer = Some(now);
                transfers.spawn(self.transfer("this manager cannot write to its disk"));
            }
            tokio::time::sleep(MAX_TICK.min(down_after / TICKS_PER_DEADLINE)).await;
        }
    }

    /// Returns the other voters that answer Raft, and the number of all voters.
    fn followers(&self) -> (Vec<(NodeId, SocketAddr)>, usize) {
        let state = self.store.stale();
        let voters = self.store.voters(&state);
        let others = voters.reachable.into_iter().filter(|id| *id != self.node);
        let others = others.filter_map(|id| Some((id, state.node(id)?.manager.as_ref()?.address)));
        (others.collect(), voters.count)
    }

    fn transfer(&self, reason: &'static str) -> impl Future<Output = ()> + use<> {
        let consensus = self.consensus.clone();
        async move {
            tracing::warn!("{reason}: transferring leadership");
            if let Err(error) = consensus.transfer_leader(None).await {
                tracing::warn!(%error, "cannot transfer leadership");
            }
        }
    }
}
