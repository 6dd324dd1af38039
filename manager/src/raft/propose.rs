//! Proposals: the only write path.

use std::time::Duration;

use openraft::errors::{ClientWriteError, ForwardReason, ForwardToLeader, RaftError};
use openraft::raft::ClientWriteResponse;
use tokio::time::Instant;

use super::Consensus;
use super::log::NoSpace;
use super::machine::{CodecFailure, Replicated};
use super::transport::Target;
use super::types::{Command, Types};

/// Maximum size of an entry in bytes.
pub(crate) const MAX_ENTRY_LEN: usize = skep_proto::limits::CHANGE.max;
/// Timeout for a proposal: longer than detecting a lost leader and electing the next.
const PROPOSE_TIMEOUT: Duration = Duration::from_secs(5);
/// How long a new leader may need for its first acknowledgement by a quorum.
const LEASE_TIMEOUT: Duration = Duration::from_secs(2);
const RETRY: Duration = Duration::from_millis(5);

/// The result of a committed proposal.
#[derive(Debug)]
pub struct Proposed<O> {
    /// Its log index.
    pub index: u64,
    /// The result of applying it.
    pub outcome: O,
}

/// Why a proposal failed.
#[derive(Debug, thiserror::Error)]
pub enum ProposeError {
    /// This manager is not the leader. Nothing was written.
    #[error("this manager is not the leader; {}", leader.as_ref().map_or_else(
        || "no leader is known: try again".to_owned(),
        |leader| format!("the leader is at {}", leader.address),
    ))]
    NotLeader {
        /// The leader, if known.
        leader: Option<Target>,
    },
    /// The log has no free space. Nothing was written.
    #[error(transparent)]
    NoRoom(#[from] NoSpace),
    /// The state accepts no changes yet, for this reason. Nothing was written.
    #[error("{0}")]
    NotYet(String),
    /// The entry is too large. Nothing was written.
    #[error("an entry of {0} bytes is too large: at most {MAX_ENTRY_LEN} are allowed")]
    TooLarge(usize),
    /// The entry cannot be encoded. Nothing was written.
    #[error("cannot encode the entry: {0}")]
    Encode(#[from] CodecFailure),
    /// Leadership was lost, or no quorum responded in time, so the entry may or may not be committed. Propose it again
    /// with the same request id.
    #[error(
        "no majority confirmed the change in time; it is not known whether it was committed: check, and try again"
    )]
    Unknown,
    /// Raft has stopped on this manager.
    #[error("raft has stopped on this manager: {0}")]
    Ended(String),
}

/// Whether a request that Raft rejected can be retried.
pub(super) enum Refusal<E> {
    /// A new leader can accept writes in a moment.
    Soon,
    Final(E),
}

impl<S: Replicated> Consensus<S> {
    /// Commits `entry` and applies it locally.
    ///
    /// # Errors
    /// See [`ProposeError`]; all errors except `Unknown` and `Ended` mean that nothing was written.
    pub async fn propose(&self, entry: &S::Entry) -> Result<Proposed<S::Outcome>, ProposeError> {
        let bytes = S::encode_entry(entry)?;
        if bytes.len() > MAX_ENTRY_LEN.min(self.0.log.max_command()) {
            return Err(ProposeError::TooLarge(bytes.len()));
        }
        let started = Instant::now();
        let allowance = self.0.timers.latency.allowance();
        let written = tokio::time::timeout(PROPOSE_TIMEOUT + allowance, async {
            loop {
                self.wait_for_space(bytes.len(), started).await?;
                let refusal = match self.leads_without_lease() {
                    true => Refusal::Soon,
                    false => match self.0.raft.client_write(Command(bytes.clone())).await {
                        Ok(response) => return Ok(response),
                        Err(error) => self.refusal(error),
                    },
                };
                match refusal {
                    Refusal::Soon if started.elapsed() < LEASE_TIMEOUT + allowance => {}
                    Refusal::Soon => return Err(ProposeError::NotLeader { leader: None }),
                    Refusal::Final(error) => return Err(error),
                }
                tokio::time::sleep(RETRY).await;
            }
        });
        let ClientWriteResponse { log_id, data, .. } =
            written.await.map_err(|_| ProposeError::Unknown)??;
        let outcome = data.0.and_then(|any| any.downcast::<S::Outcome>().ok());
        let outcome = outcome
            .ok_or_else(|| ProposeError::Ended("the result of an applied entry was lost".into()))?;
        Ok(Proposed {
            index: log_id.index,
            outcome: *outcome,
        })
    }

    /// Waits while the disk is only busy; fails immediately if it is full.
    async fn wait_for_space(&self, bytes: usize, started: Instant) -> Result<(), NoSpace> {
        loop {
            match self.0.log.has_space(bytes) {
                Err(NoSpace::Busy) if started.elapsed() < LEASE_TIMEOUT => {
                    tokio::time::sleep(RETRY).await;
                }
                other => return other,
            }
        }
    }

    fn refusal(&self, error: RaftError<Types, ClientWriteError<Types>>) -> Refusal<ProposeError> {
        let error = match error {
            RaftError::APIError(error) => error,
            RaftError::Fatal(why) => return Refusal::Final(ProposeError::Ended(why.to_string())),
        };
        match error {
            ClientWriteError::ForwardToLeader(to) => match self.forward(to) {
                Refusal::Soon => Refusal::Soon,
                Refusal::Final(leader) => Refusal::Final(ProposeError::NotLeader { leader }),
            },
            ClientWriteError::LogEntryDiscarded(_) => Refusal::Final(ProposeError::Unknown),
            other => Refusal::Final(ProposeError::Ended(other.to_string())),
        }
    }

    /// Decides whether to retry here or redirect to the leader.
    pub(super) fn forward(&self, to: ForwardToLeader<Types>) -> Refusal<Option<Target>> {
        if to.reason == ForwardReason::LeaseExpired {
            return Refusal::Soon;
        }
        let leader = to.leader_id.zip(to.leader_node);
        let leader = leader.map(|(id, node)| Target {
            id,
            address: node.address,
        });
        match leader {
            Some(leader) if leader.id == self.0.id => Refusal::Soon,
            leader => Refusal::Final(leader),
        }
    }
}
