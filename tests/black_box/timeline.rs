//! What the clients and the operator saw, and when. Times count from the start of the clients.

use std::ops::Range;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};
use std::{fmt, io};

use parking_lot::{Mutex, MutexGuard};
use serde::Deserialize;

use crate::clients::{CLIENTS, Client};

/// Failures that are closer together belong to one outage, even if other requests succeed between them.
const MAX_GAP: Duration = Duration::from_secs(4);
/// A client is served if so many of its last requests have succeeded.
const SUCCESSES: usize = 8;

pub struct Request {
    pub client: &'static Client,
    pub node: &'static str,
    pub at: Duration,
    pub ended: Duration,
    pub response: io::Result<String>,
}

#[derive(Clone, Deserialize)]
pub struct Problem {
    pub name: String,
    pub severity: String,
    pub object: String,
    pub cause: String,
}

/// One run of `skep status`.
pub struct Status {
    pub started: Duration,
    pub ended: Duration,
    pub problems: Vec<Problem>,
}

/// What a command asks for.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Goal {
    /// This version of `web`.
    Version(&'static str),
    /// The new version after a success, and the old one after a rollback.
    Release {
        new: &'static str,
        old: &'static str,
    },
    /// New tasks of this service.
    Serve(&'static str),
    Stop(&'static str),
    Other,
}

pub struct Command {
    pub line: String,
    pub goal: Goal,
    pub started: Duration,
    pub ended: Duration,
    pub code: i32,
    pub output: String,
}

/// A time in which the requests of a client kept failing.
pub struct Outage<'a> {
    pub first: &'a Request,
    pub last: &'a Request,
    failures: usize,
}

#[derive(Default)]
pub struct Timeline {
    pub fault_began: Duration,
    pub fault_ended: Duration,
    pub requests: Vec<Request>,
    pub statuses: Vec<Status>,
    /// For each of those, the problems whose start the webhook had got, and not their end.
    pub alerts: Vec<Status>,
    pub open_alerts: Vec<Problem>,
    /// A problem that fails no request, and must be listed all the same.
    pub hidden_problem: Option<&'static str>,
    pub commands: Vec<Command>,
    /// The subscribers that still wait on a task that is gone.
    pub stranded: Vec<&'static str>,
    /// The floating address has stayed on a node that is down.
    pub strands_visitors: bool,
    /// The time whose writes a promotion of the standby copy may lose.
    pub given_up: Range<Duration>,
    pub lost_writes: usize,
    /// The clients were not served again after the fault.
    pub stays_broken: bool,
}

impl Timeline {
    pub fn requests_of<'a>(
        &'a self,
        client: &'a Client,
    ) -> impl DoubleEndedIterator<Item = &'a Request> {
        self.requests
            .iter()
            .filter(move |request| request.client == client)
    }

    pub fn outages<'a>(&'a self, client: &'a Client) -> Vec<Outage<'a>> {
        let mut outages: Vec<Outage<'_>> = Vec::new();
        for failed in self
            .requests_of(client)
            .filter(|request| request.response.is_err())
        {
            match outages.last_mut() {
                Some(outage) if failed.at < outage.last.at + MAX_GAP => {
                    outage.last = failed;
                    outage.failures += 1;
                }
                _ => outages.push(Outage {
                    first: failed,
                    last: failed,
                    failures: 1,
                }),
            }
        }
        outages
    }

    /// Returns the IDs of the rows that the database must have.
    pub fn acknowledged_writes(&self) -> Vec<String> {
        let writes = self
            .requests
            .iter()
            .filter(|request| request.client.service == "db")
            .filter(|request| {
                request.ended < self.given_up.start || request.at >= self.given_up.end
            });
        writes
            .filter_map(|request| request.response.as_ref().ok().cloned())
            .collect()
    }
}

impl fmt::Display for Timeline {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        let mut lines = vec![
            (self.fault_began, "the fault begins".to_owned()),
            (self.fault_ended, "the fault ends".to_owned()),
        ];
        for command in &self.commands {
            let last_line = command.output.lines().last().unwrap_or_default();
            lines.push((command.started, format!("skep {}", command.line)));
            lines.push((
                command.ended,
                format!("exit code {}: {last_line}", command.code),
            ));
        }
        for Outage {
            first,
            last,
            failures,
        } in CLIENTS.iter().flat_map(|client| self.outages(client))
        {
            let error = last.response.as_ref().unwrap_err();
            let text = format!(
                "client {}: {failures} requests fail until {:.1?}, the last at {}: {error}",
                last.client.name, last.at, last.node
            );
            lines.push((first.at, text));
        }

        lines.extend(changes("status", &self.statuses));
        lines.extend(changes("webhook", &self.alerts));

        lines.sort_by_key(|(at, _)| *at);
        for (at, text) in lines {
            writeln!(formatter, "{:>7.1} s  {text}", at.as_secs_f64())?;
        }
        Ok(())
    }
}

/// Describes when each problem appeared and disappeared.
fn changes(source: &str, statuses: &[Status]) -> Vec<(Duration, String)> {
    let mut lines = Vec::new();
    let title = |problem: &Problem| {
        format!(
            "{} {} of {}",
            problem.severity, problem.name, problem.object
        )
    };
    let mut before = Vec::new();
    for status in statuses {
        let titles = Vec::from_iter(status.problems.iter().map(title));
        for problem in status
            .problems
            .iter()
            .filter(|problem| !before.contains(&title(problem)))
        {
            lines.push((
                status.ended,
                format!("{source} + {}: {}", title(problem), problem.cause),
            ));
        }
        for gone in before.iter().filter(|title| !titles.contains(title)) {
            lines.push((status.ended, format!("{source} - {gone}")));
        }
        before = titles;
    }
    lines
}

/// Collects a timeline from many threads.
pub struct Recorder {
    started: Instant,
    is_running: AtomicBool,
    timeline: Mutex<Timeline>,
}

impl Recorder {
    pub fn new() -> Self {
        Self {
            started: Instant::now(),
            is_running: AtomicBool::new(true),
            timeline: Mutex::default(),
        }
    }

    pub fn now(&self) -> Duration {
        self.started.elapsed()
    }

    pub fn edit(&self) -> MutexGuard<'_, Timeline> {
        self.timeline.lock()
    }

    pub fn begin_fault(&self) {
        self.edit().fault_began = self.now();
    }

    pub fn end_fault(&self) {
        self.edit().fault_ended = self.now();
    }

    /// Whether each client's last requests have succeeded, since the end of the fault if it has ended.
    pub fn all_succeed(&self) -> bool {
        let timeline = self.edit();
        let succeeded =
            |request: &&Request| request.response.is_ok() && request.at >= timeline.fault_ended;
        CLIENTS.iter().all(|client| {
            timeline
                .requests_of(client)
                .rev()
                .take_while(succeeded)
                .count()
                >= SUCCESSES
        })
    }

    pub fn is_running(&self) -> bool {
        self.is_running.load(Ordering::Relaxed)
    }

    pub fn stop(&self) {
        self.is_running.store(false, Ordering::Relaxed);
    }

    pub fn finish(self) -> Timeline {
        let mut timeline = self.timeline.into_inner();
        timeline.requests.sort_by_key(|request| request.at);
        timeline
    }
}
