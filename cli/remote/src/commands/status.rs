//! `skep status`: the cluster's problems, the worst first.

use std::io::{self, IsTerminal};
use std::process::ExitCode;

use clap::Args;
use serde::Serialize;
use skep_proto::time::WallTime;
use skep_proto::wire;

use super::client::Client;
use super::rows::{self, ago};
use crate::output::{self, Format, escape, fit};

/// Errors exit with 1, 15 or 16, and 2 means that something would change.
const WARNING: u8 = 3;
const CRITICAL: u8 = 4;
/// In a terminal, further problems of one kind are only counted.
const MAX_OF_KIND: usize = 10;

/// Arguments of `skep status`.
#[derive(Args, Debug)]
#[command(after_help = "Exit codes:\n  \
    0          No problems\n  \
    3          Only warnings\n  \
    4          A critical problem, such as a lost quorum\n  \
    1, 15, 16  The status is not known")]
pub(crate) struct StatusArgs {
    /// `table`, `json`, or a template such as `{{.Status}}`.
    #[arg(long, value_name = "FORMAT", default_value = "table")]
    format: Format,
    /// In a terminal, also list more than 10 problems of one kind.
    #[arg(long, short)]
    all: bool,
}

/// The JSON of `skep status`.
#[derive(Serialize, Debug)]
struct ClusterStatus {
    /// `ok`, `warning` or `critical`.
    status: &'static str,
    quorum: bool,
    /// The manager that responded.
    manager: String,
    managers: Count,
    nodes: Count,
    services: Count,
    /// Whether all traffic between nodes is encrypted.
    encrypted: bool,
    problems: Vec<ProblemRow>,
}

#[derive(Serialize, Debug)]
struct Count {
    healthy: u64,
    total: u64,
}

#[derive(Serialize, Debug)]
struct ProblemRow {
    name: String,
    severity: String,
    object_type: String,
    object: String,
    object_id: String,
    /// In RFC 3339.
    since: String,
    cause: String,
    advice: String,
    command: String,
    /// The position in the list of the problem that causes this one.
    caused_by: Option<u32>,
}

pub(super) async fn run(client: &Client, args: StatusArgs) -> anyhow::Result<ExitCode> {
    let status = ClusterStatus::from(client.cluster_status(false).await?);

    match args.format {
        Format::Table if io::stdout().is_terminal() => {
            let max_of_kind = if args.all { usize::MAX } else { MAX_OF_KIND };
            let columns = usize::from(output::terminal_size().1);
            output::line(&status.text(columns, max_of_kind))?;
        }
        Format::Table => output::line(&status.text(usize::MAX, usize::MAX))?,
        Format::Json => output::line(&serde_json::to_string(&status)?)?,
        format => output::objects(&[&status], format)?,
    }
    Ok(ExitCode::from(status.exit_code()))
}

impl From<wire::GetStatusResponse> for ClusterStatus {
    fn from(response: wire::GetStatusResponse) -> Self {
        let count = |count: Option<wire::HealthyCount>| {
            let count = count.unwrap_or_default();
            Count {
                healthy: count.healthy,
                total: count.total,
            }
        };
        let mut severities = response.problems.iter().map(|problem| &problem.severity);
        let status = if response.problems.is_empty() {
            "ok"
        } else if severities.all(|severity| severity == "warning") {
            "warning"
        } else {
            "critical"
        };
        let problems = response.problems.into_iter().map(|problem| ProblemRow {
            name: problem.name,
            severity: problem.severity,
            object_type: problem.object_type,
            object: problem.object,
            object_id: problem.object_id,
            since: rows::time(WallTime::from_unix_millis(problem.since_ms)),
            cause: problem.cause,
            advice: problem.advice,
            command: problem.command,
            caused_by: problem.caused_by,
        });
        Self {
            status,
            quorum: response.has_quorum,
            manager: response.manager,
            managers: count(response.managers),
            nodes: count(response.nodes),
            services: count(response.services),
            encrypted: response.encrypted,
            problems: problems.collect(),
        }
    }
}

impl ClusterStatus {
    fn exit_code(&self) -> u8 {
        match self.status {
            "ok" => 0,
            "warning" => WARNING,
            _ => CRITICAL,
        }
    }

