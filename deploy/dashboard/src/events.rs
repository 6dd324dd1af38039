//! Follows the cluster's events, and keeps the latest.

use std::collections::{BTreeMap, VecDeque};
use std::time::{Duration, SystemTime};

use parking_lot::{Mutex, MutexGuard};
use serde_json::{Value, to_value};
use skep_client::{Client, Code, RpcError, rpc};
use skep_proto::event::{Action, Event, EventKind};
use skep_proto::wire::{self, events_answer::Answer, moment};

use crate::views;

/// The number of events that the page shows.
const KEPT: usize = 2000;
/// How far back the first request goes.
const HISTORY: Duration = Duration::from_secs(24 * 60 * 60);
/// A task that comes later than this after a change is taken for a restart.
const ROLLOUT_MS: u64 = 30 * 60 * 1000;
const RECONNECT_DELAY: Duration = Duration::from_secs(1);

#[derive(Default)]
pub(crate) struct RecentEvents(Mutex<State>);

#[derive(Default)]
struct State {
    /// Newest first.
    events: VecDeque<Event>,
    /// When each node was removed, and its name. They outlast the limit for events.
    removed_nodes: Vec<(u64, String)>,
    /// Why the stream is broken, while it is.
    error: Option<String>,
}

fn history_start() -> moment::Moment {
    let now = SystemTime::UNIX_EPOCH.elapsed().unwrap_or_default();
    moment::Moment::WallMs(skep_proto::wire::millis(now.saturating_sub(HISTORY)))
}

impl RecentEvents {
    fn lock(&self) -> MutexGuard<'_, State> {
        self.0.lock()
    }

    /// Returns the events, or an error while new ones may be missing.
    pub(crate) fn list(&self) -> anyhow::Result<Value> {
        let state = self.lock();
        if let Some(error) = &state.error {
            anyhow::bail!("{error}");
        }
        let events = state.events.iter().map(|event| views::Event {
            at: event.at.unix_millis(),
            r#type: event.kind.to_string(),
            action: event.action.to_string(),
            by: event.by.to_string(),
            attributes: event.attributes.to_map(),
        });
        Ok(to_value(Vec::from_iter(events))?)
    }

    pub(crate) fn nodes_removed_since(&self, since: u64) -> Vec<String> {
        let state = self.lock();
        let recent = state.removed_nodes.iter().filter(|(at, _)| *at >= since);
        recent.map(|(_, name)| name.clone()).collect()
    }

    /// Returns when a node got its first task of a service after a user had changed more than its scale.
    pub(crate) fn deploys_on(&self, node: &str) -> Vec<views::Deploy> {
        let mut changed = BTreeMap::new();
        let mut deploys = Vec::new();
        for event in self.lock().events.iter().rev() {
            let mut attributes = event.attributes.to_map();
            let at = event.at.unix_millis();
            let is_here = ["node", "node.id"]
                .iter()
                .any(|key| attributes.get(*key).is_some_and(|value| value == node));
            if event.kind == EventKind::Service && !event.by.is_empty() {
                let is_scaling = attributes.contains_key("replicas.new")
                    && !attributes.contains_key("image.new");
                match attributes.remove("name") {
                    Some(name) if is_scaling => drop(changed.remove(&name)),
                    name => changed.extend(name.map(|name| (name, at))),
                }
            } else if event.action == Action::Assigned
                && is_here
                && let Some(label) = attributes.remove("service")
                && changed
                    .remove(&label)
                    .is_some_and(|since| at.saturating_sub(since) < ROLLOUT_MS)
            {
                deploys.push(views::Deploy { at, label });
            }
        }
        deploys
    }

    /// Never returns.
    pub(crate) async fn follow(&self, client: &Client) {
        let mut since = history_start();
        loop {
            let error = self.read(client, &mut since).await.err();
            // The cluster was restored from before that position.
            if error
                .as_ref()
                .is_some_and(|error| error.code == Code::OutOfRange)
            {
                *self.lock() = State::default();
                since = history_start();
            }
            self.lock().error = Some(error.map_or_else(
                || "the event stream ended".to_owned(),
                |error| error.to_string(),
            ));
            tokio::time::sleep(RECONNECT_DELAY).await;
        }
    }

    async fn read(&self, client: &Client, since: &mut moment::Moment) -> Result<(), RpcError> {
        let request = wire::EventsRequest {
            since: Some(wire::Moment {
                moment: Some(*since),
            }),
            ..Default::default()
        };
        let mut stream = client.once().stream(rpc::EVENTS, &request).await?;
        self.lock().error = None;
        while let Some(response) = stream.message().await? {
            let Some(Answer::Batch(batch)) = response.answer else {
                continue;
            };
            let mut state = self.lock();
            // An event of a newer release may be unknown.
            for event in batch
                .events
                .into_iter()
                .filter_map(|event| Event::try_from(event).ok())
            {
                if (event.kind, event.action) == (EventKind::Node, Action::Leave) {
                    let name = event.attributes.to_map().remove("name").unwrap_or_default();
                    state.removed_nodes.push((event.at.unix_millis(), name));
                }
                state.events.push_front(event);
            }
            state.events.truncate(KEPT);
            *since = batch.looked.map_or(*since, moment::Moment::Revision);
        }
        Ok(())
    }
}
