//! What the leader concludes from the reports of the proxies. They are never logged. Pure.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use skep_proto::ids::{NodeId, TaskId};
use skep_proto::node::{Node, NodeState};
use skep_proto::rollout::{Outcome, OutcomeState};
use skep_proto::route::{Route, TRAEFIK_ENABLE};
use skep_proto::spec::ServiceSpec;
use skep_proto::task::Task;
use skep_proto::time::ClusterTime;

use super::task_report::TaskReport;
use super::{ingress_address, traefik};
use crate::state::State;

/// How long the address of a task is kept from reuse for a proxy that does not confirm its removal.
const RELEASE_TIMEOUT: Duration = Duration::from_secs(300);
/// The least time that a deploy gives tasks to listen, and a node that is up to answer.
pub(super) const MIN_WAIT: Duration = Duration::from_secs(10);
/// The longest drain while it holds up new requests.
const STARVED_DRAIN: Duration = Duration::from_secs(10);
/// The same if only streams are left, which may never end.
const STARVED_STREAM_DRAIN: Duration = Duration::from_secs(2);
/// The failures of a route that are further apart are unrelated.
const MAX_FAILURE_GAP: Duration = Duration::from_secs(4);
/// Some programs listen only on loopback.
pub(crate) const LISTEN_ADVICE: &str = "the program must listen there on all addresses (0.0.0.0)";

/// The last report of a node's proxy.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct ProxyReport {
    /// It has no backend that the state at this log index lacks.
    pub index: u64,
    /// Tasks that are no longer backends and still have requests.
    pub busy: BTreeSet<TaskId>,
    /// The recent responses of the sampled tasks, and the errors among them.
    pub samples: BTreeMap<TaskId, (u64, u64)>,
    /// More about the sampled tasks.
    pub(crate) tasks: BTreeMap<TaskId, TaskReport>,
    /// Those of `busy` that have begun to respond to all their requests.
    pub(crate) streaming: BTreeSet<TaskId>,
    /// The names of the services whose requests find no backend.
    pub(crate) starved: BTreeSet<String>,
    /// The last 502 or 503 that it has made up, by URL.
    pub(crate) failures: BTreeMap<String, RouteFailure>,
    /// Since when there has been one such failure after another, by URL.
    pub(crate) failing_since: BTreeMap<String, ClusterTime>,
    pub(crate) listens: bool,
    /// The HTTP-01 challenges that it answers.
    pub(crate) tokens: Vec<String>,
    /// Why it does not run.
    pub(crate) error: Option<String>,
    /// Since when the calls to its node fail, and why the last did.
    pub(crate) unreachable: Option<(ClusterTime, String)>,
    /// For how many seconds no task of these routes has accepted a connection, by URL.
    pub(crate) unconnected: BTreeMap<String, u64>,
}

impl ProxyReport {
    /// Replaces it with the next report of its proxy.
    pub(crate) fn renew(&mut self, mut next: Self, now: ClusterTime) {
        for (url, _) in next
            .failures
            .iter()
            .filter(|(_, failure)| failure.age <= MAX_FAILURE_GAP)
        {
            let since = self.failing_since.get(url).copied().unwrap_or(now);
            next.failing_since.insert(url.clone(), since);
        }
        *self = next;
    }
}

/// A response with 5xx that a proxy has made up.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) struct RouteFailure {
    pub(crate) age: Duration,
    pub(crate) status: u32,
    pub(crate) cause: String,
}

/// The reports that this leader has had.
#[derive(Clone, Debug, Default)]
pub struct ProxyReports {
    /// By node.
    pub nodes: BTreeMap<NodeId, Arc<ProxyReport>>,
}

pub(crate) fn runs_proxy(state: &State, node: &Node) -> bool {
    state
        .route_settings()
        .constraints
        .iter()
        .all(|it| it.met_by(node))
}

/// The nodes that are up and run a proxy if there is a route.
pub(crate) fn proxy_nodes(state: &State) -> impl Iterator<Item = &Arc<Node>> {
    state
        .nodes()
        .filter(|it| it.status.state == NodeState::Up && runs_proxy(state, it))
}

/// Whether a proxy may know a task. Its route may have been removed just now.
pub(crate) fn is_routed(state: &State, task: &Task) -> bool {
    let has_routes = |spec: &ServiceSpec| {
        let settings = state.route_settings();
        spec.options().routing.has_label
            || settings.reads_traefik()
                && (spec.labels.contains_key(TRAEFIK_ENABLE)
                    || traefik::is_enabled(settings, &spec.labels))
    };
    state.uses_routes()
        && ingress_address(state, task).is_some()
        && state.service(task.service).is_some_and(|it| {
            has_routes(&it.spec) || it.history.iter().any(|it| has_routes(&it.spec))
        })
}

impl ProxyReports {
    /// Whether a proxy may still use a task that stopped being a backend at the log index `removed`.
    fn uses(&self, state: &State, task: &Task, removed: Option<u64>) -> bool {
        let is_done = |it: &Arc<ProxyReport>| {
            removed.is_some_and(|at| it.index >= at) && !it.busy.contains(&task.id)
        };
        is_routed(state, task)
            && !proxy_nodes(state).all(|node| self.nodes.get(&node.id).is_some_and(is_done))
    }

