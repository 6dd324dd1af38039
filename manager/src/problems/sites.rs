//! The rules for sites whose requests the proxies cannot deliver, although their tasks may run. Pure.

use std::collections::BTreeMap;
use std::time::Duration;

use skep_proto::ids::ServiceId;

use super::kind;
use super::report::{Report, Subject};
use crate::plan::routes::proxies::proxy_nodes;
use crate::plan::routes::validate::invalid_users;
use crate::plan::routes::{ProxyReport, Served};
use crate::state::State;

/// A task may take this long to listen, and a failover to end.
const GRACE: Duration = Duration::from_secs(10);

/// What the rules need of the served routes.
#[derive(Default)]
pub(super) struct Sites {
    /// By URL.
    owners: BTreeMap<String, ServiceId>,
    /// Why a site admits nobody.
    locked: BTreeMap<ServiceId, String>,
    /// Why a router in Traefik's labels is left out.
    refused: BTreeMap<ServiceId, String>,
}

/// What proxies say of one route.
struct Complaint {
    cause: String,
    /// Whether one of them connects to no task at all.
    is_total: bool,
}

impl Sites {
    pub(super) fn of(state: &State, served: &Served) -> Self {
        let routes = || served.routes.iter();
        let locked = routes().filter_map(|(service, route)| {
            let why = served
                .auth_warning(state, route)
                .or_else(|| invalid_users(state, route))?;
            Some((service.id, why))
        });
        Self {
            owners: routes()
                .map(|(service, route)| (route.url(), service.id))
                .collect(),
            locked: locked.collect(),
            refused: served
                .refused
                .iter()
                .map(|(service, why)| (service.id, why.clone()))
                .collect(),
        }
    }

    pub(super) fn examine(&self, report: &mut Report<'_>) {
        let state = report.state;
        let should_serve = |id| {
            state
                .service(id)
                .filter(|service| service.spec.mode.replicas() != Some(0))
        };

        let mut complaints = BTreeMap::new();
        for node in proxy_nodes(state) {
            let proxy = report.facts.proxies.nodes.get(&node.id);
            if let Some(proxy) = proxy.filter(|proxy| proxy.unreachable.is_none()) {
                // The proxy of a faulty node says nothing about the clients of the others.
                let is_sound = state.condition(node.id).is_none();
                for (service, mut complaint) in
                    self.complaints(report, proxy, &node.description.hostname)
                {
                    complaint.is_total &= is_sound;
                    if complaint.is_total || !complaints.contains_key(&service) {
                        complaints.insert(service, complaint);
                    }
                }
            }
        }
        for (service, cause) in &self.locked {
            complaints.insert(
                *service,
                Complaint {
                    cause: cause.clone(),
                    is_total: true,
                },
            );
        }

        for (id, complaint) in complaints {
            if let Some(service) = should_serve(id) {
                report
                    .add(
                        kind::SITE_FAILING,
                        Subject::Service(service),
                        &complaint.cause,
                    )
                    .critical_if(complaint.is_total)
                    .advise("for details", "skep route ls");
            }
        }
        for (id, cause) in &self.refused {
            if let Some(service) = should_serve(*id) {
                report
                    .add(kind::ROUTER_NOT_SERVED, Subject::Service(service), cause)
                    .advise(
                        "correct or remove the router's labels; to see what is served",
                        "skep route ls",
                    );
            }
        }
    }

    fn complaints(
        &self,
        report: &Report<'_>,
        proxy: &ProxyReport,
        host: &str,
    ) -> Vec<(ServiceId, Complaint)> {
        let mut found = Vec::new();
        let mut add = |url: &str, cause, is_total| {
            found.extend(
                self.owners
                    .get(url)
                    .map(|service| (*service, Complaint { cause, is_total })),
            );
        };

        for (url, since) in &proxy.failing_since {
            if let Some(last) = proxy
                .failures
                .get(url)
                .filter(|_| report.facts.now.since(*since) >= GRACE)
            {
                let what = match last.status {
                    504 => format!("gets no response for {url}"),
                    status => format!("keeps responding to {url} with {status}"),
                };
                add(
                    url,
                    format!("the proxy on {host} {what}: {}", last.cause),
                    false,
                );
            }
        }
        for (target, _) in proxy
            .unconnected
            .iter()
            .filter(|(_, seconds)| **seconds >= GRACE.as_secs())
        {
            // The key of an authentication service has a word after the URL.
            let url = target.split(' ').next().unwrap_or(target);
            add(
                url,
                format!("no task of {target} accepts connections from the proxy on {host}"),
                true,
            );
        }
        found
    }
}
