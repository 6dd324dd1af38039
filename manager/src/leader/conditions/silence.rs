//! Finds the tasks that have exited, or whose backends are outdated, on nodes that take no updates. Pure.

use std::collections::{BTreeMap, BTreeSet};
use std::net::Ipv4Addr;

use skep_proto::ids::{NetworkId, NodeId, ServiceId, TaskId};
use skep_proto::task::{Task, TaskState};

use super::Conditions;
use crate::decision::Observations;
use crate::plan::Unresponsive;
use crate::state::{Holder, Serving, State};

/// A task that a node routes to on one network.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct Backend {
    task: TaskId,
    service: ServiceId,
    address: Ipv4Addr,
}

impl Backend {
    fn is_gone(&self, state: &State) -> bool {
        state
            .task(self.task)
            .is_none_or(|task| state.serving(task) == Serving::No)
    }
}

#[derive(Default)]
pub(super) struct Memory {
    /// What each silent node was last told. The state forgets a task that is gone.
    known: BTreeMap<(NodeId, NetworkId), Vec<Backend>>,
}

impl Memory {
    pub(super) fn examine(
        &mut self,
        state: &State,
        observed: &Observations,
        conditions: &mut Conditions,
    ) {
        let mut silent = BTreeSet::from_iter(state.serving_nodes().map(|(node, _)| node));
        silent.extend(
            observed
                .unresponsive
                .keys()
                .filter(|node| !state.is_down(**node)),
        );
        self.known
            .retain(|(node, _), _| silent.contains(node) || state.is_down(*node));

        let notices =
            BTreeSet::from_iter(observed.probes.values().flat_map(|report| &report.exited));
        for node in silent {
            let running = state
                .tasks_on(node)
                .filter(|task| task.status.state == TaskState::Running);
            let running = Vec::from_iter(running.map(AsRef::as_ref));
            let changed = self.changed_services(state, observed, node, &running);
            // No backend stops before a node that is only late has dropped it or is down.
            let is_late = !state.is_down(node)
                && observed
                    .unresponsive
                    .get(&node)
                    .is_none_or(|why| *why == Unresponsive::Overdue);

            for task in running {
                let noticed = notices.contains(&task.id).then_some(observed.now);
                if let Some(since) = state.unreported_exit(task).or(noticed) {
                    conditions
                        .entry(node)
                        .or_default()
                        .exited
                        .insert(task.id, since);
                }

                let behind = || {
                    task.attachments
                        .iter()
                        .filter_map(|at| changed.get(&at.network))
                };
                let recorded = state
                    .condition(node)
                    .and_then(|condition| condition.outdated.get(&task.id).copied());
                let is_outdated =
                    !is_late && behind().flatten().any(|service| *service != task.service);
                if is_outdated || recorded.is_some() && behind().next().is_some() {
                    conditions
                        .entry(node)
                        .or_default()
                        .outdated
                        .insert(task.id, recorded.unwrap_or(observed.now));
                }
            }
        }
        self.examine_serving_nodes(state, observed, conditions);
    }

    fn examine_serving_nodes(
        &self,
        state: &State,
        observed: &Observations,
        conditions: &mut Conditions,
    ) {
        for (node, _) in state.serving_nodes() {
            let networks = self
                .known
                .range((node, NetworkId::new(0))..=(node, NetworkId::new(u128::MAX)));
            let gone = networks
                .flat_map(|(_, backends)| backends)
                .filter(|backend| backend.is_gone(state));
            let mut addresses = BTreeSet::from_iter(gone.map(|backend| backend.address));
            if let Some(recorded) = state.condition(node) {
                addresses.extend(&recorded.stale_addresses);
            }

            let is_stalled = observed.stalled.contains(&node);
            if is_stalled || !addresses.is_empty() {
                let condition = conditions.entry(node).or_default();
                condition.is_stalled = is_stalled;
                condition.stale_addresses = addresses;
            }
        }
    }

    /// Returns the networks of which a node lacks the newest view, each with the services that have lost or gained a backend since.
    fn changed_services(
        &mut self,
        state: &State,
        observed: &Observations,
        node: NodeId,
        tasks: &[&Task],
    ) -> BTreeMap<NetworkId, BTreeSet<ServiceId>> {
        let mut networks = BTreeSet::from_iter(
            tasks
                .iter()
                .flat_map(|task| &task.attachments)
                .map(|at| at.network),
        );
        // Tasks do not call each other there.
        networks.retain(|id| {
            state
                .network(*id)
                .is_some_and(|network| !network.spec.ingress)
        });

        let mut changed = BTreeMap::new();
        for network in networks {
            let revision = observed.liveness.acknowledged(node, network);
            if revision >= state.revision(network) {
                self.known
                    .insert((node, network), backends(state, network, u64::MAX));
                continue;
            }

            let known = self
                .known
                .entry((node, network))
                .or_insert_with(|| backends(state, network, revision));
            let gone = known.iter().filter(|backend| backend.is_gone(state));
            // The node does not route to a new task, and may not accept packets from the node of that task.
            let mut new = BTreeSet::from_iter(backends(state, network, u64::MAX));
            for backend in known.iter() {
                new.remove(backend);
            }
            changed.insert(
                network,
                gone.chain(&new).map(|backend| backend.service).collect(),
            );
        }
        changed
    }
}

/// Returns the tasks that were backends at a recent `revision`. One that has ended since still holds its address.
fn backends(state: &State, network: NetworkId, revision: u64) -> Vec<Backend> {
    let tasks = state
        .addresses(network)
        .filter_map(|(address, holder)| match holder {
            Holder::Task(id) => Some((address, state.task(id)?)),
            _ => None,
        });
    // Jobs come and go, and nobody calls them.
    let tasks = tasks.filter(|(_, task)| {
        state
            .service(task.service)
            .is_some_and(|service| !service.spec.mode.is_job())
    });
    let known = tasks.filter(|(_, task)| {
        let times = state.times(task.id);
        state.serving(task) != Serving::No
            || task.version > revision && times.running.is_some() && !times.lost
    });
    known
        .map(|(address, task)| Backend {
            task: task.id,
            service: task.service,
            address,
        })
        .collect()
}
