//! Elections and leader leases.
//!
//! openraft has one set of fixed timeouts, both for noticing a dead leader and for waiting on a live manager. Short
//! ones never elect a leader on slow disks, and long ones make failover slow. So openraft gets long ones, and this module
//! decides when to campaign and when a lease has ended.

use std::time::Duration;

use openraft::async_runtime::WatchReceiver;
use openraft::errors::Fatal;
use openraft::raft::{VoteRequest, VoteResponse};
use openraft::{Raft, ServerState};
use skep_proto::backoff::Backoff;
use tokio::sync::Mutex;
use tokio::time::Instant;

use super::campaign::Relays;
use super::election_timeout::ElectionTimeout;
use super::gate::Gate;
use super::latency::Latency;
use super::machine::{Machine, Replicated};
use super::members::majority_answers;
use super::types::{Types, Vote};
use super::view::{View, view};

/// A manager is reachable if it acknowledged a heartbeat within this time, or within the minimum election timeout if
/// that is longer.
const ALIVE_WINDOW: Duration = Duration::from_secs(1);
/// Number of elections in a row that get the usual time: a split vote says nothing about the machines.
pub(super) const PROMPT_ELECTIONS: u32 = 2;
/// Later ones get twice as long each, up to this.
const MAX_BACKOFF: Duration = Duration::from_secs(4);

/// The timeouts of one manager, and its last contact with a leader.
pub(crate) struct Timers {
    pub timeout: ElectionTimeout,
    pub latency: Latency,
    pub gate: Gate,
    pub relays: Relays,
    /// When a leader's message last arrived. It stays locked from checking a lease until the vote is cast: a heartbeat
    /// acknowledged in between would let the old leader read without a quorum.
    pub(super) contact: Mutex<Instant>,
}

impl Timers {
    pub(crate) fn new(timeout: ElectionTimeout, latency: Latency) -> Self {
        Self {
            timeout,
            latency,
            gate: Gate::default(),
            relays: Relays::default(),
            // It may have acknowledged a heartbeat just before it restarted.
            contact: Mutex::new(Instant::now()),
        }
    }

    /// Returns the time within which a reachable manager acknowledges a heartbeat.
    pub(crate) fn alive_window(&self) -> Duration {
        ALIVE_WINDOW.max(self.timeout.least()) + self.latency.allowance()
    }

    /// Returns how recently a majority must have acknowledged a leader for it to accept a change.
    pub(crate) fn write_lease(&self) -> Duration {
        self.timeout.maximum() + self.latency.allowance()
    }

    /// Renews the lease of the leader that sent a message, unless its term is over. Call it before Raft gets the message.
    pub(crate) async fn hear<S: Replicated>(&self, raft: &Raft<Types, Machine<S>>, from: &Vote) {
        let term = raft.server_metrics().borrow_watched().vote.leader_id.term;
        if from.leader_id.term >= term {
            *self.contact.lock().await = Instant::now();
        }
    }

    pub(super) fn has_leader<S: Replicated>(
        &self,
        raft: &Raft<Types, Machine<S>>,
        contact: Instant,
    ) -> bool {
        let (id, state) = {
            let metrics = raft.server_metrics();
            let metrics = metrics.borrow_watched();
            (metrics.id, metrics.state)
        };
        contact.elapsed() < self.timeout.maximum()
            || (state == ServerState::Leader && majority_answers(id, raft, self.write_lease()))
    }

    /// Answers a vote request.
    pub(crate) async fn vote<S: Replicated>(
        &self,
        raft: &Raft<Types, Machine<S>>,
        mut request: VoteRequest<Types>,
    ) -> Result<VoteResponse<Types>, openraft::errors::RaftError<Types>> {
        let contact = self.contact.lock().await;
        if request.leadership_transfer_from.is_some() || !self.has_leader(raft, *contact) {
            // The only effect of naming the current leader is that openraft ignores its own, longer lease.
            request.leadership_transfer_from = Some(view(raft).await?.vote);
        }
        raft.vote(request).await
    }

    /// Answers a pre-vote request. It ignores the term: a candidate learns a higher one from the vote that follows.
    pub(crate) async fn pre_vote<S: Replicated>(
        &self,
        raft: &Raft<Types, Machine<S>>,
        request: &VoteRequest<Types>,
    ) -> Result<VoteResponse<Types>, Fatal<Types>> {
        let own = view(raft).await?;
        // On slow disks an election takes so long that a second candidate would otherwise split most votes.
        let is_recent = own.age < self.timeout.least() / 2 + self.latency.allowance();
        let in_election = is_recent && (!own.vote.committed || own.state == ServerState::Leader);
        let has_leader = self.has_leader(raft, *self.contact.lock().await);
        let granted = !has_leader && !in_election && request.last_log_id >= own.last_log_id;
        Ok(VoteResponse::new(own.vote, own.last_log_id, granted))
    }

    /// Returns the time left before a manager that is not the leader campaigns. `jitter` is from 0 to 1.
    pub(super) async fn until_campaign(&self, own: &View, elections: u32, jitter: f64) -> Duration {
        let (least, maximum) = (self.timeout.least(), self.timeout.maximum());
        let timeout = least + (maximum - least).mul_f64(jitter);
        let silence = self.contact.lock().await.elapsed().min(own.age);
        if own.vote.committed {
            return (maximum + timeout).saturating_sub(silence);
        }
        // A manager with a fast disk cannot measure those of the others before an election succeeds.
        let doublings = elections.saturating_sub(PROMPT_ELECTIONS);
        let backoff = Backoff::new(least, MAX_BACKOFF).doubled(doublings);
        let wait = backoff + self.latency.allowance();
        (wait.mul_f64(timeout.div_duration_f64(least))).saturating_sub(silence)
    }
}
