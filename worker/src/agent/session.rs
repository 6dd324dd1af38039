//! The session with a manager: applies its assignments and reports this node's status.
//!
//! It tries the managers in turn, forever. A broken session loses nothing: the assignment is on disk, and reports are
//! kept until they are committed.

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use skep_netd::Kernel;
use skep_proto::assignment::Assignment;
use skep_proto::backoff::Backoff;
use skep_proto::channel;
use skep_proto::difference::Difference;
use skep_proto::encryption::EncryptionPolicy;
use skep_proto::node::{NodeDescription, NodeMembership, Roots};
use skep_proto::wire::{self, WireError};
use tokio::sync::{mpsc, watch};
use tokio_stream::wrappers::ReceiverStream;
use tonic::metadata::MetadataMap;
use tonic::transport::Channel;
use tonic::{Code, Status, Streaming};

use crate::agent::Agent;
use crate::agent::db::Db;
use crate::agent::drill::{Drills, Order};
use crate::agent::task::TaskRuntime;
use crate::cluster::connect;
use crate::cluster::dial::{CurrentRoots, Dial};
use crate::cluster::info::ClusterInfo;
use crate::cluster::peers::Peers;
use crate::cluster::report::Outbox;
use crate::node::resources;

pub(crate) mod address;
mod leases;
mod managers;
mod outgoing;
mod removed;
mod route;

use outgoing::{Sender, send, send_beat, send_drill_status, send_roots, with_heartbeats};
use route::{Route, Search, SessionOutcome};

/// The protocol version.
const VERSION: u32 = 1;
/// Timeout for a manager to accept the connection, and to send its welcome.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(3);
/// Initial delay after a failed attempt; it doubles.
const INITIAL_BACKOFF: Duration = Duration::from_millis(50);
/// The maximum is short, so that a new leader does not wait for its workers.
const BACKOFF: Backoff = Backoff::new(INITIAL_BACKOFF, Duration::from_secs(1));
/// Number of messages queued for a slow manager.
const QUEUE: usize = 64;
/// A node at rest probes a silent peer when the leader asks. It reports the result after this time, because the next
/// heartbeat may be too late.
const PROBE_DELAY: Duration = Duration::from_millis(300);
/// Maximum message size in bytes: enough for an assignment of thousands of tasks with its view.
const MAX_MESSAGE: usize = 64 << 20;
/// Heartbeat intervals are clamped to this range.
const HEARTBEAT_RANGE: (Duration, Duration) = (Duration::from_millis(50), Duration::from_secs(60));

