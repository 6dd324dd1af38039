//! Probes the other nodes over the data path, and keeps new connections away from those that do not answer.
//!
//! A probe is an ICMP echo request to a live task of the peer, written to a packet socket on the network's `br0`. Its
//! source is an address whose frames the peer already sends to this node: the ingress gateway's, or that of a local
//! task. A bridge rule recognises the reply by the node's number in the ICMP identifier and delivers it to `br0`. So
//! the peer needs no daemon and no new state, and neither the host's firewall nor the local container sees the ping.
//! ARP would not do, because the VXLAN device answers it locally.
//!
//! A node has one path to each peer, and a second if they share an encrypted network. Each path gets a probe every 250
//! ms, to the task that last answered. A late reply is followed by six probes to the peer's other tasks and networks,
//! and 200 ms without any reply make the path unreachable. That is 600 ms for a path that has never answered, and
//! longer by twice the round-trip time beyond 50 ms.
//!
//! While the counters of its tunnels show nothing but probes, a node probes only four paths every two seconds, in turn. A
//! path that misses replies, or that the leader asks about, is in every round until it is silent. Without such a path, the rounds are two
//! seconds apart, and the first packet to a peer brings the next one within half a second.
//!
//! A node does not know the specs of other nodes' tasks, so it cannot tell a blocked path from tasks that ignore pings.
//! If no task on a path has ever answered, the node sends their IDs to the leader. The leader keeps them in memory, and
//! lists a problem if one of them cannot ignore pings.
//!
//! Exclusions are a pure function from the managers' view to the one that is programmed: unreachable backends become
//! draining, and exited ones disappear. Rules, relay and repair all use the result.

pub(crate) mod beacon;
mod calls;
pub(crate) mod frame;
mod loss;
mod monitor;
mod sockets;
mod traffic;

use std::collections::BTreeSet;
use std::net::Ipv4Addr;
use std::sync::Arc;
use std::time::{Duration, Instant};

use futures_util::{StreamExt, stream};
use skep_proto::error::with_causes;
use skep_proto::ids::{NetworkId, NodeId, TaskId};
use skep_proto::view::View;

use crate::current_view::CurrentView;
use crate::kernel::{CONCURRENCY, Kernel};
use crate::load_balancing::exclusion::{self, Excluded, PathFaults, PeerPath};
use crate::metrics::metrics;
use crate::names::{Ns, task_ns};
use crate::plan;
use crate::reconcile::{Inner, Netd};
use crate::step::ConntrackFilter;
use beacon::Beacon;
use calls::Calls;
use monitor::Monitor;
use sockets::Sockets;

/// The pause before a socket that failed is opened again.
const REOPEN_INTERVAL: Duration = Duration::from_secs(1);

/// How often a node at rest looks for traffic. It then excludes a dead peer before a client repeats its SYN.
const TRAFFIC_INTERVAL: Duration = Duration::from_millis(500);

/// The backends that a node uses.
pub(crate) struct Selection {
    /// The view without exited tasks. DNS keeps unreachable ones: clustered programs must learn of all their members.
    pub(crate) running: Arc<View>,
    pub(crate) current: CurrentView,
    pub(crate) excluded: Excluded,
}

impl<K: Kernel> Netd<K> {
    /// Probes the peers and excludes the backends on unreachable ones. Also gives each container all backends of a
    /// large service once it uses the service. Never returns.
    pub async fn watch_peers(&self) {
        let mut changes = self.unreachable.subscribe();
        let exclude = async {
            while changes.changed().await.is_ok() {
                self.reselect_backends(&mut *self.inner.lock().await).await;
            }
        };
        // The probes go on while the lock is busy.
        tokio::join!(self.probe_peers(), exclude, self.follow_contacts());
    }

    /// Returns the nodes that do not answer probes.
    pub fn unreachable_peers(&self) -> BTreeSet<NodeId> {
        self.unreachable
            .borrow()
            .iter()
            .map(|path| path.node)
            .collect()
    }

    /// Whether a task on another node answers probes. That is unknown, and so false, if no task there shares a network with
    /// this node. For a while after the question, that node is probed quickly.
    pub fn reaches(&self, peer: NodeId) -> bool {
        self.asked_peers.lock().insert(peer);
        self.peer_asked.notify_one();
        self.reachable.borrow().contains(&peer)
    }

    /// Returns tasks on other nodes that have never answered a probe, and neither has any other task there. Either they
    /// ignore pings, or their node is unreachable.
    pub fn silent_tasks(&self) -> BTreeSet<TaskId> {
        self.silent_tasks.borrow().clone()
    }

    /// Whether the standby process of another node has just confirmed that all backends there run.
    pub fn has_beacon(&self, peer: NodeId) -> bool {
        let received = self.beacons.lock().get(&peer).copied();
        received.is_some_and(|at| at.elapsed() < beacon::LIFETIME)
    }