    /// Until when the stop signal waits for the proxies, if it does.
    pub(crate) fn drains_until(
        &self,
        state: &State,
        task: &Task,
        removed: Option<u64>,
        since: ClusterTime,
    ) -> Option<ClusterTime> {
        let service = state
            .service(task.service)
            .filter(|_| self.uses(state, task, removed))?;
        let mut drain = service.spec.options().routing.drain;

        // The task's successor may be waiting for it to stop, and with it all new requests.
        let mut reports = self.nodes.values();
        if reports.any(|report| report.starved.contains(&service.spec.name)) {
            let has_only_streams = |report: &Arc<ProxyReport>| {
                removed.is_some_and(|at| report.index >= at)
                    && (!report.busy.contains(&task.id) || report.streaming.contains(&task.id))
            };
            let mut nodes = proxy_nodes(state);
            if nodes.all(|node| self.nodes.get(&node.id).is_some_and(has_only_streams)) {
                drain = drain.min(STARVED_STREAM_DRAIN);
            }
            drain = drain.min(STARVED_DRAIN);
        }
        Some(since.after(drain))
    }

    /// Until when the address of a task that has ended waits for the proxies, if it does.
    pub(crate) fn holds_until(&self, state: &State, task: &Task) -> Option<ClusterTime> {
        let is_behind = |node: &Arc<Node>| {
            self.nodes
                .get(&node.id)
                .is_none_or(|it| it.index < task.version)
        };
        let ended = state.times(task.id).ended?;
        (is_routed(state, task) && proxy_nodes(state).any(is_behind))
            .then(|| ended.after(RELEASE_TIMEOUT))
    }

    /// The last 502 or 503 that a proxy has made up for a route, with its cause.
    pub(crate) fn last_failure(&self, state: &State, url: &str) -> Option<String> {
        let failures = proxy_nodes(state)
            .filter_map(|node| Some((node, self.nodes.get(&node.id)?.failures.get(url)?)));
        let (node, failure) = failures.min_by_key(|(_, failure)| failure.age)?;
        Some(format!(
            "{} on {} {}s ago: {}",
            failure.status,
            node.description.hostname,
            failure.age.as_secs(),
            failure.cause
        ))
    }

    /// Whether some proxy serves, and all that can be reached satisfy `is_done`.
    pub(crate) fn confirm(&self, state: &State, is_done: impl Fn(&ProxyReport) -> bool) -> bool {
        let reports = proxy_nodes(state).map(|it| self.nodes.get(&it.id));
        let mut reached = reports
            .filter(|it| it.is_none_or(|it| it.unreachable.is_none() && it.error.is_none()))
            .peekable();
        reached.peek().is_some() && reached.all(|it| it.is_some_and(|it| it.listens && is_done(it)))
    }

    /// What keeps proxies from running, in reports from the log index `since` on.
    pub(crate) fn errors(&self, state: &State, since: u64) -> Vec<String> {
        if !state.nodes().any(|it| runs_proxy(state, it)) {
            return vec![
                "no node meets the constraints for proxies; see: skep route config".to_owned(),
            ];
        }
        let error = |node: &Arc<Node>| {
            let error = self
                .nodes
                .get(&node.id)
                .filter(|it| it.index >= since)?
                .error
                .as_ref()?;
            Some(format!(
                "the proxy on node {} does not run: {error}; ports and nodes are set with: skep route config",
                node.description.hostname
            ))
        };
        proxy_nodes(state).filter_map(error).collect()
    }

    /// The proxies on nodes that are up, which the leader cannot reach.
    pub(crate) fn unreachable<'a>(
        &'a self,
        state: &'a State,
        now: ClusterTime,
    ) -> impl Iterator<Item = Outcome> + 'a {
        // A node that has died counts as down by then.
        let timeout = state
            .cluster()
            .map_or(Duration::ZERO, |it| it.spec.down_after)
            .saturating_add(MIN_WAIT);
        proxy_nodes(state).filter_map(move |node| {
            let (since, why) = self.nodes.get(&node.id)?.unreachable.as_ref()?;
            let reason = format!(
                "the proxy on node {} gets no updates: {why}; open the node's control port to the managers, or exclude it with: skep route config --constraint",
                node.description.hostname
            );
            Some(waiting_or_failed(now.since(*since) >= timeout, reason))
        })
    }

    /// A proxy that has not connected to any task of a route, in reports from the log index `since` on. That of an
    /// isolated node says nothing about the tasks.
    pub(crate) fn unconnected(&self, state: &State, route: &Route, since: u64) -> Option<Outcome> {
        let url = route.url();
        proxy_nodes(state).filter(|node| !state.is_isolated(node.id)).find_map(|node| {
            let report = self.nodes.get(&node.id).filter(|it| it.index >= since)?;
            let own = report.unconnected.get(&url);
            let own = own.map(|seconds| (seconds, url.clone(), route.port));
            let (seconds, target, port) = own.or_else(|| {
                let auth = route.options.forward_auth.as_ref()?;
                let seconds = report.unconnected.get(&format!("{url} forward-auth"))?;
                let target = format!("{}, the authentication service of {url},", auth.service);
                Some((seconds, target, auth.port))
            })?;
            let is_overdue = Duration::from_secs(*seconds) >= route.wait.max(MIN_WAIT);
            let reason = if is_overdue {
                format!(
                    "no task of {target} accepts connections on port {port} from node {}; {LISTEN_ADVICE}",
                    node.description.hostname
                )
            } else {
                format!("waiting for a task of {target} to accept connections on port {port}")
            };
            Some(waiting_or_failed(is_overdue, reason))
        })
    }
}

pub(crate) fn isolation_warning(state: &State) -> Option<String> {
    let node = proxy_nodes(state).find(|node| state.is_isolated(node.id))?;
    Some(format!(
        "the proxy on node {} reaches no task on another node; to find the cause: skep network doctor",
        node.description.hostname
    ))
}

fn waiting_or_failed(is_overdue: bool, reason: String) -> Outcome {
    let state = if is_overdue {
        OutcomeState::Failed
    } else {
        OutcomeState::InProgress
    };
    Outcome { state, reason }
}
