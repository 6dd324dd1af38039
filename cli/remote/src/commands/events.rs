//! `skep events`: streams events, and resumes at the same position if a manager fails.

pub(crate) mod args;

use std::collections::BTreeMap;
use std::process::ExitCode;

use anyhow::Context;
use jiff::Timestamp;
use jiff::tz::TimeZone;
use serde_json::{Value, json};
use skep_client::rpc;
use skep_proto::event::Event;
use skep_proto::wire;
use skep_proto::wire::events_answer::Answer;
use skep_proto::wire::moment::{Moment as WireMoment, Revision};

use super::client::{Client, next_response};
use crate::output::{self, Format};
use args::{EventBound, EventsArgs};

/// The template that Docker treats like `json`.
const JSON_TEMPLATE: &str = "{{json .}}";

/// Prints events until the stream ends.
///
/// # Errors
/// Returns an error to show to the user.
pub(crate) async fn run(client: &Client, args: EventsArgs) -> anyhow::Result<ExitCode> {
    let mut request = wire::EventsRequest {
        since: args.since.map(moment),
        until: args.until.map(moment),
        filters: filters(&args.filter)?,
        only_changes: false,
    };
    loop {
        let mut stream = client.stream(rpc::EVENTS, &request).await?;
        loop {
            match next_response(&mut stream).await {
                Ok(Some(response)) => {
                    if let Some(looked) = show(response, args.format.as_ref())? {
                        request.since = Some(wire::Moment {
                            moment: Some(WireMoment::Revision(looked)),
                        });
                    }
                }
                Ok(None) => return Ok(ExitCode::SUCCESS),
                // The manager is gone: resume with another one.
                Err(error) if error.is_transient() => break,
                Err(error) => return Err(error.into()),
            }
        }
    }
}

fn moment(moment: EventBound) -> wire::Moment {
    let moment = match moment {
        EventBound::Wall(at) => WireMoment::WallMs(at.unix_millis()),
        EventBound::Revision(revision, position) => {
            WireMoment::Revision(Revision { revision, position })
        }
    };
    wire::Moment {
        moment: Some(moment),
    }
}

fn filters(texts: &[String]) -> anyhow::Result<Vec<wire::EventFilter>> {
    let read = output::filter::read(texts)?;
    let pairs = read.into_iter().flat_map(|(key, values)| {
        values.into_iter().map(move |value| wire::EventFilter {
            key: key.clone(),
            value,
        })
    });
    Ok(pairs.collect())
}

/// Prints a response, and returns the position that it reached.
fn show(response: wire::EventsAnswer, format: Option<&Format>) -> anyhow::Result<Option<Revision>> {
    match response.answer.context("the response has no events")? {
        Answer::Gone(revision) => {
            output::notice(&format!(
                "Some older events are gone: managers keep the last 16384, for 24 hours; none up to revision \
                 {revision} are left"
            ));
            Ok(None)
        }
        Answer::Batch(batch) => {
            for event in batch.events {
                output::line(&shown(&Event::try_from(event)?, format)?)?;
            }
            Ok(batch.looked)
        }
    }
}

fn shown(event: &Event, format: Option<&Format>) -> anyhow::Result<String> {
    match format {
        None | Some(Format::Table) => Ok(output::escape::inline(&line(event)).into_owned()),
        Some(Format::Json) => Ok(json(event).to_string()),
        Some(Format::Template(template)) if template.text().trim() == JSON_TEMPLATE => {
            Ok(json(event).to_string())
        }
        Some(Format::Template(template)) => template.run(&fields(event)).context("--format"),
        Some(Format::Array | Format::TableOf(_)) => {
            anyhow::bail!("--format: events are printed one per line; use json or a template")
        }
    }
}

/// Returns an event's attributes, plus its caller and revision.
fn all_attributes(event: &Event) -> BTreeMap<String, String> {
    let mut attributes = event.attributes.to_map();
    if !event.by.is_empty() {
        attributes.insert("by".into(), event.by.clone());
    }
    attributes.insert(
        "revision".into(),
        format!("{}.{}", event.revision, event.position),
    );
    attributes
}