    /// Returns the backends on other nodes whose standby process has just said that they have exited.
    pub fn exited_peer_tasks(&self) -> BTreeSet<TaskId> {
        let mut notices = self.exit_notices.lock();
        notices.retain(|_, at| at.elapsed() < beacon::NOTICE_LIFETIME);
        notices.keys().copied().collect()
    }

    /// Returns the nodes that answer probes, but keep missing some.
    pub fn lossy_peers(&self) -> BTreeSet<NodeId> {
        self.paths.lock().lossy.clone()
    }

    /// Returns the nodes that answer probes, but not those of full size.
    pub fn narrow_peers(&self) -> BTreeSet<NodeId> {
        self.paths.lock().narrow.clone()
    }

    /// Whether probes fail, and nothing arrives from any other node.
    pub fn hears_nobody(&self) -> bool {
        self.paths.lock().hears_nobody
    }

    /// Uses all backends again. Call it once [`Self::watch_peers`] has stopped: nothing would notice a peer's return.
    pub async fn lift_exclusions(&self) {
        metrics().unreachable.clear();
        self.unreachable.send_replace(BTreeSet::new());
        self.reselect_backends(&mut *self.inner.lock().await).await;
    }

    async fn probe_peers(&self) {
        let mut views = self.view.subscribe();
        let (mut monitor, mut sockets) = (Monitor::default(), Sockets::default());
        let mut calls = Calls::default();
        let (mut current, mut opened) = (CurrentView::default(), Instant::now());
        loop {
            sockets.receive(
                |network, echo, is_full| match beacon::read(echo, &current.assigned) {
                    Some(Beacon::AllRun(peer)) => {
                        self.beacons.lock().insert(peer, Instant::now());
                    }
                    Some(Beacon::Exited(task)) => {
                        self.exit_notices.lock().insert(task, Instant::now());
                    }
                    None if echo.target == calls::ADDRESS => calls.note(Instant::now()),
                    None if is_full => monitor.note_full_reply(network, echo),
                    None => monitor.note_reply(network, echo),
                },
            );
            let latest = views.borrow_and_update().clone();
            let latest = latest.filter(|latest| !Arc::ptr_eq(&latest.assigned, &current.assigned));
            let retries = sockets.is_incomplete()
                && (monitor.is_idle() || opened.elapsed() >= REOPEN_INTERVAL);
            if latest.is_some() || retries {
                (current, opened) = (latest.unwrap_or(current), Instant::now());
                sockets.open(self.kernel.as_ref(), &current).await;
                follow_view(&mut monitor, &sockets, &current);
            }
            monitor.hasten(&std::mem::take(&mut *self.asked_peers.lock()));
            monitor.check_traffic(|| sockets.are_quiet());
            let (requests, pause) = monitor.step();
            if !sockets.send(&requests) {
                // Probes that were not sent must not count as unanswered.
                follow_view(&mut monitor, &sockets, &current);
            }
            if let Some(request) = monitor.full_request().filter(|it| !sockets.send_full(*it)) {
                monitor.note_full_reply(request.network, request.echo);
            }
            self.publish_unreachable(monitor.unreachable(), &current.assigned);
            self.reachable.send_replace(monitor.reachable());
            self.silent_tasks.send_replace(monitor.silent_tasks());
            *self.paths.lock() = PathFaults {
                lossy: monitor.lossy(),
                narrow: monitor.narrow(),
                hears_nobody: self.calls_in_vain(&mut calls, &sockets, &current),
            };
            if pause == monitor::REST {
                let earliest = tokio::time::Instant::now() + monitor::TICK;
                tokio::select! {
                    () = rest(&mut monitor, &mut sockets) => {}
                    () = self.peer_asked.notified() => {}
                    Ok(()) = views.changed() => {}
                }
                // The monitor counts the rest as one tick.
                if tokio::time::Instant::now() < earliest {
                    tokio::time::sleep_until(earliest).await;
                }
            } else if !monitor.is_idle() {
                tokio::time::sleep(pause).await;
            } else if sockets.is_incomplete() {
                tokio::time::sleep(REOPEN_INTERVAL).await;
            } else if views.changed().await.is_err() {
                return;
            }
        }
    }

    /// Calls the other nodes if one does not answer probes. Returns whether nothing arrives from any.
    fn calls_in_vain(&self, calls: &mut Calls, sockets: &Sockets, current: &CurrentView) -> bool {
        let view = &current.assigned;
        let now = Instant::now();
        let misses_replies =
            !self.unreachable.borrow().is_empty() || !self.silent_tasks.borrow().is_empty();
        let network = calls::network(view).filter(|it| misses_replies && sockets.has(*it));
        if let Some(network) = network {
            sockets.send_calls(network, &calls.frames(view, current.me, now));
        }

        network.is_some() && self.reachable.borrow().is_empty() && !calls.are_heard(now)
    }

