//! Decides what each webhook is told, and when. Pure.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use skep_proto::time::ClusterTime;

use crate::decision::{Call, CallId, Decisions, Observations};
use crate::problems::kind;
use crate::state::webhooks::{Announcement, Message, Webhook, WebhookFormat, Webhooks};
use crate::state::{Entry, Problem, ProblemKey, Severity, State, WebhookChange};

/// How long an end must hold, and how long a message waits for related changes. A webhook with a short delay has half of that.
const MAX_SETTLE: Duration = Duration::from_secs(15);
/// The next three limits keep the record of a webhook within one log entry.
const MAX_ANNOUNCED: usize = 1000;
/// The starts, and the ends, that one message names.
pub(super) const MAX_LISTED: usize = 50;
/// While the queue names this many problems, further changes wait, and are sent as one message afterwards.
const MAX_QUEUED: usize = 100;
/// A receiver that returns after a long time has no use for older messages.
const MAX_AGE_MS: u64 = 24 * 3_600_000;

/// How long this leader has seen a problem.
#[derive(Clone, Copy)]
struct Sighting {
    first: ClusterTime,
    critical_since: Option<ClusterTime>,
    gone_since: Option<ClusterTime>,
}

/// What the last decision was made from.
struct Inputs {
    problems: Arc<[Problem]>,
    webhooks: Webhooks,
    /// When time alone changes the decision.
    expires: Option<ClusterTime>,
}

/// A new leader starts without it, so each problem has to last for its delay again.
#[derive(Default)]
pub(crate) struct Memory {
    /// When this leader first had a list of problems.
    watching_since: Option<ClusterTime>,
    sightings: BTreeMap<ProblemKey, Sighting>,
    /// Whether the last pass saw a drill, and when the last one was over.
    is_drilling: bool,
    drill_ended: ClusterTime,
    /// Set while there is nothing to queue, so that a pass costs nothing however many problems there are.
    idle: Option<Inputs>,
}

pub(crate) fn decide(
    state: &State,
    observed: &Observations,
    memory: &mut Memory,
    decisions: &mut Decisions,
) {
    if state.webhooks().is_empty() {
        *memory = Memory::default();
        return;
    }

    let mut is_dequeuing = false;
    for (name, webhook) in state.webhooks() {
        is_dequeuing |= deliver(name, webhook, observed, decisions);
    }
    // Two changes to one record would conflict, and another pass follows the entry.
    if let Some(problems) = observed.problems.as_ref().filter(|_| !is_dequeuing) {
        memory.queue_changes(state, problems, observed, decisions);
    }
}

/// Runs the call of a webhook. Returns whether its first message is being removed.
fn deliver(
    name: &str,
    webhook: &Webhook,
    observed: &Observations,
    decisions: &mut Decisions,
) -> bool {
    if webhook.format == WebhookFormat::Ping {
        decisions.run(Call::Ping(name.to_owned(), webhook.period));
        return false;
    }
    let Some(message) = webhook.queue.first() else {
        return false;
    };
    decisions.run(Call::Notify(name.to_owned(), message.number));

    let call = observed
        .calls
        .get(&CallId::Notify(name.to_owned(), message.number));
    let age = observed
        .wall
        .unix_millis()
        .saturating_sub(message.created.unix_millis());
    let is_given_up = age > MAX_AGE_MS && call.is_some_and(|call| call.failures > 0);
    let is_delivered = observed
        .calls
        .is_done(&CallId::Notify(name.to_owned(), message.number));
    if is_delivered || is_given_up {
        let mut rest = webhook.clone();
        rest.queue.remove(0);
        put(name, rest, decisions);
    }
    is_delivered || is_given_up
}

fn put(name: &str, webhook: Webhook, decisions: &mut Decisions) {
    let change = WebhookChange::change(name, Some(webhook));
    decisions.propose("notify", Entry::new(vec![change]));
}

impl Memory {
    fn queue_changes(
        &mut self,
        state: &State,
        problems: &Arc<[Problem]>,
        observed: &Observations,
        decisions: &mut Decisions,
    ) {
        let now = observed.now;
        let drill = state.drill_before(now);
        if std::mem::replace(&mut self.is_drilling, drill.is_some()) && drill.is_none() {
            (self.drill_ended, self.idle) = (now, None);
        }
        if let Some(drill) = drill {
            decisions.wake(drill.begun_at.after(drill.lease));
        }

        let is_unchanged = self.idle.as_ref().is_some_and(|idle| {
            Arc::ptr_eq(&idle.problems, problems)
                && idle.webhooks.ptr_eq(state.webhooks())
                && idle.expires.is_none_or(|at| at > now)
        });
        if !is_unchanged {
            self.observe(problems, now);
            self.idle = self.queue_due(state, problems, observed, decisions);
        }
        if let Some(at) = self.idle.as_ref().and_then(|idle| idle.expires) {
            decisions.wake(at);
        }
    }

    /// Returns the inputs if no message is due.
    fn queue_due(
        &self,
        state: &State,
        problems: &Arc<[Problem]>,
        observed: &Observations,
        decisions: &mut Decisions,
    ) -> Option<Inputs> {
        let (mut is_idle, mut later) = (true, Vec::new());
        for (name, webhook) in state.webhooks() {
            let sizes = webhook.queue.iter();
            let queued: usize = sizes.map(|old| old.started.len() + old.ended.len()).sum();
            if webhook.format == WebhookFormat::Ping || queued >= MAX_QUEUED {
                continue;
            }

            let changes = self.changes(webhook, problems);
            match changes.send_at(settle_time(webhook)) {
                Some(at) if at <= observed.now => {
                    put(name, changes.queue(webhook, observed), decisions);
                    is_idle = false;
                }
                at => later.extend(at),
            }
        }
        is_idle.then(|| Inputs {
            problems: problems.clone(),
            webhooks: state.webhooks().clone(),
            expires: later.into_iter().min(),
        })
    }

