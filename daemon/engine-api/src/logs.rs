//! The logs of services, tasks and containers.

use std::collections::BTreeMap;

use jiff::Timestamp;
use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, utf8_percent_encode};
use skep_proto::ids::{NodeId, ServiceId, TaskId};
use skep_proto::task::Task;
use skep_proto::wire;
use skep_proto::wire::logs_answer::What;

use crate::error::{Error, Result};
use crate::request::Call;
use crate::response::{Channel, Framing, Reply, Sink, streamed};
use crate::rpc::{self, Responses};
use crate::{cluster, containers};

type Attributes = BTreeMap<String, String>;

/// What is escaped in the query of a URL.
const ESCAPED: &AsciiSet = &NON_ALPHANUMERIC
    .remove(b'-')
    .remove(b'_')
    .remove(b'.')
    .remove(b'~');

/// Formats the attributes of a line and of its task, sorted by name. Clients find the task by the latter, so they win.
fn details(line: &Attributes, source: &Attributes) -> String {
    let escaped = |text| {
        utf8_percent_encode(text, ESCAPED)
            .to_string()
            .replace("%20", "+")
    };
    let all: BTreeMap<&String, &String> = line.iter().chain(source).collect();
    let pairs = all
        .iter()
        .map(|(name, value)| format!("{}={}", escaped(name), escaped(value)));
    pairs.collect::<Vec<_>>().join(",")
}

/// Which records are sent, and how.
#[derive(Clone, Copy)]
struct Format {
    framing: Framing,
    stdout: bool,
    stderr: bool,
    timestamps: bool,
    details: bool,
}

impl Format {
    fn of(call: &Call, tty: bool) -> Result<Self> {
        let (stdout, stderr) = (call.flag("stdout"), call.flag("stderr"));
        if !stdout && !stderr {
            return Err(Error::invalid(
                "choose at least one stream: stdout or stderr",
            ));
        }
        Ok(Self {
            framing: Framing { tty },
            stdout,
            stderr,
            timestamps: call.flag("timestamps"),
            details: call.flag("details"),
        })
    }

    /// Appends a record as one frame; clients parse the prefix of each.
    fn write(self, out: &mut Vec<u8>, record: &wire::LogRecord, source: &Attributes) {
        let (channel, wanted) = match record.stream() {
            wire::OutputStream::Stderr => (Channel::Stderr, self.stderr),
            _ => (Channel::Stdout, self.stdout),
        };
        let mut prefix = String::new();
        if self.timestamps {
            let at = Timestamp::from_nanosecond(record.at_ns.into()).unwrap_or_default();
            prefix = format!("{at:.9} ");
        }
        if self.details {
            prefix.extend([&details(&record.attrs, source), " "]);
        }
        if wanted {
            self.framing
                .write(out, channel, &[prefix.as_bytes(), &record.line]);
        }
    }
}

fn range(call: &Call) -> Result<wire::LogRange> {
    let tail = match call.param("tail") {
        Some("all") => None,
        _ => call.number::<i64>("tail")?,
    };
    Ok(wire::LogRange {
        follow: call.flag("follow"),
        // A negative number means all.
        tail: tail.and_then(|it| u64::try_from(it).ok()),
        since_ns: call.time("since")?,
        until_ns: call.time("until")?,
    })
}

pub fn has_tty(spec: Option<&wire::TaskSpec>) -> bool {
    spec.and_then(|it| it.container.as_ref())
        .is_some_and(|it| it.tty)
}

pub async fn of_service(call: Call) -> Reply {
    let service = cluster::service(&call.backend, &call.name).await?;
    let format = Format::of(&call, service.spec.task.container.tty)?;
    of_cluster(call, service.id.to_string(), false, format).await
}

pub async fn of_task(call: Call) -> Reply {
    let entry = call
        .backend
        .call(rpc::GET_TASK, &rpc::get(&call.name))
        .await?;
    let format = Format::of(&call, has_tty(entry.spec.as_ref()))?;
    let task: Task = wire::message(entry.task, "task")?;
    of_cluster(call, task.id.to_string(), true, format).await
}

