//! The event stream: the cluster's events on a manager, and the node's own on every node.

use std::collections::BTreeMap;
use std::time::Duration;

use skep_proto::container_id;
use skep_proto::event::{Action, Event, EventKind};
use skep_proto::time::WallTime;
use skep_proto::wire::{self, events_answer::Answer, moment::Moment};

use crate::access::Access;
use crate::error::Result;
use crate::filters::Filters;
use crate::models::{self, Actor, LegacyEvent};
use crate::request::Call;
use crate::response::{JSON, Reply, Sink, line, streamed};
use crate::rpc::{self, Backend, Responses};

/// Interval between attempts to reach this node's manager.
const POLL: Duration = Duration::from_millis(500);

/// How long the response waits for a leader. The events of this node need none.
const LEADER_TIMEOUT: Duration = Duration::from_secs(1);

/// The filters that name an object of their kind.
const OBJECTS: [&str; 9] = [
    "container",
    "service",
    "node",
    "network",
    "secret",
    "config",
    "volume",
    "plugin",
    "daemon",
];

/// An event in Docker's terms.
#[derive(Clone)]
struct Message {
    scope: &'static str,
    kind: String,
    action: String,
    id: String,
    attributes: BTreeMap<String, String>,
    at_ns: u64,
}

impl Message {
    /// Returns `None` for the kinds that Docker does not have.
    fn of_cluster(event: Event) -> Option<Self> {
        use EventKind::{Config, Network, Node, Secret, Service};
        let action = match event.action {
            Action::Create | Action::Join => "create",
            Action::Remove | Action::Leave => "remove",
            _ => "update",
        };
        [Node, Service, Network, Secret, Config]
            .contains(&event.kind)
            .then(|| Self {
                scope: "swarm",
                kind: event.kind.to_string(),
                action: action.to_owned(),
                attributes: event.attributes.to_map(),
                id: event.id,
                at_ns: event.at.unix_millis().saturating_mul(1_000_000),
            })
    }

    fn of_node(mut event: wire::ContainerEvent) -> Self {
        let (kind, id) = event.id.split_once('/').unwrap_or(("container", &event.id));
        if kind == "network"
            && let Some(container) = event.attributes.get_mut("container")
        {
            *container = container_id::for_docker(container);
        }
        Self {
            scope: "local",
            kind: kind.to_owned(),
            id: id.to_owned(),
            action: event.action,
            attributes: event.attributes,
            at_ns: event.at_ns,
        }
    }

    /// Splits off the start of a rollback that had nothing to replace. Swarm has an event for it too.
    fn take_rollback_start(&mut self) -> Option<Self> {
        let (old, new) = ("updatestate.old", "updatestate.new");
        let was_started = self
            .attributes
            .get(old)
            .is_some_and(|it| it.starts_with("rollback_"));
        if was_started || self.attributes.get(new)? != "rollback_completed" {
            return None;
        }
        let mut start = self.clone();
        start
            .attributes
            .insert(new.to_owned(), "rollback_started".to_owned());
        self.attributes
            .insert(old.to_owned(), "rollback_started".to_owned());
        Some(start)
    }

    fn matches(&self, filters: &Filters) -> bool {
        let attribute = |name: &str| self.attributes.get(name).map_or("", String::as_str);
        let names = |kind: &str, it: &str| {
            let prefix = if kind == "container" {
                container_id::shorten(it)
            } else {
                it
            };
            self.kind == kind && (self.id.starts_with(prefix) || attribute("name").starts_with(it))
        };
        let image = attribute(if self.kind == "image" {
            "name"
        } else {
            "image"
        });
        let image = image.split('@').next().unwrap_or_default();
        filters.exact("type", &self.kind)
            && filters.any("event", |it| {
                self.action == it || self.action.split(':').next() == Some(it)
            })
            && filters.exact("scope", self.scope)
            && filters.labels("label", &self.attributes)
            && filters.any("image", |it| {
                image == it || image.rsplit_once(':').is_some_and(|(name, _)| name == it)
            })
            && OBJECTS
                .iter()
                .all(|kind| filters.any(kind, |it| names(kind, it)))
    }

    fn encoded(mut self) -> Vec<u8> {
        if self.kind == "container" {
            self.id = container_id::for_docker(&self.id);
        }
        let legacy = (self.kind == "container").then(|| LegacyEvent {
            action: self.action.clone(),
            id: self.id.clone(),
            image: self.attributes.get("image").cloned(),
        });
        line(&models::Event {
            scope: self.scope,
            kind: self.kind,
            action: self.action,
            actor: Actor {
                id: self.id,
                attributes: self.attributes,
            },
            seconds: self.at_ns / 1_000_000_000,
            nanos: self.at_ns,
            legacy,
        })
    }
}

/// One client's stream.
struct Subscription {
    backend: Backend,
    access: Access,
    filters: Filters,
    until_ms: Option<u64>,
    sink: Sink,
}

impl Subscription {
    async fn send(&self, mut message: Message) {
        skep_proto::conceal::labels(&mut message.attributes);
        if self.access == Access::Discovery {
            match (message.kind.as_str(), message.action.as_str()) {
                ("container", "commit") => drop(message.attributes.remove("comment")),
                ("container", action) if action.starts_with("exec_") => {
                    // The command follows the colon.
                    message.action = action.split(':').next().unwrap_or_default().to_owned();
                }
                // Its labels, name and image, and numbers.
                ("container", _) => {}
                ("image" | "volume", _) => return,
                _ => message
                    .attributes
                    .retain(|name, _| crate::discovery::shows_attribute(name)),
            }
        }
        if message.matches(&self.filters) {
            self.sink.send(message.encoded()).await;
        }
    }

