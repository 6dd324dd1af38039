//! The rules for routes and their certificates. Pure.

use std::collections::BTreeMap;

use skep_proto::ids::ServiceId;
use skep_proto::route::{Issuer, Route};
use skep_proto::service::Service;

use super::cluster::{ahead_of, expiry_text};
use super::kind;
use super::report::{Report, Subject, listed};
use super::sites::Sites;
use crate::plan::routes::dns::Wildcards;
use crate::plan::routes::{Backends, served};
use crate::state::State;
use crate::state::routes::RouteSources;

/// The served routes. Reading them from the labels of all services is costly, so it is repeated only after a change.
#[derive(Default)]
pub(super) struct RouteIndex {
    /// `None` while the routes also depend on the progress of an update.
    sources: Option<RouteSources>,
    by_service: BTreeMap<ServiceId, Vec<Route>>,
    issuers: BTreeMap<String, Issuer>,
    wildcards: Wildcards,
    pub(super) sites: Sites,
}

impl RouteIndex {
    /// Returns the services whose routes have changed.
    pub(super) fn refresh(&mut self, state: &State) -> Vec<ServiceId> {
        if self
            .sources
            .as_ref()
            .is_some_and(|sources| sources.are_current(state))
        {
            return Vec::new();
        }
        let served = served(state);
        self.sources = served.unfinished.is_empty().then(|| state.route_sources());

        self.sites = Sites::of(state, &served);
        let before = std::mem::take(&mut self.by_service);
        self.wildcards = Wildcards::of(state.route_settings(), &served);
        let wildcards = self.wildcards.0.iter();
        self.issuers = wildcards.map(|name| (name.clone(), Issuer::Acme)).collect();
        for (service, route) in served.routes {
            if let Some(issuer) = &route.tls {
                self.issuers.insert(route.host.clone(), issuer.clone());
            }
            self.by_service.entry(service.id).or_default().push(route);
        }

        let all = before.keys().chain(self.by_service.keys()).copied();
        all.filter(|id| before.get(id) != self.by_service.get(id))
            .collect()
    }

    /// Runs after the other rules for the service: a start or an update may leave a route without backends for a moment.
    pub(super) fn examine_backends(
        &self,
        report: &mut Report<'_>,
        service: &Service,
        has_exited: bool,
    ) {
        let (state, name) = (report.state, &service.spec.name);
        let Some(routes) = self.by_service.get(&service.id) else {
            return;
        };
        let is_failing = report.has_critical_problem();
        let is_settled = state.running_tasks(service.id) > 0 && service.unfinished().is_none();
        if !is_failing && !is_settled && !has_exited {
            return;
        }

        let backends = Backends::of(state, service);
        // A route without a port only redirects.
        let unserved = routes
            .iter()
            .filter(|route| route.port != 0 && backends.of_route(route).next().is_none());
        let urls = Vec::from_iter(unserved.map(Route::url));
        if urls.is_empty() {
            return;
        }

        let cause = format!("no task gets the requests for {}", listed(&urls));
        let (advice, command) = if is_failing {
            ("fix the other problem of this service", String::new())
        } else {
            let advice = if has_exited {
                "its tasks have exited with code 0, and are not restarted; to start them again"
            } else {
                "its tasks were started before its routes; to replace them"
            };
            (advice, format!("skep service update --force {name}"))
        };
        report
            .add(kind::NO_BACKENDS, Subject::Service(service), &cause)
            .critical_if(true)
            .advise(advice, &command);
    }

    pub(super) fn examine_certificates(&self, report: &mut Report<'_>) {
        for (host, issuer) in &self.issuers {
            if *issuer != Issuer::Acme || !self.wildcards.cover(report.state, host) {
                certificate(report, host, issuer);
            }
        }
    }
}

/// One failure may be the CA's bad moment.
const FAILED_RENEWALS: u32 = 2;
/// A CA usually takes seconds, but an attempt waits up to an hour for it.
const SLOW_ORDER: std::time::Duration = std::time::Duration::from_secs(120);

/// Whether the first attempt for a host is under way, and nobody has been told that its certificate is missing.
fn is_first_order(report: &Report<'_>, host: &str) -> bool {
    let key = crate::state::ProblemKey {
        name: kind::CERTIFICATE_MISSING.name.to_owned(),
        object_type: "certificate".to_owned(),
        object: host.to_owned(),
        object_id: String::new(),
    };
    let is_announced = report
        .state
        .webhooks()
        .values()
        .any(|webhook| webhook.announced.contains_key(&key));
    !is_announced
        && report.state.certificate(host).is_none_or(|record| {
            record.attempts == 0
                || record.attempts == 1 && report.facts.now < record.retry_at.after(SLOW_ORDER)
        })
}

fn certificate(report: &mut Report<'_>, host: &str, issuer: &Issuer) {
    let (state, wall) = (report.state, report.facts.wall);
    let record = state.certificate(host);
    let is_off = *issuer == Issuer::Acme && !state.route_settings().acme;
    let error = match record {
        _ if is_off => "ACME is off",
        Some(record) if record.error.is_empty() => record.last_failure.as_str(),
        Some(record) => record.error.as_str(),
        None => "",
    };

    let (kind, mut cause, since) =
        match record.and_then(|record| Some((record, record.issued.as_ref()?))) {
            None if error.is_empty() && is_first_order(report, host) => return,
            None => (
                kind::CERTIFICATE_MISSING,
                "it was not issued".to_owned(),
                wall,
            ),
            Some((record, issued)) => {
                let end = issued.not_after;
                let lifetime = end
                    .unix_millis()
                    .saturating_sub(issued.not_before.unix_millis());
                let since = ahead_of(end, lifetime / 6);
                // A record from before feature level 9 counts only the attempts, of which the last may be under way.
                let is_due = record.is_forced || ahead_of(end, lifetime / 3) <= wall;
                // A CA asks for an early renewal before it revokes a certificate.
                let keeps_failing = record.failures >= FAILED_RENEWALS
                    || record.is_forced && record.failures > 0
                    || is_due && record.attempts > FAILED_RENEWALS;
                if since > wall && !keeps_failing {
                    return;
                }
                let renewal = if keeps_failing {
                    ", and its renewal keeps failing"
                } else {
                    ""
                };
                (
                    kind::CERTIFICATE_EXPIRY,
                    format!("it {}{renewal}", expiry_text(end, wall)),
                    since,
                )
            }
        };
    if !error.is_empty() {
        cause += &format!(": {error}");
    }

    let (advice, command) = match issuer {
        _ if is_off => (
            "to accept the CA's terms and get certificates".to_owned(),
            "skep route config --acme on".to_owned(),
        ),
        Issuer::Secret(chain, _) => (
            format!("put a new certificate into the secret {chain} with skep secret rotate"),
            String::new(),
        ),
        _ => (
            "fix the cause; to try again at once".to_owned(),
            format!("skep route renew {host}"),
        ),
    };
    let issued = record.and_then(|record| record.issued.as_ref());
    report
        .add(kind, Subject::Named("certificate", host), &cause)
        .critical_if(issued.is_none_or(|issued| issued.not_after <= wall))
        .since_wall(since)
        .advise(&advice, &command);
}
