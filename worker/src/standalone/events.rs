//! The latest events of this node's containers, in memory. Those of its other objects have an id such as `volume/NAME`.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;
use std::time::SystemTime;

use skep_proto::endpoint::BRIDGE_ID;
use skep_proto::ids::{NetworkId, TaskId};
use skep_proto::standalone::BRIDGE;
use skep_proto::time::unix_nanos;
use skep_proto::wire::ContainerEvent;
use tokio::sync::watch;

use super::{Entry, Error, Owner, Shared, Standalone, StandaloneRunner, TaskSources};
use crate::containers::labels;

/// How many events are kept, for replay and for slow subscribers.
const KEPT: usize = 1024;

#[derive(Default)]
pub(super) struct EventLog {
    events: VecDeque<ContainerEvent>,
    /// The number of events that were dropped, which is the position of the first one.
    dropped: usize,
}

impl EventLog {
    fn push(&mut self, event: ContainerEvent) {
        if self.events.len() == KEPT {
            self.events.pop_front();
            self.dropped += 1;
        }
        self.events.push_back(event);
    }
}

/// A reader of the events.
pub(crate) struct Subscription {
    log: watch::Receiver<EventLog>,
    position: usize,
}

impl Subscription {
    fn new(log: watch::Receiver<EventLog>, since_ns: Option<u64>) -> Self {
        let position = {
            let log = log.borrow();
            let is_due = |it: &ContainerEvent| since_ns.is_some_and(|since| it.at_ns >= since);
            log.dropped + (log.events.iter().position(is_due)).unwrap_or(log.events.len())
        };
        Self { log, position }
    }

    /// Waits for the next event. Returns `None` if it has been dropped, or the daemon ends.
    pub(crate) async fn next(&mut self) -> Option<ContainerEvent> {
        let position = self.position;
        let has_more = |log: &EventLog| log.dropped + log.events.len() > position;
        let log = self.log.wait_for(has_more).await.ok()?;
        self.position += 1;
        log.events.get(position.checked_sub(log.dropped)?).cloned()
    }
}

impl Standalone {
    /// Subscribes to new events, and to the kept ones from `since_ns` on.
    pub(crate) fn subscribe(&self, since_ns: Option<u64>) -> Subscription {
        Subscription::new(self.shared.events.subscribe(), since_ns)
    }

    /// Keeps the events that the table reports.
    pub(super) fn observe_table(&self) {
        let shared = Arc::downgrade(&self.shared);
        self.shared
            .table
            .observe(Box::new(move |entry, action, details| {
                if let Some(shared) = shared.upgrade() {
                    shared.publish_with(entry, action, details);
                }
            }));
    }

    /// Adds an event of any object.
    pub(crate) fn record(&self, event: &ContainerEvent) -> Result<(), Error> {
        if event.id.contains('/') {
            record_event(
                &self.shared.events,
                event.id.clone(),
                &event.action,
                event.attributes.clone(),
                &[],
            );
            return Ok(());
        }
        let details = Vec::from_iter(
            event
                .attributes
                .iter()
                .map(|(key, it)| (key.as_str(), it.clone())),
        );
        let entry = self.shared.table.find(&event.id, None)?;
        self.shared.publish_with(&entry, &event.action, &details);
        Ok(())
    }
}

impl Shared {
    pub(super) fn publish_network(
        &self,
        id: NetworkId,
        (kind, name): (&str, String),
        action: &str,
        container: Option<TaskId>,
    ) {
        let user = container.map(|it| ("container".to_owned(), it.to_string()));
        let details = [("name", name), ("type", kind.to_owned())];
        record_event(
            &self.events,
            format!("network/{id}"),
            action,
            BTreeMap::from_iter(user),
            &details,
        );
    }

    pub(super) fn publish(&self, entry: &Entry, action: &str) {
        self.publish_with(entry, action, &[]);
    }

