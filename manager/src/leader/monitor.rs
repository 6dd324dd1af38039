//! Keeps the leader's list of problems. It is made beside the passes, so it never delays scheduling.

use std::sync::Arc;
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use skep_proto::rollout::OutcomeState;
use skep_proto::time::WallTime;
use tokio::sync::watch;
use tokio::task::JoinError;

use super::{LeaderState, LiveState};
use crate::notify::calls::Deliveries;
use crate::problems::{Facts, Tracker};
use crate::raft_store::RaftStore;
use crate::state::{Problem, State};

/// How late the metric and the webhooks learn of a change. A user's request gets a new list.
const INTERVAL: Duration = Duration::from_secs(1);

/// A list of problems, with what it was made from.
pub(crate) struct Listing {
    pub(crate) state: State,
    pub(crate) facts: Facts,
    pub(crate) problems: Vec<Problem>,
}

/// The leader's list of problems. Clones share it.
#[derive(Clone, Default)]
pub(crate) struct ProblemMonitor {
    /// Locked for a whole listing, so only on a blocking thread.
    tracker: Arc<Mutex<Tracker>>,
    latest: Arc<Mutex<Option<Arc<[Problem]>>>>,
    leaderless_since: Arc<Mutex<Option<WallTime>>>,
    pub(crate) deliveries: Deliveries,
}

/// Forgets what a leader knew when its term ends.
struct Term(ProblemMonitor);

impl Drop for Term {
    fn drop(&mut self) {
        *self.0.latest.lock() = None;
        self.0.deliveries.retain(|_| false);
        // A listing that still runs keeps it. That costs memory, and no later list depends on it but for start times.
        if let Some(mut tracker) = self.0.tracker.try_lock() {
            *tracker = Tracker::default();
        }
    }
}

impl ProblemMonitor {
    /// Returns the last regular list; `None` unless this manager leads and has made one.
    pub(crate) fn latest(&self) -> Option<Arc<[Problem]>> {
        self.latest.lock().clone()
    }

    /// Returns since when this manager has known no leader.
    pub(crate) fn leaderless_since(&self) -> Option<WallTime> {
        *self.leaderless_since.lock()
    }

    /// Notes when this manager loses its leader, for as long as it runs.
    pub(crate) async fn follow(self, mut leader_state: watch::Receiver<LeaderState>) {
        loop {
            let is_unknown = *leader_state.borrow_and_update() == LeaderState::Unknown;
            *self.leaderless_since.lock() = is_unknown.then(WallTime::now);
            if leader_state.changed().await.is_err() {
                return;
            }
        }
    }

    /// Lists the problems now.
    pub(crate) async fn list(
        &self,
        store: &RaftStore,
        live: &LiveState,
    ) -> Result<Listing, JoinError> {
        let (monitor, store, live) = (self.clone(), store.clone(), live.clone());
        tokio::task::spawn_blocking(move || {
            let mut tracker = monitor.tracker.lock();
            let state = store.stale();
            let facts = monitor.facts(&state, &store, &live);
            let problems = tracker.list(&state, &facts);
            Listing {
                state,
                facts,
                problems,
            }
        })
        .await
    }

    fn facts(&self, state: &State, store: &RaftStore, live: &LiveState) -> Facts {
        let (voters, now) = (store.voters(state), store.now());
        let attempts = self.deliveries.all().into_iter();
        let failing = attempts.filter_map(|(name, attempts)| Some((name, attempts.failure?)));

        let mut proxy_errors = Vec::new();
        if state.uses_routes() && state.routed().next().is_some() {
            let reports = live.proxies().reports();
            let unreachable = reports.unreachable(state, now);
            let unreachable = unreachable.filter(|outcome| outcome.state == OutcomeState::Failed);
            proxy_errors.extend(reports.errors(state, 0));
            proxy_errors.extend(unreachable.map(|outcome| outcome.reason));
        }

        Facts {
            now,
            wall: WallTime::now(),
            lacks_quorum: false,
            voters: voters.count,
            reachable: voters.reachable,
            unresponsive: live.unresponsive(Instant::now()),
            taken_ports: live.all_taken_ports(),
            firewalls: live.firewalls(),
            probes: live.probes(),
            encryption: live.encryption_reports(),
            proxies: live.proxies().reports(),
            proxy_errors,
            dns: live.proxies().dns_report(),
            failing_webhooks: failing.collect(),
        }
    }

    /// Lists the problems regularly, for one term.
    pub(super) async fn run(self, store: RaftStore, live: LiveState) {
        let _term = Term(self.clone());
        loop {
            // A new leader has not heard from the other managers yet.
            tokio::time::sleep(INTERVAL).await;
            match self.list(&store, &live).await {
                Ok(listing) => self.publish(listing, &live),
                Err(error) => tracing::warn!(%error, "cannot list the problems of the cluster"),
            }
        }
    }

    fn publish(&self, listing: Listing, live: &LiveState) {
        if self.latest().as_deref() == Some(listing.problems.as_slice()) {
            return;
        }
        *self.latest.lock() = Some(listing.problems.into());
        if !listing.state.webhooks().is_empty() {
            live.wake();
        }
    }
}
