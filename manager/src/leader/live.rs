//! The leader's in-memory liveness data: sessions, deadlines, acknowledgements and images. Workers report it again
//! whenever a session opens. It also holds what the leader's calls share with the API.

mod silence;

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::sync::Arc;
use std::time::{Duration, Instant};

use parking_lot::{Mutex, MutexGuard};
use skep_proto::encryption::EncryptionReport;
use skep_proto::firewall::Firewall;
use skep_proto::ids::{NetworkId, NodeId, TaskId};
use skep_proto::image::Digest;
use skep_proto::node::NodeState;
use skep_proto::spec::Protocol;
use skep_proto::time::ClusterTime;
use tokio::sync::watch;
use tokio_util::sync::CancellationToken;

use crate::decision::LeaderView;
use crate::images::calls::ImageCopies;
use crate::plan::encryption::EncryptionReports;
use crate::plan::probes::{ProbeReport, ProbeReports};
use crate::plan::{self, Liveness, NodeLiveness, Pulls, Unresponsive};
use crate::routes::calls::Proxies;
use crate::state::State;
use crate::volumes::moves::calls::Transfers;

/// The longest time between two requests of a node that asks for a lease through other nodes.
const LEASE_REQUEST_GAP: Duration = Duration::from_millis(4500);

/// How long a node with a disk fault stays up. It can neither stop a task nor report one that has exited, so only
/// failover repairs its services.
pub(crate) const DISK_FAULT_GRACE: Duration = Duration::from_secs(30);

/// A live machine is heard from within this many heartbeat periods.
const CLAIM_HEARTBEATS: u32 = 3;
/// Time allowed for a restarting daemon to reconnect.
pub(crate) const RESTART_GRACE: Duration = plan::RESTART_GRACE;

/// A claim to another machine's session expires unless it is repeated within this time.
const CLAIM_TIMEOUT: Duration = Duration::from_secs(15);
/// Maximum number of machines with a pending claim to one node.
const MAX_CLAIMS: usize = 64;

/// Limits the text of a node's error, which messages to users repeat.
const MAX_ERROR_BYTES: usize = 300;

/// A delay longer than this, beyond the manager's own sleep, counts as a stall.
const STALL_THRESHOLD: Duration = Duration::from_millis(500);

/// The leader's liveness data. Cheap to clone; clones share state.
#[derive(Clone)]
pub struct LiveState {
    inner: Arc<Mutex<Inner>>,
    changed: watch::Sender<u64>,
    proxies: Proxies,
    image_copies: ImageCopies,
    transfers: Transfers,
}

#[derive(Default)]
struct Inner {
    /// Cancelled when this manager loses leadership; `None` while it is not the leader.
    scope: Option<CancellationToken>,
    sessions_opened: u64,
    /// When this manager was last known to be running.
    ran: Option<Instant>,
    nodes: BTreeMap<NodeId, NodeLive>,
    /// What the last pass knew of pulls.
    pulls: Pulls,
    /// The nodes that the last pass wants peers to be asked about.
    silent: Arc<[NodeId]>,
    /// What peers report of them.
    reached: BTreeMap<NodeId, Reach>,
    /// Until when the last lease of each task may last.
    leases: BTreeMap<TaskId, Instant>,
    /// Until when each task counts as asking for a lease.
    lease_requests: BTreeMap<TaskId, Instant>,
}

/// How long no peer may get a beacon from a silent node before its tasks lose their grace. The standby process needs 1 s
/// to take over, and a busy machine longer.
const STALLED_AFTER: Duration = Duration::from_secs(3);

/// What peers report of a silent node whose containers answer.
struct Reach {
    /// The last report holds until this time.
    until: Instant,
    /// The first report, or the last that confirmed that the node's backends run.
    confirmed: Instant,
    is_stalled: bool,
}

