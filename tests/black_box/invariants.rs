//! Checks a timeline against the invariants 34 to 37 of `docs/internals/architecture.md`.

use std::fmt;
use std::ops::Range;
use std::time::Duration;

use crate::clients::{CLIENTS, Client};
use crate::site::NO_VERDICT;
use crate::timeline::{Command, Goal, Problem, Status, Timeline};

/// The time that skep has to notice a change.
pub const DETECTION: Duration = Duration::from_secs(15);
/// That, and the 10 s that the application needs to start or to fail its health check.
pub const LONGEST_OUTAGE: Duration = DETECTION.saturating_add(Duration::from_secs(10));
/// The requests in this time before and after a command show whether a service served.
const AROUND_COMMAND: Duration = Duration::from_secs(3);

/// What tells an operator of problems, by name, and what it has said.
type Source<'a> = (&'static str, &'a [Status]);

pub struct Violation {
    pub invariant: u8,
    pub service: &'static str,
    text: String,
}

impl fmt::Display for Violation {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(
            formatter,
            "invariant {}, {}: {}",
            self.invariant, self.service, self.text
        )
    }
}

pub fn check(timeline: &Timeline) -> Vec<Violation> {
    let mut found = Vec::new();
    let mut add = |invariant, service, text: Option<String>| {
        found.extend(text.map(|text| Violation {
            invariant,
            service,
            text,
        }));
    };

    let sources = [
        ("status", &*timeline.statuses),
        ("the webhook", &*timeline.alerts),
    ];
    for source in sources {
        add(34, "network", unnamed_problem(timeline, source));
    }
    for client in &CLIENTS {
        for source in sources {
            add(34, client.service, unnamed_outage(timeline, source, client));
            add(
                34,
                client.service,
                false_alarm(timeline, source, client.service),
            );
        }
        for command in timeline.commands.iter().filter(|command| command.code == 0) {
            add(35, client.service, false_success(timeline, client, command));
        }
        for command in &timeline.commands {
            add(35, client.service, wrong_version(timeline, client, command));
        }
        add(36, client.service, long_outage(timeline, client));
    }

    let lost = timeline.lost_writes;
    add(
        35,
        "db",
        (lost > 0).then(|| format!("{lost} acknowledged writes are gone")),
    );
    add(
        36,
        "all",
        timeline
            .stays_broken
            .then(|| "requests still fail after the fault".to_owned()),
    );
    for command in timeline
        .commands
        .iter()
        .filter(|command| command.code == NO_VERDICT)
    {
        add(
            37,
            "command",
            Some(format!("skep {} does not end", command.line)),
        );
    }
    let stranded = || "the floating address stays on a node that is down".to_owned();
    add(45, "web", timeline.strands_visitors.then(stranded));
    for subscriber in &timeline.stranded {
        add(
            37,
            "cache",
            Some(format!(
                "the subscriber at the {subscriber} waits on a task that is gone"
            )),
        );
    }
    found
}

/// A renamed service keeps the beginning of its name, and that of a stack has a prefix.
fn is_about(problem: &Problem, service: &str) -> bool {
    problem
        .object
        .trim_start_matches("shop_")
        .starts_with(service)
}

fn unnamed_problem(timeline: &Timeline, (source, statuses): Source<'_>) -> Option<String> {
    let name = timeline.hidden_problem?;
    let mut problems = statuses.iter().flat_map(|status| &status.problems);
    (!problems.any(|problem| problem.name == name)).then(|| format!("{source} never lists {name}"))
}

fn unnamed_outage(
    timeline: &Timeline,
    (source, statuses): Source<'_>,
    client: &Client,
) -> Option<String> {
    let explains = |problem: &Problem| {
        is_about(problem, client.service)
            || client.needs.is_some_and(|other| is_about(problem, other))
    };
    timeline.outages(client).iter().find_map(|outage| {
        // A status is wrong only if requests went on failing after it.
        let silent = statuses.iter().find(|status| {
            status.started >= outage.first.at + DETECTION
                && status.ended + AROUND_COMMAND <= outage.last.at
                && !status.problems.iter().any(explains)
        })?;
        Some(format!(
            "client {} fails from {:.1?}, and {source} does not say so at {:.1?}",
            client.name, outage.first.at, silent.started
        ))
    })
}

fn false_alarm(
    timeline: &Timeline,
    (source, statuses): Source<'_>,
    service: &str,
) -> Option<String> {
    let calls_it_down =
        |problem: &Problem| is_about(problem, service) && problem.severity == "critical";
    let wrong = statuses.iter().find(|status| {
        let time = status.started.saturating_sub(DETECTION)..status.ended + AROUND_COMMAND;
        let mut clients = CLIENTS.iter().filter(|client| client.service == service);
        status.problems.iter().any(calls_it_down)
            && clients.all(|client| !results(timeline, client, &time).contains(&false))
    })?;
    Some(format!(
        "{source} calls it down at {:.1?}, while all requests succeed",
        wrong.started
    ))
}

/// Returns whether each request in that time has succeeded.
fn results(timeline: &Timeline, client: &Client, time: &Range<Duration>) -> Vec<bool> {
    let requests = timeline
        .requests_of(client)
        .filter(|request| time.contains(&request.at));
    requests.map(|request| request.response.is_ok()).collect()
}

