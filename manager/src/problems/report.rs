//! What the rules read, and how they report a problem. Pure.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use skep_proto::ids::NodeId;
use skep_proto::node::Node;
use skep_proto::service::Service;
use skep_proto::task::Task;
use skep_proto::time::{ClusterTime, WallTime};

use super::kind::Kind;
use crate::plan::UnresponsiveNodes;
use crate::plan::encryption::EncryptionReports;
use crate::plan::probes::ProbeReports;
use crate::plan::routes::ProxyReports;
use crate::state::{Problem, ProblemKey, Severity, State};

/// Texts hold the output of containers and registries, and a log entry holds many problems.
const MAX_TEXT_BYTES: usize = 500;
/// The names in one cause.
const MAX_NAMED: usize = 5;

/// What a manager knows besides the state.
#[derive(Clone, Debug, Default)]
pub(crate) struct Facts {
    pub(crate) now: ClusterTime,
    pub(crate) wall: WallTime,
    /// Whether no leader with a majority responds.
    pub(crate) lacks_quorum: bool,
    /// How many managers vote.
    pub(crate) voters: usize,
    /// The voters that this manager reaches, itself included.
    pub(crate) reachable: BTreeSet<NodeId>,
    pub(crate) unresponsive: UnresponsiveNodes,
    /// The published ports that another program has on a node.
    pub(crate) taken_ports: BTreeMap<NodeId, Vec<String>>,
    pub(crate) firewalls: crate::plan::firewall::Firewalls,
    pub(crate) probes: ProbeReports,
    pub(crate) encryption: EncryptionReports,
    pub(crate) proxies: ProxyReports,
    /// Why proxies do not run, or get no updates.
    pub(crate) proxy_errors: Vec<String>,
    pub(crate) dns: crate::plan::routes::dns::DnsReport,
    /// By the name of the webhook.
    pub(crate) failing_webhooks: BTreeMap<String, Failure>,
}

impl Facts {
    pub(super) fn wall_at(&self, at: ClusterTime) -> WallTime {
        let age = self.now.millis().saturating_sub(at.millis());
        WallTime::from_unix_millis(self.wall.unix_millis().saturating_sub(age))
    }
}

/// Attempts that have failed in a row.
#[derive(Clone, Debug)]
pub(crate) struct Failure {
    pub(crate) since: WallTime,
    pub(crate) error: String,
}

/// What a problem is about.
#[derive(Clone, Copy)]
pub(super) enum Subject<'a> {
    Cluster,
    Node(&'a Node),
    Service(&'a Service),
    /// The type and the name of any other object.
    Named(&'static str, &'a str),
}

/// Collects what rules find.
pub(super) struct Report<'a> {
    pub(super) state: &'a State,
    pub(super) facts: &'a Facts,
    problems: Vec<Problem>,
    expires: Option<ClusterTime>,
}

/// A problem that was just reported, for its rule to add details.
pub(super) struct Reported<'r> {
    problem: &'r mut Problem,
    facts: &'r Facts,
}

impl<'a> Report<'a> {
    pub(super) fn new(state: &'a State, facts: &'a Facts) -> Self {
        Self {
            state,
            facts,
            problems: Vec::new(),
            expires: None,
        }
    }