struct NodeLive {
    session: Option<OpenSession>,
    /// The node has acknowledged a full assignment in this session.
    ready: bool,
    /// The node announced that it is leaving the cluster.
    left: bool,
    /// The node announced in its last session that its machine is shutting down.
    shutting_down: bool,
    start: StartReport,
    /// Its daemon has announced a restart, and has not opened a session since.
    stopped: bool,
    /// It keeps rejecting its assignment.
    refusing: bool,
    /// The node gets no new tasks from this time on, unless it is heard from before.
    overdue_at: Instant,
    /// Its last message, or when this leader began to expect one.
    heard_at: Instant,
    /// The node counts as silent from this time on.
    deadline: Instant,
    /// While the node reports a disk fault: it counts as down from this time on.
    disk_deadline: Option<Instant>,
    /// The network revisions that the node has programmed.
    networks: BTreeMap<NetworkId, u64>,
    images: Arc<BTreeSet<Digest>>,
    /// Published ports in use by another program on the node.
    taken_ports: BTreeSet<(Protocol, u16)>,
    /// Its firewall, if that closes any port.
    firewall: Option<Arc<Firewall>>,
    probes: ProbeReport,
    /// The last stage of the encryption of all traffic that it has confirmed.
    encryption: Option<EncryptionReport>,
    /// Machines that claim to be this node while another one holds its session.
    claims: BTreeMap<IpAddr, Claim>,
}

/// A machine's claim to the session of another.
#[derive(Clone, Copy)]
struct Claim {
    since: Instant,
    asked: Instant,
}

/// The record of an open session.
struct OpenSession {
    number: u64,
    /// Cancels the session.
    ended: CancellationToken,
    /// The address that the node connected from; `None` in in-process tests.
    from: Option<IpAddr>,
    /// When the last message arrived.
    last_seen: Instant,
    /// See [`NodeLiveness::is_steady`].
    steady_at: Instant,
}

/// Whether a machine may take a node's session.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum ClaimVerdict {
    /// No other machine holds it, or only a stale session from the node's previous address.
    Yes,
    /// The machine at this address is up: two machines have the same node id.
    No(IpAddr),
    /// It is not known yet whether the other machine is up.
    Unknown,
}

/// What a node has said about the start of its machine and daemon, in its last session.
#[derive(Clone, Debug, Default)]
pub(crate) struct StartReport {
    pub(crate) boot_id: Option<String>,
    /// The managers have no list of volumes from this daemon yet.
    pub(crate) first_volume_list: bool,
}

/// An open session.
#[derive(Clone, Debug)]
pub struct Session {
    /// Its node.
    pub node: NodeId,
    /// The session number, unique while this manager is the leader.
    pub number: u64,
    /// Cancelled when another session of the node replaces this one, or the manager loses leadership.
    pub ended: CancellationToken,
}

impl Default for LiveState {
    fn default() -> Self {
        let changed = watch::Sender::new(0);
        Self {
            inner: Arc::default(),
            proxies: Proxies::new(changed.clone()),
            image_copies: ImageCopies::new(changed.clone()),
            transfers: Transfers::default(),
            changed,
        }
    }
}

