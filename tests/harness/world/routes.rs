//! Worlds with all faults and local volumes, in which services have routes. Each machine has a proxy with requests in
//! flight, and the leader orders certificates from a CA that often fails.
//!
//! 25. No route is held twice.
//! 26. Within its drain time, a task is not signalled while the proxy of a node that is up uses it.
//! 27. Orders for a host keep their back-off and the CA's limit, whichever leader places them.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use skep_manager::plan::Plan;
use skep_manager::routes::{ProxyReport, backends, sampled_tasks, served};
use skep_manager::state::{Change, Entry, Issued, RouteOperation, State, VolumeOperation};
use skep_manager::testing::{Output, listening};
use skep_proto::file::Content;
use skep_proto::ids::{NodeId, TaskId};
use skep_proto::node::NodeState;
use skep_proto::service::Service;
use skep_proto::spec::ServiceSpec;
use skep_proto::time::{ClusterTime, WallTime};

use super::calls::Response;
use super::leader::Leader;
use super::rng::Rng;
use super::{World, visitors, volumes};
use crate::builders;
use crate::check::InvariantViolation;

const DRAIN: Duration = Duration::from_secs(3);
/// So short that certificates are renewed within a world.
const LIFETIME_MS: u64 = 9000;

/// A planted bug.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum RoutingBug {
    /// A proxy does not report its requests in flight.
    HidesRequests,
    /// The time for the next attempt is not stored.
    ForgetsBackoff,
    /// The DNS provider reports success, and keeps the first records.
    KeepsRecords,
}

/// How often things happened in a world.
#[derive(Clone, Copy, Default, Debug)]
pub struct RoutingSummary {
    /// Reports of a task that drains.
    pub drains: usize,
    /// Certificates that replaced another.
    pub renewals: usize,
    /// Entries after which an update had failed on its error rate.
    pub failed_updates: usize,
    /// Changes of the records or of the floating address, after the first.
    pub redirections: usize,
}

#[derive(Default)]
pub(super) struct Routing {
    bug: Option<RoutingBug>,
    proxies: BTreeMap<NodeId, Proxy>,
    /// The number of orders for each host, and when the last began unless it has succeeded.
    orders: BTreeMap<String, (usize, Option<ClusterTime>)>,
    summary: RoutingSummary,
    pub(super) outside: visitors::Outside,
}

#[derive(Default)]
struct Proxy {
    index: u64,
    backends: BTreeSet<TaskId>,
    /// When the last request to each task ends.
    requests: BTreeMap<TaskId, u64>,
}

/// Runs one such world.
///
/// # Errors
/// The invariants that broke first.
pub fn simulate_with_routes(
    seed: u64,
    bug: Option<RoutingBug>,
) -> Result<RoutingSummary, Vec<InvariantViolation>> {
    let mut world = World::with_routes(seed, bug);
    world.simulate()?;
    Ok(RoutingSummary {
        redirections: world.routing.outside.changes.saturating_sub(1),
        ..world.routing.summary
    })
}

/// The first settings of a cluster, with ACME on.
///
/// # Panics
/// If they are refused.
pub fn enable_acme() -> Change {
    acme_with(&[])
}

fn acme_with(others: &[(&str, &str)]) -> Change {
    let changes = [("acme", "on"), ("acme-directory", "https://ca.test")]
        .iter()
        .chain(others);
    let changes = changes.map(|(name, text)| ((*name).into(), (*text).into()));
    let settings = skep_manager::routes::Settings::default().with(&changes.collect());
    RouteOperation::PutSettings(0, Arc::new(settings.unwrap())).into()
}

/// Gives a new service a route, which another may have already.
pub(super) fn give(mut service: Arc<Service>, rng: &mut Rng) -> Arc<Service> {
    if rng.in_thousand(250) {
        service = volumes::give(&service, rng);
    }
    let mut spec = ServiceSpec::clone(&service.spec);
    spec.labels.extend([
        (
            "skep.route".into(),
            format!(
                "https://h{}.test/p{},port=80,tls=acme",
                rng.below(3),
                rng.below(2)
            ),
        ),
        ("skep.route-drain".into(), format!("{DRAIN:?}")),
        ("skep.update-max-error-rate".into(), "0.1".into()),
    ]);
    Arc::new(builders::service(service.id.bits(), spec))
}

impl World {
    pub(super) fn with_routes(seed: u64, bug: Option<RoutingBug>) -> Self {
        let mut world = Self::new(seed, None);
        (world.user.routes, world.routing.bug) = (true, bug);
        world.routing.outside.ignores_changes = bug == Some(RoutingBug::KeepsRecords);
        (world.user.volumes, world.disks) = (true, Some(volumes::Disks::default()));
        world.begin_with_entry(Entry::new(vec![
            VolumeOperation::SetOnLoss(None).into(),
            acme_with(visitors::settings(seed)),
        ]));
        world
    }