async fn of_cluster(call: Call, id: String, tasks: bool, format: Format) -> Reply {
    let request = wire::LogsRequest {
        references: vec![id],
        range: Some(range(&call)?),
        tasks,
    };
    let responses = call.backend.stream(rpc::CLUSTER_LOGS, &request).await?;
    streamed(
        format.framing.content_type(call.version),
        |sink| async move {
            if let Err(error) = relay(responses, format, &sink).await {
                sink.send(format.framing.failure(&error)).await;
            }
            Ok(())
        },
    )
}

/// Sends the records of several tasks. As in Docker, logs that are unavailable are an error after all others.
async fn relay(
    mut responses: Responses<wire::LogsAnswer>,
    format: Format,
    sink: &Sink,
) -> Result<()> {
    let (mut sources, mut notices) = (BTreeMap::new(), Vec::new());
    while let Some(response) = responses.next().await? {
        match response.what {
            Some(What::Source(source)) => {
                let ids = [
                    (
                        "node",
                        wire::id::<NodeId>(&source.node, "node")?.to_string(),
                    ),
                    (
                        "service",
                        wire::id::<ServiceId>(&source.service, "service")?.to_string(),
                    ),
                    (
                        "task",
                        wire::id::<TaskId>(&source.task, "task")?.to_string(),
                    ),
                ];
                let ids = ids.map(|(kind, id)| (format!("com.docker.swarm.{kind}.id"), id));
                sources.insert(source.number, Attributes::from(ids));
            }
            Some(What::Records(batch)) => {
                let mut out = Vec::new();
                for record in &batch.records {
                    format.write(
                        &mut out,
                        record,
                        sources.get(&record.source).unwrap_or(&Attributes::new()),
                    );
                }
                sink.send(out).await;
            }
            Some(What::Notice(text)) if !notices.contains(&text) => notices.push(text),
            _ => {}
        }
    }
    match notices.is_empty() {
        true => Ok(()),
        false => Err(Error::internal(format!(
            "incomplete log stream: {}",
            notices.join("; ")
        ))),
    }
}

pub async fn of_container(call: Call) -> Reply {
    let (container, details) = containers::get(&call).await?;
    let format = Format::of(&call, has_tty(details.spec.as_ref()))?;
    let request = wire::ContainerLogsRequest {
        reference: container.id,
        range: Some(range(&call)?),
    };
    let responses = call.backend.stream(rpc::CONTAINER_LOGS, &request).await;
    // Its log driver keeps nothing.
    let mut responses = responses.map_err(|it| it.refused_as(http::StatusCode::NOT_IMPLEMENTED))?;
    streamed(
        format.framing.content_type(call.version),
        |sink| async move {
            while let Some(response) = responses.next().await? {
                let mut out = Vec::new();
                response
                    .records
                    .iter()
                    .for_each(|it| format.write(&mut out, it, &Attributes::new()));
                sink.send(out).await;
            }
            Ok(())
        },
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_record_is_one_frame_with_its_prefix() {
        let record = wire::LogRecord {
            at_ns: 1_500_000_000,
            stream: wire::OutputStream::Stderr.into(),
            line: b"hi\n".to_vec(),
            attrs: [("tag", "a b,c=%20"), ("m", "line"), ("A", "")]
                .map(|(k, v)| (k.into(), v.into()))
                .into(),
            ..Default::default()
        };
        let written = |tty, stderr| {
            let format = Format {
                framing: Framing { tty },
                stdout: true,
                stderr,
                timestamps: true,
                details: true,
            };
            let mut out = Vec::new();
            format.write(&mut out, &record, &[("m".into(), "task".into())].into());
            String::from_utf8(out).unwrap()
        };
        let line = "1970-01-01T00:00:01.500000000Z A=,m=task,tag=a+b%2Cc%3D%2520 hi\n";
        assert_eq!(written(true, true), line);
        assert_eq!(written(false, true), format!("\x02\0\0\0\0\0\0\x40{line}"));
        assert_eq!(written(false, false), "");
    }
}
