//! Raft membership changes. A change is rejected if the remaining members would have no quorum.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use openraft::async_runtime::WatchReceiver;
use openraft::errors::{ClientWriteError, InitializeError, RaftError};
use openraft::{ChangeMembers, Instant as _, Raft, RaftMetrics};
use tokio::time::Instant;

use super::Consensus;
use super::machine::{Machine, Replicated};
use super::propose::Refusal;
use super::transport::Target;
use super::types::{Membership, Peer, Types};

/// Timeout for a learner to catch up, including its snapshot.
const CATCH_UP_TIMEOUT: Duration = Duration::from_secs(90);
/// A learner that lags by at most this many entries may become a voter.
const CATCH_UP_LAG: u64 = 64;
/// Timeout for a membership change or a leadership transfer.
const CHANGE_TIMEOUT: Duration = Duration::from_secs(10);
/// Timeout for a newly added learner to appear in the membership.
const LEARNER_TIMEOUT: Duration = Duration::from_secs(2);
const RETRY: Duration = Duration::from_millis(10);

/// Why a membership change failed.
#[derive(Debug, thiserror::Error)]
pub enum MembershipError {
    /// This manager is not the leader.
    #[error("this manager is not the leader; {}", leader.as_ref().map_or_else(
        || "no leader is known: try again".to_owned(),
        |leader| format!("the leader is at {}", leader.address),
    ))]
    NotLeader {
        /// The leader, if known.
        leader: Option<Target>,
    },
    /// The change would lose the quorum.
    #[error(
        "only {alive} of the {voters} managers that would remain are reachable, and {} are needed: \
         bring one back or add one first",
        voters / 2 + 1
    )]
    LosesQuorum {
        /// Number of voters after the change.
        voters: usize,
        /// How many of them are reachable.
        alive: usize,
    },
    /// There is no such manager.
    #[error("manager {0:x} is not a member")]
    Unknown(u64),
    /// The learner has not caught up.
    #[error("manager {id:x} has not caught up within {bound:?}: check that it is up and reachable")]
    Lags {
        /// Its Raft id.
        id: u64,
        /// The timeout.
        bound: Duration,
    },
    /// The manager already belongs to a cluster.
    #[error("this manager is already part of a cluster")]
    Initialized,
    /// The change timed out.
    #[error(
        "the membership change was not confirmed within {0:?}; check the managers and try again"
    )]
    Late(Duration),
    /// Raft rejected the change.
    #[error("cannot change the managers: {0}")]
    Refused(String),
}

/// Returns the most up-to-date voter other than `own`, preferring reachable ones: a voter that died while nothing was
/// written is just as up to date.
pub(super) fn most_advanced<S: Replicated>(
    own: u64,
    raft: &Raft<Types, Machine<S>>,
    within: Duration,
) -> Option<u64> {
    let metrics = raft.metrics();
    let metrics = metrics.borrow_watched();
    let replication = metrics.replication.as_ref()?;
    let voters: BTreeSet<u64> = metrics.membership_config.voter_ids().collect();
    replication
        .iter()
        .filter(|(id, _)| **id != own && voters.contains(id))
        .max_by_key(|(id, matched)| (answers(**id, &metrics, within), **matched))
        .map(|(id, _)| *id)
}

/// Whether the leader `own` reaches a majority of the voters, counting itself.
pub(super) fn majority_answers<S: Replicated>(
    own: u64,
    raft: &Raft<Types, Machine<S>>,
    within: Duration,
) -> bool {
    let metrics = raft.metrics();
    let metrics = metrics.borrow_watched();
    let voters: BTreeSet<u64> = metrics.membership_config.voter_ids().collect();
    alive(own, &voters, &metrics, within) > voters.len() / 2
}

/// Whether the managers for which `counts` holds are a majority, during a membership change of both sets of voters.
pub(super) fn is_majority(membership: &Membership, counts: impl Fn(u64) -> bool) -> bool {
    let mut groups = membership.get_joint_config().iter();
    groups.all(|voters| voters.iter().filter(|voter| counts(**voter)).count() > voters.len() / 2)
}

/// Returns how to reach a member.
pub(super) fn target_of(membership: &Membership, id: u64) -> Option<Target> {
    let address = membership.get_node(&id)?.address.clone();
    Some(Target { id, address })
}