    /// Ends the requests that are over, and sends a new one to each backend that has none.
    pub(super) fn route_requests(&mut self) {
        let now = self.now;
        for proxy in self.routing.proxies.values_mut() {
            proxy.requests.retain(|_, end| *end > now);
            for task in &proxy.backends {
                proxy
                    .requests
                    .entry(*task)
                    .or_insert_with(|| now + self.rng.below(2000));
            }
        }
    }

    /// Sends a node its table, and takes the report of its proxy. The call goes on.
    pub(super) fn sync_proxy(
        &mut self,
        number: u64,
        leader: &mut Leader,
        node: NodeId,
    ) -> Response {
        if !self.reaches(number, node) || self.rng.in_thousand(300) {
            return None;
        }
        let state = self.state(number);
        let proxy = self.routing.proxies.entry(node).or_default();
        if proxy.index > state.applied() {
            return None;
        }
        if proxy.index < state.applied() {
            let routes = served(&state).routes;
            let all = routes
                .iter()
                .flat_map(|(service, route)| backends(&state, service, route));
            proxy.backends = all.map(|backend| backend.task).collect();
            proxy.index = state.applied();
        }

        let hides_requests = self.routing.bug == Some(RoutingBug::HidesRequests);
        let busy = proxy
            .requests
            .keys()
            .filter(|task| !proxy.backends.contains(task) && !hides_requests);
        // Every third version answers half of its requests with errors.
        let failing = state.updating().filter(|service| service.template % 3 == 2);
        let sampled = failing.flat_map(|service| sampled_tasks(&state, service));
        let mut report = listening(ProxyReport::default());
        report.index = proxy.index;
        report.busy = busy.copied().collect();
        report.samples = sampled.map(|task| (task, (10, 5))).collect();
        let report = Arc::new(report);

        self.routing.summary.drains += report.busy.len();
        leader.look |= leader.proxies.nodes.insert(node, report.clone()) != Some(report);
        None
    }

    /// The CA takes about a second, and often refuses.
    pub(super) fn issue_certificate(&mut self, number: u64) -> Response {
        if self.rng.in_thousand(900) {
            return None;
        }
        let (_, wall) = self.time(number);
        let until = WallTime::from_unix_millis(wall.unix_millis() + LIFETIME_MS);
        let result = if self.rng.in_thousand(300) {
            Err("refused".to_owned().into())
        } else {
            Ok(Issued::new(Content::new(vec![1]), wall, until))
        };
        Some(Ok(Output::Certificate(result)))
    }

    pub(super) fn plant_routing_bug(&self, entry: &mut Entry) {
        for operation in &mut entry.changes {
            if let Change::Route(RouteOperation::PutCertificate(_, record)) = operation
                && self.routing.bug == Some(RoutingBug::ForgetsBackoff)
            {
                Arc::make_mut(record).retry_at = entry.time;
            }
        }
    }

    /// Checks the stop signals that a plan allows. A task that was replaced while its node was down is no planned stop.
    pub(super) fn review_drains(&mut self, state: &State, plan: &Plan, time: ClusterTime) {
        // A deposed leader's plan is never committed.
        if !self.user.routes || state.applied() < self.newest.applied() {
            return;
        }
        let mut after = state.draft();
        after.apply(
            state.applied() + 1,
            &plan.clone().into_entry(time, WallTime::default()),
        );
        for change in &plan.changes {
            let Change::Drained { task } = change else {
                continue;
            };
            let times = after.times(*task);
            let up = after.nodes().filter(|it| it.status.state == NodeState::Up);
            let mut proxies = up.filter_map(|it| self.routing.proxies.get(&it.id));
            if proxies.any(|it| it.backends.contains(task) || it.requests.contains_key(task))
                && !times.lost
                && times.stopping.is_some_and(|at| time < at.after(DRAIN))
            {
                self.note(
                    26,
                    Err(format!("task {task} is signalled while a proxy uses it")),
                );
            }
        }
    }

    pub(super) fn check_routes(&mut self, before: &State, after: &State) {
        if !self.user.routes {
            return;
        }
        let mut urls = BTreeSet::new();
        let all = served(after);
        for (service, route) in &all.routes {
            if !urls.insert(route.url()) {
                self.note(25, Err(format!("{} is held twice", route.url())));
            }
            self.routing.summary.failed_updates += service
                .update
                .iter()
                .filter(|it| it.message.contains("5xx"))
                .count();
        }
        for host in (0..3).map(|it| format!("h{it}.test")) {
            let [old, new] =
                [before, after].map(|it| it.certificate(&host).cloned().unwrap_or_default());
            let (count, unmet) = self.routing.orders.entry(host.clone()).or_default();
            if new.issued != old.issued {
                self.routing.summary.renewals += usize::from(old.issued.is_some());
                *unmet = None;
            } else if let Some(at) = new.orders.last().filter(|_| new.orders != old.orders) {
                *count += 1;
                if unmet
                    .replace(*at)
                    .is_some_and(|last| at.since(last) < Duration::from_secs(10))
                    || *count > 5
                {
                    self.note(27, Err(format!("{host} is ordered too often")));
                }
            }
        }
    }
}
