//! One scope for all leader-only tasks, which start and stop together.
//!
//! The scope holds the runner of all decisions, the report batcher, the session notifier and the membership loop. When leadership
//! is lost, all of them stop immediately; each proposal is either committed or not, and the next leader starts from the
//! committed state.

mod conditions;
pub(crate) mod connect_back;
pub(crate) mod deadline;
pub(crate) mod decide;
pub(crate) mod fitness;
pub mod hand_over;
pub mod live;
pub(crate) mod lost_quorum;
mod members;
pub(crate) mod monitor;
pub(crate) mod notify;
pub mod reports;
mod runner;
pub(crate) mod serving;
pub(crate) mod upgrade;

use std::time::{Duration, Instant};

use skep_proto::ids::NodeId;
use skep_proto::time::WallTime;
use tokio::sync::watch;
use tokio::task::JoinSet;
use tokio_util::sync::CancellationToken;
use tokio_util::task::AbortOnDropHandle;

use crate::raft::{Consensus, Leadership};
use crate::raft_store::RaftStore;
use crate::state::State;
use crate::streams::NodeChannels;
use notify::Notifier;
use reports::ReportBatcher;

pub use crate::leader_state::LeaderState;
pub(crate) use live::RESTART_GRACE;
pub(crate) use live::StartReport;
pub use live::{LiveState, Session};

/// A smaller step of the wall clock delays a scheduled job by no more than that.
const MIN_CLOCK_STEP: Duration = Duration::from_millis(20);

/// What the leader's tasks need.
pub(crate) struct Scope {
    pub(crate) node: NodeId,
    pub(crate) store: RaftStore,
    pub(crate) consensus: Consensus<State>,
    pub(crate) live: LiveState,
    pub(crate) nodes: NodeChannels,
    pub(crate) notifier: Notifier,
    pub(crate) monitor: monitor::ProblemMonitor,
}

impl Scope {
    /// Runs the leader's tasks whenever this manager is the leader, until `stop` is cancelled.
    pub(crate) async fn run(
        self,
        reports: ReportBatcher,
        mut leader_state: watch::Receiver<LeaderState>,
        stop: CancellationToken,
    ) {
        let _reports = AbortOnDropHandle::new(tokio::spawn(reports.run(self.store.clone())));
        loop {
            let leads = |state: &LeaderState| matches!(state, LeaderState::Leading { .. });
            let is_leader = tokio::select! {
                changed = leader_state.wait_for(leads) => changed.is_ok(),
                () = stop.cancelled() => false,
            };
            if !is_leader {
                return;
            }
            let term = leader_state.borrow_and_update().clone();
            tracing::info!(?term, "this manager leads");

            let is_ready = tokio::select! {
                is_ready = self.prepare() => is_ready,
                _ = leader_state.wait_for(|state| *state != term) => false,
                () = stop.cancelled() => return,
            };
            if is_ready {
                let scope = stop.child_token();
                let mut tasks = self.start(&scope);
                tokio::select! {
                    _ = leader_state.wait_for(|state| *state != term) => {}
                    () = stop.cancelled() => {}
                    // If one task exits, the whole scope stops; the loop then restarts it.
                    _ = tasks.join_next() => {}
                }
                scope.cancel();
                tasks.shutdown().await;
                self.live.end();
            }
            tracing::info!("leader tasks stopped");
        }
    }

    /// Applies everything committed earlier and upgrades it, before any task reads the state. Returns `false` without a quorum.
    async fn prepare(&self) -> bool {
        if self.store.read().await.is_err() {
            return false;
        }
        upgrade::run(&self.store, self.node).await;
        true
    }

    fn start(&self, scope: &CancellationToken) -> JoinSet<()> {
        let (store, live) = (|| self.store.clone(), || self.live.clone());
        let state = self.store.stale();
        let deadline = deadline::session_deadline(&state);
        self.live
            .begin(&state, scope.clone(), Instant::now(), deadline);

        let (truncated, is_truncated) = watch::channel(false);
        let mut tasks = JoinSet::new();
        let (nodes, monitor) = (self.nodes.clone(), self.monitor.clone());
        tasks.spawn(runner::run(store(), live(), nodes, monitor, truncated));
        tasks.spawn(self.monitor.clone().run(store(), live()));
        tasks.spawn(self.notifier.clone().run(store(), is_truncated));
        tasks.spawn(members::run(store(), self.consensus.clone(), scope.clone()));
        tasks.spawn(watch_clocks(live()));
        tasks
    }
}

/// Publishes the current leader to the other modules.
pub(crate) fn follow_leadership(
    consensus: &Consensus<State>,
    parts: &mut JoinSet<()>,
) -> watch::Receiver<LeaderState> {
    let mut leadership = consensus.leader();
    let (sender, receiver) = watch::channel(leader_state_of(&leadership.borrow_and_update()));
    parts.spawn(async move {
        while leadership.changed().await.is_ok() {
            let now = leader_state_of(&leadership.borrow_and_update());
            sender.send_if_modified(|leader_state| {
                let changed = *leader_state != now;
                *leader_state = now;
                changed
            });
        }
    });
    receiver
}

fn leader_state_of(leadership: &Leadership) -> LeaderState {
    match &leadership.leader {
        _ if leadership.own => LeaderState::Leading {
            term: leadership.term,
        },
        Some(leader) => leader
            .address
            .parse()
            .map_or(LeaderState::Unknown, |leader| LeaderState::Following {
                leader,
            }),
        None => LeaderState::Unknown,
    }
}

/// Notices when this manager has stalled, and when its wall clock is set. No timer would follow such a step.
async fn watch_clocks(live: LiveState) {
    let mut last = (Instant::now(), WallTime::now().unix_millis());
    loop {
        tokio::time::sleep(LiveState::RUNS).await;
        let (now, wall) = (Instant::now(), WallTime::now().unix_millis());
        live.ran(now);

        let expected = u128::from(last.1) + now.duration_since(last.0).as_millis();
        if expected.abs_diff(wall.into()) > MIN_CLOCK_STEP.as_millis() {
            live.wake();
        }
        last = (now, wall);
    }
}
