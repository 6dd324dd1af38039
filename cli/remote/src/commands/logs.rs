//! `skep service logs`, `skep task logs` and `skep container logs`.

pub(crate) mod args;

use std::collections::BTreeMap;
use std::io::{self, Write};
use std::process::ExitCode;

use jiff::Timestamp;
use skep_client::{Code, rpc};
use skep_proto::ids::{NodeId, ServiceId, TaskId};
use skep_proto::wire;
use skep_proto::wire::logs_answer::What;

use super::client::{Client, next_response};
use crate::output;
use args::LogsArgs;

/// The length of the IDs in a line's prefix.
const SHORT_ID: usize = 12;

/// The kind of object that the references name.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum LogTarget {
    /// Services, falling back to tasks.
    Services,
    /// Tasks.
    Tasks,
}

/// Prints the logs of services or tasks across the cluster.
///
/// # Errors
/// Returns an error to show to the user.
pub(crate) async fn run(
    client: &Client,
    args: LogsArgs,
    of: LogTarget,
) -> anyhow::Result<ExitCode> {
    let request = wire::LogsRequest {
        references: args.objects.clone(),
        range: Some(range(&args)),
        tasks: of == LogTarget::Tasks,
    };
    let mut answers = client.once().stream(rpc::CLUSTER_LOGS, &request).await?;
    if args.since.is_some() {
        warn_of_gaps(client, &request).await;
    }
    let (mut sources, mut lines) = (BTreeMap::new(), Lines::default());
    let mut complete = true;
    while let Some(response) = next_response(&mut answers).await? {
        match response.what {
            Some(What::Source(source)) => {
                sources.insert(source.number, LinePrefix::new(&source, &args)?);
            }
            Some(What::Records(records)) => {
                let mut out = Vec::new();
                for record in &records.records {
                    if let Some(front) = sources.get(&record.source) {
                        lines.show(&mut out, record, front, &args);
                    }
                }
                if !written(&out, &[])? {
                    return Ok(ExitCode::SUCCESS);
                }
            }
            Some(What::Notice(text)) => {
                complete = false;
                output::notice(&format!("Warning: {text}"));
            }
            None => {}
        }
    }
    // Unreadable logs were reported as warnings; the exit code tells scripts.
    Ok(if complete {
        ExitCode::SUCCESS
    } else {
        ExitCode::FAILURE
    })
}

/// Lines that no node has any more do not change the exit code.
async fn warn_of_gaps(client: &Client, request: &wire::LogsRequest) {
    let warnings = match client.once().call(rpc::LIST_LOG_GAPS, request).await {
        Ok(gaps) => gaps.warnings,
        // A deploy token has no logs of removed tasks.
        Err(error) if error.code == Code::PermissionDenied => Vec::new(),
        Err(error) => vec![format!("cannot tell whether any lines are gone: {error}")],
    };
    for warning in warnings {
        output::notice(&format!("Warning: {warning}"));
    }
}

/// Prints the logs of containers on this node, one container at a time.
///
/// # Errors
/// Returns an error to show to the user.
pub(crate) async fn of_containers(client: &Client, args: LogsArgs) -> anyhow::Result<ExitCode> {
    for reference in &args.objects {
        let request = wire::ContainerLogsRequest {
            reference: reference.clone(),
            range: Some(range(&args)),
        };
        let mut answers = client.stream(rpc::CONTAINER_LOGS, &request).await?;
        let front = LinePrefix::default();
        let (mut outputs, mut failures) = (Lines::default(), Lines::default());
        while let Some(response) = next_response(&mut answers).await? {
            let (mut out, mut errors) = (Vec::new(), Vec::new());
            for record in &response.records {
                match record.stream() {
                    wire::OutputStream::Stderr => failures.show(&mut errors, record, &front, &args),
                    _ => outputs.show(&mut out, record, &front, &args),
                }
            }
            if !written(&out, &errors)? {
                return Ok(ExitCode::SUCCESS);
            }
        }
    }
    Ok(ExitCode::SUCCESS)
}

fn range(args: &LogsArgs) -> wire::LogRange {
    wire::LogRange {
        follow: args.follow,
        tail: args.tail.0,
        since_ns: args.since,
        until_ns: args.until,
    }
}

/// Writes to standard output and standard error. Returns `false` on a broken pipe.
fn written(out: &[u8], errors: &[u8]) -> io::Result<bool> {
    let write =
        |mut to: Box<dyn Write>, bytes: &[u8]| to.write_all(bytes).and_then(|()| to.flush());
    let both = write(Box::new(io::stdout().lock()), out)
        .and_then(|()| write(Box::new(io::stderr().lock()), errors));
    match both {
        Ok(()) => Ok(true),
        Err(error) if error.kind() == io::ErrorKind::BrokenPipe => Ok(false),
        Err(error) => Err(error),
    }
}

/// The prefix of each line from one source.
#[derive(Default)]
struct LinePrefix {
    task: String,
    details: String,
}

