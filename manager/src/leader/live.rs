//! What the leader remembers of what is live: sessions, deadlines, acknowledgements, images. Told again
//! whenever a session opens; nothing here is decided on, `plan` only waits on it.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

use skep_proto::ids::{NetworkId, NodeId};
use skep_proto::image::Digest;
use skep_proto::node::NodeState;
use skep_proto::spec::Protocol;
use tokio::sync::watch;
use tokio_util::sync::CancellationToken;

use crate::plan::{self, Seen, SeenNode};
use crate::state::State;

/// Whoever is there is heard of within so many beats.
const BEATS: u32 = 3;
/// A daemon that stops to restart gets so long to come back.
pub const RESTART_GRACE: Duration = Duration::from_secs(60);

/// Who asks for another machine's place asks again within this, or begins anew.
const ASKS_AGAIN: Duration = Duration::from_secs(15);
/// So many machines are held against one node at a time.
const CLAIMS: usize = 64;

/// A manager that did not run for longer than this, beyond what it sleeps, stood still.
const STOOD_STILL: Duration = Duration::from_millis(500);

/// The live memory. Cheap to clone; all clones are one.
#[derive(Clone)]
pub struct Live {
    inner: Arc<Mutex<Inner>>,
    changed: watch::Sender<u64>,
}

#[derive(Default)]
struct Inner {
    /// Ends when this manager stops leading; absent while it does not lead.
    scope: Option<CancellationToken>,
    sessions_opened: u64,
    /// When this manager was last known to run.
    ran: Option<Instant>,
    nodes: BTreeMap<NodeId, NodeLive>,
}

struct NodeLive {
    session: Option<Open>,
    /// It has acknowledged a whole assignment in this session.
    ready: bool,
    /// It said that it leaves for good.
    left: bool,
    /// Silent from then on.
    deadline: Instant,
    /// Revisions that are programmed.
    networks: BTreeMap<NetworkId, u64>,
    images: Arc<BTreeSet<Digest>>,
    /// Published ports that another program on the node holds.
    taken_ports: BTreeSet<(Protocol, u16)>,
    /// Machines that ask to be this node while another one has its session.
    claims: BTreeMap<IpAddr, Claim>,
}

/// What is known of a machine that asks for the place of another.
#[derive(Clone, Copy)]
struct Claim {
    since: Instant,
    asked: Instant,
}

/// What is known of an open session.
struct Open {
    number: u64,
    /// Ends it.
    ended: CancellationToken,
    /// Where its node called from; unknown in a process of tests.
    from: Option<IpAddr>,
    /// When something was heard in it last.
    heard: Instant,
}

/// Whether a machine may have a node's session.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Alone {
    /// No other machine has it, or only what is left of a node that moved.
    Yes,
    /// The one there is up: two machines are this node.
    No(IpAddr),
    /// It is not known yet whether the one there is up.
    Unknown,
}

/// An open session.
#[derive(Clone, Debug)]
pub struct Session {
    /// Its node.
    pub node: NodeId,
    /// Its number, never used again while this manager leads.
    pub number: u64,
    /// Ends when another session of the node takes its place, or the manager stops leading.
    pub ended: CancellationToken,
}

impl Default for Live {
    fn default() -> Self {
        Self {
            inner: Arc::default(),
            changed: watch::Sender::new(0),
        }
    }
}

impl Live {
    fn inner(&self) -> MutexGuard<'_, Inner> {
        self.inner.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn wake(&self) {
        self.changed
            .send_modify(|count| *count = count.wrapping_add(1));
    }

    /// Begins anew, as a leader does: every node that is not down gets a full deadline.
    pub fn begin(&self, state: &State, scope: CancellationToken, now: Instant, full: Duration) {
        let mut inner = self.inner();
        inner.scope = Some(scope);
        inner.ran = Some(now);
        inner.nodes.clear();
        for node in state
            .nodes()
            .filter(|node| node.status.state != NodeState::Down)
        {
            inner
                .nodes
                .insert(node.id, NodeLive::silent_after(now + full));
        }
        drop(inner);
        self.wake();
    }

