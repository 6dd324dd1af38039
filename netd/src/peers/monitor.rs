//! Decides which tasks to probe, and which peers are unreachable.
//!
//! Pure. Time is counted in ticks that the caller has waited, and the replies are read before each decision. So a
//! daemon that was frozen or starved misses no reply.
//!
//! A container may ignore pings. Its silence therefore counts only if a task of its service has answered. Other
//! silent tasks are left to the leader, which knows their specs.

mod full_size;

use std::collections::{BTreeMap, BTreeSet};
use std::net::Ipv4Addr;
use std::time::Duration;

use skep_proto::ids::{NetworkId, NodeId, ServiceId, TaskId};
use skep_proto::view::{EndpointState, EndpointView, NetworkView, NodeView, View};

use super::frame::Echo;
use super::loss::Loss;
use crate::load_balancing::exclusion::PeerPath;
use crate::names::Mac;

pub const TICK: Duration = Duration::from_millis(50);
/// The pause between rounds while there is no traffic and every path answers at once. The caller may end it after a tick.
pub const REST: Duration = Duration::from_secs(2);
/// Ticks from one regular probe of a path to the next.
const ROUND: u32 = 5;
/// Ticks without a reply that make a path unreachable. A round and this take less than half a second.
const TIMEOUT: u64 = 4;
/// The same for a path that has not answered yet: the peer may not know this node's task, or have no WireGuard session.
/// It ends before a client repeats its SYN.
const FIRST_TIMEOUT: u64 = 12;
/// Ticks for which a path must answer before it is used again.
const RECOVERY: u64 = 40;
/// A late reply is followed by this many ticks with further probes, and by this many probes in each.
const RETRY_TICKS: u64 = 3;
const RETRY_PROBES: usize = 2;
/// The longest round trip, in ticks, that extends the timeout.
const MAX_LATENCY: u64 = 10;
/// The number of paths that one round probes. More paths take turns.
const PATHS_PER_ROUND: usize = 128;
/// The same while this node sends nothing to its peers, so that the cost of a node at rest does not grow with the cluster.
const PATHS_AT_REST: usize = 4;
/// The rounds that a rest takes the place of.
const ROUNDS_PER_REST: usize = 8;
/// A quiet node with more paths probes a silent one in one of this many rounds.
const SILENT_PERIOD: usize = 4;
/// Rounds from one probe of all paths after a loss to the next: half a minute.
const SWEEP_PERIOD: usize = 120;
/// Ticks for which probes stay quick after traffic, or after the leader has asked about a peer.
const ALERT: u64 = 100;
/// Ticks for which a task must be silent before the leader is told. Its node may not know the probe's source at first.
const REPORT_AFTER: u64 = 60;
/// The number of silent tasks that are reported for one path.
const MAX_REPORTED: usize = 8;

/// An address on a network.
type Endpoint = (NetworkId, Ipv4Addr);

/// A probe to send.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Request {
    pub network: NetworkId,
    pub source_mac: Mac,
    pub echo: Echo,
}

/// A live task on one network.
struct Target {
    task: TaskId,
    service: ServiceId,
    path: PeerPath,
    has_answered: bool,
}

/// The live tasks of a service on one network.
#[derive(Default)]
struct Service {
    /// One task on each node.
    witnesses: BTreeMap<NodeId, Ipv4Addr>,
    /// The position of the witness that was probed last.
    turn: usize,
    answers_pings: bool,
}

#[derive(Clone, Copy, Default, PartialEq, Eq)]
enum Status {
    /// No task has answered, and none is expected to.
    #[default]
    Unknown,
    Reachable,
    /// It has never answered. The first reply makes it reachable.
    NeverReached,
    Lost {
        answers_since: Option<u64>,
    },
}

#[derive(Default)]
struct Path {
    /// The peer's tasks, with the networks in turn.
    targets: Vec<Endpoint>,
    /// The target and the source of the last reply.
    preferred: Option<(Endpoint, Ipv4Addr)>,
    /// The number of other targets that were tried since then.
    attempts: usize,
    /// When the oldest unanswered probe was sent.
    waiting_since: Option<u64>,
    /// Whether an unanswered probe went to a service that answers pings.
    expects_reply: bool,
    /// The last wait timed out, so only the regular probes are sent.
    is_silent: bool,
    /// The ticks that a reply takes beyond the first.
    latency: u64,
    /// It has only draining tasks. Their silence is expected, and is not reported.
    is_unused: bool,
    /// When each task was first probed since the last reply. Kept only while the status is unknown.
    unanswered: BTreeMap<TaskId, u64>,
    status: Status,
    loss: Loss,
    /// Until then, it is probed in every round, also at rest.
    hastened_until: u64,
    /// It has been left out of a round since its last reply, which is therefore no evidence.
    is_skipped: bool,
    /// The probes of full size that were sent since the last reply to one.
    full_probes: u8,
}

