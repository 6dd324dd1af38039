//! Decides whether the cluster is as it was before a drill, once the fault is undone. Pure.
//!
//! Times are milliseconds of the watcher's clock.

use std::collections::BTreeMap;

use skep_proto::ids::{NodeId, TaskId};

use super::census::Census;
use super::requests::Requests;

/// Everything must be well for this long at the end, whatever the monitor time is.
const STEADY: u64 = 1000;
/// After a node has returned, connections and its manager may take this long to work again.
const REJOIN: u64 = 5000;
/// Reasons of one kind that are listed; the others are counted.
const LISTED: usize = 10;

/// Compares the cluster with a census from before the fault.
#[derive(Clone, Debug)]
pub struct Audit {
    before: Census,
    /// The latest census and its time.
    last: Option<(Census, u64)>,
    first_at: Option<u64>,
    /// When each replacement that runs was first seen.
    replacements: BTreeMap<TaskId, u64>,
    /// The last time that something was missing or a replacement had ended, and what it was.
    trouble: Option<(u64, Vec<String>)>,
    /// Probes that never answered fail the drill: the user named them.
    named_probes: bool,
    kept: Option<Kept>,
}

/// The tasks of a node that a fault gives no reason to restart.
#[derive(Clone, Copy, Debug)]
pub(super) enum Kept {
    /// Only its daemon restarts.
    All(NodeId),
    /// It is paused. A task may be replaced on another node, but a restart on this one gains nothing.
    UnlessMoved(NodeId),
}

/// The result of an audit.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Findings {
    /// How the cluster differs from before; empty if it does not.
    pub reasons: Vec<String>,
    /// When the last task started that was replaced after the cluster seemed to have recovered.
    pub recovered_at: Option<u64>,
}

impl Audit {
    /// Against the cluster `before` the fault.
    pub fn new(before: Census, named_probes: bool) -> Self {
        Self {
            before,
            last: None,
            first_at: None,
            replacements: BTreeMap::new(),
            trouble: None,
            named_probes,
            kept: None,
        }
    }

    /// Also requires that these tasks are not restarted.
    pub(super) fn keeping(self, kept: Option<Kept>) -> Self {
        Self { kept, ..self }
    }

    /// Takes the next census.
    pub fn see(&mut self, now: Census, at: u64) {
        let mut problem = self.before.missing(&now);
        let mut replacements = BTreeMap::new();
        for (id, before) in &self.before.services {
            let tasks = now.services.get(id).map(|it| &it.tasks);
            let new = tasks
                .into_iter()
                .flatten()
                .filter(|(task, _)| !before.tasks.contains_key(task));
            replacements.extend(
                new.map(|(task, _)| (*task, self.replacements.get(task).copied().unwrap_or(at))),
            );
            let earlier = self
                .last
                .as_ref()
                .and_then(|(census, _)| census.services.get(id));
            let mut earlier = earlier.into_iter().flat_map(|it| it.tasks.keys());
            if problem.is_empty()
                && earlier.any(|task| tasks.is_none_or(|it| !it.contains_key(task)))
            {
                let name = &before.spec.name;
                problem.push(format!(
                    "tasks of service {name} do not stay up; see: skep service ps {name}"
                ));
            }
        }
        if !problem.is_empty() {
            self.trouble = Some((at, problem));
        }
        self.replacements = replacements;
        self.first_at.get_or_insert(at);
        self.last = Some((now, at));
    }

    /// The result, or `None` while it is open. The fault was undone and its node `returned` at that time; anything may
    /// go wrong until the recovery budget ends at `deadline`.
    pub fn findings(&self, requests: &Requests, returned: u64, deadline: u64) -> Option<Findings> {
        let deadline = deadline.max(returned.saturating_add(REJOIN));
        let late = self.failures_since(requests, deadline);
        if !late.is_empty() {
            return Some(self.with(late, requests));
        }
        let (_, seen) = self.last.as_ref()?;
        let troubles = self.trouble.iter().map(|(at, _)| *at);
        let losses = requests.last_losses().map(|(_, at)| at);
        let steady = troubles
            .chain(losses)
            .fold(returned, u64::max)
            .saturating_add(STEADY);
        let done = *seen >= steady.max(self.monitored()) && requests.settled() >= steady;
        done.then(|| self.with(Vec::new(), requests))
    }

    /// The result when there is no time left to wait for it.
    pub fn unfinished(&self, requests: &Requests, now: u64) -> Findings {
        let mut reasons = self.failures_since(requests, now.saturating_sub(REJOIN));
        if reasons.is_empty() {
            reasons
                .push("it could not be verified in time that the cluster is as before".to_owned());
        }
        self.with(reasons, requests)
    }

    /// The longest monitor time of any service.
    pub fn longest_monitor(&self) -> std::time::Duration {
        let services = self.before.services.values();
        services
            .map(|it| it.spec.update.monitor)
            .max()
            .unwrap_or_default()
    }

    /// The longest stop grace period of any service.
    pub(super) fn longest_grace(&self) -> std::time::Duration {
        let services = self.before.services.values();
        services
            .map(|it| it.spec.task.container.stop_grace)
            .max()
            .unwrap_or_default()
    }

    /// When every replacement will have run for the monitor time of its service.
    fn monitored(&self) -> u64 {
        let services = self
            .last
            .iter()
            .flat_map(|(census, _)| census.services.values());
        let ends = services.flat_map(|service| {
            let monitor =
                u64::try_from(service.spec.update.monitor.as_millis()).unwrap_or(u64::MAX);
            let since = service
                .tasks
                .keys()
                .filter_map(|task| self.replacements.get(task));
            since.map(move |since| since.saturating_add(monitor))
        });
        ends.max().unwrap_or_default()
    }

    fn failures_since(&self, requests: &Requests, since: u64) -> Vec<String> {
        let problem = self.trouble.iter().filter(|(at, _)| *at > since);
        let mut reasons = listed(problem.flat_map(|(_, what)| what.iter().cloned()));
        let losses = requests.last_losses().filter(|(_, at)| *at > since);
        reasons.extend(listed(
            losses.map(|(place, _)| format!("{place} still loses requests at the end")),
        ));
        reasons
    }

    fn with(&self, mut reasons: Vec<String>, requests: &Requests) -> Findings {
        let silent = requests.silent().filter(|_| self.named_probes);
        reasons.extend(listed(
            silent.map(|place| format!("{place} never answered")),
        ));
        let Some((now, _)) = &self.last else {
            return Findings {
                reasons,
                recovered_at: None,
            };
        };
        reasons.extend(listed(self.before.emptied(now).into_iter()));
        let restarted = match self.kept {
            Some(Kept::All(node)) => self.before.given_up_on(node, now),
            Some(Kept::UnlessMoved(node)) => self.before.restarted_on(node, now),
            None => Vec::new(),
        };
        reasons.extend(listed(restarted.into_iter()));
        // Tasks of a global service come back with their node, which is measured apart.
        let replicated = now.services.values().filter(|it| !it.spec.mode.is_global());
        let since = replicated
            .flat_map(|it| it.tasks.keys())
            .filter_map(|task| self.replacements.get(task));
        Findings {
            reasons,
            recovered_at: since.copied().max().filter(|at| Some(*at) > self.first_at),
        }
    }
}

fn listed(mut all: impl Iterator<Item = String>) -> Vec<String> {
    let mut listed: Vec<String> = all.by_ref().take(LISTED).collect();
    match all.count() {
        0 => {}
        more => listed.push(format!("and {more} more of the same kind")),
    }
    listed
}