/// Why a session ended.
#[derive(Debug, thiserror::Error)]
enum SessionError {
    #[error("it does not answer within {CONNECT_TIMEOUT:?}")]
    Silent,
    #[error("{}", .0.message())]
    Status(#[from] Status),
    #[error("the manager closed the session")]
    Closed,
    #[error("the manager is not reading messages")]
    Full,
    #[error("it did not begin with a welcome")]
    NoWelcome,
    #[error("a drill partitioned this node")]
    Drilled,
    #[error("this node's host name or address changed")]
    Renamed,
    #[error("this machine is shutting down, which a new session announces")]
    ShuttingDown,
    #[error("it has stopped responding, and the leader is reachable through {0}")]
    Detour(SocketAddr),
    #[error("the leader is reachable without a relay again")]
    Direct,
    #[error("invalid message from the manager: {0}")]
    Wire(#[from] WireError),
}

impl SessionError {
    /// Returns the leader's address from a follower's rejection. It may be a manager unknown to this node, since
    /// managers can change while a worker is disconnected.
    fn leader(&self) -> Option<SocketAddr> {
        let Self::Status(status) = self else {
            return None;
        };
        named_leader(status.metadata())
    }

    /// Returns whether another machine is using this node's identity.
    fn is_duplicate(&self) -> bool {
        matches!(self, Self::Status(status) if status.code() == Code::AlreadyExists)
    }
}

fn named_leader(metadata: &MetadataMap) -> Option<SocketAddr> {
    metadata.get(channel::LEADER)?.to_str().ok()?.parse().ok()
}

/// A session that the leader has welcomed.
struct Opened {
    welcome: wire::Welcome,
    /// The leader, if another manager relays the session.
    relayed_to: Option<SocketAddr>,
    sender: Sender,
    stream: Streaming<wire::ManagerMessage>,
}

/// The state and dependencies of the session loop.
pub(crate) struct Session<E, K> {
    pub(crate) agent: Arc<Agent<E, K>>,
    pub(crate) drills: Arc<Drills<E, K>>,
    pub(crate) exec: Arc<E>,
    pub(crate) outbox: Arc<Outbox>,
    pub(crate) db: Db,
    pub(crate) dial: Dial,
    pub(crate) worn: CurrentRoots,
    pub(crate) peers: Peers,
    pub(crate) labels: BTreeMap<String, String>,
    pub(crate) public_addresses: parking_lot::Mutex<address::PublicAddresses>,
    pub(crate) generic: BTreeMap<String, u64>,
    pub(crate) address: watch::Receiver<address::OwnAddress>,
    pub(crate) managers: Vec<SocketAddr>,
    /// A manager address supplied by a user.
    pub(crate) pointed: watch::Receiver<Option<SocketAddr>>,
    /// Becomes true when the daemon stops in order to restart.
    pub(crate) stopping: watch::Receiver<bool>,
    /// Publishes the manager of the current session.
    pub(crate) connected: watch::Sender<Option<SocketAddr>>,
    /// Publishes the latest information from a manager about the cluster and this node.
    pub(crate) info: watch::Sender<ClusterInfo>,
}

/// Waits until the daemon is told to stop.
async fn wait_for_stop(stopping: &mut watch::Receiver<bool>) {
    // The sender is only dropped when the daemon exits anyway.
    let _ = stopping.wait_for(|stopping| *stopping).await;
}

impl<E: TaskRuntime, K: Kernel> Session<E, K> {
    fn engine_labels(&self) -> BTreeMap<String, String> {
        let labels = self.outbox.labels(&self.labels);
        self.public_addresses.lock().add_to(labels)
    }

    /// Runs sessions until the daemon stops.
    pub(crate) async fn run(mut self) {
        let mut backoff = BACKOFF;
        let mut search = Search::default();
        self.peers.set(self.managers.clone());
        while !*self.stopping.borrow() {
            if self.info.borrow().rival {
                // Stay alive until shutdown, so that watchers of `info` keep running.
                return wait_for_stop(&mut self.stopping).await;
            }
            if self.pointed.has_changed().is_ok_and(|changed| changed) {
                search.leader = *self.pointed.borrow_and_update();
            }
            let end = self.one(search.order(&self.managers), search.leader).await;
            self.connected.send_replace(None);
            self.agent.tools.netd.expect_views_for(Duration::ZERO);
            let known = search.leader;
            search.record(end, &self.managers);
            match end {
                SessionOutcome::Stood { .. } => backoff = BACKOFF,
                SessionOutcome::Rival => continue,
                // A new leader is already counting towards this node's deadline.
                SessionOutcome::Refused { leader, .. } if leader.is_some() && leader != known => {
                    tokio::time::sleep(INITIAL_BACKOFF).await;
                    continue;
                }
                SessionOutcome::None | SessionOutcome::Refused { .. } => {}
            }
            let jitter = rand::random_range(0.5..1.0);
            let mut stopping = self.stopping.clone();
            tokio::select! {
                () = tokio::time::sleep(backoff.next_delay().mul_f64(jitter)) => {}
                () = wait_for_stop(&mut stopping) => {}
            }
        }
    }

    /// Runs one session with the first of `managers` that responds. If that is not `leader`, it is asked to relay.
    async fn one(
        &mut self,
        managers: Vec<SocketAddr>,
        leader: Option<SocketAddr>,
    ) -> SessionOutcome {
        let own = *self.address.borrow_and_update();
        let itself = connect::loopback_fallback(own.advertise).filter(|_| !own.nat);
        let managers = managers.into_iter().chain(itself);
        let reached = connect::first(&self.dial, managers, CONNECT_TIMEOUT).await;
        let (manager, channel) = match reached {
            Ok(reached) => reached,
            Err(error) => {
                tracing::debug!(%error, "no manager is reachable");
                return SessionOutcome::None;
            }
        };
        // Read first: a name that changes while the session opens must count as changed.
        let (hostname, labels) = (resources::hostname(), self.engine_labels());
        let unreached = leader.filter(|leader| *leader != manager);
        let opened = self.open(channel.clone(), own, &labels, unreached).await;
        let Opened {
            welcome,
            relayed_to,
            sender,
            mut stream,
        } = match opened {
            Ok(opened) => opened,
            Err(error) => {
                if error.is_duplicate() {
                    tracing::error!(manager = %manager, "{error}");
                    self.info
                        .send_if_modified(|info| !std::mem::replace(&mut info.rival, true));
                    return SessionOutcome::Rival;
                }
                tracing::debug!(manager = %manager, error = %error, "no session");
                self.retire(&error).await;
                let leader = error.leader().filter(|leader| *leader != manager);
                return SessionOutcome::Refused { manager, leader };
            }
        };
        tracing::info!(manager = %manager, session = welcome.session, "session opened");
        if let Some(leader) = relayed_to {
            tracing::warn!(%leader, relay = %manager, "cannot reach the leader; another manager relays the session");
        }
        self.connected.send_replace(Some(manager));
        self.info
            .send_if_modified(|info| std::mem::take(&mut info.removed));
        let heartbeat = Duration::from_millis(welcome.heartbeat_ms);
        let heartbeat = heartbeat.clamp(HEARTBEAT_RANGE.0, HEARTBEAT_RANGE.1);
        let mut renewal = tokio::task::JoinSet::new();
        renewal.spawn(leases::renew(Arc::clone(&self.agent), channel));
        let down_after = Duration::from_millis(welcome.down_after_ms);
        let ended = match self.learn(welcome.managers).await {
            Ok(()) => {
                let route = Route {
                    dial: Arc::clone(&self.dial),
                    manager,
                    info: self.info.subscribe(),
                    relayed_to,
                    silence: route::silence(heartbeat, down_after),
                };
                self.converse((heartbeat, route), &hostname, labels, &sender, &mut stream)
                    .await
            }
            Err(error) => Err(error),
        };
        if let Err(error) = &ended {
            tracing::info!(manager = %manager, error = %error, "session ended");
        }
        SessionOutcome::ended(manager, relayed_to, &ended)
    }

    async fn open(
        &self,
        channel: Channel,
        own: address::OwnAddress,
        labels: &BTreeMap<String, String>,
        unreached: Option<SocketAddr>,
    ) -> Result<Opened, SessionError> {
        let mut client = wire::dispatch_client::DispatchClient::new(channel)
            .max_decoding_message_size(MAX_MESSAGE)
            .max_encoding_message_size(MAX_MESSAGE);
        let (sender, receiver) = mpsc::channel(QUEUE);
        let images = self.exec.images();
        let mut description = NodeDescription {
            listen_port: Some(own.advertise.port()),
            data_path: own.data_path,
            generic: self.generic.clone(),
            roots: (self.worn)(),
            ..resources::describe(labels)
        };
        description.network.wireguard = self.agent.has_wireguard().await;
        let shuts_down = self.agent.notice().is_given();
        let mut hello = wire::Hello::describing((&description).into());
        hello.version = VERSION;
        hello.held = self.agent.held().await.map(Into::into);
        hello.images = Some(images.as_slice().into());
        hello.moved = !own.nat && address::has_moved(own.advertise.ip(), &self.db).await;
        hello.address_gone = own.is_gone();
        hello.same_interface = own.is_gone() && own.has_interface();
        hello.shutting_down = shuts_down;
        hello.boot_id = resources::boot_id();
        hello.first_volume_list = !self.outbox.has_reported_volumes();
        send(&sender, wire::worker_message::Message::Hello(hello))?;
        let mut request = tonic::Request::new(ReceiverStream::new(receiver));
        if let Some(leader) = unreached.and_then(|it| it.to_string().parse().ok()) {
            request.metadata_mut().insert(channel::RELAY, leader);
        }

        let greeted = async {
            let response = client.session(request).await?;
            let relayed_to = named_leader(response.metadata());
            let mut stream = response.into_inner();
            let first = stream.message().await?.and_then(|first| first.message);
            let Some(wire::manager_message::Message::Welcome(welcome)) = first else {
                return Err(SessionError::NoWelcome);
            };
            if shuts_down {
                self.agent.notice().accept();
            }
            Ok(Opened {
                welcome,
                relayed_to,
                sender,
                stream,
            })
        };
        let opened = tokio::time::timeout(CONNECT_TIMEOUT, greeted)
            .await
            .map_err(|_| SessionError::Silent)??;
        self.outbox.begin(images);
        // Until the first response to a heartbeat.
        self.agent.tools.netd.expect_views_for(Duration::MAX);
        Ok(opened)
    }

    async fn converse(
        &mut self,
        (heartbeat, route): (Duration, Route),
        hostname: &str,
        mut sent_labels: BTreeMap<String, String>,
        sender: &Sender,
        stream: &mut Streaming<wire::ManagerMessage>,
    ) -> Result<(), SessionError> {
        let mut ticker = tokio::time::interval(heartbeat);
        ticker.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Delay);
        let mut stopping = self.stopping.clone();
        let (outbox, mut address) = (Arc::clone(&self.outbox), self.address.clone());
        let mut number = 0;
        let mut drills = self.drills.subscribe();
        let first = drills.borrow_and_update().clone();
        send_drill_status(sender, first)?;
        let (mut sent_roots, mut sent_encryption) = (None, None);
        let mut sent_silent_tasks = BTreeSet::new();
        let mut sent_probes = wire::ProbeReport::default();
        let mut has_policy = false;
        let mut asked = Vec::new();
        let mut probed_at = tokio::time::Instant::now();
        let (acks, acked) = watch::channel(());
        let mut better_route = std::pin::pin!(route.wait_for_better(acked));
        loop {
            // The first report precedes the first acknowledgement, so the leader knows the tasks when the node is up.
            outgoing::send_report(sender, &outbox, &mut number)?;
            tokio::select! {
                _ = drills.changed() => {
                    let status = drills.borrow_and_update().clone();
                    // Reconnect: data sent during the partition waits for a TCP retransmission, which may be seconds
                    // away.
                    if status.as_ref().is_some_and(|status| status.was_cut) {
                        return Err(SessionError::Drilled);
                    }
                    send_drill_status(sender, status)?;
                }
                message = stream.message() => {
                    let message = message?.ok_or(SessionError::Closed)?;
                    if let Some(wire::manager_message::Message::BeatAck(ack)) = &message.message {
                        acks.send_replace(());
                        self.agent.tools.netd.expect_views_for(heartbeat * 2);
                        self.report_silent_nodes(sender, &ack.silent_nodes)?;
                        asked.clone_from(&ack.silent_nodes);
                        probed_at = tokio::time::Instant::now() + PROBE_DELAY;
                    }
                    self.follow_encryption(&message, &mut has_policy)?;
                    let applied = self.apply(message, number, sender);
                    with_heartbeats(&mut ticker, sender, &outbox, applied).await??;
                }
                () = tokio::time::sleep_until(probed_at), if !asked.is_empty() => {
                    self.report_silent_nodes(sender, &std::mem::take(&mut asked))?;
                }
                reason = &mut better_route => return Err(reason),
                () = self.agent.notice().due() => return Err(SessionError::ShuttingDown),
                () = outbox.wait() => {}
                Ok(()) = address.changed() => return Err(SessionError::Renamed),
                _ = ticker.tick() => {
                    ticker.reset_at(skep_proto::tick::next(heartbeat));
                    send_beat(sender, &outbox)?;
                    sent_roots = send_roots(sender, (self.worn)(), sent_roots)?;
                    outgoing::send_labels(sender, self.engine_labels(), &mut sent_labels)?;
                    outgoing::send_encryption(sender, self.agent.encryption_report(), &mut sent_encryption)?;
                    outgoing::send_silent_tasks(sender, self.agent.silent_tasks(), &mut sent_silent_tasks)?;
                    outgoing::send_probes(sender, &self.agent.tools.netd, &outbox, &mut sent_probes)?;
                    // Managers learn the name when a session opens.
                    if resources::hostname() != hostname {
                        return Err(SessionError::Renamed);
                    }
                }
                () = wait_for_stop(&mut stopping) => {
                    let stopping = wire::worker_message::Message::Stopping(wire::Stopping {});
                    send(sender, stopping)?;
                    // Let queued messages go out before the stream is dropped.
                    let _ = tokio::time::timeout(heartbeat, sender.closed()).await;
                    return Ok(());
                }
            }
        }
    }

    /// Passes on the policy for the encryption of all traffic. `has_policy` says whether this session has brought one.
    fn follow_encryption(
        &self,
        message: &wire::ManagerMessage,
        has_policy: &mut bool,
    ) -> Result<(), SessionError> {
        use wire::manager_message::Message;
        let policy = match &message.message {
            Some(Message::Encryption(policy)) => policy.clone().try_into()?,
            // A cluster that never had the setting sends none, as after the restore of an earlier backup.
            Some(Message::Whole(_)) if !*has_policy => EncryptionPolicy::default(),
            _ => return Ok(()),
        };
        *has_policy = true;
        self.agent.set_encryption_policy(policy);
        Ok(())
    }

    fn report_silent_nodes(&self, sender: &Sender, silent: &[Vec<u8>]) -> Result<(), SessionError> {
        let reaches = |peer| self.agent.reaches(peer);
        outgoing::send_reached(sender, silent, reaches, |peer| self.agent.has_beacon(peer))
    }

    /// Applies a drill order. A drill that this release does not support is rejected without ending the session.
    async fn suffer(&self, order: wire::DrillOrder) -> Result<(), SessionError> {
        let id = order.fault.as_ref().map(|fault| fault.id.clone());
        match (wire::optional(order.fault, "drill.fault"), id) {
            (Ok(fault), _) => {
                let freezes = order.freeze;
                let order = fault.map(|fault| Order { fault, freezes });
                self.drills.take(order).await;
            }
            (Err(error), Some(id)) => {
                let id = wire::id(&id, "drill.fault.id")?;
                self.drills.refuse(id, error.to_string()).await;
            }
            (Err(error), None) => return Err(error.into()),
        }
        Ok(())
    }

    async fn apply(
        &mut self,
        message: wire::ManagerMessage,
        number: u64,
        sender: &Sender,
    ) -> Result<(), SessionError> {
        use wire::manager_message::Message;
        let (sequence, taken) = match message.message {
            Some(Message::Whole(whole)) => {
                let assignment = whole.assignment.unwrap_or_default();
                let taken = match Assignment::try_from(assignment) {
                    Ok(assignment) => self
                        .agent
                        .take_whole(assignment)
                        .await
                        .map_err(|refused| refused.to_string()),
                    Err(error) => Err(error.to_string()),
                };
                (whole.sequence, taken)
            }
            Some(Message::Difference(numbered)) => {
                let difference = numbered.difference.unwrap_or_default();
                let taken = match Difference::try_from(difference) {
                    Ok(difference) => self
                        .agent
                        .take_difference(difference)
                        .await
                        .map_err(|refused| refused.to_string()),
                    Err(error) => Err(error.to_string()),
                };
                (numbered.sequence, taken)
            }
            Some(Message::ReportCommitted(committed)) => {
                if committed.number >= number {
                    self.outbox.committed();
                }
                return Ok(());
            }
            other => return self.hear(other).await,
        };
        if let Err(reason) = &taken {
            tracing::warn!(reason, "rejected an assignment");
        }
        let acknowledgement = wire::Acknowledgement {
            sequence,
            refused: taken.err().unwrap_or_default(),
        };
        send(
            sender,
            wire::worker_message::Message::Acknowledgement(acknowledgement),
        )
    }

    /// Handles messages other than assignments.
    async fn hear(
        &mut self,
        message: Option<wire::manager_message::Message>,
    ) -> Result<(), SessionError> {
        use wire::manager_message::Message;
        match message {
            Some(Message::Content(message)) => {
                let (file, revision, content) = wire::content(message)?;
                self.agent.take_content(file, revision, content).await;
            }
            Some(Message::Drill(order)) => self.suffer(order).await?,
            Some(Message::Managers(managers)) => self.learn(Some(managers)).await?,
            Some(Message::Place(place)) => {
                let place = NodeMembership::try_from(place)?;
                self.info
                    .send_if_modified(|info| info.place.replace(place) != Some(place));
            }
            Some(Message::Roots(roots)) => {
                let roots = Roots::try_from(roots)?;
                self.info
                    .send_if_modified(|info| info.roots.replace(roots) != Some(roots));
            }
            _ => {}
        }
        Ok(())
    }
}

#[cfg(test)]
pub(crate) mod tests;
