//! Decides which nodes get visitors, by DNS records or by a floating address. Pure.
//!
//! A node is withdrawn at once, and returns only after it has served steadily. The choice is committed first; the calls
//! then make the provider agree with it.

#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use skep_proto::ids::NodeId;
use skep_proto::node::{Node, NodeState};
use skep_proto::time::ClusterTime;

use super::runs_proxy;
use crate::decision::{
    Call, CallError, Decisions, ErrorKind, Observations, Output, RecordReport, RecordTarget, Ttls,
};
use crate::plan::routes::dns::public_addresses;
use crate::state::routes::dns::Withdrawal;
use crate::state::{Entry, Published, RecordOwner, State};

/// How long a node must serve before it gets visitors again. It doubles with each further loss, so many times.
const STEADY_AFTER: Duration = Duration::from_secs(30);
const MAX_DOUBLINGS: u32 = 5;
const FORGET_LOSSES_AFTER: Duration = Duration::from_secs(3600);
/// A proxy that gets no updates for so long has outdated backends. A new leader has all reports by then.
const MAX_SILENCE: Duration = Duration::from_secs(10);
/// Keeps a response within one UDP packet.
const MAX_ADDRESSES: usize = 16;
/// A stack that is removed and deployed again keeps its records: resolvers remember for long that a name was missing.
const RELEASE_AFTER: Duration = Duration::from_secs(3600);
/// For the requests that have started just before a withdrawal took effect.
const LAST_REQUESTS: Duration = Duration::from_secs(3);

#[derive(Default)]
pub(super) struct Memory {
    histories: BTreeMap<NodeId, History>,
    /// Since when each name with the cluster's records has had no route.
    unrouted: BTreeMap<String, ClusterTime>,
    /// The calls that should be running, each with the time of its first success.
    records: Option<(Call, Option<ClusterTime>)>,
    hook: Option<(Call, Option<ClusterTime>)>,
    targets: u64,
}

#[derive(Default)]
struct History {
    /// When it was last unfit, or was first seen fit again.
    last_unfit: ClusterTime,
    is_unfit: bool,
    /// How often it was withdrawn without a maintenance turn.
    losses: u32,
}

/// In the order of preference.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
enum Fitness {
    Steady,
    Serving,
    /// Nothing speaks against it, but its proxy has not reported that it listens.
    Unknown,
    Unfit,
}

type Nodes<'a> = Vec<(&'a Arc<Node>, Fitness)>;

fn is_unfit(state: &State, observed: &Observations, node: &Node) -> bool {
    let report = observed.proxies.nodes.get(&node.id);
    let silent_since = report.and_then(|report| Some(report.unreachable.as_ref()?.0));
    node.status.state == NodeState::Down
        || !runs_proxy(state, node)
        || state.is_isolated(node.id)
        || observed.shutting_down.contains(&node.id)
        || state.departure().is_some_and(|turn| turn.node == node.id)
        || report.is_some_and(|report| report.error.is_some())
        || silent_since.is_some_and(|since| observed.now.since(since) >= MAX_SILENCE)
}

/// Returns the addresses for the records. Those of IPv4, and the last ones, stay until another node can replace them.
fn choose_addresses(old: &BTreeMap<IpAddr, NodeId>, nodes: &Nodes<'_>) -> BTreeMap<IpAddr, NodeId> {
    let mut candidates = Vec::new();
    for (node, fitness) in nodes {
        let addresses = public_addresses(node).into_iter();
        candidates.extend(addresses.map(|address| (address, node.id, *fitness)));
    }
    let is_listed = |address: &IpAddr| old.contains_key(address);
    candidates.sort_by_key(|(address, _, fitness)| (!is_listed(address), *fitness));

    let mut chosen = BTreeMap::new();
    for is_v4 in [true, false] {
        let select = |admits: &dyn Fn(bool, Fitness) -> bool| {
            let admitted = candidates.iter().filter(|(address, _, fitness)| {
                address.is_ipv4() == is_v4 && admits(is_listed(address), *fitness)
            });
            let admitted = admitted.map(|(address, node, _)| (*address, *node));
            Vec::from_iter(admitted.take(MAX_ADDRESSES))
        };
        let mut family = select(&|is_listed, fitness| {
            fitness == Fitness::Steady || is_listed && fitness != Fitness::Unfit
        });
        if family.is_empty() {
            family = select(&|_, fitness| fitness == Fitness::Serving);
        }
        chosen.extend(family);
    }

    let keeps_all = chosen.is_empty();
    if !chosen.keys().any(IpAddr::is_ipv4) {
        chosen.extend(
            old.iter()
                .filter(|(address, _)| keeps_all || address.is_ipv4()),
        );
    }
    chosen
}

