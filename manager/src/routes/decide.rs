//! Decides which proxies are kept up to date, and when an attempt to get a certificate starts. Pure.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use skep_proto::ids::ServiceId;
use skep_proto::route::Issuer;
use skep_proto::time::{ClusterTime, WallTime};

use super::calls::dns::challenges;
use super::certificates::{self, Order};
use super::{Settings, served, synced_nodes, visitors};
use crate::decision::{Call, CallId, Decisions, Observations, Output};
use crate::plan::routes::dependencies;
use crate::plan::routes::dns::lookup_interval;
use crate::state::routes::bindings::DnsNames;
use crate::state::routes::{CertificateRecords, RouteSources};
use crate::state::{Change, Entry, RouteOperation, State};

const STEP: &str = "routes";
/// The attempts that run at once, for ACME and for the other issuers each.
const MAX_ATTEMPTS: usize = 8;
/// An attempt may outlast its back-off, and its error must be seen before the next one clears it.
const MIN_RETRY_DELAY: Duration = Duration::from_secs(10);
/// A new leader resumes the open orders by then, and the CA may still be looking for their records.
const RESUME_TIME: Duration = Duration::from_secs(15);

/// The sites that one pass binds.
const MAX_BINDINGS: usize = 16;

#[derive(Default)]
pub(crate) struct Memory {
    /// What `wanted` was derived from.
    sources: Option<RouteSources>,
    /// The services whose old tasks had routes of their own then.
    unfinished: Vec<ServiceId>,
    wanted: BTreeMap<String, Order>,
    wants_acme: bool,
    /// The routed names and the wildcards.
    hosts: BTreeSet<String>,
    visitors: visitors::Memory,
    attempts: BTreeMap<String, Attempt>,
    /// `None` if the next pass has to examine all certificates.
    idle: Option<Idle>,
    /// `None` if the next pass has to examine the bindings.
    bound: Option<Bound>,
}

/// The bindings need nothing until routes change.
struct Bound {
    /// Set while a name is unresolved, which a service without routes can change.
    names: Option<DnsNames>,
}

/// An attempt of this leader.
struct Attempt {
    order: Order,
    /// The back-off that its entry sets, by which that entry is recognised. `None` once it is committed.
    proposed: Option<ClusterTime>,
}

/// For how long no certificate needs anything, unless routes, secrets or the records change.
struct Idle {
    records: CertificateRecords,
    /// When they were examined. An earlier time shows that the clock was set back.
    since: WallTime,
    until_wall: Option<WallTime>,
    until: Option<ClusterTime>,
    /// An ACME order is due, and waits until the proxies serve.
    awaits_proxies: bool,
}

pub(crate) fn decide(
    state: &State,
    observed: &Observations,
    may_scan: bool,
    memory: &mut Memory,
    decisions: &mut Decisions,
) {
    // After a recovery, the nodes may have proxies for routes that this state never had.
    let is_recovered = state
        .cluster()
        .is_some_and(|cluster| cluster.incarnation > 1);
    if state.uses_routes() || is_recovered {
        decisions.run(Call::BuildProxyTable);
        for node in synced_nodes(state) {
            decisions.run(Call::SyncProxy(node.id));
        }
    }

    if state.uses_routes() {
        memory.follow_routes(state);
        memory.bind_sites(state, decisions);
        memory.follow_attempts(state, observed, decisions);
        memory.follow_renewal_information(state, observed, decisions);
        memory.examine_certificates(state, observed, decisions);
        memory.follow_dns(state, observed, may_scan, decisions);
    } else if state.routed().any(|(_, routes)| !routes.is_empty()) {
        let first = state.put_route_settings(Settings::default());
        decisions.propose(STEP, Entry::new(vec![first]));
    }
}

fn is_acme(order: &Order) -> bool {
    order.issuer == Issuer::Acme
}

/// An order that no proxy can answer would only use up the CA's limits.
fn proxies_serve(state: &State, observed: &Observations) -> bool {
    observed.proxies.confirm(state, |_| true)
}

