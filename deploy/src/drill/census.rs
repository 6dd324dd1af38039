//! What runs in a cluster at one moment, and how that differs from an earlier moment. Pure.

mod volumes;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use skep_proto::drill::DrillKind;
use skep_proto::ids::{NodeId, ServiceId, TaskId};
use skep_proto::node::{Availability, Node, NodeState};
use skep_proto::service::Service;
use skep_proto::spec::ServiceSpec;
use skep_proto::task::{Slot, Task, TaskState};
use skep_proto::time::WallTime;

pub use volumes::CopyUse;
use volumes::UsedCopy;

/// The fault of a planned drill.
#[derive(Clone, Copy, Debug)]
pub struct PlannedFault {
    /// The kind of drill.
    pub kind: DrillKind,
    /// Its duration.
    pub lasts: Duration,
    /// The node on which it is injected.
    pub node: NodeId,
    /// The task that it kills, if only one.
    pub task: Option<TaskId>,
}

/// The nodes that are up and the tasks that run on them. Jobs are left out: their tasks end by design.
#[derive(Clone, Debug, Default)]
pub struct Census {
    nodes: BTreeMap<NodeId, Host>,
    pub(super) services: BTreeMap<ServiceId, Running>,
    /// The recorded copies of volumes, by user (`db.1`).
    copies: BTreeMap<String, Vec<UsedCopy>>,
    /// The tasks that the managers have stopped or given up, unlike those that exited by themselves.
    given_up: BTreeSet<TaskId>,
}

#[derive(Clone, Debug)]
struct Host {
    name: String,
    /// It is a manager that the leader reaches.
    votes: bool,
    /// It takes new tasks.
    active: bool,
    volumes: BTreeSet<String>,
}

/// The running tasks of a service.
#[derive(Clone, Debug)]
pub(super) struct Running {
    pub spec: Arc<ServiceSpec>,
    pub tasks: BTreeMap<TaskId, (Slot, NodeId)>,
}

impl Census {
    /// From the cluster's lists. Each node comes with whether it is a reachable manager.
    pub fn new(nodes: &[(Node, bool)], services: &[Service], tasks: &[Task]) -> Self {
        let up = nodes
            .iter()
            .filter(|(node, _)| node.status.state == NodeState::Up);
        let hosts = up.map(|(node, votes)| {
            let host = Host {
                name: node.description.hostname.clone(),
                votes: *votes,
                active: node.spec.availability == Availability::Active,
                volumes: node.description.volumes.iter().cloned().collect(),
            };
            (node.id, host)
        });
        let services = services
            .iter()
            .filter(|it| !it.spec.mode.is_job() && it.removed.is_none());
        let services = services.map(|it| {
            let (spec, tasks) = (it.spec.clone(), BTreeMap::new());
            (it.id, Running { spec, tasks })
        });
        let mut census = Self {
            nodes: hosts.collect(),
            services: services.collect(),
            copies: BTreeMap::new(),
            given_up: BTreeSet::new(),
        };
        for task in tasks {
            let has_exited = matches!(task.status.state, TaskState::Complete | TaskState::Failed);
            if task.desired > TaskState::Running && !has_exited {
                census.given_up.insert(task.id);
            }

            let runs =
                (task.status.state, task.desired) == (TaskState::Running, TaskState::Running);
            if let Some(node) = task
                .node
                .filter(|node| runs && census.nodes.contains_key(node))
                && let Some(service) = census.services.get_mut(&task.service)
            {
                service.tasks.insert(task.id, (task.slot, node));
            }
        }
        census
    }

    /// Leaves out the tasks that the managers know not to serve, although their nodes report them as running.
    pub(super) fn leave_out(&mut self, tasks: &BTreeSet<TaskId>) {
        for service in self.services.values_mut() {
            service.tasks.retain(|task, _| !tasks.contains(task));
        }
    }

    /// Leaves out the services that come and go without a drill, unless the drill `touches` them: their last attempt
    /// in some slot exited with 0, or failed, and its successor has not yet run for the monitor time.
    #[must_use]
    pub fn without_unsteady(
        mut self,
        tasks: &[Task],
        touches: &BTreeSet<ServiceId>,
        now: WallTime,
    ) -> Self {
        let mut last_end: BTreeMap<(ServiceId, Slot), &Task> = BTreeMap::new();
        for task in tasks.iter().filter(|it| it.status.state.ended()) {
            let last = last_end.entry((task.service, task.slot)).or_insert(task);
            if task.created > last.created {
                *last = task;
            }
        }
        for task in tasks.iter().filter(|it| !touches.contains(&it.service)) {
            let Some(service) = self
                .services
                .get(&task.service)
                .filter(|it| it.tasks.contains_key(&task.id))
            else {
                continue;
            };
            let age = now
                .unix_millis()
                .saturating_sub(task.status.at.unix_millis());
            let unsteady = match last_end
                .get(&(task.service, task.slot))
                .map(|it| it.status.state)
            {
                Some(TaskState::Complete) => true,
                Some(TaskState::Failed) => {
                    u128::from(age) < service.spec.update.monitor.as_millis()
                }
                _ => false,
            };
            if unsteady {
                self.services.remove(&task.service);
            }
        }
        self
    }