/// A move interrupts connections, so the holder stays for as long as it serves.
fn choose_holder(old: Option<NodeId>, nodes: &Nodes<'_>) -> Option<NodeId> {
    let stays = nodes
        .iter()
        .any(|(node, fitness)| Some(node.id) == old && *fitness != Fitness::Unfit);
    let serving = nodes
        .iter()
        .filter(|(_, fitness)| *fitness <= Fitness::Serving);
    let best = serving.min_by_key(|(node, fitness)| (*fitness, node.number));
    best.filter(|_| !stays).map(|(node, _)| node.id).or(old)
}

fn gets_visitors(published: &Published, node: NodeId) -> bool {
    published.holder == Some(node) || published.addresses.values().any(|id| *id == node)
}

/// Notes that name servers may have addresses with these TTLs.
fn raise_ttls(published: &mut Published, ttls: &Ttls) {
    for (address, ttl) in ttls {
        let caching = published.caching.entry(*address).or_default();
        caching.ttl = caching.ttl.max(*ttl);
    }
}

/// Notes that no name server has more than `ttls` any more, so the longer TTLs run out from now on.
fn lower_ttls(published: &mut Published, ttls: &Ttls, now: ClusterTime) {
    for (address, caching) in &mut published.caching {
        let ttl = ttls.get(address).copied().unwrap_or_default();
        if ttl < caching.ttl {
            caching.expires = caching.expires.max(now.after(caching.ttl));
            caching.ttl = ttl;
        }
    }
    published
        .caching
        .retain(|_, caching| !caching.ttl.is_zero() || caching.expires > now);
}

/// Returns the TTLs with which the records are written.
fn written_ttls(state: &State, published: &Published) -> Ttls {
    let dns = &state.route_settings().dns;
    let addresses = published.addresses.keys().chain(&published.floating);
    let addresses = addresses.filter(|_| dns.keeps_records);
    addresses.map(|address| (*address, dns.ttl())).collect()
}

/// Returns when no resolver has the addresses of a withdrawn node any more, or `None` while a name server may.
fn cached_until(published: &Published, node: &Node) -> Option<ClusterTime> {
    let mut until = ClusterTime::ZERO;
    for address in public_addresses(node) {
        // Several nodes may be behind one address.
        let stays =
            published.addresses.contains_key(&address) || published.floating.contains(&address);
        if let Some(caching) = published.caching.get(&address).filter(|_| !stays) {
            if !caching.ttl.is_zero() {
                return None;
            }
            until = until.max(caching.expires);
        }
    }
    Some(until)
}

impl Memory {
    /// `hosts` are the routed names and the wildcards.
    pub(super) fn decide(
        &mut self,
        state: &State,
        observed: &Observations,
        hosts: &BTreeSet<String>,
        may_scan: bool,
        decisions: &mut Decisions,
    ) {
        if !state.route_settings().dns.directs_visitors() {
            (self.records, self.hook) = (None, None);
            return;
        }
        if may_scan {
            self.scan(state, observed, hosts, decisions);
        }
        for (call, _) in self.records.iter().chain(&self.hook) {
            decisions.run(call.clone());
        }
    }

    fn scan(
        &mut self,
        state: &State,
        observed: &Observations,
        hosts: &BTreeSet<String>,
        decisions: &mut Decisions,
    ) {
        let old = state.published();
        let dns = &state.route_settings().dns;
        let nodes = self.rate_nodes(state, observed, decisions);
        let mut next = Published::clone(old);
        if dns.floating.is_empty() {
            next.floating.clear();
            next.holder = None;
        } else {
            next.holder = choose_holder(old.holder, &nodes);
        }
        // An address that the hook has never moved may lead nowhere.
        if dns.keeps_records && next.floating.is_empty() {
            next.addresses = choose_addresses(&old.addresses, &nodes);
        } else {
            next.addresses.clear();
        }
        let ttls = written_ttls(state, &next);
        raise_ttls(&mut next, &ttls);
        if next.holder != old.holder {
            next.generation = state.applied();
        }
        for (node, _) in &nodes {
            let is_lost = gets_visitors(old, node.id) && !gets_visitors(&next, node.id);
            if is_lost && state.active_turn().is_none_or(|turn| turn.node != node.id) {
                self.histories.entry(node.id).or_default().losses += 1;
            }
        }

        if next == **old {
            self.plan_records(state, observed, hosts, decisions);
            self.follow_hook(state, observed, &mut next, decisions);
            self.follow_records(state, observed, &mut next, decisions);
            next.withdrawal = self.withdrawal(state, &next, observed, decisions);
        }
        if next != **old {
            decisions.propose("visitors", Entry::new(vec![next.into()]));
        }
    }

