//! Measures what containers use, for the autoscaler and the dashboard. Nothing is stored.

use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, Instant};

use futures_util::StreamExt;
use skep_proto::ids::{NodeId, TaskId};
use skep_proto::task::TaskState;
use skep_proto::wire::{self, WireId};
use tonic::Status;

use super::{Caller, NodeConnection, Relay, tasks};
use crate::state::State;

/// A node measures for half a second.
const STATS_TIMEOUT: Duration = Duration::from_secs(4);
/// Nodes that are asked at once.
const CONCURRENT_NODES: usize = 256;

impl Relay {
    /// Returns the statistics of a node's containers, or of all without `references`, and the connection for reuse.
    async fn stats(
        &self,
        state: &State,
        (node, references): (NodeId, Vec<String>),
        known: Option<NodeConnection>,
    ) -> Option<(NodeConnection, Vec<wire::ContainerStats>)> {
        let request = async {
            let mut connection = match known {
                Some(known) => known,
                None => self.reach_node(state.node(node)?).await.ok()?,
            };
            let stream = connection.client.stats(wire::ContainerStatsRequest {
                references,
                once: true,
            });
            let response = stream.await.ok()?.into_inner().message().await.ok()??;
            Some((connection, response.containers))
        };
        tokio::time::timeout(STATS_TIMEOUT, request).await.ok()?
    }

    /// Measures the containers of each node that responds.
    pub(crate) async fn container_usage(&self) -> Vec<(NodeId, Vec<wire::ContainerStats>)> {
        let state = self.store.stale();
        let nodes = state.nodes().map(|node| node.id).collect();
        self.usage_on(&state, nodes).await
    }

    async fn usage_on(
        &self,
        state: &State,
        nodes: BTreeSet<NodeId>,
    ) -> Vec<(NodeId, Vec<wire::ContainerStats>)> {
        let measure = |node: NodeId| async move {
            let (_, all) = self.stats(state, (node, Vec::new()), None).await?;
            Some((node, all))
        };

        let measured = futures_util::stream::iter(nodes)
            .map(measure)
            .buffer_unordered(CONCURRENT_NODES);
        measured.filter_map(std::future::ready).collect().await
    }

    /// Measures the running tasks that `references` name, or all that the caller sees.
    pub(crate) async fn task_stats(
        &self,
        caller: &Caller,
        references: &[String],
    ) -> Result<wire::GetTaskStatsResponse, Status> {
        let state = self.state().await;
        let access = caller.access(&state)?;
        let selection = tasks::select(&state, &access, references, false)?;
        selection.require_known()?;
        let mut wanted = selection.tasks;
        for service in state
            .services()
            .filter(|service| references.is_empty() && access.sees(service))
        {
            wanted.extend(state.tasks_of(service.id).cloned());
        }
        wanted.retain(|task| tasks::is_running(task));
        wanted.sort_by_key(|task| task.slot);

        let mut silent = BTreeSet::from_iter(wanted.iter().filter_map(|task| task.node));
        let mut measured = BTreeMap::new();
        for (node, containers) in self.usage_on(&state, silent.clone()).await {
            silent.remove(&node);
            measured.extend(
                containers
                    .into_iter()
                    .map(|stats| (stats.id.clone(), stats)),
            );
        }

        let mut tasks = Vec::from_iter(wanted.iter().filter_map(|task| {
            let stats = measured.remove(&task.id.to_string())?;
            let limits = state.template(task.service, task.template)?.limits;
            Some(wire::TaskStats {
                id: stats.id,
                name: tasks::name(&state, task),
                service: state.service(task.service)?.spec.name.clone(),
                node: state.host(task.node?),
                cpu_percent: stats.cpu_percent,
                nano_cpus_limit: limits.nano_cpus,
                memory: stats.memory,
                memory_limit: limits.memory,
                pids: stats.pids,
            })
        }));
        tasks.sort_by(|one, other| one.service.cmp(&other.service));
        let silent_nodes = silent.into_iter().map(|node| state.host(node)).collect();
        Ok(wire::GetTaskStatsResponse {
            tasks,
            silent_nodes,
        })
    }

    /// Sums the use of each node's containers.
    pub(super) async fn node_usage(&self) -> Vec<wire::NodeUsage> {
        let measured = self.container_usage().await.into_iter();
        let sums = measured.map(|(node, all)| wire::NodeUsage {
            node: node.to_bytes(),
            cpu_percent: all.iter().map(|usage| usage.cpu_percent).sum(),
            memory: all
                .iter()
                .map(|usage| usage.memory)
                .fold(0, u64::saturating_add),
        });
        sums.collect()
    }
}

/// Samples the CPU use of the tasks of autoscaled services.
#[derive(Default)]
pub(crate) struct CpuSampler {
    connections: BTreeMap<NodeId, NodeConnection>,
    /// The CPU time of each task at the last sample.
    readings: BTreeMap<TaskId, (Instant, u64)>,
}

impl CpuSampler {
    /// Returns the use since the previous call, in billionths of a core. A new task has none yet, so its start does not count as load.
    pub(crate) async fn sample(&mut self, relay: &Relay, state: &State) -> BTreeMap<TaskId, u64> {
        let mut wanted: BTreeMap<NodeId, Vec<String>> = BTreeMap::new();
        let mut ids = BTreeMap::new();
        for service in state
            .services()
            .filter(|service| service.spec.autoscale.is_some())
        {
            for task in state
                .tasks_of(service.id)
                .filter(|task| task.status.state == TaskState::Running)
            {
                let Some(node) = task.node else { continue };
                wanted.entry(node).or_default().push(task.id.to_string());
                ids.insert(task.id.to_string(), task.id);
            }
        }
        let Self {
            mut connections,
            readings,
        } = std::mem::take(self);
        let mut requests = Vec::new();
        for (node, references) in wanted {
            let stats = relay.stats(state, (node, references), connections.remove(&node));
            requests.push(async move { (node, stats.await) });
        }
        let mut responses = futures_util::stream::iter(requests).buffer_unordered(CONCURRENT_NODES);
        let mut usage = BTreeMap::new();
        while let Some((node, response)) = responses.next().await {
            let Some((connection, containers)) = response else {
                continue;
            };
            self.connections.insert(node, connection);
            let now = Instant::now();
            for stats in containers {
                let Some(task) = ids.get(&stats.id) else {
                    continue;
                };
                let time = stats.cpu_time_ns;
                self.readings.insert(*task, (now, time.unwrap_or_default()));
                let Some((then, before)) = readings.get(task) else {
                    continue;
                };
                let cores = match time {
                    Some(time) => Duration::from_nanos(time.saturating_sub(*before))
                        .div_duration_f64(now - *then),
                    // An older node reports only the last half second.
                    None => stats.cpu_percent / 100.0,
                };
                let per_second = Duration::try_from_secs_f64(cores).unwrap_or_default();
                usage.insert(
                    *task,
                    u64::try_from(per_second.as_nanos()).unwrap_or(u64::MAX),
                );
            }
        }
        usage
    }
}
