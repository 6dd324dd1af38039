//! Sends the table to the proxies, and collects their reports. A proxy reports only in response to a call.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::{Duration, Instant};

use skep_proto::backoff::Backoff;
use skep_proto::ids::{NodeId, TaskId};
use skep_proto::wire;
use skep_proto::wire::node_proxy_client::NodeProxyClient;
use tokio::time::{sleep, timeout};
use tonic::Status;
use tonic::transport::Channel;

use super::RouteCalls;
use super::table::Table;
use crate::decision::Output;
use crate::plan::routes::proxies::RouteFailure;
use crate::plan::routes::task_report::{Ports, Responses, TaskReport};
use crate::plan::routes::trial::reported_tasks;
use crate::routes::synced_nodes;
use crate::routes::{self, ProxyReport};
use crate::state::State;

const MIN_BUILD_INTERVAL: Duration = Duration::from_millis(20);
/// The interval of calls that nothing waits for. They find a node that has lost its table.
const IDLE_INTERVAL: Duration = Duration::from_secs(1);
/// The interval of calls while a task drains, or a deploy waits for a probe.
const URGENT_INTERVAL: Duration = Duration::from_millis(100);
const SAMPLE_INTERVAL: Duration = Duration::from_millis(250);
/// A probe or a drain usually ends just after the change that starts it, so the first calls come sooner.
const FIRST_INTERVALS: Backoff = Backoff::new(Duration::from_millis(20), SAMPLE_INTERVAL);
const CALL_TIMEOUT: Duration = Duration::from_secs(20);

/// What the nodes should have.
#[derive(Default)]
pub(super) struct Desired {
    incarnation: u64,
    index: u64,
    table: Option<Arc<Table>>,
    /// The nodes that are not down, and whether each is to run a proxy.
    nodes: BTreeMap<NodeId, bool>,
    sampled: Vec<String>,
    /// Whether the planner waits for proxies to let go of a task.
    drains: bool,
    /// The last change of a service with routes. Its deploy waits for a report from then on.
    last_change: u64,
}

impl Desired {
    fn next(&self, state: &State, challenges: BTreeMap<String, String>) -> Self {
        let table = Table::new(state, challenges).map(|mut table| {
            table.head.version = self.table.as_ref().map_or(0, |it| it.head.version);
            self.table
                .clone()
                .filter(|it| **it == table)
                .unwrap_or_else(|| {
                    // Unique across leaders.
                    table.head.version = rand::random::<u64>() | 1;
                    Arc::new(table)
                })
        });
        let nodes = synced_nodes(state);
        let mut leaving = state.draining().chain(state.releasing());
        Self {
            incarnation: state.cluster().map_or(0, |it| it.incarnation),
            index: state.applied(),
            table,
            nodes: nodes
                .map(|it| (it.id, routes::runs_proxy(state, it)))
                .collect(),
            sampled: reported_tasks(state)
                .iter()
                .map(ToString::to_string)
                .collect(),
            last_change: state
                .routed()
                .map(|(service, _)| service.version)
                .max()
                .unwrap_or(0),
            drains: leaving.any(|it| {
                routes::is_routed(state, it)
                    && (it.status.state.ended() || it.node.is_some_and(|it| !state.is_down(it)))
            }),
        }
    }

    fn table_of(&self, node: NodeId) -> Option<&Arc<Table>> {
        self.table
            .as_ref()
            .filter(|_| self.nodes.get(&node) == Some(&true))
    }

    fn version_of(&self, node: NodeId) -> u64 {
        self.table_of(node).map_or(0, |it| it.head.version)
    }

    /// Whether a node that has `old` is called at once, because something waits for its next report.
    fn is_urgent(&self, old: &Self, node: NodeId) -> bool {
        self.version_of(node) != old.version_of(node)
            || self.last_change != old.last_change
            || self.sampled != old.sampled
            || self.interval() < old.interval()
    }