/// Counts the `voters` that the leader `own` reaches, including itself.
fn alive(
    own: u64,
    voters: &BTreeSet<u64>,
    metrics: &RaftMetrics<Types>,
    within: Duration,
) -> usize {
    let there = |id: &&u64| **id == own || answers(**id, metrics, within);
    voters.iter().filter(there).count()
}

/// Whether a manager has acknowledged one of the leader's heartbeats recently.
fn answers(id: u64, metrics: &RaftMetrics<Types>, within: Duration) -> bool {
    let heartbeat = metrics.heartbeat.as_ref().and_then(|it| it.get(&id));
    let acknowledged = heartbeat.copied().flatten();
    acknowledged.is_some_and(|at| (*at).elapsed() < within)
}

impl<S: Replicated> Consensus<S> {
    /// Initializes a cluster with this manager, at `address`, as its only member.
    ///
    /// # Errors
    /// Fails if the manager already belongs to a cluster.
    pub async fn initialize(&self, address: &str) -> Result<(), MembershipError> {
        let own = BTreeMap::from([(
            self.0.id,
            Peer {
                address: address.to_owned(),
            },
        )]);
        self.0
            .raft
            .initialize(own)
            .await
            .map_err(|error| match error {
                RaftError::APIError(InitializeError::NotAllowed(_)) => MembershipError::Initialized,
                other => MembershipError::Refused(other.to_string()),
            })
    }

    /// Returns the members, and whether each is a voter.
    pub fn members(&self) -> Vec<(Target, Voting)> {
        let metrics = self.0.raft.metrics();
        let metrics = metrics.borrow_watched();
        let membership = metrics.membership_config.membership();
        // Joint consensus has two sets of voters: a member of only one is joining or leaving.
        let groups = membership.get_joint_config();
        let member = |(id, peer): (&u64, &Peer)| {
            let voting = if groups.iter().all(|voters| voters.contains(id)) {
                Voting::Yes
            } else {
                Voting::No
            };
            (
                Target {
                    id: *id,
                    address: peer.address.clone(),
                },
                voting,
            )
        };
        membership.nodes().map(member).collect()
    }

    /// Returns the number of voters that the leader reaches; 1 on a follower.
    #[cfg(test)]
    pub(crate) fn alive_members(&self) -> usize {
        let metrics = self.0.raft.metrics();
        let metrics = metrics.borrow_watched();
        let voters = metrics.membership_config.voter_ids().collect();
        alive(self.0.id, &voters, &metrics, self.0.timers.alive_window())
    }

    /// Whether the leader reaches a manager. A follower knows only about itself.
    pub fn answers(&self, id: u64) -> bool {
        let metrics = self.0.raft.metrics();
        let metrics = metrics.borrow_watched();
        id == self.0.id || answers(id, &metrics, self.0.timers.alive_window())
    }

    /// Adds a manager as a learner, or updates its address if it is already a member.
    ///
    /// # Errors
    /// Fails if this manager is not the leader, or the change is not confirmed.
    pub(crate) async fn add_learner(&self, target: &Target) -> Result<(), MembershipError> {
        let peer = Peer {
            address: target.address.clone(),
        };
        let nodes = BTreeMap::from([(target.id, peer)]);
        let known = self
            .members()
            .iter()
            .any(|(member, _)| member.id == target.id);
        let change = match known {
            true => ChangeMembers::SetNodes(nodes),
            false => ChangeMembers::AddNodes(nodes),
        };
        self.change(change).await
    }

    /// Promotes a learner to a voter once it has caught up.
    ///
    /// # Errors
    /// Fails if it does not catch up, or this manager is not the leader.
    pub async fn promote(&self, id: u64) -> Result<(), MembershipError> {
        self.promote_within(id, CATCH_UP_TIMEOUT).await
    }

