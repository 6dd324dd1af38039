//! Linearizable reads on any manager: they see every write acknowledged before they started.

use std::time::Duration;

use bytes::Bytes;
use openraft::LinearizerOption;
use openraft::errors::{LinearizableReadError, RaftError};
use tokio::time::Instant;

use super::Consensus;
use super::machine::{Published, Replicated};
use super::message::{ReadAt, Wire};
use super::propose::Refusal;
use super::transport::{Call, Lane, Target};

/// Timeout for the first read index request to the leader, unless the election timeout is longer.
const REQUEST_TIMEOUT: Duration = Duration::from_millis(500);
/// A read may take this many request timeouts in total.
const MAX_REQUESTS: u32 = 6;
const RETRY: Duration = Duration::from_millis(10);
/// Leader lease for reads: a leader whose quorum acknowledged a message this recently skips the confirmation round. A
/// follower that acknowledged it votes for no other for at least 166 ms, the maximum election timeout at the lowest
/// setting, unless it is killed meanwhile; and this lease is shorter than a restart.
const READ_LEASE: Duration = Duration::from_millis(20);

/// Why a linearizable read failed.
#[derive(Debug, thiserror::Error)]
pub enum ReadError {
    /// No leader confirmed its quorum in time.
    #[error("no leader with a majority answered within {:.1}s: the local state could be stale", .0.as_secs_f64())]
    NoQuorum(Duration),
    /// Raft has stopped on this manager.
    #[error("raft has stopped on this manager: {0}")]
    Ended(String),
}

impl<S: Replicated> Consensus<S> {
    /// Returns a state that includes every write acknowledged by any manager before this call.
    ///
    /// # Errors
    /// Fails if no leader with a quorum responds, or Raft has stopped on this manager.
    pub(crate) async fn read_index(&self) -> Result<Published<S>, ReadError> {
        let started = Instant::now();
        let timers = &self.0.timers;
        // A long election timeout indicates distant or slow managers, and so slow responses.
        let mut within = REQUEST_TIMEOUT.max(timers.timeout.least());
        let bound = within * MAX_REQUESTS + timers.latency.allowance() * 2;
        within += timers.latency.allowance();
        let mut leadership = self.0.leadership.clone();
        let index = loop {
            let asked = Instant::now();
            leadership.mark_unchanged();
            tokio::select! {
                index = self.ask_index(within) => if let Some(index) = index? {
                    break index;
                },
                Ok(()) = leadership.changed() => {}
            }
            let Some(left) = bound.checked_sub(started.elapsed()) else {
                return Err(ReadError::NoQuorum(bound));
            };
            // A follower cannot measure how slow the leader is.
            if asked.elapsed() >= within {
                within = (within * 2).min(left.max(REQUEST_TIMEOUT));
            }
            tokio::time::sleep(RETRY).await;
        };
        let mut published = self.0.published.clone();
        let applied = published.wait_for(|published| published.applied >= index);
        match tokio::time::timeout(bound, applied).await {
            Ok(Ok(published)) => Ok(published.clone()),
            Ok(Err(_)) => Err(ReadError::Ended("the state machine has stopped".into())),
            Err(_) => Err(ReadError::NoQuorum(bound)),
        }
    }

    /// Makes one attempt to get the read index; `None` means retry.
    async fn ask_index(&self, within: Duration) -> Result<Option<u64>, ReadError> {
        let majority = LinearizerOption::new(Some(READ_LEASE), true);
        let read = self.0.raft.get_read_linearizer(majority);
        let Ok(read) = tokio::time::timeout(within, read).await else {
            return Ok(None);
        };
        match read {
            Ok(read) => Ok(Some(read.read_log_id().index())),
            Err(RaftError::Fatal(why)) => Err(ReadError::Ended(why.to_string())),
            Err(RaftError::APIError(LinearizableReadError::ForwardToLeader(to))) => {
                match self.forward(to) {
                    Refusal::Final(Some(leader)) => Ok(self.ask_leader(&leader, within).await),
                    Refusal::Final(None) | Refusal::Soon => Ok(None),
                }
            }
            Err(RaftError::APIError(_)) => Ok(None),
        }
    }

    async fn ask_leader(&self, leader: &Target, within: Duration) -> Option<u64> {
        let transport = &self.0.transport;
        let asked = transport.call(
            leader,
            Lane::Heartbeat,
            Call::ReadIndex,
            Bytes::new(),
            within,
        );
        // Spawn on Raft's threads: the channel must live there, whichever caller uses it first.
        let asked = self
            .0
            .threads
            .spawner()
            .spawn(tokio::time::timeout(within, asked));
        let response = asked.await.ok()?.ok()?.ok()?;
        ReadAt::decode(response).ok()?.0
    }
}