impl LiveState {
    fn inner(&self) -> MutexGuard<'_, Inner> {
        self.inner.lock()
    }

    pub(crate) fn proxies(&self) -> &Proxies {
        &self.proxies
    }

    pub(crate) fn image_copies(&self) -> &ImageCopies {
        &self.image_copies
    }

    pub(crate) fn transfers(&self) -> &Transfers {
        &self.transfers
    }

    pub(super) fn set_pulls(&self, pulls: Pulls) {
        self.inner().pulls = pulls;
    }

    /// Returns what a user's request needs in order to judge a stop as the next pass would.
    pub(crate) fn view(&self, now: ClusterTime) -> LeaderView {
        let pulls = self.inner().pulls.clone();
        LeaderView {
            now,
            shutting_down: self.shutting_down(),
            unresponsive: self.unresponsive(Instant::now()),
            pulls,
        }
    }

    /// Has the leader decide again.
    pub(super) fn wake(&self) {
        self.changed
            .send_modify(|count| *count = count.wrapping_add(1));
    }

    /// Resets the data for a new leader: every node that is not down gets a full deadline.
    pub fn begin(&self, state: &State, scope: CancellationToken, now: Instant, full: Duration) {
        let mut inner = self.inner();
        inner.scope = Some(scope);
        inner.ran = Some(now);
        inner.nodes.clear();
        self.proxies.retain(|_| false);
        for node in state
            .nodes()
            .filter(|node| node.status.state != NodeState::Down)
        {
            inner.nodes.insert(node.id, NodeLive::expected(now, full));
        }
        drop(inner);
        self.wake();
    }

    /// Records that this manager is running. If it stalled (it was suspended, or starved of CPU), missed heartbeats are
    /// not the nodes' fault, so every deadline is extended by the stall. Call at least every [`LiveState::RUNS`], and before
    /// evaluating a deadline.
    pub fn ran(&self, now: Instant) {
        let mut inner = self.inner();
        let since = inner.ran.replace(now).unwrap_or(now);
        let still = now.saturating_duration_since(since);
        if still < Self::RUNS + STALL_THRESHOLD {
            return;
        }
        for node in inner.nodes.values_mut() {
            node.deadline += still;
            node.overdue_at += still;
        }
        for reach in inner.reached.values_mut() {
            reach.until += still;
            reach.confirmed += still;
        }
        drop(inner);
        tracing::warn!(for = ?still, "this manager stalled; extending the node deadlines by the same time");
        self.wake();
    }

    /// Interval at which a leader records that it is running.
    pub const RUNS: Duration = Duration::from_millis(100);

    /// Clears all data when this manager loses leadership.
    pub fn end(&self) {
        let mut inner = self.inner();
        inner.scope = None;
        inner.ran = None;
        inner.pulls = Pulls::default();
        inner.silent = Arc::default();
        inner.reached.clear();
        inner.nodes.clear();
        drop(inner);
        self.wake();
    }

    /// Waits until this manager loses leadership. Returns immediately if it is not the leader.
    pub async fn ended(&self) {
        let scope = self.inner().scope.clone();
        if let Some(scope) = scope {
            scope.cancelled().await;
        }
    }

    /// Subscribes to changes of the liveness data.
    pub fn watch(&self) -> watch::Receiver<u64> {
        self.changed.subscribe()
    }

    /// Whether the machine at `from` may open a session of `node` at `now`, given the heartbeat period `heartbeat`. The
    /// caller polls until the result is known. Claims are stored per node, because the session may close and reopen
    /// meanwhile.
    pub(crate) fn is_alone(
        &self,
        (node, from): (NodeId, IpAddr),
        now: Instant,
        heartbeat: Duration,
    ) -> ClaimVerdict {
        let mut inner = self.inner();
        let Some(entry) = inner.nodes.get_mut(&node) else {
            return ClaimVerdict::Yes;
        };
        let claims = &mut entry.claims;
        claims.retain(|_, claim| now.saturating_duration_since(claim.asked) < CLAIM_TIMEOUT);
        let open = entry.session.as_ref();
        let rival =
            open.and_then(|open| Some((open.from.filter(|it| *it != from)?, open.last_seen)));
        if rival.is_none() && !claims.contains_key(&from) {
            return ClaimVerdict::Yes;
        }
        if claims.len() >= MAX_CLAIMS && !claims.contains_key(&from) {
            return ClaimVerdict::Unknown;
        }
        let first = Claim {
            since: now,
            asked: now,
        };
        let claim = claims.entry(from).or_insert(first);
        claim.asked = now;
        match rival {
            // A heartbeat that was already in flight when the claim began proves nothing.
            Some((at, last_seen)) if last_seen >= claim.since + heartbeat => ClaimVerdict::No(at),
            _ if now >= claim.since + heartbeat * CLAIM_HEARTBEATS => ClaimVerdict::Yes,
            _ => ClaimVerdict::Unknown,
        }
    }

    /// Opens a session for `node`, connecting from `from`, and replaces any older one. Returns `None` if this manager
    /// is not the leader.
    pub fn open(
        &self,
        (node, from): (NodeId, Option<IpAddr>),
        now: Instant,
        full: Duration,
    ) -> Option<Session> {
        let mut inner = self.inner();
        let ended = inner.scope.as_ref()?.child_token();
        inner.sessions_opened += 1;
        let number = inner.sessions_opened;
        let entry = inner
            .nodes
            .entry(node)
            .or_insert_with(|| NodeLive::expected(now, full));
        let open = OpenSession {
            number,
            ended: ended.clone(),
            from,
            last_seen: now,
            steady_at: now + full + plan::fence::WAIT,
        };
        if let Some(older) = entry.session.replace(open) {
            older.ended.cancel();
        }
        entry.renew(now, full);
        if let Some(from) = from {
            entry.claims.remove(&from);
        }
        (entry.ready, entry.left, entry.stopped) = (false, false, false);
        entry.probes = ProbeReport::default();
        drop(inner);
        self.wake();
        Some(Session {
            node,
            number,
            ended,
        })
    }

    /// Records a message in a session and resets the node's deadline to `full`.
    pub fn heard(&self, session: &Session, now: Instant, full: Duration) {
        self.in_session(session, |entry| {
            let was_overdue = entry.overdue_at <= now;
            entry.renew(now, full);
            if let Some(open) = &mut entry.session {
                open.last_seen = now;
            }
            // A pending task may be waiting for it.
            was_overdue
        });
    }

    /// Closes a session. The node keeps its remaining deadline, or gets `grace` if it stopped for a restart.
    pub fn close(&self, session: &Session, now: Instant, grace: Option<Duration>) {
        self.in_session(session, |entry| {
            entry.session = None;
            if let Some(grace) = grace {
                entry.deadline = entry.deadline.max(now + grace);
                entry.stopped = true;
            }
            true
        });
    }

    /// Records that the node has acknowledged a full assignment, so it may count as up.
    pub fn ready(&self, session: &Session) {
        self.in_session(session, |entry| !std::mem::replace(&mut entry.ready, true));
    }

    /// Records that the node is leaving the cluster, so it is down immediately.
    pub fn left(&self, session: &Session) {
        self.in_session(session, |entry| !std::mem::replace(&mut entry.left, true));
    }

    /// Records the network revisions that the node has programmed.
    pub fn acknowledged(&self, session: &Session, networks: &[(NetworkId, u64)]) {
        self.in_session(session, |entry| {
            let mut changed = false;
            for (network, revision) in networks {
                changed |= entry.networks.insert(*network, *revision) != Some(*revision);
            }
            changed
        });
    }

    /// Records the complete images that the node has.
    pub fn images(&self, session: &Session, images: BTreeSet<Digest>) {
        self.in_session(session, |entry| {
            let changed = *entry.images != images;
            entry.images = Arc::new(images);
            changed
        });
    }

    /// Records the published ports that another program on the node uses.
    pub fn taken_ports(&self, session: &Session, ports: Vec<(Protocol, u16)>) {
        self.in_session(session, |entry| {
            entry.taken_ports = ports.into_iter().collect();
            true
        });
    }

    pub(crate) fn set_firewall(&self, session: &Session, filter: Firewall) {
        self.in_session(session, |entry| {
            entry.firewall = (filter != Firewall::default()).then(|| Arc::new(filter));
            false
        });
    }

    pub(crate) fn firewalls(&self) -> crate::plan::firewall::Firewalls {
        let inner = self.inner();
        let nodes = inner.nodes.iter();
        nodes
            .filter_map(|(node, entry)| Some((*node, entry.firewall.clone()?)))
            .collect()
    }

    /// Returns the nodes on which another program uses a published port.
    pub(crate) fn port_taken_on(&self, protocol: Protocol, port: u16) -> Vec<NodeId> {
        let inner = self.inner();
        let taken =
            |(_, entry): &(&NodeId, &NodeLive)| entry.taken_ports.contains(&(protocol, port));
        inner
            .nodes
            .iter()
            .filter(taken)
            .map(|(node, _)| *node)
            .collect()
    }

    /// Returns the published ports that another program uses on each node, such as `80/tcp`.
    pub(crate) fn all_taken_ports(&self) -> BTreeMap<NodeId, Vec<String>> {
        let text = |(protocol, port): &(Protocol, u16)| match protocol {
            Protocol::Tcp => format!("{port}/tcp"),
            Protocol::Udp => format!("{port}/udp"),
        };
        let inner = self.inner();
        let nodes = inner.nodes.iter();
        nodes
            .filter(|(_, entry)| !entry.taken_ports.is_empty())
            .map(|(node, entry)| (*node, entry.taken_ports.iter().map(text).collect()))
            .collect()
    }

    pub(crate) fn set_silent_tasks(&self, session: &Session, tasks: Vec<TaskId>) {
        self.in_session(session, |entry| {
            entry.probes.silent_tasks = tasks;
            true
        });
    }

    /// Keeps the silent tasks, which have a message of their own.
    pub(crate) fn set_probes(&self, session: &Session, mut report: ProbeReport) {
        self.in_session(session, |entry| {
            report.silent_tasks = std::mem::take(&mut entry.probes.silent_tasks);
            entry.probes = report;
            true
        });
    }

    pub(crate) fn probes(&self) -> ProbeReports {
        let inner = self.inner();
        let nodes = inner.nodes.iter();
        nodes
            .filter(|(_, entry)| entry.probes != ProbeReport::default())
            .map(|(node, entry)| (*node, entry.probes.clone()))
            .collect()
    }

    pub(crate) fn set_encryption_report(&self, session: &Session, mut report: EncryptionReport) {
        let error = &mut report.error;
        error.truncate(error.floor_char_boundary(MAX_ERROR_BYTES));
        self.in_session(session, |entry| {
            let is_news = entry.encryption.as_ref() != Some(&report);
            entry.encryption = Some(report);
            is_news
        });
    }

    pub(crate) fn encryption_reports(&self) -> EncryptionReports {
        let inner = self.inner();
        let nodes = inner.nodes.iter();
        nodes
            .filter_map(|(node, entry)| Some((*node, entry.encryption.clone()?)))
            .collect()
    }

    /// Runs `act` if this is still the node's current session, and wakes watchers if it returns `true`.
    fn in_session(&self, session: &Session, act: impl FnOnce(&mut NodeLive) -> bool) {
        let mut inner = self.inner();
        let entry = inner.nodes.get_mut(&session.node);
        let own = entry.filter(|entry| {
            entry
                .session
                .as_ref()
                .is_some_and(|open| open.number == session.number)
        });
        let changed = own.is_some_and(act);
        drop(inner);
        if changed {
            self.wake();
        }
    }

    /// Closes the session of a removed node and drops its data.
    pub fn forget(&self, node: NodeId) {
        let gone = self.inner().nodes.remove(&node);
        if let Some(open) = gone.and_then(|gone| gone.session) {
            open.ended.cancel();
        }
    }

    /// Closes every session. Workers reconnect immediately and receive the current settings.
    pub(crate) fn open_anew(&self) {
        for entry in self.inner().nodes.values() {
            if let Some(open) = &entry.session {
                open.ended.cancel();
            }
        }
    }

    /// Whether a session of the node is open.
    pub fn present(&self, node: NodeId) -> bool {
        self.inner()
            .nodes
            .get(&node)
            .is_some_and(|entry| entry.session.is_some())
    }

    /// Returns the number of open sessions.
    pub fn sessions(&self) -> usize {
        let inner = self.inner();
        let open = inner.nodes.values().filter(|entry| entry.session.is_some());
        open.count()
    }

    /// Returns the nodes that have liveness data.
    pub fn known(&self) -> Vec<NodeId> {
        self.inner().nodes.keys().copied().collect()
    }

    /// Returns the next node deadline after `now`.
    pub fn next_deadline(&self, now: Instant) -> Option<Instant> {
        let inner = self.inner();
        inner
            .nodes
            .values()
            .flat_map(|entry| entry.disk_deadline.into_iter().chain([entry.deadline]))
            .filter(|deadline| *deadline > now)
            .min()
    }

    /// Returns the liveness snapshot for `plan` as of `now`. `looked` is the log index up to which this leader has
    /// planned.
    pub fn seen(&self, now: Instant, looked: u64) -> Liveness {
        let inner = self.inner();
        let nodes = inner
            .nodes
            .iter()
            .map(|(node, entry)| (*node, entry.seen(now)))
            .collect();
        let leases = inner.leases.iter().filter(|(_, end)| **end > now);
        Liveness {
            nodes,
            leases: leases.map(|(task, _)| *task).collect(),
            looked,
            ..Liveness::default()
        }
    }

    /// Records leases before they are granted. They count for `full` longer, as the sessions of the witnesses do.
    pub fn grant_leases(&self, tasks: &[TaskId], now: Instant, full: Duration) {
        let mut inner = self.inner();
        let end = now + full + plan::fence::WAIT;
        inner.leases.retain(|_, end| *end > now);
        inner.leases.extend(tasks.iter().map(|task| (*task, end)));
    }

    /// Records that tasks have asked for leases, which shows that their machines are on.
    pub(crate) fn note_lease_requests(&self, tasks: &[TaskId], now: Instant) {
        let requests = &mut self.inner().lease_requests;
        requests.retain(|_, end| *end > now);
        requests.extend(tasks.iter().map(|task| (*task, now + LEASE_REQUEST_GAP)));
    }

    pub(crate) fn is_asking_for_lease(&self, task: TaskId, now: Instant) -> bool {
        let requests = &self.inner().lease_requests;
        requests.get(&task).is_some_and(|end| *end > now)
    }

    /// Records whether a heartbeat reports a disk fault.
    pub fn disk(&self, session: &Session, has_fault: bool, now: Instant) {
        self.in_session(session, |entry| {
            let before = entry.disk_deadline;
            entry.disk_deadline = has_fault.then(|| before.unwrap_or(now + DISK_FAULT_GRACE));
            entry.disk_deadline != before
        });
    }

    /// Whether the node's last heartbeat reported a disk fault.
    pub(crate) fn has_disk_fault(&self, node: NodeId) -> bool {
        let inner = self.inner();
        let entry = inner.nodes.get(&node);
        entry.is_some_and(|entry| entry.disk_deadline.is_some())
    }

    /// Whether the node counts as silent at `at`, unless it is heard from before.
    pub fn is_due(&self, node: NodeId, at: Instant) -> bool {
        let inner = self.inner();
        inner.nodes.get(&node).is_none_or(|it| it.deadline <= at)
    }

    /// Extends every deadline that has not passed at `now` to at least `until`.
    pub fn postpone(&self, now: Instant, until: Instant) {
        let mut inner = self.inner();
        for entry in inner.nodes.values_mut().filter(|it| it.deadline > now) {
            entry.deadline = entry.deadline.max(until);
        }
    }

    pub(crate) fn set_start(&self, session: &Session, start: StartReport) {
        self.in_session(session, |entry| {
            entry.start = start;
            false
        });
    }

    pub(crate) fn start_of(&self, node: NodeId) -> StartReport {
        let start = self
            .inner()
            .nodes
            .get(&node)
            .map(|entry| entry.start.clone());
        start.unwrap_or_default()
    }

    /// Records whether a session announced a shutdown. That holds until the node's next session.
    pub(crate) fn set_shutting_down(&self, session: &Session, shutting_down: bool) {
        self.in_session(session, |entry| {
            std::mem::replace(&mut entry.shutting_down, shutting_down) != shutting_down
        });
    }

    /// Returns the nodes that announced a shutdown.
    pub(crate) fn shutting_down(&self) -> BTreeSet<NodeId> {
        let inner = self.inner();
        let nodes = inner.nodes.iter().filter(|(_, it)| it.shutting_down);
        nodes.map(|(node, _)| *node).collect()
    }

    /// Records whether the node keeps rejecting its assignment.
    pub(crate) fn set_refusing(&self, session: &Session, refusing: bool) {
        self.in_session(session, |entry| {
            std::mem::replace(&mut entry.refusing, refusing) != refusing
        });
    }

    /// Returns when a node next becomes overdue, or a peer's report expires.
    pub(crate) fn next_expiry(&self, now: Instant) -> Option<Instant> {
        let inner = self.inner();
        let overdue = inner.nodes.values().map(|entry| entry.overdue_at);
        let times = overdue.chain(inner.reached.values().map(|reach| reach.until));
        times.filter(|at| *at > now).min()
    }

    /// Returns the nodes that have the complete image.
    pub fn holders(&self, digest: Digest) -> Vec<NodeId> {
        let inner = self.inner();
        let holds = |(_, entry): &(&NodeId, &NodeLive)| entry.images.contains(&digest);
        inner
            .nodes
            .iter()
            .filter(holds)
            .map(|(node, _)| *node)
            .collect()
    }
}

