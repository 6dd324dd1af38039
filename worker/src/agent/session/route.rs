//! Chooses the manager of a session: the leader, or while it is out of reach a follower that relays to it.

use std::net::SocketAddr;
use std::time::Duration;

use futures_util::StreamExt;
use futures_util::stream::FuturesUnordered;
use skep_proto::ids::NodeId;
use skep_proto::node::Role;
use skep_proto::wire::dispatch_client::DispatchClient;
use skep_proto::wire::{self, WireId};
use tokio::sync::watch;
use tokio::time::{MissedTickBehavior, interval, sleep, timeout};

use super::{ClusterInfo, SessionError};
use crate::cluster::connect;
use crate::cluster::dial::Dial;

/// Timeout for a call that tests a route.
const PROBE_TIMEOUT: Duration = Duration::from_secs(1);
/// Delay before the other routes are tested again.
const PROBE_INTERVAL: Duration = Duration::from_millis(250);
/// Interval between tests of the session's own manager. They overlap, because a lost SYN is repeated only after a second.
const REDIAL_INTERVAL: Duration = Duration::from_millis(200);
/// A leader that was only stalled responds on all routes within this time, and keeps its sessions.
const STALL_MARGIN: Duration = Duration::from_millis(100);
/// The response to a heartbeat takes several wake-ups, each as late as that of a timer.
const LATENESS_FACTOR: u32 = 8;
/// Interval at which a relayed session tests the direct route.
const DIRECT_INTERVAL: Duration = Duration::from_secs(10);

/// The outcome of a session attempt.
#[derive(Clone, Copy)]
pub(super) enum SessionOutcome {
    /// No manager was reached.
    None,
    /// This manager opened no session. It may have named the leader.
    Refused {
        manager: SocketAddr,
        leader: Option<SocketAddr>,
    },
    /// A session with this leader was opened and has ended. The manager `via` is the best alternative.
    Stood { leader: SocketAddr, via: SocketAddr },
    /// Another machine with this node's identity holds the session.
    Rival,
}

impl SessionOutcome {
    /// Returns the outcome of a session that was opened at `manager`.
    pub(super) fn ended(
        manager: SocketAddr,
        relayed_to: Option<SocketAddr>,
        result: &Result<(), SessionError>,
    ) -> Self {
        Self::Stood {
            leader: relayed_to.unwrap_or(manager),
            via: match result {
                Err(SessionError::Detour(via)) => *via,
                _ => manager,
            },
        }
    }
}

/// The search for a manager. Each attempt dials the presumed leader first, then the others in rotation.
#[derive(Default)]
pub(super) struct Search {
    /// Kept while it cannot be reached, so that each other manager in turn is asked to relay to it.
    pub(super) leader: Option<SocketAddr>,
    turn: usize,
}

impl Search {
    pub(super) fn order(&self, managers: &[SocketAddr]) -> Vec<SocketAddr> {
        connect::order(managers, self.leader, self.turn)
    }

    pub(super) fn record(&mut self, outcome: SessionOutcome, managers: &[SocketAddr]) {
        self.turn = self.turn.wrapping_add(1);
        let (leader, via) = match outcome {
            SessionOutcome::Stood { leader, via } => (Some(leader), Some(via)),
            SessionOutcome::Refused {
                manager,
                leader: Some(leader),
            } if self.leader != Some(leader) => (Some(leader), Some(manager)),
            SessionOutcome::Refused { manager, .. } if self.leader == Some(manager) => (None, None),
            _ => return,
        };
        self.leader = leader;
        let position = managers.iter().position(|it| Some(*it) == via);
        self.turn = position.unwrap_or(self.turn);
    }
}

/// Returns how long heartbeats may go unanswered before another route is sought. Most of the time until the node is
/// marked down remains for that; the connection's keepalive alone would notice too late.
pub(super) fn silence(heartbeat: Duration, down_after: Duration) -> Duration {
    heartbeat + down_after.saturating_sub(heartbeat) / 5
}

/// The route of an open session.
pub(super) struct Route {
    pub(super) dial: Dial,
    /// The manager of the session.
    pub(super) manager: SocketAddr,
    /// Has the current managers, which change during a session.
    pub(super) info: watch::Receiver<ClusterInfo>,
    /// The leader, if the session is relayed.
    pub(super) relayed_to: Option<SocketAddr>,
    pub(super) silence: Duration,
}