impl LinePrefix {
    fn new(source: &wire::LogSource, args: &LogsArgs) -> anyhow::Result<Self> {
        let cut = |id: String| -> String {
            let max = if args.no_trunc { id.len() } else { SHORT_ID };
            id.chars().take(max).collect()
        };
        let task = wire::id::<TaskId>(&source.task, "task")?.to_string();
        let service = wire::id::<ServiceId>(&source.service, "service")?.to_string();
        let node = wire::id::<NodeId>(&source.node, "node")?.to_string();
        let details = format!("skep.node.id={node},skep.service.id={service},skep.task.id={task}");
        let (name, place) = if args.no_resolve {
            let slot = source.name.rsplit('.').next().unwrap_or_default();
            (format!("{}.{slot}", cut(service)), cut(node))
        } else {
            (source.name.clone(), source.node_name.clone())
        };
        let id = if args.no_task_ids {
            String::new()
        } else {
            format!(".{}", cut(task))
        };
        Ok(Self {
            task: format!("{name}{id}@{place} | "),
            details,
        })
    }
}

/// Formats the lines of one output stream, which may arrive in pieces.
#[derive(Default)]
struct Lines {
    /// The source whose last line is incomplete.
    open: Option<u32>,
}

impl Lines {
    fn show(
        &mut self,
        out: &mut Vec<u8>,
        record: &wire::LogRecord,
        front: &LinePrefix,
        args: &LogsArgs,
    ) {
        let goes_on = self.open == Some(record.source);
        if self.open.is_some() && !goes_on {
            out.push(b'\n');
        }
        if !goes_on {
            if args.timestamps {
                out.extend_from_slice(stamp(record.at_ns).as_bytes());
                out.push(b' ');
            }
            if !args.raw {
                out.extend_from_slice(front.task.as_bytes());
            }
            if args.details {
                out.extend_from_slice(front.details.as_bytes());
                for (name, value) in &record.attrs {
                    out.extend_from_slice(
                        format!(",{}={}", escaped(name), escaped(value)).as_bytes(),
                    );
                }
                out.push(b' ');
            }
        }
        out.extend_from_slice(&record.line);
        self.open = (!record.line.ends_with(b"\n")).then_some(record.source);
    }
}

/// Percent-encodes what would end an attribute or its line.
fn escaped(text: &str) -> String {
    let mut out = String::new();
    for c in text.chars() {
        match c.is_ascii_control() || " ,=%".contains(c) {
            true => out.push_str(&format!("%{:02X}", u32::from(c))),
            false => out.push(c),
        }
    }
    out
}

/// Formats a time with a fixed width, such as `2026-03-01T12:00:00.000000001Z`.
fn stamp(at_ns: u64) -> String {
    let found = Timestamp::from_nanosecond(at_ns.into());
    found.map_or_else(|_| at_ns.to_string(), |stamp| format!("{stamp:.9}"))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::commands::grammar::{CommandLine, RootCommand};
    use clap::Parser;

    fn args(options: &[&str]) -> LogsArgs {
        let words = ["skep", "service", "logs"]
            .iter()
            .chain(options)
            .chain(&["web"]);
        match CommandLine::try_parse_from(words).unwrap().command {
            RootCommand::Service(crate::commands::service::args::ServiceCommand::Logs(args)) => {
                args
            }
            other => panic!("{other:?}"),
        }
    }

    fn record(source: u32, line: &str) -> wire::LogRecord {
        wire::LogRecord {
            source,
            at_ns: 1,
            stream: wire::OutputStream::Stdout.into(),
            line: line.as_bytes().to_vec(),
            ..Default::default()
        }
    }

    fn source() -> wire::LogSource {
        wire::LogSource {
            number: 0,
            task: vec![0; 16],
            node: vec![0; 16],
            service: vec![0; 16],
            name: "web.1".into(),
            node_name: "node-1".into(),
        }
    }

    fn check(options: &[&str], expected: &str) {
        let args = args(options);
        let front = LinePrefix::new(&source(), &args).unwrap();
        let mut out = Vec::new();
        Lines::default().show(&mut out, &record(0, "hello\n"), &front, &args);
        assert_eq!(String::from_utf8(out).unwrap(), expected, "{options:?}");
    }

    #[test]
    fn log_lines_are_formatted_as_the_options_request() {
        let (short, long) = ("0".repeat(12), "0".repeat(25));
        check(&[], &format!("web.1.{short}@node-1 | hello\n"));
        check(&["--no-trunc"], &format!("web.1.{long}@node-1 | hello\n"));
        check(&["--no-task-ids"], "web.1@node-1 | hello\n");
        check(&["--raw"], "hello\n");
        check(&["--raw", "-t"], "1970-01-01T00:00:00.000000001Z hello\n");
        check(
            &["--no-resolve", "--no-task-ids"],
            &format!("{short}.1@{short} | hello\n"),
        );
        let details = format!("skep.node.id={long},skep.service.id={long},skep.task.id={long}");
        check(&["--raw", "--details"], &format!("{details} hello\n"));
    }

    #[test]
    fn partial_lines_are_joined_per_source() {
        let args = args(&["--no-task-ids"]);
        let front = LinePrefix::new(&source(), &args).unwrap();
        let (mut out, mut lines) = (Vec::new(), Lines::default());
        for (from, line) in [(0, "one "), (0, "line\n"), (0, "cut"), (1, "other\n")] {
            lines.show(&mut out, &record(from, line), &front, &args);
        }
        let expected = "web.1@node-1 | one line\nweb.1@node-1 | cut\nweb.1@node-1 | other\n";
        assert_eq!(String::from_utf8(out).unwrap(), expected);
    }
}