impl NodeLive {
    /// A node that has the time `full` to make contact.
    fn expected(now: Instant, full: Duration) -> Self {
        Self {
            session: None,
            ready: false,
            left: false,
            shutting_down: false,
            start: StartReport::default(),
            stopped: false,
            refusing: false,
            overdue_at: now + full / 2,
            heard_at: now,
            deadline: now + full,
            disk_deadline: None,
            networks: BTreeMap::new(),
            images: Arc::default(),
            taken_ports: BTreeSet::new(),
            firewall: None,
            probes: ProbeReport::default(),
            encryption: None,
            claims: BTreeMap::new(),
        }
    }

    fn renew(&mut self, now: Instant, full: Duration) {
        self.heard_at = now;
        self.overdue_at = now + full / 2;
        self.deadline = now + full;
    }

    fn unresponsive(&self, now: Instant) -> Option<Unresponsive> {
        if self.stopped {
            Some(Unresponsive::Stopped)
        } else if self.refusing {
            Some(Unresponsive::Refusing)
        } else {
            (self.overdue_at <= now).then_some(Unresponsive::Overdue)
        }
    }

    fn seen(&self, now: Instant) -> NodeLiveness {
        let session = match (&self.session, self.ready) {
            _ if self.left => plan::SessionState::Left,
            _ if self.deadline <= now => plan::SessionState::Silent,
            _ if self.disk_deadline.is_some_and(|at| at <= now) => plan::SessionState::DiskFault,
            (Some(_), true) => plan::SessionState::Open,
            (Some(_), false) => plan::SessionState::Opening,
            (None, _) => plan::SessionState::Away,
        };
        NodeLiveness {
            session,
            is_steady: self
                .session
                .as_ref()
                .is_some_and(|open| open.steady_at <= now),
            acknowledged: self.networks.clone(),
            images: self.images.clone(),
        }
    }
}

#[cfg(test)]
mod tests;
