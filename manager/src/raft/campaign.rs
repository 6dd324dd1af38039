//! The pre-vote, and votes that another manager relays.
//!
//! The only manager that reaches a majority may lack entries, and then nobody votes for it. So it relays the vote
//! requests of a manager that has those entries. That one is elected, sends it the entries, and falls silent for lack of
//! a majority. The relay then wins the next election.

use std::collections::BTreeMap;
use std::time::Duration;

use bytes::Bytes;
use futures_util::StreamExt;
use futures_util::stream::FuturesUnordered;
use openraft::raft::{VoteRequest, VoteResponse};
use parking_lot::Mutex;
use tokio::time::Instant;

use super::election_timeout::RESPONSE_TIMEOUT;
use super::members::{is_majority, target_of};
use super::message::{Relayed, Wire};
use super::transport::{Call, Lane, Target, Transport, TransportError};
use super::types::{Membership, Types, Vote};
use super::view::View;

/// The voters that granted a pre-vote, each with the manager that relayed it, if one did.
pub(super) type Supporters = BTreeMap<u64, Option<Target>>;

/// The supporters of this manager's latest campaign.
#[derive(Default)]
pub(crate) struct Relays(Mutex<Option<(Vote, Supporters)>>);

impl Relays {
    pub(super) fn set(&self, vote: Vote, supporters: Supporters) {
        *self.0.lock() = Some((vote, supporters));
    }

    /// Returns the manager through which `voter` is asked for `vote`; `None` if it is asked directly.
    pub(super) fn get(&self, vote: &Vote, voter: u64) -> Option<Target> {
        match &*self.0.lock() {
            Some((campaign, supporters)) if campaign == vote => supporters.get(&voter)?.clone(),
            _ => None,
        }
    }
}

/// Sends a vote or pre-vote request to `voter`, through `relay` if there is one.
pub(super) async fn ask(
    transport: &dyn Transport,
    voter: &Target,
    relay: Option<&Target>,
    call: Call,
    request: VoteRequest<Types>,
    within: Duration,
) -> Result<Bytes, TransportError> {
    let (target, body) = match relay {
        Some(relay) => {
            let to = voter.id;
            (relay, Relayed { to, request }.encode())
        }
        None => (voter, request.encode()),
    };
    let asked = transport.call(target, Lane::Log, call, body, within);
    let response = tokio::time::timeout(within, asked).await;
    response.unwrap_or(Err(TransportError::Late(within)))
}

/// The times of one pre-vote.
#[derive(Clone, Copy)]
pub(super) struct Pace {
    /// From then on, a supporter that lacks entries relays the requests.
    pub(super) relays_from: Instant,
    /// The pause before a voter is asked again.
    pub(super) retry_after: Duration,
}

/// One request of a pre-vote.
struct Request {
    voter: u64,
    relay: Option<Target>,
    is_repeated: bool,
}

/// Runs a pre-vote: returns a majority that would vote for this manager. It changes no term, so a manager that is cut
/// off disturbs nobody.
///
/// A request over a cut link gets no response. Meanwhile those who have refused are asked again, since their reason may end.
pub(super) async fn find_support(
    id: u64,
    own: &View,
    membership: &Membership,
    transport: &dyn Transport,
    pace: Pace,
) -> Option<Supporters> {
    let send = |request: Request| async move {
        if request.is_repeated {
            tokio::time::sleep(pace.retry_after).await;
        }
        let vote = VoteRequest::new(own.next_vote(id), own.last_log_id);
        let response = async {
            let (target, via) = (
                target_of(membership, request.voter)?,
                request.relay.as_ref(),
            );
            let asked = ask(
                transport,
                &target,
                via,
                Call::PreVote,
                vote,
                RESPONSE_TIMEOUT,
            );
            VoteResponse::<Types>::decode(asked.await.ok()?).ok()
        };
        let response = response.await;
        (request, response)
    };
    let first = |voter: u64, relay: Option<Target>| {
        send(Request {
            voter,
            relay,
            is_repeated: false,
        })
    };

    let others = membership.voter_ids().filter(|voter| *voter != id);
    let mut pending: FuturesUnordered<_> = others.map(|voter| first(voter, None)).collect();
    let (mut supporters, mut unanswered) = (Supporters::from([(id, None)]), pending.len());
    while unanswered > 0 {
        let (request, response) = pending.next().await?;
        unanswered -= usize::from(!request.is_repeated);
        let Some(response) = response else {
            continue;
        };

        if response.vote_granted {
            supporters
                .entry(request.voter)
                .or_insert(request.relay.clone());
            if is_majority(membership, |voter| supporters.contains_key(&voter)) {
                return Some(supporters);
            }
            // A supporter with the same log can win by itself, and would be the better leader.
            if request.relay.is_some() || response.last_log_id >= own.last_log_id {
                continue;
            }
            if Instant::now() >= pace.relays_from {
                let relay = target_of(membership, request.voter);
                for voter in membership
                    .voter_ids()
                    .filter(|voter| !supporters.contains_key(voter))
                {
                    pending.push(first(voter, relay.clone()));
                    unanswered += 1;
                }
                continue;
            }
        }
        pending.push(send(Request {
            is_repeated: true,
            ..request
        }));
    }
    None
}