    fn rate_nodes<'a>(
        &mut self,
        state: &'a State,
        observed: &Observations,
        decisions: &mut Decisions,
    ) -> Nodes<'a> {
        let now = observed.now;
        self.histories.retain(|id, history| {
            let is_recent = history.is_unfit || now.since(history.last_unfit) < FORGET_LOSSES_AFTER;
            is_recent && state.node(*id).is_some()
        });

        let mut nodes = Vec::new();
        for node in state.nodes() {
            let report = observed.proxies.nodes.get(&node.id);
            if let Some((since, _)) = report.and_then(|report| report.unreachable.as_ref())
                && since.after(MAX_SILENCE) > now
            {
                decisions.wake(since.after(MAX_SILENCE));
            }
            let listens =
                report.is_some_and(|report| report.listens && report.unreachable.is_none());
            let is_unfit = is_unfit(state, observed, node);
            if is_unfit
                || self
                    .histories
                    .get(&node.id)
                    .is_some_and(|history| history.is_unfit)
            {
                let history = self.histories.entry(node.id).or_default();
                (history.last_unfit, history.is_unfit) = (now, is_unfit);
            }
            let fitness = if is_unfit {
                Fitness::Unfit
            } else if !listens || node.status.state != NodeState::Up {
                Fitness::Unknown
            } else {
                let history = self.histories.get(&node.id);
                let doublings = history.map_or(0, |history| history.losses.saturating_sub(1));
                let since = history.map_or(ClusterTime::ZERO, |history| history.last_unfit);
                let wait = STEADY_AFTER * (1 << doublings.min(MAX_DOUBLINGS));
                let steady_at = since.max(node.status.since).after(wait);
                if steady_at > now {
                    decisions.wake(steady_at);
                    Fitness::Serving
                } else {
                    Fitness::Steady
                }
            };
            nodes.push((node, fitness));
        }
        nodes
    }

    /// A new target gets a new call, so that it does not wait for the propagation of the last one.
    fn plan_records(
        &mut self,
        state: &State,
        observed: &Observations,
        hosts: &BTreeSet<String>,
        decisions: &mut Decisions,
    ) {
        let published = state.published();
        let dns = &state.route_settings().dns;
        let mut addresses = published.floating.clone();
        addresses.extend(published.addresses.keys());
        if !dns.keeps_records || addresses.is_empty() {
            self.records = None;
            return;
        }

        let wanted = hosts.iter().filter(|host| dns.wants_records(host));
        let mut target = RecordTarget {
            settings: state.route_settings_version(),
            names: wanted.cloned().collect(),
            released: BTreeSet::new(),
            withdrawn: state
                .nodes()
                .flat_map(|node| public_addresses(node))
                .collect(),
            addresses,
        };
        target.withdrawn = &target.withdrawn - &target.addresses;
        self.unrouted
            .retain(|name, _| !hosts.contains(name) && published.names.contains_key(name));
        for (name, owner) in &published.names {
            if *owner != RecordOwner::Cluster || hosts.contains(name) || !dns.wants_records(name) {
                continue;
            }
            let since = self.unrouted.entry(name.clone()).or_insert(observed.now);
            if since.after(RELEASE_AFTER) <= observed.now {
                target.released.insert(name.clone());
            } else {
                decisions.wake(since.after(RELEASE_AFTER));
                target.names.insert(name.clone());
            }
        }

        if !matches!(&self.records, Some((Call::SyncRecords(_, last), _)) if **last == target) {
            self.targets += 1;
            self.records = Some((Call::SyncRecords(self.targets, Arc::new(target)), None));
        }
    }

    /// The output of a call is handled again in each scan, until what follows from it is committed.
    fn follow_records(
        &mut self,
        state: &State,
        observed: &Observations,
        next: &mut Published,
        decisions: &mut Decisions,
    ) {
        let Some((call @ Call::SyncRecords(..), succeeded)) = &mut self.records else {
            return;
        };
        let Some((Call::SyncRecords(_, target), output)) = observed.calls.returned(&call.id())
        else {
            return;
        };
        let before = next.clone();
        if let Output::UnknownTtls(names, ttls) = output {
            let names = names.iter().cloned();
            next.names
                .extend(names.map(|name| (name, RecordOwner::Cluster)));
            raise_ttls(next, ttls);
            if *next == before {
                self.targets += 1;
                self.records = Some((Call::SyncRecords(self.targets, target.clone()), None));
            }
            return;
        }
        let Output::Records(RecordReport {
            owners,
            ttls,
            error,
        }) = output
        else {
            return;
        };

        // A name that has failed keeps what is known of it.
        next.names.retain(|name, _| {
            target.names.contains(name) || error.is_some() && target.released.contains(name)
        });
        next.names.extend(owners.clone());
        raise_ttls(next, ttls);

        // A name that never was the cluster's holds up no reboot.
        let is_late = |(name, owner): (&String, &RecordOwner)| {
            *owner == RecordOwner::Cluster && !owners.contains_key(name)
        };
        let is_complete = !next.names.iter().any(is_late);
        if is_complete {
            // A secondary may lack a new address yet, and Cloudflare's proxy hides all.
            let mut remaining = written_ttls(state, next);
            for (address, ttl) in ttls {
                let longest = remaining.entry(*address).or_default();
                *longest = (*longest).max(*ttl);
            }
            lower_ttls(next, &remaining, observed.now);
            succeeded.get_or_insert(observed.now);
        }
        if *next != before {
            return;
        }

        if let Some(error) = error {
            decisions.reject(call.id(), CallError::new(ErrorKind::Other, error));
        } else {
            decisions.record(call.id(), Vec::new());
        }
    }

    fn follow_hook(
        &mut self,
        state: &State,
        observed: &Observations,
        next: &mut Published,
        decisions: &mut Decisions,
    ) {
        let published = state.published();
        let Some(holder) = published.holder else {
            self.hook = None;
            return;
        };
        let call = Call::MoveAddress {
            holder,
            generation: published.generation,
            settings: state.route_settings_version(),
        };
        let id = call.id();
        self.hook.take_if(|(last, _)| *last != call);
        let (_, succeeded) = self.hook.get_or_insert((call, None));
        if observed.calls.returned(&id).is_some() {
            succeeded.get_or_insert(observed.now);
            decisions.record(id, Vec::new());
        }
        if succeeded.is_some() {
            next.floating
                .clone_from(&state.route_settings().dns.floating);
        }
    }

    /// Says when the node of a turn has had its last visitor, once the provider has confirmed the committed choice.
    fn withdrawal(
        &self,
        state: &State,
        published: &Published,
        observed: &Observations,
        decisions: &mut Decisions,
    ) -> Option<Withdrawal> {
        let turn = state.departure()?;
        let is_withdrawn = !gets_visitors(published, turn.node);
        // A name may be handed over during the turn.
        let mut earliest = ClusterTime::ZERO;
        if is_withdrawn && self.records.is_some() {
            earliest = cached_until(published, state.node(turn.node)?)?.after(LAST_REQUESTS);
        }
        if let Some(known) = published.withdrawal.filter(|known| known.is_for(turn)) {
            let ends = known.ends.max(earliest);
            return Some(Withdrawal { ends, ..known });
        }

        let mut ends = observed.now.max(earliest);
        if is_withdrawn {
            if let Some((_, moved)) = self.hook {
                ends = ends.max(moved?.after(LAST_REQUESTS));
            }
            if let Some((_, changed)) = self.records
                && published.floating.is_empty()
            {
                let ttl = state.route_settings().dns.ttl();
                ends = ends.max(changed?.after(ttl + LAST_REQUESTS));
            }
        } else {
            // No other node can take them, unless its report has yet to come.
            let informed_at = observed.liveness.leading_since.after(MAX_SILENCE);
            if informed_at > observed.now {
                decisions.wake(informed_at);
                return None;
            }
        }
        Some(Withdrawal {
            node: turn.node,
            requested: turn.requested,
            ends,
        })
    }
}
