//! Elections and leader leases.
//!
//! openraft has one set of fixed timeouts, both for noticing a dead leader and for waiting on a live manager. Short
//! ones never elect a leader on slow disks, and long ones make failover slow. So openraft gets long ones, and this module
//! decides when to campaign and when a lease has ended.

use std::sync::Arc;
use std::time::Duration;

use openraft::async_runtime::WatchReceiver;
use openraft::errors::Fatal;
use openraft::raft::{VoteRequest, VoteResponse};
use openraft::{Instant as _, Raft, ServerState};
use skep_proto::backoff::Backoff;
use tokio::sync::Mutex;
use tokio::time::Instant;

use super::campaign::{Pace, Relays, find_support};
use super::check_quorum::{Gate, QuorumCheck};
use super::election_timeout::ElectionTimeout;
use super::latency::Latency;
use super::machine::{Machine, Replicated};
use super::members::majority_answers;
use super::transport::Transport;
use super::types::{LogId, Types, Vote};

/// A manager is reachable if it acknowledged a heartbeat within this time, or within the minimum election timeout if
/// that is longer.
const ALIVE_WINDOW: Duration = Duration::from_secs(1);
/// Number of elections in a row that get the usual time: a split vote says nothing about the machines.
const PROMPT_ELECTIONS: u32 = 2;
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
    contact: Mutex<Instant>,
}

/// Raft's view of the current term.
pub(super) struct View {
    pub vote: Vote,
    /// Time since the vote was cast, or its leader was last heard from.
    age: Duration,
    pub last_log_id: Option<LogId>,
    state: ServerState,
}

impl View {
    /// Returns the vote that the manager `id` would campaign with.
    pub(super) fn next_vote(&self, id: u64) -> Vote {
        Vote::new(self.vote.leader_id.term.saturating_add(1), id)
    }
}

async fn view<S: Replicated>(raft: &Raft<Types, Machine<S>>) -> Result<View, Fatal<Types>> {
    raft.with_raft_state(|state| View {
        vote: *state.vote_ref(),
        age: (state.vote_last_modified()).map_or(Duration::MAX, |at| at.elapsed()),
        last_log_id: state.log_ids.last().copied(),
        state: state.server_state,
    })
    .await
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

    fn has_leader<S: Replicated>(&self, raft: &Raft<Types, Machine<S>>, contact: Instant) -> bool {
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
    async fn until_campaign(&self, own: &View, elections: u32, jitter: f64) -> Duration {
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

/// Checks the quorum as the leader, and otherwise campaigns when no leader is heard from. Runs until Raft stops.
pub(crate) async fn run<S: Replicated>(
    id: u64,
    raft: Raft<Types, Machine<S>>,
    timers: Arc<Timers>,
    transport: Arc<dyn Transport>,
) -> Result<(), Fatal<Types>> {
    let tick = timers.timeout.heartbeat();
    // The last term that was seen without a leader, and how many there were in a row.
    let (mut term, mut elections) = (0, 0_u32);
    let mut jitter: f64 = rand::random();
    let mut check: Option<QuorumCheck> = None;
    loop {
        let own = view(&raft).await?;
        if own.vote.committed {
            elections = 0;
        } else if term != own.vote.leader_id.term {
            (term, elections) = (own.vote.leader_id.term, elections.saturating_add(1));
            if elections > PROMPT_ELECTIONS + 2 && elections.is_power_of_two() {
                tracing::warn!(
                    elections,
                    "no leader was elected: check the disks of the managers and the network between them"
                );
            }
        }
        let metrics = raft.server_metrics().borrow_watched().clone();
        let membership = metrics.membership_config.membership();
        let committed = &metrics.committed_membership_config;
        let lacks_lease =
            own.state == ServerState::Leader && !majority_answers(id, &raft, timers.write_lease());
        timers.gate.enter_term(own.vote.leader_id.term);
        check = check.filter(|check| lacks_lease && check.is_for(&own.vote));
        let mut wait = tick;
        if own.state == ServerState::Leader {
            if lacks_lease {
                let start = || QuorumCheck::new(&timers, &*transport, own.vote);
                let check = check.get_or_insert_with(start);
                check.step(id, &own, membership).await;
                continue;
            }
        } else if membership.voter_ids().eq([id]) {
            if own.state != ServerState::Candidate {
                raft.trigger().elect(false).await?;
            }
        } else if (membership.voter_ids().chain(committed.voter_ids())).any(|voter| voter == id) {
            // One whose removal is not committed may hold the only copy of that entry.
            wait = wait.min(timers.until_campaign(&own, elections, jitter).await);
        }
        if wait.is_zero() {
            jitter = rand::random();
            if campaign(id, &raft, &timers, &*transport, &own).await? {
                continue;
            }
            wait = tick + tick.mul_f64(2.0 * jitter);
        }
        tokio::time::sleep(wait).await;
    }
}

/// Starts an election if a majority would vote for this manager. Returns whether it did.
async fn campaign<S: Replicated>(
    id: u64,
    raft: &Raft<Types, Machine<S>>,
    timers: &Timers,
    transport: &dyn Transport,
    own: &View,
) -> Result<bool, Fatal<Types>> {
    let members = (raft.server_metrics().borrow_watched().membership_config).clone();
    let (maximum, allowance) = (timers.timeout.maximum(), timers.latency.allowance());
    // The first election, within twice the maximum timeout, is left to the managers that reach a majority directly.
    let pace = Pace {
        relays_from: *timers.contact.lock().await + maximum * 3 + allowance,
        retry_after: (timers.timeout.heartbeat()).mul_f64(1.0 + 2.0 * rand::random::<f64>()),
    };
    let asked = find_support(id, own, members.membership(), transport, pace);
    let Ok(Some(supporters)) = tokio::time::timeout(maximum * 2 + allowance, asked).await else {
        return Ok(false);
    };

    // A leader or another candidate may have appeared meanwhile.
    let now = view(raft).await?;
    let contact = timers.contact.lock().await;
    if now.vote != own.vote || timers.has_leader(raft, *contact) {
        return Ok(false);
    }
    timers.relays.set(own.next_vote(id), supporters);
    raft.trigger().elect(false).await?;
    Ok(true)
}