    async fn send_of_cluster(&self, event: Event) {
        let Some(mut message) = Message::of_cluster(event) else {
            return;
        };
        if let Some(start) = message.take_rollback_start() {
            self.send(start).await;
        }
        self.send(message).await;
    }

    /// Waits for the next attempt. Returns `false` if the stream is over.
    async fn pause(&self) -> bool {
        let open = self
            .until_ms
            .is_none_or(|until| WallTime::now().unix_millis() < until);
        if open {
            tokio::time::sleep(POLL).await;
        }
        open
    }

    /// Follows the cluster's events for as long as this node is a manager, and again when it becomes one.
    async fn follow_cluster(
        &self,
        mut request: wire::EventsRequest,
        mut open: Option<Responses<wire::EventsAnswer>>,
    ) -> Result<()> {
        if !self.filters.exact("scope", "swarm")
            || !self
                .filters
                .any("type", |it| !["container", "image", "volume"].contains(&it))
        {
            return Ok(());
        }
        if open.is_none() {
            open = self.backend.stream(rpc::EVENTS, &request).await.ok();
        }
        loop {
            while let Some(responses) = &mut open {
                match responses.next().await.map(|it| it.map(|it| it.answer)) {
                    Ok(Some(Some(Answer::Batch(batch)))) => {
                        for event in batch.events {
                            self.send_of_cluster(event.try_into()?).await;
                        }
                        request.since = batch
                            .looked
                            .map(|it| moment(Moment::Revision(it)))
                            .or(request.since);
                    }
                    Ok(Some(_)) => {}
                    Ok(None) if self.until_ms.is_some() => return Ok(()),
                    Ok(None) | Err(_) => open = None,
                }
            }
            if !self.pause().await {
                return Ok(());
            }
            open = self.backend.stream(rpc::EVENTS, &request).await.ok();
        }
    }

    async fn follow_containers(
        &self,
        events: Option<Responses<wire::ContainerEvent>>,
    ) -> Result<()> {
        let Some(mut events) = events else {
            return Ok(());
        };
        while let Some(event) = events.next().await? {
            self.send(Message::of_node(event)).await;
        }
        Ok(())
    }
}

/// Adds an event of a container, or of another `object` of this node, such as `volume/NAME`. The operation stands even if the
/// container is gone by now.
pub async fn record(backend: &Backend, object: &str, action: &str, details: &[(&str, String)]) {
    let event = wire::ContainerEvent {
        id: object.to_owned(),
        action: action.to_owned(),
        attributes: details
            .iter()
            .map(|(key, it)| ((*key).to_owned(), it.clone()))
            .collect(),
        at_ns: 0,
    };
    drop(backend.call(rpc::RECORD_EVENT, &event).await);
}

pub async fn record_image(backend: &Backend, id: &str, action: &str, name: &str) {
    record(
        backend,
        &format!("image/{id}"),
        action,
        &[("name", name.to_owned())],
    )
    .await;
}

fn moment(moment: Moment) -> wire::Moment {
    wire::Moment {
        moment: Some(moment),
    }
}

pub async fn stream(call: Call) -> Reply {
    let arrived_ns = u64::try_from(jiff::Timestamp::now().as_nanosecond()).ok();
    let filters =
        call.filters(&[&["type", "event", "scope", "label", "image"], &OBJECTS[..]].concat())?;
    let until_ns = call.time("until")?;
    // Here 0 is a time, which replays all events. As in Docker, so does `until` alone.
    let replays = call.param("since").is_some() || until_ns.is_some();
    let since_ns = call.time("since")?.or(replays.then_some(0));

    let until_ms = until_ns.map(|nanos| nanos / 1_000_000);
    let mut request = wire::EventsRequest {
        since: since_ns.map(|nanos| moment(Moment::WallMs(nanos / 1_000_000))),
        until: until_ms.map(|it| moment(Moment::WallMs(it))),
        ..Default::default()
    };
    let started = moment(Moment::WallMs(WallTime::now().unix_millis()));

    // All sources start before the response, so that a client misses nothing that it does next. Some clients do not wait
    // for the response, so the node's events count from the arrival of the request.
    let mut containers = None;
    if filters.any("type", |it| {
        ["container", "image", "network", "volume"].contains(&it)
    }) && filters.exact("scope", "local")
    {
        let request = wire::ContainerEventsRequest {
            since_ns: since_ns.or(arrived_ns),
            until_ns,
        };
        containers = Some(call.backend.stream(rpc::CONTAINER_EVENTS, &request).await?);
    }

    let open =
        tokio::time::timeout(LEADER_TIMEOUT, call.backend.stream(rpc::EVENTS, &request)).await;
    if open.is_err() {
        request.since.get_or_insert(started);
    }
    let open = open.ok().and_then(Result::ok);
    streamed(JSON, |sink| async move {
        let subscription = Subscription {
            backend: call.backend,
            access: call.access,
            filters,
            until_ms,
            sink,
        };
        let cluster = subscription.follow_cluster(request, open);
        let containers = subscription.follow_containers(containers);
        tokio::try_join!(cluster, containers).map(drop)
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_rollback_that_ends_at_once_has_a_start() {
        let states = [
            ("updatestate.old", "updating"),
            ("updatestate.new", "rollback_completed"),
        ];
        let mut end = Message::of_node(wire::ContainerEvent::default());
        end.attributes = states
            .map(|(key, it)| (key.to_owned(), it.to_owned()))
            .into();
        let start = end.take_rollback_start().unwrap();
        assert!(
            start
                .attributes
                .values()
                .eq(["rollback_started", "updating"])
        );
        assert!(
            end.attributes
                .values()
                .eq(["rollback_completed", "rollback_started"])
        );
        assert!(end.take_rollback_start().is_none());
    }
}