    /// This manager runs. What it did not hear while it stood still itself (it was stopped, or its machine had no time for
    /// it) is nobody's silence: every node gets that time on top. To be called at least every [`Live::RUNS`], and before a
    /// deadline counts.
    pub fn ran(&self, now: Instant) {
        let mut inner = self.inner();
        let since = inner.ran.replace(now).unwrap_or(now);
        let still = now.saturating_duration_since(since);
        if still < Self::RUNS + STOOD_STILL {
            return;
        }
        for node in inner.nodes.values_mut() {
            node.deadline += still;
        }
        drop(inner);
        tracing::warn!(for = ?still, "this manager stood still; nodes get as much more time");
        self.wake();
    }

    /// How often a leader says that it runs.
    pub const RUNS: Duration = Duration::from_millis(100);

    /// Forgets everything: this manager leads no more.
    pub fn end(&self) {
        let mut inner = self.inner();
        inner.scope = None;
        inner.ran = None;
        inner.nodes.clear();
        drop(inner);
        self.wake();
    }

    /// Waits until this manager stops leading; at once if it does not lead.
    pub async fn ended(&self) {
        let scope = self.inner().scope.clone();
        if let Some(scope) = scope {
            scope.cancelled().await;
        }
    }

    /// Wakes whenever anything here changed.
    pub fn watch(&self) -> watch::Receiver<u64> {
        self.changed.subscribe()
    }

    /// Whether the machine at `from` may have a session of `node` at `now`, where who is up says so every `beat`. It is to ask
    /// until that is known. What it is asked for is kept by the node and not by its session, which may end and come back
    /// meanwhile.
    pub fn is_alone(&self, (node, from): (NodeId, IpAddr), now: Instant, beat: Duration) -> Alone {
        let mut inner = self.inner();
        let Some(entry) = inner.nodes.get_mut(&node) else {
            return Alone::Yes;
        };
        let claims = &mut entry.claims;
        claims.retain(|_, claim| now.saturating_duration_since(claim.asked) < ASKS_AGAIN);
        let open = entry.session.as_ref();
        let rival = open.and_then(|open| Some((open.from.filter(|it| *it != from)?, open.heard)));
        if rival.is_none() && !claims.contains_key(&from) {
            return Alone::Yes;
        }
        if claims.len() >= CLAIMS && !claims.contains_key(&from) {
            return Alone::Unknown;
        }
        let first = Claim {
            since: now,
            asked: now,
        };
        let claim = claims.entry(from).or_insert(first);
        claim.asked = now;
        match rival {
            // What was under way when it was asked for says nothing.
            Some((at, heard)) if heard >= claim.since + beat => Alone::No(at),
            _ if now >= claim.since + beat * BEATS => Alone::Yes,
            _ => Alone::Unknown,
        }
    }

