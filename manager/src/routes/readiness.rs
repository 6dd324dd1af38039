//! Decides whether the routes of a deployed service are served. Pure.

use std::collections::BTreeMap;
use std::sync::Arc;

use skep_proto::ids::ServiceId;
use skep_proto::rollout::{Outcome, OutcomeState};
use skep_proto::route::wildcard_of;
use skep_proto::service::Service;
use skep_proto::task::TaskState;
use skep_proto::time::{ClusterTime, WallTime};

use super::certificates::{self, Order};
use crate::plan::routes::dns::{DnsReport, lack_of_addresses};
use crate::plan::routes::{ProxyReports, Served, served, validate};
use crate::state::{RecordOwner, State};

/// Whether a host waits for its first records. A resolver that is asked too early remembers that it is missing.
fn lacks_records(state: &State, host: &str) -> bool {
    let names = &state.published().names;
    let is_own = |wildcard: String| names.get(&wildcard) == Some(&RecordOwner::Cluster);
    state.route_settings().dns.wants_records(host)
        && !names.contains_key(host)
        && !wildcard_of(host).is_some_and(is_own)
}

/// The routes and certificates of one state. They are found once for all services, because that visits every route.
pub(crate) struct RouteIndex {
    served: Served,
    /// Positions in `served.routes`.
    by_service: BTreeMap<ServiceId, Vec<usize>>,
    wanted: BTreeMap<String, Order>,
}

impl RouteIndex {
    pub(crate) fn of(state: &State) -> Arc<Self> {
        let served = served(state);
        let mut by_service = BTreeMap::<_, Vec<_>>::new();
        for (position, (service, _)) in served.routes.iter().enumerate() {
            by_service.entry(service.id).or_default().push(position);
        }
        Arc::new(Self {
            wanted: certificates::wanted(state, &served),
            served,
            by_service,
        })
    }
}

/// The outcome of a deploy whose tasks run, unless its routes are served.
pub(crate) fn readiness(
    state: &State,
    service: &Service,
    index_of: &dyn Fn() -> Arc<RouteIndex>,
    reports: &ProxyReports,
    dns: &DnsReport,
    now: (ClusterTime, WallTime),
) -> Option<Outcome> {
    let all = state.is_routed(service.id).then(index_of)?;
    let RouteIndex {
        served,
        wanted,
        by_service,
    } = &*all;
    let positions = by_service.get(&service.id)?.iter();
    let routes = positions.filter_map(|position| served.routes.get(*position));
    let outcome = |state, reason| Some(Outcome { state, reason });
    if let Some(error) = reports.errors(state, service.version).into_iter().next() {
        return outcome(OutcomeState::Failed, error);
    }
    let (mut index, mut pending) = (service.version, None);
    for (_, route) in routes.clone() {
        let invalid_users = validate::invalid_users(state, route);
        if let Some(why) = invalid_users.or_else(|| served.auth_warning(state, route)) {
            return outcome(OutcomeState::Failed, why);
        }
        if lacks_records(state, &route.host) {
            let result = dns.records.as_ref();
            let error = result.and_then(|result| result.current_errors(state)?.get(&route.host));
            if let Some(why) = lack_of_addresses(state).as_ref().or(error) {
                let reason = format!("the tasks run, but {} has no DNS record: {why}", route.host);
                return outcome(OutcomeState::Failed, reason);
            }
            pending = Some(format!("waiting for the DNS records of {}", route.host));
        }
        let order = certificates::order_for(wanted, &route.host);
        let Some(order) = order.filter(|_| route.tls.is_some()) else {
            continue;
        };
        if order.is_met(state, now.1) {
            index = index.max(state.certificate(&order.host).map_or(0, |it| it.version));
        } else if let Some(why) = order.obstacle(state, now.0) {
            return outcome(
                OutcomeState::Failed,
                format!(
                    "the tasks run, but there is no certificate for {}: {why}",
                    route.host
                ),
            );
        } else {
            pending = Some(format!("waiting for the certificate of {}", route.host));
        }
    }
    let unconnected = routes.filter_map(|(_, it)| reports.unconnected(state, it, service.version));
    if let Some(outcome) = reports.unreachable(state, now.0).chain(unconnected).next() {
        return Some(outcome);
    }
    // An earlier report knows nothing of the newest tasks.
    let running = state
        .tasks_of(service.id)
        .filter(|it| it.status.state == TaskState::Running);
    let index = running.map(|it| it.version).fold(index, u64::max);
    // An error from before the deploy may have ended; the next report decides.
    let is_confirmed =
        reports.errors(state, 0).is_empty() && reports.confirm(state, |it| it.index >= index);
    let unconfirmed = (!is_confirmed).then(|| "waiting for the proxies".to_owned());
    outcome(OutcomeState::InProgress, pending.or(unconfirmed)?)
}