    /// Describes the tasks that ran on `node` and have been given up by `now`.
    pub(super) fn given_up_on(&self, node: NodeId, now: &Self) -> Vec<String> {
        let mut found = Vec::new();
        for service in self.services.values() {
            for (task, (slot, at)) in &service.tasks {
                if *at == node && now.given_up.contains(task) {
                    let name = &service.spec.name;
                    found.push(format!(
                        "task {name}.{slot} was replaced although only its daemon restarted; allow for slow restarts with: \
                         skep swarm update --down-after"
                    ));
                }
            }
        }
        found
    }

    /// Describes the tasks that ran on `node`, and whose slots have another task on that node by `now`. A fenced task has to
    /// end with its lease.
    pub(super) fn restarted_on(&self, node: NodeId, now: &Self) -> Vec<String> {
        let mut found = Vec::new();
        for (id, service) in &self.services {
            let Some(later) = now.services.get(id).filter(|_| !service.spec.task.fenced) else {
                continue;
            };
            for (task, place) in service.tasks.iter().filter(|(_, (_, at))| *at == node) {
                if !later.tasks.contains_key(task) && later.tasks.values().any(|new| new == place) {
                    let (name, slot) = (&service.spec.name, place.0);
                    found.push(format!(
                        "task {name}.{slot} was restarted on its own node, although that was only paused; see: skep service ps {name}"
                    ));
                }
            }
        }
        found
    }

    /// What this census has and `now` lacks.
    pub(super) fn missing(&self, now: &Self) -> Vec<String> {
        let nodes = self
            .nodes
            .iter()
            .filter_map(|(id, before)| match now.nodes.get(id) {
                None => Some(format!(
                    "node {} was up before the drill and is not now",
                    before.name
                )),
                Some(host) if before.votes && !host.votes => Some(format!(
                    "manager {} was reachable before the drill and is not now",
                    before.name
                )),
                Some(_) => None,
            });
        let services = self.services.iter().filter_map(|(id, before)| {
            let (name, ran) = (&before.spec.name, before.tasks.len());
            let runs = now.services.get(id).map_or(0, |it| it.tasks.len());
            (runs < ran).then(|| {
                format!("service {name} ran {ran} task(s) before the drill and runs {runs} now; see: skep service ps {name}")
            })
        });
        nodes.chain(services).collect()
    }
}

#[cfg(test)]
mod tests {
    use skep_proto::spec::{ContainerSpec, TaskSpec};
    use skep_proto::task::TaskStatus;
    use skep_proto::time::ClusterTime;

    use super::*;
    use crate::drill::audit::{Audit, Kept};
    use crate::drill::requests::Requests;

    #[test]
    fn a_pause_may_move_a_task_but_not_restart_it_in_place() {
        let (paused, other) = (NodeId::new(3), NodeId::new(4));
        let census = |task, node| {
            let spec = ServiceSpec::new("web", TaskSpec::new(ContainerSpec::new("web")));
            let running = Running {
                spec: Arc::new(spec),
                tasks: [(TaskId::new(task), (Slot::Replica(1), node))].into(),
            };
            Census {
                services: [(ServiceId::new(2), running)].into(),
                ..Census::default()
            }
        };

        for (task, node, fails) in [(1, paused, false), (2, other, false), (2, paused, true)] {
            let mut audit =
                Audit::new(census(1, paused), false).keeping(Some(Kept::UnlessMoved(paused)));
            audit.see(census(task, node), 1);
            let requests = Requests::new(std::iter::empty::<String>());
            let reasons = audit.unfinished(&requests, 1).reasons;
            let is_named = reasons
                .iter()
                .any(|reason| reason.starts_with("task web.1 was restarted"));
            assert_eq!(is_named, fails, "{reasons:?}");
        }
    }

    #[test]
    fn a_task_that_is_given_up_fails_a_drill_that_must_keep_it() {
        let (id, service, node) = (TaskId::new(1), ServiceId::new(2), NodeId::new(3));
        let running = Running {
            spec: Arc::new(ServiceSpec::new(
                "web",
                TaskSpec::new(ContainerSpec::new("web")),
            )),
            tasks: [(id, (Slot::Replica(1), node))].into(),
        };
        let before = Census {
            services: [(service, running)].into(),
            ..Census::default()
        };

        for (state, keeps, fails) in [
            (TaskState::Running, Some(node), true),
            (TaskState::Shutdown, Some(node), true),
            (TaskState::Complete, Some(node), false),
            (TaskState::Shutdown, None, false),
        ] {
            let task = Task {
                id,
                version: 0,
                service,
                template: 1,
                slot: Slot::Replica(1),
                node: Some(node),
                desired: TaskState::Shutdown,
                status: TaskStatus::of(state, WallTime::default()),
                created: ClusterTime::ZERO,
                start_at: None,
                lease_end: None,
                condition: None,
                attachments: Vec::new(),
            };
            let mut audit = Audit::new(before.clone(), false).keeping(keeps.map(Kept::All));
            audit.see(Census::new(&[], &[], &[task]), 1);

            let reasons = audit
                .unfinished(&Requests::new(std::iter::empty::<String>()), 1)
                .reasons;
            let is_named = reasons
                .iter()
                .any(|reason| reason.starts_with("task web.1 was replaced"));
            assert_eq!(is_named, fails, "{state}: {reasons:?}");
        }
    }
}
