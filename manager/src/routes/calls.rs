//! The calls for routes: to the proxies, and to the CAs.

mod acme;
pub(crate) mod dns;
mod issue;
mod orders;
mod renewal;
mod sync;
pub(crate) mod table;

use std::collections::BTreeMap;
use std::sync::Arc;

use skep_proto::ids::NodeId;
use tokio::sync::{Mutex, watch};

use super::{ProxyReport, ProxyReports};
use crate::plan::routes::dns::DnsReport;
use crate::raft_store::RaftStore;
use crate::routes::RouteIndex;
use crate::state::{Entry, RouteOperation, State};
use crate::streams::NodeChannels;
use dns::challenges::Challenges;

/// The name of the internal CA's key.
pub(crate) const INTERNAL_CA: &str = "internal";

/// The last reports of the proxies, which the leader shares with users' calls. Clones share them.
#[derive(Clone)]
pub(crate) struct Proxies {
    reports: watch::Sender<ProxyReports>,
    wakeups: watch::Sender<u64>,
    pub(super) dns: Arc<parking_lot::Mutex<DnsReport>>,
    /// That of the last state that was asked for.
    route_index: Arc<parking_lot::Mutex<Option<IndexedRoutes>>>,
}

/// The log index of a state, and its routes.
type IndexedRoutes = (u64, Arc<RouteIndex>);

impl Proxies {
    /// A change that a decision may wait for is announced through `wakeups`.
    pub(crate) fn new(wakeups: watch::Sender<u64>) -> Self {
        Self {
            reports: watch::Sender::default(),
            wakeups,
            dns: Arc::default(),
            route_index: Arc::default(),
        }
    }

    /// Returns the routes of a committed state. All watchers of a deploy share them.
    pub(crate) fn route_index(&self, state: &State) -> Arc<RouteIndex> {
        let mut last = self.route_index.lock();
        last.take_if(|(index, _)| *index != state.applied());
        let (_, routes) = last.get_or_insert_with(|| (state.applied(), RouteIndex::of(state)));
        Arc::clone(routes)
    }

    pub(crate) fn dns_report(&self) -> DnsReport {
        self.dns.lock().clone()
    }

    pub(crate) fn reports(&self) -> ProxyReports {
        self.reports.borrow().clone()
    }

    pub(crate) fn watch_reports(&self) -> watch::Receiver<ProxyReports> {
        self.reports.subscribe()
    }

    pub(crate) fn retain(&self, is_kept: impl Fn(NodeId) -> bool) {
        self.reports.send_if_modified(|reports| {
            let count = reports.nodes.len();
            reports.nodes.retain(|node, _| is_kept(*node));
            reports.nodes.len() != count
        });
    }

    /// Changes the report of a node. Most reports only confirm a newer index, which matters only if it `is_awaited`.
    fn note(&self, node: NodeId, is_awaited: bool, change: impl FnOnce(&mut ProxyReport)) {
        // An ACME order waits until the proxies serve.
        let health = |report: &ProxyReport| {
            (
                report.listens,
                report.error.is_some(),
                report.unreachable.is_some(),
            )
        };

        let mut wakes = false;
        self.reports.send_if_modified(|reports| {
            let report = reports.nodes.entry(node).or_default();
            let old = report.clone();
            change(Arc::make_mut(report));
            let is_changed = old != *report;
            wakes = is_changed && is_awaited || health(&old) != health(report);
            is_changed
        });
        if wakes {
            self.wakeups.send_modify(|_| {});
        }
    }
}

/// What the calls for routes share during one term.
pub(crate) struct RouteCalls {
    pub(super) store: RaftStore,
    nodes: NodeChannels,
    pub(super) proxies: Proxies,
    pub(super) dns_challenges: Challenges,
    /// What the nodes should have. At first it names no node.
    desired: watch::Sender<Arc<sync::Desired>>,
    /// The responses to the open HTTP-01 challenges, by token.
    challenges: watch::Sender<BTreeMap<String, String>>,
    /// Held while the ACME account is created, or an order is placed and stored.
    account: Mutex<()>,
    /// What the CA has said of each host's certificate.
    renewals: Mutex<BTreeMap<String, renewal::Schedule>>,
}

impl RouteCalls {
    pub(crate) fn new(store: RaftStore, nodes: NodeChannels, proxies: Proxies) -> Self {
        // What an earlier term has found may be long outdated.
        *proxies.dns.lock() = DnsReport::default();
        Self {
            store,
            nodes,
            proxies,
            dns_challenges: Challenges::default(),
            desired: watch::Sender::default(),
            challenges: watch::Sender::default(),
            account: Mutex::default(),
            renewals: Mutex::default(),
        }
    }

    /// Commits a new key. This is the one write that no step decides: a call must not use a key that could be lost.
    pub(super) async fn store_key(&self, put: RouteOperation) -> Result<(), String> {
        let outcome = self.store.propose(Entry::new(vec![put.into()])).await;
        match outcome.map_err(|error| error.to_string())?.dropped.first() {
            Some(dropped) => Err(dropped.reason.to_string()),
            None => Ok(()),
        }
    }
}
