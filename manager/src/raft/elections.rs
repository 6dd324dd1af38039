//! Starts an election when the leader is silent, and checks a leader's majority.

use std::sync::Arc;

use openraft::async_runtime::WatchReceiver;
use openraft::errors::Fatal;
use openraft::{Raft, ServerState};

use super::campaign::{Pace, find_support};
use super::check_quorum::QuorumCheck;
use super::machine::{Machine, Replicated};
use super::members::majority_answers;
use super::timers::{PROMPT_ELECTIONS, Timers};
use super::transport::Transport;
use super::types::Types;
use super::view::{View, view};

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
