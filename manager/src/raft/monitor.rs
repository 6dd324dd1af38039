//! Background monitoring of a Raft member: tracks the leader, detects fatal errors, compacts the log, and transfers
//! leadership if the leader's disk is full.

use std::sync::Arc;
use std::time::Duration;

use openraft::async_runtime::WatchReceiver;
use openraft::{Instant as _, Raft, ServerState};
use tokio::sync::watch;
use tokio::time::Instant;

use super::Leadership;
use super::compaction::Compactor;
use super::log::{LogStore, NoSpace};
use super::machine::{Machine, Replicated};
use super::members::{majority_answers, most_advanced};
use super::timers::Timers;
use super::transport::Target;
use super::types::Types;

const CHECK_INTERVAL: Duration = Duration::from_millis(250);
/// Interval of the leader check: short enough to notice a lost leader soon after the others would have elected a new
/// one.
const LEADER_CHECK_INTERVAL: Duration = Duration::from_millis(100);
/// A live leader is heard from within this time, or within twice the maximum election timeout if that is longer.
const LEADER_TIMEOUT: Duration = Duration::from_secs(1);
/// A leader with a full disk transfers leadership at most once in this many checks, because the next leader's disk may
/// be full too.
const CHECKS_PER_TRANSFER: u32 = 20;

/// Publishes the current leader.
pub(crate) async fn watch_leader<S: Replicated>(
    id: u64,
    raft: Raft<Types, Machine<S>>,
    timers: Arc<Timers>,
    sender: watch::Sender<Leadership>,
) {
    let mut metrics = raft.server_metrics();
    let mut look = tokio::time::interval(LEADER_CHECK_INTERVAL);
    // The current term, when it was first seen, and whether its leader has been heard from recently.
    let (mut term, mut since, mut heard) = (0, Instant::now(), true);
    loop {
        let now = {
            let metrics = metrics.borrow_watched();
            let target = |leader: u64| {
                let node = metrics.membership_config.membership().get_node(&leader);
                let address = node.map_or_else(String::new, |node| node.address.clone());
                Target {
                    id: leader,
                    address,
                }
            };
            let leader = metrics.current_leader.filter(|_| heard);
            Leadership {
                term: metrics.vote.leader_id().term,
                leader: leader.map(target),
                own: leader == Some(id) && metrics.state == ServerState::Leader,
            }
        };
        if now.term != term {
            (term, since) = (now.term, Instant::now());
        }
        sender.send_if_modified(|known| {
            let changed = *known != now;
            *known = now;
            changed
        });
        tokio::select! {
            changed = metrics.changed() => {
                if changed.is_err() {
                    sender.send_modify(|known| (known.leader, known.own) = (None, false));
                    return;
                }
                // A newly elected leader has not sent a heartbeat yet.
                heard = true;
            }
            _ = look.tick() => {
                heard = match leads(id, &raft) {
                    // A newly elected leader has not contacted its followers yet.
                    true => since.elapsed() < leader_timeout(&timers)
                        || majority_answers(id, &raft, timers.alive_window()),
                    false => hears(&raft, leader_timeout(&timers)).await,
                }
            }
        }
    }
}

/// Whether Raft considers this node the leader, which lasts until it hears of another. A leader cut off from the other
/// managers but not from workers would keep those from the new leader.
fn leads<S: Replicated>(id: u64, raft: &Raft<Types, Machine<S>>) -> bool {
    let metrics = raft.server_metrics();
    let metrics = metrics.borrow_watched();
    metrics.current_leader == Some(id) && metrics.state == ServerState::Leader
}

/// Whether the leader has been heard from recently. Raft reports a dead leader until there is a new one, which without
/// a quorum is forever.
async fn hears<S: Replicated>(raft: &Raft<Types, Machine<S>>, within: Duration) -> bool {
    let last = raft.with_raft_state(|state| state.vote_last_modified());
    let last = last.await.ok().flatten();
    last.is_some_and(|at| at.elapsed() < within)
}

/// Returns how long a leader may be silent before it is considered lost.
fn leader_timeout(timers: &Timers) -> Duration {
    LEADER_TIMEOUT.max(timers.timeout.maximum() * 2) + timers.latency.allowance()
}

/// Runs the remaining checks until Raft stops.
pub(crate) async fn supervise<S: Replicated>(
    id: u64,
    raft: Raft<Types, Machine<S>>,
    log: LogStore,
    timers: Arc<Timers>,
    mut trim: Compactor<S>,
    fatal: watch::Sender<Option<Arc<str>>>,
) {
    let mut failed = log.failed();
    let mut metrics = raft.metrics();
    let mut look = tokio::time::interval(CHECK_INTERVAL);
    let mut rounds = 0_u32;
    loop {
        tokio::select! {
            why = broken(&mut failed) => {
                fatal.send_replace(why);
                return;
            }
            changed = metrics.changed() => {
                let stopped = metrics.borrow_watched().running_state.clone().err();
                if let Some(why) = stopped {
                    if !matches!(why, openraft::errors::Fatal::Stopped) {
                        tracing::error!(error = %why, "raft stopped with a fatal error");
                        fatal.send_replace(Some(why.to_string().into()));
                    }
                    return;
                }
                if changed.is_err() {
                    // An orderly shutdown is reported as `Fatal::Stopped`.
                    tracing::error!("raft stopped unexpectedly");
                    fatal.send_replace(Some("raft stopped unexpectedly, which is a bug in skep".into()));
                    return;
                }
            }
            _ = look.tick() => {
                rounds = rounds.wrapping_add(1);
                if rounds.is_multiple_of(CHECKS_PER_TRANSFER) && matches!(log.has_space(0), Err(NoSpace::DiskFull(_))) {
                    hand_over(id, &raft, &timers).await;
                }
            }
        }
        if let Err(error) = trim.look(&raft, &log).await {
            tracing::debug!(%error, "cannot compact the log: raft is stopping");
        }
    }
}

/// Waits until the log can no longer be written.
async fn broken(failed: &mut watch::Receiver<Option<Arc<str>>>) -> Option<Arc<str>> {
    failed.wait_for(Option::is_some).await.ok()?.clone()
}

async fn hand_over<S: Replicated>(id: u64, raft: &Raft<Types, Machine<S>>, timers: &Timers) {
    let to = most_advanced(id, raft, timers.alive_window());
    if let Some(to) = to {
        tracing::warn!(to, "the disk is full: transferring leadership");
        if let Err(error) = raft.trigger().transfer_leader(to).await {
            tracing::warn!(%error, "cannot transfer leadership");
        }
    }
}