impl Route {
    /// Returns once a better route is known to work. `acked` changes with each response to a heartbeat.
    pub(super) async fn wait_for_better(self, mut acked: watch::Receiver<()>) -> SessionError {
        let detour = async {
            // Silence counts from the first response, which may wait behind the session's first assignment.
            acked.changed().await.ok()?;
            loop {
                tokio::select! {
                    biased;
                    ack = acked.changed() => ack.ok()?,
                    via = self.detour() => return Some(via),
                }
            }
        };
        tokio::select! {
            Some(via) = detour => SessionError::Detour(via),
            () = self.direct() => SessionError::Direct,
        }
    }

    async fn detour(&self) -> SocketAddr {
        let due = tokio::time::Instant::now() + self.silence;
        tokio::time::sleep_until(due).await;
        // A node that lacks CPU time has also sent its heartbeat late, and handshakes would only add to its load.
        sleep((due.elapsed() * LATENESS_FACTOR).min(self.silence)).await;
        let via = tokio::select! {
            via = self.other_manager() => via,
            via = self.same_manager() => via,
        };
        sleep(STALL_MARGIN).await;
        via
    }

    /// Returns once a new connection to the session's manager works. After a short partition, the old one stays silent
    /// until TCP's next retransmission, which may come after the node is marked down.
    async fn same_manager(&self) -> SocketAddr {
        let (mut probes, mut ticker) = (FuturesUnordered::new(), interval(REDIAL_INTERVAL));
        ticker.set_missed_tick_behavior(MissedTickBehavior::Delay);
        loop {
            tokio::select! {
                _ = ticker.tick() => probes.push(self.probe(self.manager)),
                Some(probed) = probes.next() => if let Some(manager) = probed {
                    return manager;
                },
            }
        }
    }

    async fn other_manager(&self) -> SocketAddr {
        loop {
            let mut probes = FuturesUnordered::new();
            let mut others = self.info.borrow().managers.clone();
            others.retain(|it| *it != self.manager);
            for manager in others {
                probes.push(self.probe(manager));
            }
            while let Some(probed) = probes.next().await {
                if let Some(via) = probed {
                    return via;
                }
            }
            sleep(PROBE_INTERVAL).await;
        }
    }

    async fn direct(&self) {
        let Some(leader) = self.relayed_to else {
            return std::future::pending().await;
        };
        loop {
            // The jitter keeps the nodes behind one firewall from all reconnecting at once.
            let delay = DIRECT_INTERVAL.mul_f64(rand::random_range(0.5..1.0));
            sleep(delay).await;
            if self.probe(leader).await.is_some() {
                return;
            }
        }
    }

    /// Returns `manager` if a call that only the leader answers succeeds there.
    async fn probe(&self, manager: SocketAddr) -> Option<SocketAddr> {
        let call = async {
            let channel = (self.dial)(manager, Some(Role::Manager)).await.ok()?;
            let node = NodeId::new(1).to_bytes();
            let mut client = DispatchClient::new(channel);
            client.belongs(wire::BelongsRequest { node }).await.ok()
        };
        let response = timeout(PROBE_TIMEOUT, call).await.ok()?;
        response.map(|_| manager)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The last manager leads and cannot be reached. Of the others one relays, one has no leader, and the rest
    /// only name the leader.
    #[test]
    fn the_only_manager_that_relays_is_found_from_every_start() {
        let managers = [0, 1, 2, 3, 4].map(|port| SocketAddr::from(([127, 0, 0, 1], port)));
        let leader = managers[4];
        for case in 0..80 {
            let (relay, lost) = (managers[case % 4], managers[case / 4 % 4]);
            let mut search = Search {
                leader: None,
                turn: case / 16,
            };
            let found = (0..7).any(|_| {
                let order = search.order(&managers);
                let manager = order.into_iter().find(|it| *it != leader).unwrap();
                let relays = manager == relay && search.leader == Some(leader);
                let leader = (manager == relay || manager != lost).then_some(leader);
                search.record(SessionOutcome::Refused { manager, leader }, &managers);
                relays
            });
            assert!(found, "case {case}");
        }
    }
}