impl Memory {
    fn follow_routes(&mut self, state: &State) {
        let is_unfinished = |id: &ServiceId| {
            state
                .service(*id)
                .is_some_and(|it| it.unfinished().is_some())
        };
        let is_current = self
            .sources
            .as_ref()
            .is_some_and(|sources| sources.are_current(state));
        if !is_current || !self.unfinished.iter().all(is_unfinished) {
            let served = served(state);
            self.sources = Some(state.route_sources());
            self.wanted = certificates::wanted(state, &served);
            self.wants_acme = state.route_settings().acme && self.wanted.values().any(is_acme);
            let hosts = served.routes.iter().map(|(_, route)| &route.host);
            self.hosts = hosts
                .chain(&state.route_settings().dns.wildcards)
                .cloned()
                .collect();
            self.unfinished = served.unfinished;
            self.bound = (served.logins.is_empty() && served.pages.is_empty())
                .then_some(Bound { names: None });
            self.idle = None;
        }
    }

    fn follow_dns(
        &mut self,
        state: &State,
        observed: &Observations,
        may_scan: bool,
        decisions: &mut Decisions,
    ) {
        self.visitors
            .decide(state, observed, &self.hosts, may_scan, decisions);
        if !self.hosts.is_empty()
            && let Some(interval) = lookup_interval(state)
        {
            decisions.run(Call::ResolveHosts(interval));
        }
        if challenges::any_stored(state) && !state.route_settings().dns.is_paused {
            let resumed_at = observed.liveness.leading_since.after(RESUME_TIME);
            if resumed_at <= observed.now {
                decisions.run(Call::CleanChallenges);
            } else {
                decisions.wake(resumed_at);
            }
        }
    }

    fn bind_sites(&mut self, state: &State, decisions: &mut Decisions) {
        if let Some(Bound { names }) = &self.bound
            && names
                .as_ref()
                .is_none_or(|names| names.ptr_eq(state.dns_names()))
        {
            return;
        }

        let served = served(state);
        let operations = dependencies::bind(state, &served);
        let is_unresolved = served
            .logins
            .values()
            .chain(served.pages.values())
            .any(Result::is_err);
        self.bound = operations.is_empty().then(|| Bound {
            names: is_unresolved.then(|| state.dns_names().clone()),
        });
        // A site that is removed meanwhile must not hold up the others.
        for operation in operations.into_iter().take(MAX_BINDINGS) {
            decisions.propose(STEP, Entry::new(vec![operation]));
        }
    }

    /// Runs the attempts that are committed and still wanted, and records their results.
    fn follow_attempts(
        &mut self,
        state: &State,
        observed: &Observations,
        decisions: &mut Decisions,
    ) {
        let count = self.attempts.len();
        self.attempts.retain(|host, attempt| {
            let (id, order) = (CallId::Certificate(host.clone()), &attempt.order);
            let is_committed = attempt.proposed.take().is_none_or(|retry_at| {
                state
                    .certificate(host)
                    .is_some_and(|record| record.retry_at == retry_at)
            });
            let is_wanted = self.wanted.get(host) == Some(order)
                && (state.route_settings().acme || !is_acme(order));
            if !is_committed || !is_wanted || observed.calls.is_done(&id) {
                // The hosts below a new wildcard need no orders of their own any more.
                self.sources.take_if(|_| host.starts_with('*'));
                return false;
            }

            decisions.run(Call::Certificate(host.clone(), order.issuer.clone()));
            if let Some((_, Output::Certificate(result))) = observed.calls.returned(&id) {
                let operation = match result {
                    Ok(issued) => order.succeed(state, issued.clone(), observed.wall),
                    Err(error) => {
                        let earliest = observed.now.after(error.retry_after.max(MIN_RETRY_DELAY));
                        if error.has_ordered {
                            order.fail(state, &error.reason, earliest)
                        } else {
                            order.fail_before_order(state, &error.reason, earliest)
                        }
                    }
                };
                decisions.record(id, vec![Entry::new(vec![operation])]);
            }
            true
        });
        if self.attempts.len() != count {
            self.idle = None;
        }
    }