    /// A problem that returns within [`MAX_SETTLE`] has never ended, so one that comes and goes is sent too.
    fn observe(&mut self, problems: &[Problem], now: ClusterTime) {
        self.watching_since.get_or_insert(now);
        let mut before = std::mem::take(&mut self.sightings);
        before.retain(|_, seen| seen.gone_since.is_none_or(|at| now.since(at) < MAX_SETTLE));

        for problem in problems {
            let earlier = before.remove(&problem.key);
            let critical_since = earlier.and_then(|seen| seen.critical_since).unwrap_or(now);
            let sighting = Sighting {
                first: earlier.map_or(now, |seen| seen.first),
                critical_since: (problem.severity == Severity::Critical).then_some(critical_since),
                gone_since: None,
            };
            self.sightings.insert(problem.key.clone(), sighting);
        }
        for (key, mut sighting) in before {
            sighting.gone_since.get_or_insert(now);
            self.sightings.insert(key, sighting);
        }
    }

    /// Returns what a webhook has not been told.
    fn changes<'a>(&self, webhook: &'a Webhook, problems: &'a [Problem]) -> Changes<'a> {
        let mut changes = Changes::default();
        let mut free = MAX_ANNOUNCED.saturating_sub(webhook.announced.len());

        // An outage whose cause has changed keeps its first alert.
        let is_current = |key: &ProblemKey| {
            self.sightings
                .get(key)
                .is_some_and(|seen| seen.gone_since.is_none())
        };
        let told = webhook.announced.iter();
        let earlier_causes =
            told.filter(|(key, told)| told.severity == Severity::Critical && !is_current(key));
        let continued = BTreeSet::from_iter(earlier_causes.map(|(key, _)| object(key)));

        // What a drill breaks is expected, and has the webhook's delay to recover afterwards.
        for problem in problems.iter().filter(|_| !self.is_drilling) {
            let Some(seen) = self.sightings.get(&problem.key) else {
                continue;
            };
            let since = match webhook.announced.get(&problem.key) {
                Some(told) if told.severity < problem.severity => seen.critical_since,
                None if problem.severity == Severity::Critical
                    && continued.contains(&object(&problem.key)) =>
                {
                    None
                }
                None if free > 0 => {
                    free -= 1;
                    Some(seen.first)
                }
                _ => None,
            };
            // A rollback has happened, however soon the next deploy follows.
            let is_event = problem.key.name == kind::UPDATE_ROLLED_BACK.name;
            let delay = if is_event {
                Duration::ZERO
            } else {
                webhook.period
            };
            let due = since.map(|since| since.max(self.drill_ended).after(delay));
            changes.starts.extend(due.map(|due| (due, problem)));
        }

        let mut outages: BTreeMap<_, Vec<Option<ClusterTime>>> = BTreeMap::new();
        for (key, seen) in self
            .sightings
            .iter()
            .filter(|(_, seen)| seen.critical_since.is_some())
        {
            outages
                .entry(object(key))
                .or_default()
                .push(seen.gone_since);
        }
        for key in webhook.announced.keys() {
            let mut gone_since = match self.sightings.get(key) {
                Some(seen) => seen.gone_since,
                None => self.watching_since,
            };
            for outage in outages.get(&object(key)).into_iter().flatten() {
                gone_since = gone_since.zip(*outage).map(|(own, other)| own.max(other));
            }
            let due = gone_since.map(|since| since.after(settle_time(webhook)));
            changes.ends.extend(due.map(|due| (due, key)));
        }
        changes
    }
}

fn object(key: &ProblemKey) -> (&str, &str) {
    (&key.object_type, &key.object)
}

fn settle_time(webhook: &Webhook) -> Duration {
    MAX_SETTLE.min(webhook.period / 2)
}

/// The starts and ends that a webhook has not been told of, each with the time when it is due.
#[derive(Default)]
struct Changes<'a> {
    starts: Vec<(ClusterTime, &'a Problem)>,
    ends: Vec<(ClusterTime, &'a ProblemKey)>,
}

impl Changes<'_> {
    /// The first change waits for those that follow within `window`, so that one failure is one message.
    fn send_at(&self, window: Duration) -> Option<ClusterTime> {
        let starts = self.starts.iter().map(|(due, _)| *due);
        let times = starts.chain(self.ends.iter().map(|(due, _)| *due));
        let latest = times.clone().min()?.after(window);
        times.filter(|due| *due <= latest).max()
    }

    /// Returns the webhook with a message of the changes that are due.
    fn queue(&self, old: &Webhook, observed: &Observations) -> Webhook {
        let mut webhook = old.clone();
        let mut message = Message {
            number: old.version,
            created: observed.wall,
            ..Message::default()
        };

        for (_, problem) in self.starts.iter().filter(|(due, _)| *due <= observed.now) {
            let (severity, since) = (problem.severity, problem.since);
            webhook
                .announced
                .insert(problem.key.clone(), Announcement { severity, since });
            if message.started.len() < MAX_LISTED {
                message.started.push(Problem::clone(problem));
            } else {
                message.more_started += 1;
            }
        }
        for (_, key) in self.ends.iter().filter(|(due, _)| *due <= observed.now) {
            match webhook.announced.remove_entry(*key) {
                Some((key, told)) if message.ended.len() < MAX_LISTED => {
                    message.ended.push(told.problem(key));
                }
                _ => message.more_ended += 1,
            }
        }

        webhook.queue.push(message);
        webhook
    }
}