    fn interval(&self) -> Duration {
        if self.drains {
            URGENT_INTERVAL
        } else if self.sampled.is_empty() {
            IDLE_INTERVAL
        } else {
            SAMPLE_INTERVAL
        }
    }
}

/// The connection to a node, and the table that it has.
struct Link {
    client: NodeProxyClient<Channel>,
    sent: Arc<Table>,
}

impl RouteCalls {
    /// Builds the table again after each change. It visits every route, so it is a call and no step of a pass.
    pub(crate) async fn build_table(&self) -> Result<Output, Status> {
        let (mut changes, mut challenges) = (self.store.watch(), self.challenges.subscribe());
        loop {
            let (start, state) = (Instant::now(), changes.borrow_and_update().state.clone());
            let (last, open) = (
                self.desired.borrow().clone(),
                challenges.borrow_and_update().clone(),
            );
            let next = tokio::task::spawn_blocking(move || Arc::new(last.next(&state, open))).await;
            let next = next.map_err(|error| Status::internal(error.to_string()))?;

            self.desired.send_replace(next.clone());
            self.proxies.retain(|node| next.nodes.contains_key(&node));

            // Building gets a bounded share of the time.
            sleep((start.elapsed() * 10).clamp(MIN_BUILD_INTERVAL, IDLE_INTERVAL)).await;
            tokio::select! {
                changed = changes.changed() => if changed.is_err() { return Ok(Output::Nothing) },
                _ = challenges.changed() => {}
            }
        }
    }

    /// Keeps the proxy of a node up to date, until a call to it fails.
    pub(crate) async fn sync_proxy(&self, node: NodeId) -> Result<Output, Status> {
        // A report from before the node was down may say that it needs no proxy.
        self.proxies.note(node, false, |report| {
            if report.index == u64::MAX {
                report.index = 0;
            }
        });

        let (mut updates, mut link) = (self.desired.subscribe(), None);
        let mut backoff = FIRST_INTERVALS;
        loop {
            // A table that was built without this node would stop its proxy.
            let knows_node = |desired: &Arc<Desired>| desired.nodes.contains_key(&node);
            let Ok(desired) = updates
                .wait_for(knows_node)
                .await
                .map(|desired| desired.clone())
            else {
                return Ok(Output::Nothing);
            };
            let version = desired.version_of(node);

            let called = timeout(CALL_TIMEOUT, self.call_node(node, &mut link, &desired)).await;
            let called =
                called.unwrap_or_else(|_| Err(Status::deadline_exceeded("it does not respond")));
            let report = called.inspect_err(|status| self.note_unreachable(node, status))?;

            if version == 0 && report.busy.is_empty() {
                // Without a proxy there is nothing to wait for, whatever changes.
                link = None;
                let idle = ProxyReport {
                    index: u64::MAX,
                    ..report
                };
                self.proxies.note(node, true, |old| *old = idle);
                drop(updates.wait_for(|new| new.version_of(node) != 0).await);
                self.proxies.note(node, false, |old| old.index = 0);
                continue;
            }

            // A deploy may wait for the result of a first probe.
            let is_probing = report.unconnected.values().any(|seconds| *seconds == 0);
            let interval = if is_probing {
                URGENT_INTERVAL
            } else {
                desired.interval()
            };
            let is_awaited = desired.interval() < IDLE_INTERVAL;
            let now = self.store.now();
            self.proxies
                .note(node, is_awaited, |old| old.renew(report, now));

            let pause = if interval < IDLE_INTERVAL {
                interval.min(backoff.next_delay())
            } else {
                interval
            };
            let urgent = updates.wait_for(|new| new.is_urgent(&desired, node));
            if timeout(pause, urgent).await.is_ok() {
                backoff = FIRST_INTERVALS;
            }
        }
    }

    fn note_unreachable(&self, node: NodeId, status: &Status) {
        let now = self.store.now();
        self.proxies.note(node, false, |report| {
            report.samples.clear();
            report.tasks.clear();
            report.starved.clear();
            report.failures.clear();
            let since = report.unreachable.take().map_or(now, |(since, _)| since);
            report.unreachable = Some((since, status.message().to_owned()));
        });
    }