    fn follow_renewal_information(
        &self,
        state: &State,
        observed: &Observations,
        decisions: &mut Decisions,
    ) {
        if !self.wants_acme {
            return;
        }
        decisions.run(Call::CheckRenewals);
        if let Some((_, Output::Renewals(hosts))) = observed.calls.returned(&CallId::CheckRenewals)
        {
            let operations = hosts.iter().filter_map(|(host, not_after)| {
                self.wanted.get(host)?.renew_early(state, *not_after)
            });
            let entries = operations.map(|operation| Entry::new(vec![operation]));
            decisions.record(CallId::CheckRenewals, entries.collect());
        }
    }

    fn examine_certificates(
        &mut self,
        state: &State,
        observed: &Observations,
        decisions: &mut Decisions,
    ) {
        if !self
            .idle
            .as_ref()
            .is_some_and(|idle| idle.holds(state, observed))
        {
            let mut idle = Idle {
                records: state.certificate_records(),
                since: observed.wall,
                until_wall: certificates::next_wall_time(state, observed.wall),
                until: certificates::next_cluster_time(state, observed.now),
                awaits_proxies: false,
            };
            // Both would change the same records, so the attempts wait for the next pass.
            let mut operations =
                certificates::upkeep(state, &self.wanted, (observed.now, observed.wall));
            if operations.is_empty() {
                operations = self.start_attempts(state, observed, &mut idle);
            }

            if operations.is_empty() {
                self.idle = Some(idle);
            } else {
                self.idle = None;
                decisions.propose(STEP, Entry::new(operations));
            }
        }

        let Some(idle) = &self.idle else { return };
        if let Some(at) = idle.until {
            decisions.wake(at);
        }
        if let Some(at) = idle.until_wall {
            decisions.wake_at_wall(at, observed);
        }
    }

    /// Returns the records of the attempts that are due. Their calls start once those are committed, so that the back-off
    /// holds for the next leader too.
    fn start_attempts(
        &mut self,
        state: &State,
        observed: &Observations,
        idle: &mut Idle,
    ) -> Vec<Change> {
        let acme_attempts = self
            .attempts
            .values()
            .filter(|attempt| is_acme(&attempt.order))
            .count();
        let mut free_others = MAX_ATTEMPTS.saturating_sub(self.attempts.len() - acme_attempts);
        // One ACME order at a time: each counts against the CA's limits for the next.
        let may_order =
            acme_attempts < MAX_ATTEMPTS && certificates::account_may_order(state, observed.now);
        let mut free_acme = usize::from(may_order);

        let mut operations = Vec::new();
        for (host, order) in &self.wanted {
            let free = if is_acme(order) {
                &mut free_acme
            } else {
                &mut free_others
            };
            if *free == 0 || self.attempts.contains_key(host) {
                continue;
            }
            let Some(start) = order.start(state, (observed.now, observed.wall)) else {
                continue;
            };
            *free -= 1;
            if is_acme(order) && !host.starts_with('*') && !proxies_serve(state, observed) {
                idle.awaits_proxies = true;
                continue;
            }

            if let Change::Route(RouteOperation::PutCertificate(_, record)) = &start {
                let attempt = Attempt {
                    order: order.clone(),
                    proposed: Some(record.retry_at),
                };
                self.attempts.insert(host.clone(), attempt);
            }
            operations.push(start);
        }
        operations
    }
}

impl Idle {
    fn holds(&self, state: &State, observed: &Observations) -> bool {
        self.records.are_current(state)
            && observed.wall >= self.since
            && self.until_wall.is_none_or(|at| observed.wall < at)
            && self.until.is_none_or(|at| observed.now < at)
            && !(self.awaits_proxies && proxies_serve(state, observed))
    }
}
