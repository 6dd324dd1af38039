//! Silences a leader that has lost its majority.
//!
//! Each message from a leader renews a follower's refusal to vote, and the other managers may need that vote. openraft
//! keeps a leader in office until it sees a higher term, so this module holds its messages back instead. Meanwhile the
//! leader probes the voters with pre-votes, which renew nothing, and it resumes as soon as a majority responds.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use futures_util::StreamExt;
use futures_util::future::BoxFuture;
use futures_util::stream::FuturesUnordered;
use openraft::raft::{VoteRequest, VoteResponse};
use tokio::time::Instant;

use super::election_timeout::RESPONSE_TIMEOUT;
use super::gate::Silence;
use super::members::{is_majority, target_of};
use super::message::Wire;
use super::timers::Timers;
use super::transport::{Call, Lane, Transport};
use super::types::{Membership, Types, Vote};
use super::view::View;

/// A voter's response to a probe.
struct Response {
    voter: u64,
    arrived: Instant,
    state: VoteResponse<Types>,
}

/// The probes of a leader whose lease has ended. Dropping it opens the gate.
pub(super) struct QuorumCheck<'a> {
    timers: &'a Timers,
    transport: &'a dyn Transport,
    vote: Vote,
    started: Instant,
    next_probe: Instant,
    /// A late response still counts, so that a link that has just become slow does not end the term.
    pending: FuturesUnordered<BoxFuture<'static, Option<Response>>>,
    latest: BTreeMap<u64, Response>,
}

impl<'a> QuorumCheck<'a> {
    pub(super) fn new(timers: &'a Timers, transport: &'a dyn Transport, vote: Vote) -> Self {
        Self {
            timers,
            transport,
            vote,
            started: Instant::now(),
            next_probe: Instant::now(),
            pending: FuturesUnordered::new(),
            latest: BTreeMap::new(),
        }
    }

    /// Whether this check belongs to the term of `vote`.
    pub(super) fn is_for(&self, vote: &Vote) -> bool {
        self.vote == *vote
    }

    /// Probes the voters for one heartbeat interval, then opens or closes the gate.
    pub(super) async fn step(&mut self, id: u64, own: &View, membership: &Membership) {
        let tick = self.timers.timeout.heartbeat();
        if Instant::now() >= self.next_probe {
            self.next_probe = Instant::now() + tick * 2;
            self.probe(id, own, membership);
        }
        self.collect(tick).await;

        let window = self.timers.write_lease();
        self.latest
            .retain(|_, response| response.arrived.elapsed() < window);
        let ahead = self.voters(|state| state.vote.leader_id.term > own.vote.leader_id.term);
        let follows =
            |voter| voter == id || (self.latest.contains_key(&voter) && !ahead.contains(&voter));
        let is_lost = self.started.elapsed() >= window && !is_majority(membership, follows);

        *self.timers.gate.silence.lock() = is_lost.then(|| Silence {
            vote: self.vote,
            behind: self.voters(|state| state.last_log_id < own.last_log_id),
            ahead,
        });
    }

    fn probe(&mut self, id: u64, own: &View, membership: &Membership) {
        let request = VoteRequest::<Types>::new(own.next_vote(id), own.last_log_id).encode();
        let others = membership.voter_ids().filter(|voter| *voter != id);
        for target in others.filter_map(|voter| target_of(membership, voter)) {
            let (lane, body) = (Lane::Heartbeat, request.clone());
            let asked = (self.transport).call(&target, lane, Call::PreVote, body, RESPONSE_TIMEOUT);
            self.pending.push(Box::pin(async move {
                let body = tokio::time::timeout(RESPONSE_TIMEOUT, asked).await.ok()?;
                Some(Response {
                    voter: target.id,
                    arrived: Instant::now(),
                    state: VoteResponse::decode(body.ok()?).ok()?,
                })
            }));
        }
    }

    /// Records the responses that arrive in the next `period`.
    async fn collect(&mut self, period: Duration) {
        let until = Instant::now() + period;
        while let Ok(Some(response)) = tokio::time::timeout_at(until, self.pending.next()).await {
            if let Some(response) = response {
                self.latest.insert(response.voter, response);
            }
        }
        tokio::time::sleep_until(until).await;
    }

    /// Returns the voters whose latest response matches.
    fn voters(&self, matches: impl Fn(&VoteResponse<Types>) -> bool) -> BTreeSet<u64> {
        let responses = self.latest.values();
        let matching = responses.filter(|response| matches(&response.state));
        matching.map(|response| response.voter).collect()
    }
}

impl Drop for QuorumCheck<'_> {
    fn drop(&mut self) {
        *self.timers.gate.silence.lock() = None;
    }
}