    /// Returns the lines of the problems with this cause. Those without one are followed by their effects.
    fn problem_lines(&self, cause: Option<u32>, columns: usize, max_of_kind: usize) -> Vec<String> {
        let indent = if cause.is_some() { "    " } else { "" };
        let numbered = (0..).zip(&self.problems);
        let problems = Vec::from_iter(numbered.filter(|(_, problem)| problem.caused_by == cause));

        let mut lines = Vec::new();
        for kind in problems.chunk_by(|(_, one), (_, other)| one.name == other.name) {
            for (position, problem) in kind.iter().take(max_of_kind) {
                let own = problem.lines(columns.saturating_sub(indent.len()));
                lines.extend(own.iter().map(|line| format!("{indent}{line}")));
                lines.push(String::new());
                if cause.is_none() {
                    lines.extend(self.problem_lines(Some(*position), columns, max_of_kind));
                }
            }
            if let Some((_, next)) = kind.get(max_of_kind) {
                lines.push(format!(
                    "{indent}{} more of the kind {}; list them with: skep status --all\n",
                    kind.len() - max_of_kind,
                    escape::inline(&next.name)
                ));
            }
        }
        lines
    }

    fn text(&self, columns: usize, max_of_kind: usize) -> String {
        let mut lines = self.problem_lines(None, columns, max_of_kind);
        let manager = escape::inline(&self.manager);
        lines.push(match self.problems.len() {
            0 => "No problems.".to_owned(),
            1 => "1 problem.".to_owned(),
            count => format!("{count} problems."),
        });
        let of = |count: &Count| format!("{} of {}", count.healthy, count.total);
        if self.quorum {
            lines.push(format!(
                "Managers:  {} reachable; {manager} leads",
                of(&self.managers)
            ));
        } else {
            lines.push(format!(
                "Managers:  {} reachable from {manager}",
                of(&self.managers)
            ));
            lines.push(format!(
                "Without a quorum, the rest is the last that {manager} knew."
            ));
        }
        lines.push(format!("Nodes:     {} ready", of(&self.nodes)));
        lines.push(format!(
            "Services:  {} without a problem",
            of(&self.services)
        ));
        if self.encrypted {
            lines.push("Traffic:   encrypted between nodes".to_owned());
        }
        lines.join("\n")
    }
}

impl ProblemRow {
    fn lines(&self, columns: usize) -> Vec<String> {
        let object = format!("{} {}", self.object_type, self.object);
        let (severity, since) = (self.severity.to_uppercase(), ago(&self.since));
        let title = format!(
            "{severity} {}: {}, since {since}",
            self.name,
            object.trim_end()
        );
        let colon = if self.command.is_empty() { "" } else { ":" };

        let mut lines = fit::wrapped(&title, "", columns);
        lines.extend(fit::wrapped(&self.cause, "  ", columns));
        lines.extend(fit::wrapped(
            &format!("Next: {}{colon}", self.advice),
            "  ",
            columns,
        ));
        // A command stays on one line, to be copied.
        if !self.command.is_empty() {
            lines.push(format!("    {}", escape::inline(&self.command)));
        }
        lines
    }
}

#[cfg(test)]
mod tests {

    use super::*;

    fn status(severities: &[&str]) -> ClusterStatus {
        let problems = severities.iter().map(|severity| wire::Problem {
            name: "crash-loop".to_owned(),
            severity: (*severity).to_owned(),
            cause: format!("\u{1b}[2J{}", "exited ".repeat(30)),
            command: "skep service logs web".to_owned(),
            ..Default::default()
        });
        ClusterStatus::from(wire::GetStatusResponse {
            problems: problems.collect(),
            has_quorum: true,
            ..Default::default()
        })
    }

    #[test]
    fn the_worst_problem_gives_the_exit_code() {
        for (severities, code) in [
            (&[][..], 0),
            (&["warning"], 3),
            (&["critical", "warning"], 4),
            (&["from-a-later-release"], 4),
        ] {
            assert_eq!(status(severities).exit_code(), code, "{severities:?}");
        }
    }

    #[test]
    fn a_problem_is_shown_beneath_its_cause() {
        let mut status = status(&["critical", "warning"]);
        status.problems[0].caused_by = Some(1);
        let text = status.text(80, 10);
        assert!(
            text.starts_with("WARNING") && text.contains("\n    CRITICAL"),
            "{text}"
        );
    }

    #[test]
    fn a_mass_failure_fits_the_terminal_and_stays_text() {
        let text = status(&["critical"; 25]).text(80, 10);
        assert_eq!(text.matches("\n    skep service logs web\n").count(), 10);
        assert!(text.contains("15 more of the kind crash-loop"), "{text}");
        assert!(text.lines().all(|line| line.len() <= 80), "{text}");
        assert!(!text.contains('\u{1b}'));
    }
}