impl Path {
    fn note_reply(&mut self, now: u64, target: Endpoint, echo: Echo) {
        let ticks = u64::from(sequence(now).wrapping_sub(echo.sequence));
        self.latency = (ticks.min(MAX_LATENCY).max(self.latency)).saturating_sub(1);
        self.preferred = Some((target, echo.source));
        self.unanswered.clear();
        self.is_skipped = false;
        self.loss.note_reply(echo.sequence);
        (self.attempts, self.waiting_since) = (0, None);
        (self.expects_reply, self.is_silent) = (false, false);
        self.status = match self.status {
            Status::Lost { answers_since } if now < answers_since.unwrap_or(now) + RECOVERY => {
                Status::Lost {
                    answers_since: answers_since.or(Some(now)),
                }
            }
            _ => Status::Reachable,
        };
    }

    /// Whether its probes may be far apart. A reply that is read after a rest does not show how long it took.
    fn may_rest(&self, now: u64) -> bool {
        self.status == Status::Reachable
            && self.waiting_since.is_none()
            && self.latency == 0
            && now >= self.hastened_until
            && !self.loss.is_suspected()
    }

    /// Ends a wait that has lasted too long.
    fn expire(&mut self, now: u64) {
        let timeout = match self.status {
            Status::Unknown => FIRST_TIMEOUT,
            _ => TIMEOUT + 2 * self.latency,
        };
        if self
            .waiting_since
            .take_if(|since| now >= *since + timeout)
            .is_none()
        {
            return;
        }
        self.is_silent = true;
        self.status = match (self.status, self.expects_reply) {
            (Status::Unknown | Status::NeverReached, true) => Status::NeverReached,
            (Status::Unknown | Status::Reachable, false) => Status::Unknown,
            _ => Status::Lost {
                answers_since: None,
            },
        };
    }

    /// Returns how many targets to try besides the preferred one.
    fn other_targets(&self, now: u64, is_due: bool) -> usize {
        let late = self
            .waiting_since
            .map(|since| now.saturating_sub(since + self.latency));
        match late {
            Some(1..=RETRY_TICKS) => RETRY_PROBES,
            _ => usize::from(is_due && (self.is_silent || self.preferred.is_none())),
        }
    }
}

fn sequence(now: u64) -> u16 {
    let [.., high, low] = now.to_be_bytes();
    u16::from_be_bytes([high, low])
}

/// The tasks that can be probed.
#[derive(Default)]
struct Targets {
    tasks: BTreeMap<Endpoint, Target>,
    services: BTreeMap<(NetworkId, ServiceId), Service>,
    /// The addresses whose replies the peers send to this node.
    sources: BTreeMap<NetworkId, Vec<(Mac, Ipv4Addr)>>,
}

impl Targets {
    fn service_of(&self, target: Endpoint) -> Option<&Service> {
        self.services
            .get(&(target.0, self.tasks.get(&target)?.service))
    }

    fn answers_pings(&self, target: Endpoint) -> bool {
        self.service_of(target)
            .is_some_and(|service| service.answers_pings)
    }

    /// Returns a task on another node, which shows whether the service of `target` ignores pings.
    fn next_witness(&mut self, target: Endpoint) -> Option<Endpoint> {
        let task = self.tasks.get(&target)?;
        let service = self.services.get_mut(&(target.0, task.service))?;
        service.turn = (service.turn + 1).checked_rem(service.witnesses.len())?;
        let all = service.witnesses.iter();
        let mut in_turn = all.clone().skip(service.turn).chain(all);
        let (_, address) = in_turn.find(|(node, _)| **node != task.path.node)?;
        Some((target.0, *address))
    }

    /// Returns a probe from the source `preferred` if it still exists, and else from the one whose turn it is.
    fn request(
        &self,
        (network, target): Endpoint,
        preferred: Option<Ipv4Addr>,
        turn: usize,
        now: u64,
    ) -> Option<Request> {
        let sources = self.sources.get(&network)?;
        let found = sources
            .iter()
            .find(|(_, address)| Some(*address) == preferred);
        let (source_mac, source) = *found.or_else(|| in_turn(sources, turn))?;
        let sequence = sequence(now);
        Some(Request {
            network,
            source_mac,
            echo: Echo {
                source,
                target,
                sequence,
            },
        })
    }