/// Formats an event as Docker does: `TIME TYPE ACTION ID (name=value, …)`.
fn line(event: &Event) -> String {
    let attributes = all_attributes(event);
    let attributes: Vec<String> = attributes
        .iter()
        .map(|(name, value)| format!("{name}={value}"))
        .collect();
    format!(
        "{} {} {} {} ({})",
        clock(event),
        event.kind,
        event.action,
        event.id,
        attributes.join(", ")
    )
}

/// Formats the event's local time with nanoseconds, as Docker does.
fn clock(event: &Event) -> String {
    let millis = i64::try_from(event.at.unix_millis()).unwrap_or(i64::MAX);
    Timestamp::from_millisecond(millis).map_or_else(
        |_| String::new(),
        |at| {
            let zoned = at.to_zoned_datetime(TimeZone::system());
            let text = zoned.strftime("%Y-%m-%dT%H:%M:%S%.9f%:z").to_string();
            text.replace("+00:00", "Z")
        },
    )
}

fn nanos(event: &Event) -> u64 {
    event.at.unix_millis().saturating_mul(1_000_000)
}

/// Returns the JSON form, with Docker's keys plus skep's `revision`, `position` and `by`.
fn json(event: &Event) -> Value {
    json!({
        "Type": event.kind.to_string(),
        "Action": event.action.to_string(),
        "Actor": { "ID": event.id, "Attributes": event.attributes.to_map() },
        "scope": "swarm",
        "time": event.at.unix_millis() / 1000,
        "timeNano": nanos(event),
        "revision": event.revision,
        "position": event.position,
        "by": event.by,
    })
}

/// Returns the template fields, with Docker's names.
fn fields(event: &Event) -> Value {
    json!({
        "Type": event.kind.to_string(),
        "Action": event.action.to_string(),
        "Status": event.action.to_string(),
        "ID": event.id,
        "From": event.attributes.get("image").unwrap_or_default(),
        "Actor": { "ID": event.id, "Attributes": all_attributes(event) },
        "Scope": "swarm",
        "Time": event.at.unix_millis() / 1000,
        "TimeNano": nanos(event),
        "Revision": event.revision,
        "Position": event.position,
        "By": event.by,
        "Labels": event.labels.to_map(),
    })
}

#[cfg(test)]
mod tests {
    use skep_proto::event::{Action, EventKind};
    use skep_proto::time::{ClusterTime, WallTime};

    use super::*;

    fn event() -> Event {
        Event {
            revision: 17,
            position: 2,
            time: ClusterTime::ZERO,
            at: WallTime::from_unix_millis(1_700_000_000_123),
            by: "anna@n1".into(),
            kind: EventKind::Service,
            action: Action::Update,
            id: "abc".into(),
            attributes: [("name", "web"), ("replicas.new", "3")]
                .into_iter()
                .collect(),
            labels: Default::default(),
        }
    }

    #[test]
    fn event_lines_match_docker_plus_actor_and_revision() {
        let line = line(&event());
        assert!(line.contains(".123000000"), "{line}");
        assert!(
            line.ends_with(
                " service update abc (by=anna@n1, name=web, replicas.new=3, revision=17.2)"
            ),
            "{line}"
        );
    }

    #[test]
    fn templates_and_json_have_dockers_names() {
        let format = |text: &str| {
            let format: Format = text.parse().expect("a format");
            shown(&event(), Some(&format)).expect("text")
        };
        assert_eq!(
            format(
                "{{.Type}} {{.Action}} {{.Actor.ID}} {{.Actor.Attributes.name}} {{.Time}} {{.By}}"
            ),
            "service update abc web 1700000000 anna@n1"
        );
        assert_eq!(format("{{json .}}"), format("json"));
        let value: Value = serde_json::from_str(&format("json")).expect("JSON");
        assert_eq!(value["Actor"]["Attributes"]["replicas.new"], "3");
        assert_eq!(value["timeNano"], 1_700_000_000_123_000_000u64);
        assert_eq!(value["revision"], 17);
    }
}
