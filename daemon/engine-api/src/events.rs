//! The event stream: the cluster's events on a manager, and those of this node's containers on every node.

use std::collections::BTreeMap;
use std::time::Duration;

use skep_proto::event::{Action, Event, EventKind};
use skep_proto::wire::v1::{self, events_answer::Answer, moment::Moment};

use crate::containers;
use crate::error::Result;
use crate::filters::Filters;
use crate::models::{self, Actor, LegacyEvent};
use crate::request::{Access, Call, now_ms};
use crate::response::{JSON, Reply, Sink, line, streamed};
use crate::rpc::{self, Backend, Responses};

/// Interval between looks at the containers, and between attempts to reach this node's manager.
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

    fn of_container(container: &v1::ContainerEntry, action: String) -> Self {
        let mut attributes = container.labels.clone();
        attributes.insert("name".to_owned(), container.name.clone());
        attributes.insert("image".to_owned(), container.image.clone());
        if action == "die" {
            attributes.extend(
                container
                    .exit_code
                    .map(|it| ("exitCode".to_owned(), it.to_string())),
            );
        }
        Self {
            kind: "container".to_owned(),
            action,
            id: container.id.clone(),
            attributes,
            at_ns: now_ms().saturating_mul(1_000_000),
        }
    }

    fn of_standalone(event: v1::ContainerEvent) -> Self {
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

/// Returns the actions that lead from one look at a task's container to the next.
fn changes(old: Option<&v1::ContainerEntry>, new: Option<&v1::ContainerEntry>) -> Vec<String> {
    use v1::ContainerState::{Exited, Paused, Running};
    let (before, after) = (old.map(|it| it.state()), new.map(|it| it.state()));
    let started = |it: Option<&v1::ContainerEntry>| {
        it.is_some_and(|it| it.started_ms > 0 || containers::is_running(it))
    };
    let health = |it: Option<&v1::ContainerEntry>| it?.health.as_ref().map(skep_docker::condition);
    let is_over = |state| matches!(state, None | Some(Exited));
    let was_over = old.is_some() && is_over(before);
    let actions = [
        (old.is_none(), "create"),
        (!started(old) && started(new), "start"),
        (before != Some(Paused) && after == Some(Paused), "pause"),
        (before == Some(Paused) && after == Some(Running), "unpause"),
        (
            !was_over && is_over(after) && (started(old) || started(new)),
            "die",
        ),
        (new.is_none(), "destroy"),
    ];
    let actions = actions.into_iter().filter(|(happened, _)| *happened);
    let mut actions: Vec<String> = actions.map(|(_, action)| action.to_owned()).collect();
    let changed =
        health(new).filter(|it| Some(*it) != health(old) && *it != "starting" && !is_over(after));
    actions.extend(changed.map(|it| format!("health_status: {it}")));
    actions
}

/// One client's stream.
struct Subscription {
    backend: Backend,
    access: Access,
    filters: Filters,
    until_ms: Option<u64>,
    sink: Sink,
}

type Containers = BTreeMap<String, v1::ContainerEntry>;

async fn by_id(backend: &Backend) -> Result<Containers> {
    let all = containers::all(backend).await?;
    let of_tasks = all.into_iter().filter(|it| it.standalone.is_none());
    Ok(of_tasks.map(|it| (it.id.clone(), it)).collect())
}

impl Subscription {
    async fn send(&self, mut message: Message) {
        if self.access == Access::Discovery {
            // It can quote the output of a health check.
            message.attributes.remove("reason");
        }
        if message.matches(&self.filters) {
            self.sink.send(message.encoded()).await;
        }
    }

    /// Waits for the next look. Returns `false` if the stream is over.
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

    async fn follow_standalone(&self, events: Option<Responses<v1::ContainerEvent>>) -> Result<()> {
        let Some(mut events) = events else {
            return Ok(());
        };
        while let Some(event) = events.next().await? {
            self.send(Message::of_standalone(event)).await;
        }
        Ok(())
    }

    /// Nodes keep no events of the containers of tasks, so they are derived from the list.
    async fn follow_containers(&self, known: Option<Containers>) -> Result<()> {
        let Some(mut known) = known else {
            return Ok(());
        };
        while self.pause().await {
            let now = by_id(&self.backend).await?;
            let gone = known.values().filter(|it| !now.contains_key(&it.id));
            let all: Vec<&v1::ContainerEntry> = gone.chain(now.values()).collect();
            for container in all {
                for action in changes(known.get(&container.id), now.get(&container.id)) {
                    self.send(Message::of_container(container, action)).await;
                }
            }
            known = now;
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
    let (mut known, mut standalone) = (None, None);
    if filters.exact("type", "container") && filters.exact("scope", "local") {
        let request = v1::ContainerEventsRequest {
            since_ns: call.time("since")?.or(call.param("since").map(|_| 0)),
            until_ns: call.time("until")?,
        };
        standalone = Some(call.backend.stream(rpc::CONTAINER_EVENTS, &request).await?);
        known = Some(by_id(&call.backend).await?);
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
        let standalone = subscription.follow_standalone(standalone);
        tokio::try_join!(cluster, standalone, subscription.follow_containers(known)).map(drop)
    })
}

#[cfg(test)]
mod tests {
    use v1::ContainerState::{Created, Exited, Paused, Running};

    use super::*;

    #[test]
    fn no_step_of_a_container_is_skipped_between_two_looks() {
        let entry = |state: v1::ContainerState| v1::ContainerEntry {
            state: state.into(),
            started_ms: (state != Created).into(),
            ..Default::default()
        };
        for (old, new, expected) in [
            (None, Some(Running), "create start"),
            (None, Some(Exited), "create start die"),
            (Some(Running), Some(Running), ""),
            (Some(Running), Some(Paused), "pause"),
            (Some(Paused), Some(Running), "unpause"),
            (Some(Running), None, "die destroy"),
            (Some(Exited), Some(Exited), ""),
            (Some(Exited), None, "destroy"),
            (Some(Created), None, "destroy"),
        ] {
            let found = changes(old.map(entry).as_ref(), new.map(entry).as_ref());
            assert_eq!(found.join(" "), expected, "{old:?} to {new:?}");
        }
    }
}