    fn publish_unreachable(&self, paths: BTreeSet<PeerPath>, view: &View) {
        if *self.unreachable.borrow() == paths {
            return;
        }
        let before = self.unreachable.send_replace(paths.clone());
        metrics().unreachable.clear();
        for node in &view.nodes {
            let (id, address) = (node.id, node.address);
            for encrypted in [false, true] {
                let path = PeerPath {
                    node: id,
                    encrypted,
                };
                match (before.contains(&path), paths.contains(&path)) {
                    (false, true) => {
                        tracing::warn!(peer.id = %id, %address, encrypted, "a node is unreachable over the data path; avoiding its tasks")
                    }
                    (true, false) => {
                        tracing::info!(peer.id = %id, %address, encrypted, "no longer avoiding the tasks of a node")
                    }
                    _ => {}
                }
                if paths.contains(&path) {
                    let labels = [("peer", id.to_string()), ("address", address.to_string())];
                    metrics().unreachable.get_or_create(&labels).set(1);
                }
            }
        }
    }

    /// Returns the backends to use with this view from the managers.
    pub(crate) fn select_backends(
        &self,
        inner: &Inner,
        me: NodeId,
        assigned: Arc<View>,
    ) -> Selection {
        let leaving = self.leaving();
        let is_attached = |task| inner.tasks.contains_key(&task) && !leaving.contains(&task);
        let is_task = |id: TaskId| {
            id.is_standalone()
                && inner
                    .tasks
                    .keys()
                    .any(|task| task.to_standalone() == id && is_attached(*task))
        };
        let running = exclusion::without_exited(&assigned, me, |id| is_attached(id) || is_task(id));
        let (view, excluded) = exclusion::without_unreachable(&running, &self.unreachable.borrow());
        Selection {
            running,
            current: CurrentView { me, view, assigned },
            excluded,
        }
    }

    /// Programs the backends after a peer or a local task has come or gone. Failures are left to the next repair pass.
    pub(crate) async fn reselect_backends(&self, inner: &mut Inner) {
        let Some(before) = self.view.borrow().clone() else {
            return;
        };
        let Selection {
            running,
            current,
            excluded,
        } = self.select_backends(inner, before.me, before.assigned);
        if current.view == before.view && excluded == inner.excluded {
            return;
        }
        let view = Arc::clone(&current.view);
        self.view.send_replace(Some(current));
        self.published.follow_tasks().await;
        // Published ports first: they take one transaction, and VIPs one for each container.
        let mut failures = Vec::from_iter(self.program_node(inner, &view).await.err());
        self.publish_names(&running);
        failures.extend(
            self.serve_tasks(inner, &view)
                .await
                .into_iter()
                .map(|(_, error)| error),
        );
        self.forget_attempts(inner, excluded).await;
        for error in &failures {
            tracing::warn!(error = with_causes(error), "cannot update the backends");
        }
        if !failures.is_empty() {
            inner
                .checks
                .expect_changes(inner.tasks.keys().map(|task| task_ns(&task.to_string())));
        }
    }

    /// Deletes the unanswered connections and UDP flows to newly excluded backends, so that they are balanced again. The
    /// rules must exclude these backends already.
    pub(crate) async fn forget_attempts(&self, inner: &mut Inner, excluded: Excluded) {
        let new: Excluded = excluded.difference(&inner.excluded).copied().collect();
        let on = |networks: &[NetworkId]| -> BTreeSet<Ipv4Addr> {
            let found = new.iter().filter(|(network, _)| networks.contains(network));
            found.map(|(_, address)| *address).collect()
        };
        let mut work = Vec::from_iter(inner.gateway.map(|(_, ingress)| (Ns::Host, on(&[ingress]))));
        for (task, attached) in inner.tasks.iter().filter(|_| !new.is_empty()) {
            work.push((task_ns(&task.to_string()), on(&attached.record.scope())));
        }
        work.retain(|(_, backends)| !backends.is_empty());
        let forget = |(ns, backends): (Ns, BTreeSet<Ipv4Addr>)| async move {
            let which = vec![ConntrackFilter::Unanswered { backends }];
            if let Err(error) = self.kernel.forget(&ns, which).await {
                tracing::warn!(
                    error = with_causes(&error),
                    "connection attempts to an unreachable node will time out"
                );
            }
        };
        stream::iter(work)
            .for_each_concurrent(CONCURRENCY, forget)
            .await;
        metrics()
            .excluded
            .set(i64::try_from(excluded.len()).unwrap_or(i64::MAX));
        inner.excluded = excluded;
    }
}

/// Waits for the next round at rest, or for traffic.
async fn rest(monitor: &mut Monitor, sockets: &mut Sockets) {
    let end = skep_proto::tick::next(monitor::REST);
    while monitor.is_at_rest() {
        skep_proto::tick::wait(TRAFFIC_INTERVAL).await;
        if tokio::time::Instant::now() >= end {
            return;
        }
        monitor.check_traffic(|| sockets.are_quiet());
    }
}

fn follow_view(monitor: &mut Monitor, sockets: &Sockets, current: &CurrentView) {
    match plan::own_node(&current.assigned, current.me) {
        Some(own) => monitor.set_view(&current.assigned, own, |network| sockets.has(network)),
        None => *monitor = Monitor::default(),
    }
}