    /// Like [`Consensus::promote`], with a timeout for catching up. The change that follows is not subject to that
    /// timeout.
    ///
    /// # Errors
    /// The same as for `promote`.
    pub(crate) async fn promote_within(
        &self,
        id: u64,
        bound: Duration,
    ) -> Result<(), MembershipError> {
        // A newly added learner appears in the membership a moment later.
        let started = Instant::now();
        while !self.members().iter().any(|(member, _)| member.id == id) {
            if started.elapsed() > LEARNER_TIMEOUT {
                return Err(MembershipError::Unknown(id));
            }
            tokio::time::sleep(RETRY).await;
        }
        self.wait_caught_up(id, bound).await?;
        self.roll_call(|voters| voters.extend([id])).await?;
        self.change(ChangeMembers::AddVoterIds(BTreeSet::from([id])))
            .await
    }

    /// Completes a joint consensus change that an earlier leader left unfinished, if there is one.
    ///
    /// # Errors
    /// Fails if this manager is not the leader, or the change is not confirmed.
    pub async fn finish(&self) -> Result<(), MembershipError> {
        let half_done = {
            let metrics = self.0.raft.metrics();
            let metrics = metrics.borrow_watched();
            let membership = metrics.membership_config.membership();
            membership.get_joint_config().len() > 1
        };
        if half_done {
            self.change(ChangeMembers::AddVoterIds(BTreeSet::new()))
                .await?;
        }
        Ok(())
    }

    /// Removes a manager; its id is never reused. A leader that removes itself transfers leadership instead, and fails
    /// with the new leader's address.
    ///
    /// # Errors
    /// Fails if the rest would have no quorum, or this manager is not the leader.
    pub async fn remove(&self, id: u64) -> Result<(), MembershipError> {
        let members = self.members();
        let Some((_, voting)) = members.iter().find(|(member, _)| member.id == id) else {
            return Err(MembershipError::Unknown(id));
        };
        if *voting == Voting::Yes {
            self.roll_call(|voters| voters.retain(|it| *it != id))
                .await?;
            if id == self.0.id && self.0.leadership.borrow().own {
                let leader = Some(self.transfer_leader(None).await?);
                return Err(MembershipError::NotLeader { leader });
            }
            self.change(ChangeMembers::RemoveVoters(BTreeSet::from([id])))
                .await?;
        }
        if self.members().iter().any(|(member, _)| member.id == id) {
            self.change(ChangeMembers::RemoveNodes(BTreeSet::from([id])))
                .await?;
        }
        Ok(())
    }

    /// Transfers leadership to `to`, or to the most up-to-date voter. Returns the new leader.
    ///
    /// # Errors
    /// Fails if this manager is not the leader, or no other takes over in time.
    pub(crate) async fn transfer_leader(&self, to: Option<u64>) -> Result<Target, MembershipError> {
        let mut leadership = self.0.leadership.clone();
        let now = leadership.borrow().clone();
        if !now.own {
            return Err(MembershipError::NotLeader { leader: now.leader });
        }
        let best = most_advanced(self.0.id, &self.0.raft, self.0.timers.alive_window());
        let to = to.or(best).ok_or(MembershipError::LosesQuorum {
            voters: 0,
            alive: 0,
        })?;
        let asked = self.0.raft.trigger().transfer_leader(to).await;
        asked.map_err(|error| MembershipError::Refused(error.to_string()))?;
        let other = leadership.wait_for(|l| l.leader.as_ref().is_some_and(|l| l.id != self.0.id));
        match tokio::time::timeout(CHANGE_TIMEOUT, other).await {
            Ok(Ok(then)) => then
                .leader
                .clone()
                .ok_or(MembershipError::NotLeader { leader: None }),
            Ok(Err(_)) => Err(MembershipError::Refused("raft has stopped".into())),
            Err(_) => Err(MembershipError::Late(CHANGE_TIMEOUT)),
        }
    }

    /// Whether a majority of the voters is reachable. Meaningful only on the leader.
    pub(crate) fn majority_answers(&self) -> bool {
        majority_answers(self.0.id, &self.0.raft, self.0.timers.alive_window())
    }

    /// Whether this manager is the leader but has not heard from a majority just now. It must then write nothing: the entry
    /// could be committed long after its request has failed.
    pub(super) fn leads_without_lease(&self) -> bool {
        let (id, raft) = (self.0.id, &self.0.raft);
        let leads = raft.server_metrics().borrow_watched().state.is_leader();
        leads && !majority_answers(id, raft, self.0.timers.write_lease())
    }