    /// Adds the probes of one path in this tick.
    fn probe(&mut self, path: &mut Path, now: u64, is_due: bool, requests: &mut Vec<Request>) {
        let preferred = path.preferred.filter(|_| is_due);
        if preferred.is_some() && path.status == Status::Reachable && !path.is_unused {
            path.loss.note_probe(sequence(now));
        }
        let mut probes =
            Vec::from_iter(preferred.map(|(target, source)| (target, Some(source), 0)));
        for turn in (path.attempts..).take(path.other_targets(now, is_due)) {
            probes.extend(in_turn(&path.targets, turn).map(|target| (*target, None, turn)));
            path.attempts = turn + 1;
        }
        for (target, source, turn) in probes {
            requests.extend(self.request(target, source, turn, now));
            if path.status == Status::Unknown
                && let Some(probed) = self.tasks.get(&target)
            {
                path.unanswered.entry(probed.task).or_insert(now);
            }
            if self.answers_pings(target) {
                path.expects_reply = true;
                path.is_silent &= path.status != Status::Unknown;
            } else if let Some(witness) = self.next_witness(target) {
                requests.extend(self.request(witness, None, turn, now));
            }
            if !path.is_silent {
                path.waiting_since.get_or_insert(now);
            }
        }
    }
}

fn in_turn<T>(all: &[T], turn: usize) -> Option<&T> {
    all.get(turn.checked_rem(all.len())?)
}

/// Returns the addresses on a network whose replies come to a node. Peers have known a live task for longest.
pub fn sources(network: &NetworkView, own: &NodeView) -> Vec<(Mac, Ipv4Addr)> {
    if network.ingress {
        return Vec::from_iter(
            own.ingress
                .map(|address| (Mac::of_gateway(own.number), address)),
        );
    }
    let mut local: Vec<_> = network
        .endpoints
        .iter()
        .filter(|endpoint| endpoint.node == own.id)
        .collect();
    local.sort_by_key(|endpoint| endpoint.state != EndpointState::Live);
    local
        .iter()
        .map(|endpoint| (Mac::of_address(endpoint.address), endpoint.address))
        .collect()
}

/// A draining task may be on a node that is down. Managers make it a backend again if it answers.
fn is_probed(endpoint: &EndpointView) -> bool {
    matches!(
        endpoint.state,
        EndpointState::Live | EndpointState::Draining
    )
}

/// Returns the paths that have a backend.
fn paths_in_use(view: &View) -> BTreeSet<PeerPath> {
    let paths = view.networks.iter().flat_map(|network| {
        let live = network
            .endpoints
            .iter()
            .filter(|endpoint| endpoint.state == EndpointState::Live);
        live.map(|endpoint| PeerPath::of(network, endpoint))
    });
    paths.collect()
}

/// Returns whether another node has a task to probe on a network.
pub fn has_peers(network: &NetworkView, me: NodeId) -> bool {
    let mut endpoints = network.endpoints.iter();
    endpoints.any(|endpoint| endpoint.node != me && is_probed(endpoint))
}

/// The state of the paths to all peers.
#[derive(Default)]
pub struct Monitor {
    now: u64,
    rounds: usize,
    /// Also counts the rounds that rests have taken the place of.
    elapsed_rounds: usize,
    next_sweep: usize,
    /// Ticks until the next round.
    until_round: u32,
    is_at_rest: bool,
    /// When to look for traffic again.
    busy_until: u64,
    /// The value of `elapsed_rounds` at the last probe of full size, and how many paths have had their turn for one.
    last_full: usize,
    full_turns: usize,
    targets: Targets,
    paths: BTreeMap<PeerPath, Path>,
}