fn false_success(timeline: &Timeline, client: &Client, command: &Command) -> Option<String> {
    // What served only until the fault did not serve before the command.
    let from = command
        .started
        .saturating_sub(AROUND_COMMAND)
        .max(timeline.fault_began);
    let before = results(timeline, client, &(from..command.started));
    let after = results(
        timeline,
        client,
        &(command.ended..command.ended + AROUND_COMMAND),
    );

    let has_served = !before.is_empty() && !before.contains(&false);
    let has_to_serve = command.goal == Goal::Serve(client.service)
        || has_served && command.goal != Goal::Stop(client.service);
    (has_to_serve && !after.contains(&true)).then(|| {
        format!(
            "skep {} succeeds, and then client {} fails",
            command.line, client.name
        )
    })
}

fn wrong_version(timeline: &Timeline, client: &Client, command: &Command) -> Option<String> {
    let ((Goal::Version(wanted) | Goal::Release { new: wanted, .. }, 0)
    | (Goal::Release { old: wanted, .. }, 10)) = (command.goal, command.code)
    else {
        return None;
    };
    if client.service != "web" {
        return None;
    }
    let mut later = timeline
        .requests_of(client)
        .filter(|request| request.at > command.ended);
    let wrong = later.find(|request| {
        request
            .response
            .as_ref()
            .is_ok_and(|version| version != wanted)
    })?;
    Some(format!(
        "client {} gets another version than {wanted} at {:.1?}",
        client.name, wrong.at
    ))
}

fn long_outage(timeline: &Timeline, client: &Client) -> Option<String> {
    // The database waits for its data.
    if client.service == "db" {
        return None;
    }
    let outages = timeline.outages(client);
    let long = outages
        .iter()
        .find(|outage| outage.last.at > outage.first.at + LONGEST_OUTAGE)?;
    Some(format!(
        "client {} fails from {:.1?} to {:.1?}",
        client.name, long.first.at, long.last.at
    ))
}

mod tests {
    use std::collections::BTreeSet;
    use std::io::ErrorKind;

    use super::*;
    use crate::timeline::Request;

    /// A minute in which `web` fails in the seconds `failing`, and status calls it down in the seconds `listed`.
    fn minute(failing: Range<u64>, listed: Range<u64>) -> Timeline {
        let mut timeline = Timeline::default();
        for second in 0..60 {
            let at = Duration::from_secs(second);
            for client in &CLIENTS {
                let fails = client.service == "web" && failing.contains(&second);
                let response = if fails {
                    Err(ErrorKind::TimedOut.into())
                } else {
                    Ok("1".to_owned())
                };
                timeline.requests.push(Request {
                    client,
                    node: "node-1",
                    at,
                    ended: at,
                    response,
                });
            }
            let problem = listed.contains(&second).then(|| Problem {
                name: "service-down".to_owned(),
                severity: "critical".to_owned(),
                object: "web".to_owned(),
                cause: String::new(),
            });
            timeline.statuses.push(Status {
                started: at,
                ended: at,
                problems: Vec::from_iter(problem),
            });
        }
        timeline
    }

    fn with_alerts(open: Range<u64>) -> Timeline {
        Timeline {
            alerts: minute(0..0, open).statuses,
            ..minute(5..28, 19..30)
        }
    }

    fn with_command(failing: Range<u64>, goal: Goal, code: i32, output: &str) -> Timeline {
        let command = Command {
            line: String::new(),
            goal,
            started: Duration::from_secs(10),
            ended: Duration::from_secs(20),
            code,
            output: output.to_owned(),
        };
        Timeline {
            commands: vec![command],
            ..minute(failing, 0..0)
        }
    }

    #[test]
    fn each_invariant_fails_where_it_must() {
        let cases = [
            (minute(5..15, 0..0), None),
            (minute(5..28, 19..30), None),
            (minute(5..28, 0..0), Some(34)),
            (minute(5..10, 5..40), Some(34)),
            (minute(5..40, 10..40), Some(36)),
            (with_alerts(19..30), None),
            (with_alerts(10..22), Some(34)),
            (with_command(18..25, Goal::Other, 0, ""), Some(35)),
            (with_command(18..25, Goal::Other, 11, ""), None),
            (
                with_command(18..25, Goal::Other, 0, "warning: web stops"),
                Some(35),
            ),
            (with_command(18..25, Goal::Stop("web"), 0, ""), None),
            (with_command(9..24, Goal::Serve("web"), 0, ""), Some(35)),
            (with_command(0..0, Goal::Version("1"), 0, ""), None),
            (with_command(0..0, Goal::Version("2"), 0, ""), Some(35)),
            (
                with_command(0..0, Goal::Release { new: "2", old: "1" }, 10, ""),
                None,
            ),
            (
                with_command(0..0, Goal::Release { new: "1", old: "0" }, 10, ""),
                Some(35),
            ),
            (with_command(0..0, Goal::Other, NO_VERDICT, ""), Some(37)),
            (
                Timeline {
                    lost_writes: 1,
                    ..Timeline::default()
                },
                Some(35),
            ),
            (
                Timeline {
                    stranded: vec!["vip"],
                    ..Timeline::default()
                },
                Some(37),
            ),
        ];
        for (index, (timeline, expected)) in cases.into_iter().enumerate() {
            let broken =
                BTreeSet::from_iter(check(&timeline).iter().map(|violation| violation.invariant));
            assert_eq!(
                broken,
                BTreeSet::from_iter(expected),
                "case {index}:\n{timeline}"
            );
        }
    }
}