    /// Opens a session of `node`, which calls from there, in place of an older one; `None` if this manager does not lead.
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
            .or_insert_with(|| NodeLive::silent_after(now + full));
        let open = Open {
            number,
            ended: ended.clone(),
            from,
            heard: now,
        };
        if let Some(older) = entry.session.replace(open) {
            older.ended.cancel();
        }
        entry.deadline = now + full;
        if let Some(from) = from {
            entry.claims.remove(&from);
        }
        (entry.ready, entry.left) = (false, false);
        drop(inner);
        self.wake();
        Some(Session {
            node,
            number,
            ended,
        })
    }

    /// Something was heard in a session: its node is there for another `full`.
    pub fn heard(&self, session: &Session, now: Instant, full: Duration) {
        self.in_session(session, |entry| {
            entry.deadline = now + full;
            if let Some(open) = &mut entry.session {
                open.heard = now;
            }
            false
        });
    }

    /// The session is over; its node keeps what is left of its deadline, or gets `grace` if it stopped in
    /// order to start again.
    pub fn close(&self, session: &Session, now: Instant, grace: Option<Duration>) {
        self.in_session(session, |entry| {
            entry.session = None;
            if let Some(grace) = grace {
                entry.deadline = entry.deadline.max(now + grace);
            }
            true
        });
    }

    /// The node has acknowledged a whole assignment: it may count as up.
    pub fn ready(&self, session: &Session) {
        self.in_session(session, |entry| !std::mem::replace(&mut entry.ready, true));
    }

    /// The node leaves for good: it is down at once.
    pub fn left(&self, session: &Session) {
        self.in_session(session, |entry| !std::mem::replace(&mut entry.left, true));
    }

    /// The node has programmed these revisions.
    pub fn acknowledged(&self, session: &Session, networks: &[(NetworkId, u64)]) {
        self.in_session(session, |entry| {
            let mut news = false;
            for (network, revision) in networks {
                news |= entry.networks.insert(*network, *revision) != Some(*revision);
            }
            news
        });
    }

    /// The node holds these images whole.
    pub fn images(&self, session: &Session, images: BTreeSet<Digest>) {
        self.in_session(session, |entry| {
            let news = *entry.images != images;
            entry.images = Arc::new(images);
            news
        });
    }

    /// Another program on the node holds these published ports.
    pub fn taken_ports(&self, session: &Session, ports: Vec<(Protocol, u16)>) {
        self.in_session(session, |entry| {
            entry.taken_ports = ports.into_iter().collect();
            true
        });
    }

    /// Nodes on which another program holds a published port.
    pub fn port_taken_on(&self, protocol: Protocol, port: u16) -> Vec<NodeId> {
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

    /// Does `act` if the session is still its node's own; wakes watchers if it says so.
    fn in_session(&self, session: &Session, act: impl FnOnce(&mut NodeLive) -> bool) {
        let mut inner = self.inner();
        let entry = inner.nodes.get_mut(&session.node);
        let own = entry.filter(|entry| {
            entry
                .session
                .as_ref()
                .is_some_and(|open| open.number == session.number)
        });
        let news = own.is_some_and(act);
        drop(inner);
        if news {
            self.wake();
        }
    }

    /// Ends the session of a node that is no longer of the cluster, and forgets the node.
    pub fn forget(&self, node: NodeId) {
        let gone = self.inner().nodes.remove(&node);
        if let Some(open) = gone.and_then(|gone| gone.session) {
            open.ended.cancel();
        }
    }

    /// Ends every session: workers open new ones at once and are told the settings of now.
    pub fn open_anew(&self) {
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

    /// Sessions that are open.
    pub fn sessions(&self) -> usize {
        let inner = self.inner();
        let open = inner.nodes.values().filter(|entry| entry.session.is_some());
        open.count()
    }

    /// Nodes that have a live memory here.
    pub fn known(&self) -> Vec<NodeId> {
        self.inner().nodes.keys().copied().collect()
    }

    /// When the next node falls silent, if nothing is heard.
    pub fn next_deadline(&self, now: Instant) -> Option<Instant> {
        let inner = self.inner();
        inner
            .nodes
            .values()
            .map(|entry| entry.deadline)
            .filter(|deadline| *deadline > now)
            .min()
    }

    /// What `plan` may wait on, as of `now`. `looked` is the index up to which this leader's plans have looked.
    pub fn seen(&self, now: Instant, looked: u64) -> Seen {
        let inner = self.inner();
        let nodes = inner
            .nodes
            .iter()
            .map(|(node, entry)| (*node, entry.seen(now)))
            .collect();
        Seen { nodes, looked }
    }

    /// Nodes that hold an image whole.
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
    fn silent_after(deadline: Instant) -> Self {
        Self {
            session: None,
            ready: false,
            left: false,
            deadline,
            networks: BTreeMap::new(),
            images: Arc::default(),
            taken_ports: BTreeSet::new(),
            claims: BTreeMap::new(),
        }
    }

    fn seen(&self, now: Instant) -> SeenNode {
        let session = match (&self.session, self.ready) {
            _ if self.left => plan::Session::Left,
            _ if self.deadline <= now => plan::Session::Silent,
            (Some(_), true) => plan::Session::Open,
            (Some(_), false) => plan::Session::Opening,
            (None, _) => plan::Session::Away,
        };
        SeenNode {
            session,
            acknowledged: self.networks.clone(),
            images: self.images.clone(),
        }
    }
}

#[cfg(test)]
#[path = "live_tests.rs"]
mod tests;