impl Monitor {
    /// Follows a new view, on the networks that `can_probe` accepts.
    pub fn set_view(&mut self, view: &View, own: &NodeView, can_probe: impl Fn(NetworkId) -> bool) {
        let before = std::mem::take(&mut self.targets).tasks;
        let in_use = paths_in_use(view);
        let mut by_path: BTreeMap<PeerPath, Vec<(usize, bool, Endpoint)>> = BTreeMap::new();
        for network in view.networks.iter().filter(|network| can_probe(network.id)) {
            let sources = sources(network, own);
            if sources.is_empty() {
                continue;
            }
            self.targets.sources.insert(network.id, sources);
            for endpoint in network
                .endpoints
                .iter()
                .filter(|endpoint| is_probed(endpoint))
            {
                let key = (network.id, endpoint.address);
                let path = PeerPath::of(network, endpoint);
                let is_live = endpoint.state == EndpointState::Live;
                if !is_live && in_use.contains(&path) {
                    continue;
                }
                let has_answered = before
                    .get(&key)
                    .is_some_and(|target| target.task == endpoint.task && target.has_answered);
                let (task, service) = (endpoint.task, endpoint.service);
                self.targets.tasks.insert(
                    key,
                    Target {
                        task,
                        service,
                        path,
                        has_answered,
                    },
                );
                let service = self
                    .targets
                    .services
                    .entry((network.id, service))
                    .or_default();
                if is_live {
                    service.witnesses.insert(endpoint.node, endpoint.address);
                }
                service.answers_pings |= has_answered;
                if endpoint.node != own.id {
                    let ranked = by_path.entry(path).or_default();
                    let last = ranked.last().filter(|(_, _, last)| last.0 == network.id);
                    ranked.push((last.map_or(0, |(rank, ..)| rank + 1), !network.ingress, key));
                }
            }
        }
        self.set_paths(by_path, &in_use);
    }

    fn set_paths(
        &mut self,
        by_path: BTreeMap<PeerPath, Vec<(usize, bool, Endpoint)>>,
        in_use: &BTreeSet<PeerPath>,
    ) {
        let mut before = std::mem::take(&mut self.paths);
        for (peer, mut ranked) in by_path {
            // Ingress comes first, because its source does not come and go with this node's tasks.
            ranked.sort_unstable();
            let targets: Vec<Endpoint> = ranked.into_iter().map(|(.., key)| key).collect();
            let is_expected = targets
                .iter()
                .any(|target| self.targets.answers_pings(*target));
            let is_unused = !in_use.contains(&peer);
            let known = before.remove(&peer);
            let known = known.filter(|path| {
                path.is_unused == is_unused || !is_unused && path.status == Status::Reachable
            });
            let known = known.filter(|path| {
                is_expected || (path.status == Status::Unknown && !path.expects_reply)
            });
            let mut path = known.unwrap_or_default();
            if path
                .preferred
                .take_if(|(target, _)| !targets.contains(target))
                .is_some()
            {
                // Its silence was that of a task that has exited.
                (path.waiting_since, path.expects_reply) = (None, false);
            }
            if !path.unanswered.is_empty() {
                let current = targets.iter().filter_map(|key| self.targets.tasks.get(key));
                let current = BTreeSet::from_iter(current.map(|target| target.task));
                path.unanswered.retain(|task, _| current.contains(task));
            }
            (path.targets, path.is_unused) = (targets, is_unused);
            self.paths.insert(peer, path);
        }
    }

    /// Returns whether there is nothing to probe.
    pub fn is_idle(&self) -> bool {
        self.paths.is_empty()
    }

    /// Returns whether the last check found no traffic.
    pub fn is_at_rest(&self) -> bool {
        self.is_at_rest
    }

    /// Records a reply.
    pub fn note_reply(&mut self, network: NetworkId, echo: Echo) {
        let key = (network, echo.target);
        let Some(target) = self.targets.tasks.get_mut(&key) else {
            return;
        };
        if !std::mem::replace(&mut target.has_answered, true)
            && let Some(service) = self.targets.services.get_mut(&(network, target.service))
        {
            service.answers_pings = true;
        }
        if let Some(path) = self.paths.get_mut(&target.path) {
            path.note_reply(self.now, key, echo);
        }
    }

    /// Probes these peers quickly for a while.
    pub fn hasten(&mut self, nodes: &BTreeSet<NodeId>) {
        for (_, path) in self
            .paths
            .iter_mut()
            .filter(|(peer, _)| nodes.contains(&peer.node))
        {
            path.hastened_until = self.now + ALERT;
        }
    }

    /// Decides whether the next round is one at rest. `is_quiet` says that only probes were sent since its last call.
    pub fn check_traffic(&mut self, is_quiet: impl FnOnce() -> bool) {
        if self.until_round > 0 || self.now < self.busy_until {
            return;
        }
        self.is_at_rest = !self.is_idle() && is_quiet();
        if !self.is_at_rest && !self.is_idle() {
            self.busy_until = self.now + ALERT;
        }
    }

