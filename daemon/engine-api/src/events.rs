//! The event stream: the cluster's events on a manager, and those of this node's containers on every node.

use std::collections::BTreeMap;
use std::time::Duration;

use skep_proto::event::{Action, Event, EventKind};
use skep_proto::wire::v1::{self, events_answer::Answer, moment::Moment};

use crate::error::Result;
use crate::filters::Filters;
use crate::models::{self, Actor, LegacyEvent};
use crate::request::{Access, Call, now_ms};
use crate::response::{JSON, Reply, Sink, line, streamed};
use crate::rpc::{self, Backend, Responses};

/// Interval between attempts to reach this node's manager.
const POLL: Duration = Duration::from_millis(500);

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
struct Message {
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
                kind: event.kind.to_string(),
                action: action.to_owned(),
                attributes: event.attributes.to_map(),
                id: event.id,
                at_ns: event.at.unix_millis().saturating_mul(1_000_000),
            })
    }

    fn of_container(event: v1::ContainerEvent) -> Self {
        Self {
            kind: "container".to_owned(),
            action: event.action,
            id: event.id,
            attributes: event.attributes,
            at_ns: event.at_ns,
        }
    }

    fn scope(&self) -> &'static str {
        if self.kind == "container" {
            "local"
        } else {
            "swarm"
        }
    }

    fn matches(&self, filters: &Filters) -> bool {
        let attribute = |name: &str| self.attributes.get(name).map_or("", String::as_str);
        let names = |kind: &str, it: &str| {
            self.kind == kind && (self.id.starts_with(it) || attribute("name").starts_with(it))
        };
        let image = attribute("image").split('@').next().unwrap_or_default();
        filters.exact("type", &self.kind)
            && filters.any("event", |it| {
                self.action == it || self.action.split(':').next() == Some(it)
            })
            && filters.exact("scope", self.scope())
            && filters.labels("label", &self.attributes)
            && filters.any("image", |it| {
                image == it || image.rsplit_once(':').is_some_and(|(name, _)| name == it)
            })
            && OBJECTS
                .iter()
                .all(|kind| filters.any(kind, |it| names(kind, it)))
    }

    fn encoded(self) -> Vec<u8> {
        let legacy = (self.kind == "container").then(|| LegacyEvent {
            action: self.action.clone(),
            id: self.id.clone(),
            image: self.attributes.get("image").cloned(),
        });
        line(&models::Event {
            scope: self.scope(),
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
        if self.access == Access::Discovery {
            match (message.kind.as_str(), message.action.as_str()) {
                ("container", "commit") => drop(message.attributes.remove("comment")),
                // Its labels, name and image, and numbers.
                ("container", _) => {}
                _ => message
                    .attributes
                    .retain(|name, _| crate::discovery::shows_attribute(name)),
            }
        }
        if message.matches(&self.filters) {
            self.sink.send(message.encoded()).await;
        }
    }

    /// Waits for the next attempt. Returns `false` if the stream is over.
    async fn pause(&self) -> bool {
        let open = self.until_ms.is_none_or(|until| now_ms() < until);
        if open {
            tokio::time::sleep(POLL).await;
        }
        open
    }

    /// Follows the cluster's events for as long as this node is a manager, and again when it becomes one.
    async fn follow_cluster(
        &self,
        mut request: v1::EventsRequest,
        mut open: Option<Responses<v1::EventsAnswer>>,
    ) -> Result<()> {
        loop {
            while let Some(responses) = &mut open {
                match responses.next().await.map(|it| it.map(|it| it.answer)) {
                    Ok(Some(Some(Answer::Batch(batch)))) => {
                        for event in batch.events {
                            if let Some(message) = Message::of_cluster(event.try_into()?) {
                                self.send(message).await;
                            }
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

    async fn follow_containers(&self, events: Option<Responses<v1::ContainerEvent>>) -> Result<()> {
        let Some(mut events) = events else {
            return Ok(());
        };
        while let Some(event) = events.next().await? {
            self.send(Message::of_container(event)).await;
        }
        Ok(())
    }
}

fn moment(moment: Moment) -> v1::Moment {
    v1::Moment {
        moment: Some(moment),
    }
}

pub async fn stream(call: Call) -> Reply {
    let filters =
        call.filters(&[&["type", "event", "scope", "label", "image"], &OBJECTS[..]].concat())?;
    let millis = |name| call.time(name).map(|nanos| nanos.map(|it| it / 1_000_000));
    let until_ms = millis("until")?;
    let request = v1::EventsRequest {
        // Here 0 is a time, which replays all events.
        since: millis("since")?
            .or(call.param("since").map(|_| 0))
            .map(|it| moment(Moment::WallMs(it))),
        until: until_ms.map(|it| moment(Moment::WallMs(it))),
        filters: Vec::new(),
    };
    // All sources start before the response, so that a client misses nothing that it does next.
    let open = call.backend.stream(rpc::EVENTS, &request).await.ok();
    let mut containers = None;
    if filters.exact("type", "container") && filters.exact("scope", "local") {
        let request = v1::ContainerEventsRequest {
            since_ns: call.time("since")?.or(call.param("since").map(|_| 0)),
            until_ns: call.time("until")?,
        };
        containers = Some(call.backend.stream(rpc::CONTAINER_EVENTS, &request).await?);
    }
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
