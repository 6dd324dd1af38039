//! Read and propose access to the Raft state, for all other modules.
//!
//! This is the only write path. Callers supply the changes, and this module adds the timestamps: cluster time, advanced
//! by this manager's monotonic clock, and wall time for display.

use std::sync::Arc;
use std::time::Instant;

use parking_lot::Mutex;
use skep_proto::ids::{RaftId, RequestId};
use skep_proto::time::{ClusterTime, WallTime};
use tokio::sync::watch;

use crate::actor;
use crate::metrics::{metrics, seconds_since};
use crate::plan::{Voters, condition_after, level};
use crate::raft::{Consensus, ProposeError, Published, ReadError, Voting};
use crate::state::{Answer, Change, Entry, Outcome, State};

/// A handle to read the replicated state and propose changes. Cheap to clone.
#[derive(Clone)]
pub struct RaftStore {
    consensus: Consensus<State>,
    clock: Arc<Mutex<Anchor>>,
    /// Held from reading an image name until replacing it. A name has no version, so `apply` would not notice a race.
    pub(crate) image_names: Arc<tokio::sync::Mutex<()>>,
}

/// An instant and the cluster time at that instant.
struct Anchor {
    at: Instant,
    time: ClusterTime,
}

impl RaftStore {
    /// Creates a store on top of `consensus`.
    pub fn new(consensus: Consensus<State>) -> Self {
        let anchor = Anchor {
            at: Instant::now(),
            time: ClusterTime::ZERO,
        };
        Self {
            consensus,
            clock: Arc::new(Mutex::new(anchor)),
            image_names: Arc::default(),
        }
    }

    /// Returns the state that this manager has applied, which may be stale.
    pub fn stale(&self) -> State {
        self.consensus.state().borrow().state.clone()
    }

    /// Like [`Self::stale`], without the clone of about a hundred tables. No entry is published while `read` runs.
    pub(crate) fn peek<T>(&self, read: impl FnOnce(&State) -> T) -> T {
        read(&self.consensus.state().borrow().state)
    }

    /// Linearizable read: returns a state with every write acknowledged before this call.
    ///
    /// # Errors
    /// Fails without a quorum.
    pub async fn read(&self) -> Result<State, ReadError> {
        Ok(self.consensus.read_index().await?.state)
    }

    /// Returns whether `raft` is a member of the Raft group, as far as this manager knows.
    pub(crate) fn is_member(&self, raft: RaftId) -> bool {
        let members = self.consensus.members();
        members.iter().any(|(member, _)| member.id == raft.0)
    }

    /// The voters and which of them answer. Only the leader knows that.
    pub fn voters(&self, state: &State) -> Voters {
        let members = self.consensus.members().into_iter();
        let voting = members.filter(|(_, voting)| *voting == Voting::Yes);
        let voting: Vec<u64> = voting.map(|(member, _)| member.id).collect();
        let answers = |raft: u64| voting.contains(&raft) && self.consensus.answers(raft);
        let reachable = state
            .nodes()
            .filter(|node| node.manager.as_ref().is_some_and(|it| answers(it.raft.0)));
        Voters {
            count: voting.len(),
            reachable: reachable.map(|node| node.id).collect(),
        }
    }

    /// Returns a receiver that is notified whenever entries are applied.
    pub fn watch(&self) -> watch::Receiver<Published<State>> {
        self.consensus.state()
    }

    /// Returns the current cluster time. It is monotonic on one manager, and never earlier than the applied state's.
    pub fn now(&self) -> ClusterTime {
        let applied = self.consensus.state().borrow().state.time();
        let mut anchor = self.clock.lock();
        let now = anchor.time.after(anchor.at.elapsed());
        if now >= applied {
            return now;
        }
        *anchor = Anchor {
            at: Instant::now(),
            time: applied,
        };
        applied
    }

    /// Proposes a user's command as an atomic entry. A retry of the same `request` gets `response` again.
    ///
    /// # Errors
    /// Fails if the commit cannot be confirmed.
    pub async fn command(
        &self,
        request: RequestId,
        response: Answer,
        mut changes: Vec<Change>,
    ) -> Result<Outcome, ProposeError> {
        let conditions = changes
            .iter()
            .filter_map(|change| self.peek(|state| condition_after(state, change)));
        changes.extend(Vec::from_iter(conditions));
        let entry = Entry {
            request: Some(request),
            answer: response,
            atomic: true,
            by: actor::current_actor(),
            changes,
            ..Entry::default()
        };
        self.propose(entry).await
    }

    /// Timestamps and proposes an entry.
    ///
    /// # Errors
    /// Fails if the commit cannot be confirmed.
    pub async fn propose(&self, entry: Entry) -> Result<Outcome, ProposeError> {
        // A manager of an old release would misread the entry. The level never falls, so the applied state will do.
        let checked = self.peek(level::check);
        checked.map_err(|pending| ProposeError::NotYet(pending.to_string()))?;
        self.propose_unchecked(entry).await
    }

    /// Like [`Self::propose`], also while the state waits for its upgrade. Only that upgrade may use it.
    pub(crate) async fn propose_unchecked(&self, entry: Entry) -> Result<Outcome, ProposeError> {
        let entry = Entry {
            time: self.now(),
            wall: WallTime::now(),
            changes: self.compacted(entry.changes),
            ..entry
        };
        let begin = Instant::now();
        let proposed = self.consensus.propose(&entry).await?;
        metrics().proposals.observe(seconds_since(begin));
        Ok(proposed.outcome)
    }

    /// The applied state is at least as new as the one that the changes were made from. If a service has changed
    /// since, its patch is refused as stale.
    fn compacted(&self, changes: Vec<Change>) -> Vec<Change> {
        let compact = |change| match change {
            Change::PutService(_) => self.peek(|state| state.compacted(change)),
            _ => change,
        };
        changes.into_iter().map(compact).collect()
    }
}
