//! What a manager does while it knows no leader: it lists the problems that it sees, and tells the webhooks.
//!
//! Nothing can be stored then, so these messages bypass the queues of the webhooks.

use std::collections::BTreeSet;
use std::time::Duration;

use futures_util::future::join_all;
use skep_proto::backoff::Backoff;
use skep_proto::ids::NodeId;
use skep_proto::time::WallTime;
use tokio::sync::watch;
use tokio::task::{JoinError, JoinSet};
use tokio::time::{sleep, timeout};
use tokio_util::sync::CancellationToken;
use tonic::Code;

use super::hand_over::ConnectBack;
use super::monitor::Listing;
use super::{LeaderState, connect_back};
use crate::notify::calls::{Deliveries, WebhookCalls};
use crate::peers::Peers;
use crate::problems::{Facts, Tracker, kind};
use crate::raft_store::RaftStore;
use crate::state::Problem;
use crate::state::webhooks::{Announcement, Message, WebhookFormat};

/// How often a manager checks whether the one that should send the message is still there.
const SENDER_INTERVAL: Duration = Duration::from_secs(5);
const FIRST_RETRY: Duration = Duration::from_secs(1);
const MAX_RETRY: Duration = Duration::from_secs(60);
/// After this time, a message that its receiver keeps refusing is dropped.
const MAX_AGE: Duration = Duration::from_secs(24 * 3600);

/// Calls the other managers. Raft tells only a leader which of them respond.
pub(crate) async fn reachable_managers(
    store: &RaftStore,
    me: NodeId,
    peers: &Peers,
) -> BTreeSet<NodeId> {
    let state = store.stale();
    let others = state.nodes().filter(|node| node.id != me);
    let calls = others.filter_map(|node| {
        let (id, address) = (node.id, node.manager.as_ref()?.address);
        let peers = peers.unshared();
        Some(async move { (id, connect_back::request(peers, address).await) })
    });
    let responses = join_all(Vec::from_iter(calls)).await.into_iter();
    let reached = responses.filter(|(_, response)| !matches!(response, ConnectBack::NoResponse));
    reached.map(|(id, _)| id).chain([me]).collect()
}

/// Lists the problems in the last state of a manager that has known no leader since `lost`.
pub(crate) async fn list(
    store: &RaftStore,
    reachable: BTreeSet<NodeId>,
    lost: WallTime,
) -> Result<Listing, JoinError> {
    let state = store.stale();
    let facts = Facts {
        now: store.now(),
        wall: WallTime::now(),
        lacks_quorum: true,
        voters: store.voters(&state).count,
        reachable,
        ..Facts::default()
    };
    tokio::task::spawn_blocking(move || {
        let mut problems = Tracker::default().list(&state, &facts);
        let of_quorum = [kind::NO_QUORUM.name, kind::MANAGER_UNREACHABLE.name];
        for problem in &mut problems {
            if of_quorum.contains(&&*problem.key.name) {
                problem.since = problem.since.min(lost);
            } else {
                // Every command that changes the cluster would fail.
                "restore the quorum first".clone_into(&mut problem.advice);
                problem.command.clear();
            }
        }
        Listing {
            state,
            facts,
            problems,
        }
    })
    .await
}

/// Tells the webhooks of the start and the end of each loss of the quorum.
#[derive(Clone)]
pub(crate) struct Announcer {
    node: NodeId,
    store: RaftStore,
    peers: Peers,
}

impl Announcer {
    pub(crate) fn new(node: NodeId, store: &RaftStore, peers: &Peers) -> Self {
        Self {
            node,
            store: store.clone(),
            peers: peers.clone(),
        }
    }

    pub(crate) async fn run(self, mut leader_state: watch::Receiver<LeaderState>) {
        let is_unknown = |state: &LeaderState| *state == LeaderState::Unknown;
        let mut announcements = JoinSet::new();
        while leader_state.wait_for(is_unknown).await.is_ok() {
            while announcements.try_join_next().is_some() {}

            let (lost, regained) = (WallTime::now(), CancellationToken::new());
            let mut followed = BTreeSet::new();
            let follow_webhooks = async {
                // A manager that has just started may still be loading its state.
                loop {
                    for (name, webhook) in self.store.stale().webhooks() {
                        if webhook.format != WebhookFormat::Ping && followed.insert(name.clone()) {
                            let outage = Outage {
                                since: lost,
                                end: regained.clone(),
                            };
                            let announcer = self.clone();
                            announcements.spawn(announcer.tell(
                                name.clone(),
                                webhook.period,
                                outage,
                            ));
                        }
                    }
                    sleep(SENDER_INTERVAL).await;
                }
            };
            tokio::select! {
                never = follow_webhooks => never,
                is_open = async { leader_state.wait_for(|state| !is_unknown(state)).await.is_ok() } => {
                    if !is_open {
                        return;
                    }
                }
            }
            regained.cancel();
        }
    }

    async fn tell(self, webhook: String, delay: Duration, outage: Outage) {
        let due = self.problem_to_send(delay, outage.since);
        let Some(problem) = outage.end.run_until_cancelled(due).await else {
            return;
        };
        let told = Announcement {
            severity: problem.severity,
            since: problem.since,
        };
        let ended = vec![told.problem(problem.key.clone())];

        let start = Message {
            created: WallTime::now(),
            started: vec![problem],
            ..Message::default()
        };
        self.deliver(&webhook, &start).await;

        outage.end.cancelled().await;
        let end = Message {
            number: 1,
            created: WallTime::now(),
            ended,
            ..Message::default()
        };
        self.deliver(&webhook, &end).await;
    }

    /// Waits for the delay, and until this manager is the first of those that it reaches, so that they send one message.
    async fn problem_to_send(&self, delay: Duration, lost: WallTime) -> Problem {
        sleep(delay).await;
        loop {
            let reachable = reachable_managers(&self.store, self.node, &self.peers).await;
            if reachable.first() == Some(&self.node)
                && let Ok(listing) = list(&self.store, reachable, lost).await
            {
                let mut problems = listing.problems.into_iter();
                let found = problems.find(|problem| problem.key.name == kind::NO_QUORUM.name);
                if let Some(mut problem) = found {
                    let host = listing.state.host(self.node);
                    problem.cause = format!("as seen from {host}, {}", problem.cause);
                    return problem;
                }
            }
            sleep(SENDER_INTERVAL).await;
        }
    }

    async fn deliver(&self, webhook: &str, message: &Message) {
        let calls = WebhookCalls::new(self.store.clone(), Deliveries::default());
        let mut backoff = Backoff::new(FIRST_RETRY, MAX_RETRY);
        let attempts = async {
            while let Err(status) = calls.send_message(webhook, message).await
                && status.code() != Code::NotFound
            {
                sleep(backoff.next_delay()).await;
            }
        };
        if timeout(MAX_AGE, attempts).await.is_err() {
            tracing::warn!(webhook, "cannot deliver a message about the quorum");
        }
    }
}

/// A time without a leader.
struct Outage {
    since: WallTime,
    end: CancellationToken,
}