    /// Reports a warning that starts now. A rule reports each kind at most once for an object.
    pub(super) fn add(&mut self, kind: Kind, subject: Subject<'_>, cause: &str) -> Reported<'_> {
        let (object_type, object, object_id) = match subject {
            Subject::Cluster => ("cluster", "", String::new()),
            Subject::Node(node) => ("node", &*node.description.hostname, node.id.to_string()),
            Subject::Service(service) => ("service", &*service.spec.name, service.id.to_string()),
            Subject::Named(object_type, name) => (object_type, name, String::new()),
        };
        let index = self.problems.len();
        self.problems.push(Problem {
            key: ProblemKey {
                name: kind.name.to_owned(),
                object_type: object_type.to_owned(),
                object: one_line(object),
                object_id,
            },
            severity: Severity::Warning,
            since: self.facts.wall,
            cause: one_line(cause),
            advice: String::new(),
            command: String::new(),
        });
        Reported {
            problem: &mut self.problems[index],
            facts: self.facts,
        }
    }

    /// Whether the time `at` has come. If not, the service is examined again then.
    pub(super) fn has_come(&mut self, at: ClusterTime) -> bool {
        if at > self.facts.now {
            self.expires = Some(self.expires.map_or(at, |known| known.min(at)));
        }
        at <= self.facts.now
    }

    pub(super) fn has_critical_problem(&self) -> bool {
        let mut problems = self.problems.iter();
        problems.any(|problem| problem.severity == Severity::Critical)
    }

    /// Lets the critical problems so far start no later than the outage that they describe.
    pub(super) fn backdate(&mut self, outage: ClusterTime) {
        for problem in self
            .problems
            .iter_mut()
            .filter(|problem| problem.severity == Severity::Critical)
        {
            problem.since = problem.since.min(self.facts.wall_at(outage));
        }
    }

    /// Returns the problems, and when time alone may change them.
    pub(super) fn finish(self) -> (Vec<Problem>, Option<ClusterTime>) {
        (self.problems, self.expires)
    }
}

impl Reported<'_> {
    pub(super) fn critical_if(&mut self, is_critical: bool) -> &mut Self {
        if is_critical {
            self.problem.severity = Severity::Critical;
        }
        self
    }

    pub(super) fn since(&mut self, at: ClusterTime) -> &mut Self {
        self.since_wall(self.facts.wall_at(at))
    }

    pub(super) fn since_wall(&mut self, at: WallTime) -> &mut Self {
        self.problem.since = at.min(self.facts.wall);
        self
    }

    /// A command that is too long is left out, because a part of it would do something else.
    pub(super) fn advise(&mut self, advice: &str, command: &str) -> &mut Self {
        self.problem.advice = one_line(advice);
        if one_line(command) == command {
            command.clone_into(&mut self.problem.command);
        }
        self
    }
}

/// Returns a text of limited length without control characters. It keeps its end, where a trace has its error.
fn one_line(text: &str) -> String {
    let mut line = skep_proto::text::without_error_numbers(text).replace(char::is_control, " ");
    if line.len() > MAX_TEXT_BYTES {
        let half = MAX_TEXT_BYTES / 2;
        let middle = line.floor_char_boundary(half)..line.ceil_char_boundary(line.len() - half);
        line.replace_range(middle, "…");
    }
    line
}

/// Joins the first few of `names`.
pub(super) fn listed(names: &[String]) -> String {
    let (shown, rest) = names.split_at(names.len().min(MAX_NAMED));
    match rest.len() {
        0 => shown.join(", "),
        more => format!("{} and {more} more", shown.join(", ")),
    }
}

/// Returns the time between two moments, in its largest unit.
pub(super) fn time_between(one: WallTime, other: WallTime) -> String {
    let time = Duration::from_millis(one.unix_millis().abs_diff(other.unix_millis()));
    let (count, unit) = match time.as_secs() {
        seconds @ 0..3600 => (seconds.div_ceil(60), "minute"),
        seconds @ 3600..86_400 => (seconds / 3600, "hour"),
        seconds => (seconds / 86_400, "day"),
    };
    format!("{count} {unit}{}", if count == 1 { "" } else { "s" })
}

/// Returns what a command accepts for a node. A node chooses its host name, so an unusual one stays out of commands.
pub(super) fn node_reference(state: &State, node: &Node) -> String {
    let name = &node.description.hostname;
    let is_plain = name.starts_with(|c: char| c.is_ascii_alphanumeric())
        && name
            .chars()
            .all(|c| c.is_ascii_alphanumeric() || "-_.".contains(c));
    if is_plain {
        state.node_reference(node.id)
    } else {
        node.id.to_string()
    }
}

pub(super) fn task_name(service: &Service, task: &Task) -> String {
    format!("{}.{}", service.spec.name, task.slot)
}