    /// Returns the probes to send, and how long to wait after sending them.
    pub fn step(&mut self) -> (Vec<Request>, Duration) {
        let may_rest = self.is_at_rest
            && self.until_round == 0
            && self.paths.values().all(|path| path.may_rest(self.now));

        let has_turns = self.paths.len() > PATHS_AT_REST;
        let round_groups = self.paths.len().div_ceil(PATHS_PER_ROUND);
        let mut due = None;
        let mut due_at_rest = None;
        if self.until_round == 0 {
            // One path in doubt brings quick rounds, but the turns of the others keep their pace.
            let last_turn = self.elapsed_rounds / ROUNDS_PER_REST;
            self.elapsed_rounds += if may_rest { ROUNDS_PER_REST } else { 1 };
            due_at_rest = Some(self.elapsed_rounds / ROUNDS_PER_REST)
                .filter(|turn| *turn > last_turn || !has_turns)
                .and_then(|turn| turn.checked_rem(self.paths.len().div_ceil(PATHS_AT_REST)));
            due = self.rounds.checked_rem(round_groups);
            (self.rounds, self.until_round) = (self.rounds.wrapping_add(1), ROUND);
        }
        let sweep = u64::from(ROUND) * round_groups as u64 + 1;
        let (mut requests, mut ticks) = (Vec::new(), self.until_round);
        for (index, path) in self.paths.values_mut().enumerate() {
            let was_reachable = path.status == Status::Reachable;
            path.expire(self.now);
            let is_lost = was_reachable && path.status != Status::Reachable && !path.is_unused;
            if is_lost && self.elapsed_rounds >= self.next_sweep {
                // Its cause may have cut other paths too. Every node notices a dead peer, so each looks only once.
                self.is_at_rest = false;
                self.next_sweep = self.elapsed_rounds + SWEEP_PERIOD;
                self.busy_until = self.busy_until.max(self.now + sweep);
            }

            let mut is_due = due == Some(index / PATHS_PER_ROUND);
            if self.is_at_rest
                && path.status == Status::Reachable
                && self.now >= path.hastened_until
                && !path.loss.is_suspected()
            {
                path.is_skipped |= may_rest || is_due && has_turns;
                is_due = due_at_rest == Some(index / PATHS_AT_REST);
            } else if self.is_at_rest && has_turns && path.is_silent {
                let visits = self.rounds / round_groups;
                is_due &= visits.is_multiple_of(SILENT_PERIOD);
            }
            self.targets.probe(path, self.now, is_due, &mut requests);
            if path.waiting_since.is_some() {
                ticks = 1;
            }
        }
        if may_rest {
            self.now += 1;
            self.until_round = 0;
            return (requests, REST);
        }
        self.now += u64::from(ticks);
        self.until_round -= ticks;
        (requests, TICK * ticks)
    }

    /// Returns the nodes whose tasks answer.
    pub fn reachable(&self) -> BTreeSet<NodeId> {
        let paths = self.paths.iter();
        let paths = paths.filter(|(_, path)| path.status == Status::Reachable && !path.is_skipped);
        paths.map(|(peer, _)| peer.node).collect()
    }

    /// Returns the nodes whose paths keep losing probes.
    pub fn lossy(&self) -> BTreeSet<NodeId> {
        let paths = self.paths.iter().filter(|(_, path)| path.loss.is_lasting());
        paths.map(|(peer, _)| peer.node).collect()
    }

    /// Returns tasks on the paths that are in use, but have not answered for a while and may just ignore pings.
    pub fn silent_tasks(&self) -> BTreeSet<TaskId> {
        let mut tasks = BTreeSet::new();
        for path in self.paths.values() {
            if path.status == Status::Unknown && !path.is_unused {
                let overdue = path.unanswered.iter();
                let overdue = overdue.filter(|(_, since)| self.now >= *since + REPORT_AFTER);
                tasks.extend(overdue.map(|(task, _)| *task).take(MAX_REPORTED));
            }
        }
        tasks
    }

    /// Returns the paths that are not to be used.
    pub fn unreachable(&self) -> BTreeSet<PeerPath> {
        let paths = self.paths.iter().filter(|(_, path)| !path.is_unused);
        let paths = paths
            .filter(|(_, path)| matches!(path.status, Status::NeverReached | Status::Lost { .. }));
        paths.map(|(peer, _)| *peer).collect()
    }
}

#[cfg(test)]
mod tests;