    /// Waits until a majority of the voters, as modified by `edit`, has acknowledged a message sent after this call.
    /// Earlier responses prove nothing: a voter change takes effect as soon as it is written, and one that depends on a
    /// manager that has just died can be neither committed nor reverted.
    ///
    /// # Errors
    /// [`MembershipError::LosesQuorum`] with the number that responded, after 2 s or two election timeouts. Also fails
    /// if this manager is not the leader.
    pub(crate) async fn roll_call(
        &self,
        edit: impl Fn(&mut BTreeSet<u64>),
    ) -> Result<(), MembershipError> {
        let (started, metrics) = (Instant::now(), self.0.raft.metrics());
        loop {
            let (voters, alive) = {
                let metrics = metrics.borrow_watched();
                if metrics.current_leader != Some(self.0.id) {
                    break;
                }
                let mut voters = metrics.membership_config.voter_ids().collect();
                edit(&mut voters);
                (
                    voters.len(),
                    alive(self.0.id, &voters, &metrics, started.elapsed()),
                )
            };
            if alive > voters / 2 {
                return Ok(());
            }
            if started.elapsed() > 2 * self.0.timers.alive_window() {
                return Err(MembershipError::LosesQuorum { voters, alive });
            }
            tokio::time::sleep(RETRY).await;
        }
        let leader = self.0.leadership.borrow().leader.clone();
        Err(MembershipError::NotLeader { leader })
    }

    async fn wait_caught_up(&self, id: u64, bound: Duration) -> Result<(), MembershipError> {
        let started = Instant::now();
        let mut metrics = self.0.raft.metrics();
        loop {
            {
                let now = metrics.borrow_watched();
                let Some(replication) = &now.replication else {
                    drop(now);
                    let leader = self.0.leadership.borrow().leader.clone();
                    return Err(MembershipError::NotLeader { leader });
                };
                let matched = replication.get(&id).copied().flatten().map(|at| at.index);
                let wanted = now.last_log_index.unwrap_or(0).saturating_sub(CATCH_UP_LAG);
                if id == self.0.id || matched.is_some_and(|at| at >= wanted) {
                    return Ok(());
                }
            }
            let left = bound.saturating_sub(started.elapsed());
            match tokio::time::timeout(left, metrics.changed()).await {
                Ok(Ok(())) => {}
                Ok(Err(_)) => return Err(MembershipError::Refused("raft has stopped".into())),
                Err(_) => {
                    return Err(MembershipError::Lags { id, bound });
                }
            }
        }
    }

    async fn change(&self, change: ChangeMembers<u64, Peer>) -> Result<(), MembershipError> {
        let started = Instant::now();
        while started.elapsed() < CHANGE_TIMEOUT {
            if self.leads_without_lease() {
                tokio::time::sleep(RETRY).await;
                continue;
            }
            let left = CHANGE_TIMEOUT.saturating_sub(started.elapsed());
            // The change has two steps, and the caller's future performs the second. Spawn it: if it were dropped in
            // between, the group would stay in joint consensus.
            let (raft, step) = (self.0.raft.clone(), change.clone());
            let changed = tokio::spawn(async move { raft.change_membership(step, true).await });
            let Ok(changed) = tokio::time::timeout(left, changed).await else {
                break;
            };
            let changed = changed.map_err(|error| MembershipError::Refused(error.to_string()))?;
            match changed {
                Ok(_) => return Ok(()),
                Err(RaftError::APIError(ClientWriteError::ForwardToLeader(to))) => {
                    if let Refusal::Final(leader) = self.forward(to) {
                        return Err(MembershipError::NotLeader { leader });
                    }
                }
                // Another change is in progress, or the new leader has not committed an entry yet.
                Err(RaftError::APIError(ClientWriteError::ChangeMembershipError(
                    openraft::errors::ChangeMembershipError::InProgress(_)
                    | openraft::errors::ChangeMembershipError::UncommittedLeaderLog(_),
                ))) => {}
                Err(error) => return Err(MembershipError::Refused(error.to_string())),
            }
            tokio::time::sleep(RETRY).await;
        }
        Err(MembershipError::Late(CHANGE_TIMEOUT))
    }
}

/// Whether a member votes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Voting {
    /// A voter, which counts towards the quorum.
    Yes,
    /// A learner, which only replicates the log.
    No,
}