    pub(super) fn publish_with(&self, entry: &Entry, action: &str, details: &[(&str, String)]) {
        let record = entry.record();
        let (mut attributes, image, sources) = match entry.owner() {
            Owner::User => {
                let image = record.spec.task.container.image.name.clone();
                (self.config.labels(&record), image, None)
            }
            Owner::Task => {
                let Some((run, sources)) = entry.held().zip(self.task_sources()) else {
                    return;
                };
                let image = run.labels().get("skep.image").cloned().unwrap_or_default();
                (
                    labels::shown(run.labels(), sources.node),
                    image,
                    Some(sources),
                )
            }
        };
        let own = [("name", record.name.clone()), ("image", image)];
        attributes.extend(own.map(|(key, text)| (key.to_owned(), text)));
        record_event(
            &self.events,
            entry.id.to_string(),
            action,
            attributes,
            details,
        );

        match (action, sources) {
            ("start", Some(sources)) => self.publish_overlays(entry.id, &sources, "connect"),
            ("die", Some(sources)) => self.publish_overlays(entry.id, &sources, "disconnect"),
            _ => {}
        }
    }

    /// Adds an event for each overlay that a task has from its service.
    fn publish_overlays(&self, id: TaskId, sources: &TaskSources, action: &str) {
        let Some(assignment) = sources.assignment.borrow().clone() else {
            return;
        };
        let task = assignment.tasks.get(&id);
        let own = task.map_or(&[][..], |task| &task.attachments);
        for network in &assignment.view.networks {
            if own.iter().any(|own| own.network == network.id) {
                let named = ("overlay", network.name.clone());
                self.publish_network(network.id, named, action, Some(id));
            }
        }
    }
}

impl StandaloneRunner {
    /// Adds an event of a network that this node has, or of a container on it.
    pub(super) fn publish_network(&self, id: NetworkId, action: &str, container: Option<TaskId>) {
        let bridge = self
            .shared
            .bridges
            .lock()
            .networks
            .get(&id)
            .map(|it| it.spec.name.clone());
        let bridge = bridge.or((id == BRIDGE_ID).then(|| BRIDGE.to_owned()));
        let kind = if bridge.is_some() {
            "bridge"
        } else {
            "overlay"
        };
        let overlay = || {
            let (_, view) = self.netd.assigned_view()?;
            Some(view.networks.iter().find(|it| it.id == id)?.name.clone())
        };
        let name = bridge.or_else(overlay).unwrap_or_default();
        self.shared
            .publish_network(id, (kind, name), action, container);
    }

    /// Adds an event for each network that a container is attached to.
    pub(super) async fn publish_interfaces(&self, id: TaskId, action: &str) {
        let held = self.netd.interfaces(id).await.unwrap_or_default();
        let all = held.bridges.into_keys().chain(held.overlays.into_keys());
        for network in all.chain(held.default_bridge.then_some(BRIDGE_ID)) {
            self.publish_network(network, action, Some(id));
        }
    }
}

fn record_event(
    log: &watch::Sender<EventLog>,
    id: String,
    action: &str,
    mut attributes: BTreeMap<String, String>,
    details: &[(&str, String)],
) {
    attributes.extend(
        details
            .iter()
            .map(|(key, text)| ((*key).to_owned(), text.clone())),
    );
    log.send_modify(|log| {
        log.push(ContainerEvent {
            id,
            action: action.to_owned(),
            attributes,
            at_ns: unix_nanos(SystemTime::now()),
        })
    });
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt;

    use super::*;

    #[test]
    fn a_subscriber_gets_each_event_or_learns_that_it_has_lost_one() {
        let log = watch::Sender::new(EventLog::default());
        let push = |at_ns| {
            let event = ContainerEvent {
                at_ns,
                ..Default::default()
            };
            log.send_modify(|log| log.push(event));
        };
        let next = |it: &mut Subscription| it.next().now_or_never().map(|it| it.map(|it| it.at_ns));
        (1..=3).for_each(push);
        let mut live = Subscription::new(log.subscribe(), None);
        let mut replay = Subscription::new(log.subscribe(), Some(2));
        assert_eq!((next(&mut live), next(&mut replay)), (None, Some(Some(2))));
        (4..4 + KEPT as u64).for_each(push);
        assert_eq!(
            (next(&mut live), next(&mut replay)),
            (Some(Some(4)), Some(None))
        );
    }
}
