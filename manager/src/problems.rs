//! Lists the cluster's problems, for `skep status`, the dashboard, the metric and the webhooks. Pure.
//!
//! A kind of problem is a constant in [`kind`] and a rule that reports it. The rules for one service are in `services`,
//! and run only for the services that may have changed. Every other rule is listed in [`RULES`].

mod availability;
mod backups;
mod causes;
mod cluster;
mod data;
mod dns;
mod drains;
mod encryption;
mod firewall;
mod jobs;
pub(crate) mod kind;
mod memory;
mod nodes;
mod report;
mod rollbacks;
mod routes;
mod services;
mod sites;
mod slots;
mod standby;
#[cfg(test)]
pub(crate) mod tests;

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};

use skep_proto::ids::ServiceId;
use skep_proto::time::{ClusterTime, WallTime};

use crate::state::{Problem, ProblemKey, State};
pub(crate) use causes::causes;
use report::Report;
pub(crate) use report::{Facts, Failure};
use routes::RouteIndex;
use services::Examiner;
pub(crate) use services::service_status;

/// The rules that are not about one service. They run each time, so none may visit all services or tasks.
const RULES: [fn(&mut Report<'_>); 11] = [
    cluster::quorum,
    cluster::versions,
    cluster::root_certificate,
    cluster::tokens,
    cluster::webhooks,
    cluster::proxies,
    dns::examine,
    encryption::examine,
    nodes::examine,
    drains::stalled,
    backups::examine,
];

/// What was found for a service.
struct Finding {
    problems: Vec<Problem>,
    /// When time alone may change that.
    expires: Option<ClusterTime>,
}

/// The result of the last listing, so that the next one costs only what has changed. A new one examines everything.
#[derive(Default)]
pub(crate) struct Tracker {
    state: Option<State>,
    routes: RouteIndex,
    /// Only the services that have a problem, or will have one unless something changes.
    findings: BTreeMap<ServiceId, Finding>,
    /// Since when each present problem has lasted. The state does not record that for every kind.
    since: BTreeMap<ProblemKey, WallTime>,
}

impl Tracker {
    /// Returns the problems, the worst first. Only their start times depend on earlier calls.
    pub(crate) fn list(&mut self, state: &State, facts: &Facts) -> Vec<Problem> {
        let mut outdated = self.outdated_services(state, facts.now);
        outdated.extend(self.routes.refresh(state));
        self.state = Some(state.clone());

        let examiner = Examiner::new(state, &self.routes);
        for id in outdated {
            let mut report = Report::new(state, facts);
            examiner.examine(&mut report, id);
            let (problems, expires) = report.finish();
            if problems.is_empty() && expires.is_none() {
                self.findings.remove(&id);
            } else {
                self.findings.insert(id, Finding { problems, expires });
            }
        }

        let mut report = Report::new(state, facts);
        for rule in RULES {
            rule(&mut report);
        }
        self.routes.examine_certificates(&mut report);
        self.routes.sites.examine(&mut report);

        let (mut problems, _) = report.finish();
        let findings = self.findings.values();
        problems.extend(findings.flat_map(|finding| finding.problems.iter().cloned()));
        self.keep_start_times(state, &mut problems);
        problems.sort_by_cached_key(|problem| {
            let rank = kind::rank(&problem.key.name);
            (Reverse(problem.severity), rank, problem.key.clone())
        });
        problems
    }

    fn outdated_services(&self, state: &State, now: ClusterTime) -> BTreeSet<ServiceId> {
        let Some(before) = &self.state else {
            return state.services().map(|service| service.id).collect();
        };
        let mut outdated = state.services_changed_since(before);

        // The cause of a problem can lie anywhere, such as in the capacity that another service takes.
        let has_changed = state.applied() != before.applied();
        let findings = self.findings.iter();
        let stale = findings
            .filter(|(_, finding)| has_changed || finding.expires.is_some_and(|at| at <= now));
        outdated.extend(stale.map(|(id, _)| *id));
        outdated
    }

    /// Keeps the start of a problem from moving, also from one leader to the next if a webhook was told of it.
    fn keep_start_times(&mut self, state: &State, problems: &mut [Problem]) {
        let known = std::mem::take(&mut self.since);
        for problem in problems {
            let announced = || {
                let mut webhooks = state.webhooks().values();
                webhooks.find_map(|webhook| Some(webhook.announced.get(&problem.key)?.since))
            };
            let earlier = known.get(&problem.key).copied().or_else(announced);
            problem.since = earlier.unwrap_or(problem.since);
            self.since.insert(problem.key.clone(), problem.since);
        }
    }
}