    async fn call_node(
        &self,
        node: NodeId,
        link: &mut Option<Link>,
        desired: &Desired,
    ) -> Result<ProxyReport, Status> {
        let link = match link {
            Some(link) => link,
            None => link.insert(Link {
                client: NodeProxyClient::new(self.nodes.open(node).await?),
                sent: Arc::default(),
            }),
        };
        let table = desired.table_of(node);
        let request = wire::SyncProxyRequest {
            node: node.to_string(),
            incarnation: desired.incarnation,
            index: desired.index,
            table: table.map(|it| it.since(&link.sent)),
            sampled: desired.sampled.clone(),
        };
        // After any failure, the next call has the whole table.
        let status = link.client.sync_proxy(request).await?.into_inner();
        link.sent = table.cloned().unwrap_or_default();
        let samples = status
            .samples
            .iter()
            .filter_map(|(task, it)| Some((task.parse().ok()?, (it.requests, it.errors))));
        let tasks = status
            .samples
            .iter()
            .filter_map(|(task, sample)| Some((task.parse().ok()?, task_report(sample)?)));
        let failures = status.failures.into_iter().map(|(url, failure)| {
            let failure = RouteFailure {
                age: Duration::from_secs(failure.age_seconds),
                status: failure.status,
                cause: failure.cause,
            };
            (url, failure)
        });
        Ok(ProxyReport {
            index: desired.index,
            busy: task_ids(&status.busy),
            streaming: task_ids(&status.streaming),
            starved: status.starved.into_iter().collect(),
            samples: samples.collect(),
            tasks: tasks.collect(),
            failures: failures.collect(),
            failing_since: BTreeMap::new(),
            listens: !status.ports.is_empty(),
            tokens: link.sent.head.challenges.keys().cloned().collect(),
            error: Some(status.error).filter(|it| !it.is_empty()),
            unreachable: None,
            unconnected: status.unconnected,
        })
    }
}

fn task_ids(texts: &[String]) -> BTreeSet<TaskId> {
    texts.iter().filter_map(|text| text.parse().ok()).collect()
}

/// Returns `None` for the sample of an older proxy.
fn task_report(sample: &wire::ResponseSample) -> Option<TaskReport> {
    let time = Duration::from_millis(sample.port_ms?);
    let ports = match u16::try_from(sample.closed_port).ok()? {
        0 => Ports::Open(time),
        port => Ports::Closed {
            port,
            probed_for: time,
        },
    };
    Some(TaskReport {
        ports,
        refused: sample.refused,
        reset: sample.reset,
        unanswered: sample.unanswered,
        pending: sample.pending,
        responses: Responses {
            recent: sample.recent_responses,
            errors: sample.recent_errors,
            is_unavailable: sample.is_unavailable,
            check_status: Some(sample.check_status).filter(|status| *status != 0),
            failed_before: sample.failed_before,
            check_failed_before: sample.check_failed_before,
        },
    })
}

#[cfg(test)]
mod tests {
    use skep_proto::option::ROUTE;

    use super::*;
    use crate::problems::tests::world::{World, spec};

    #[test]
    fn only_the_change_of_a_service_with_routes_calls_the_proxies_at_once() {
        let mut world = World::new();
        let mut web = spec("web", "works");
        let route = "http://shop.test,port=80".to_owned();
        web.labels.insert(ROUTE.label.to_owned(), route);
        world.create(web);
        world.create(spec("db", "works"));
        world.run(10);

        for (name, is_urgent) in [("db", false), ("web", true)] {
            let old = Desired::default().next(&world.state, BTreeMap::new());
            world.update(name, |spec| {
                spec.labels.insert("team".to_owned(), "sales".to_owned());
            });
            let new = old.next(&world.state, BTreeMap::new());
            assert_eq!(new.is_urgent(&old, NodeId::new(1)), is_urgent, "{name}");
        }
    }
}
