//! What runs in a cluster at one moment, and how that differs from an earlier moment. Pure.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use skep_proto::drill::{ALLOW_EMPTY_VOLUMES, DrillKind};
use skep_proto::ids::{NodeId, ServiceId, TaskId};
use skep_proto::node::{Availability, Node, NodeState};
use skep_proto::service::Service;
use skep_proto::spec::{Mount, MountSource, ServiceSpec, VolumeUse};
use skep_proto::task::{Slot, Task, TaskState};
use skep_proto::time::WallTime;

/// The time that a node may need to reach a manager again after a cut.
const RECONNECT_TIME: Duration = Duration::from_secs(5);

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
        };
        for task in tasks {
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

    /// Adds the paths at which the containers of `service` have an anonymous volume that its spec does not name: the
    /// `VOLUME` paths of its image.
    pub fn add_anonymous_volumes(&mut self, service: ServiceId, targets: Vec<String>) {
        let Some(service) = self.services.get_mut(&service) else {
            return;
        };
        let mounts = &mut Arc::make_mut(&mut service.spec).task.container.mounts;
        for target in targets {
            if mounts.iter().all(|it| it.target != target) {
                mounts.push(Mount {
                    source: MountSource::Volume(VolumeUse::default()),
                    target,
                    read_only: false,
                });
            }
        }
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

    /// The tasks of `now` that replaced one of this census and have an empty volume in place of its data.
    pub(super) fn emptied(&self, now: &Self) -> Vec<String> {
        let mut found = Vec::new();
        for (id, before) in &self.services {
            let slots: BTreeMap<Slot, NodeId> = before.tasks.values().copied().collect();
            let tasks = now.services.get(id).into_iter().flat_map(|it| &it.tasks);
            for (_, (slot, to)) in tasks.filter(|(task, _)| !before.tasks.contains_key(task)) {
                let (Some(from), Some(host)) = (slots.get(slot), now.nodes.get(to)) else {
                    continue;
                };
                let name = &before.spec.name;
                found.extend(self.left_behind(&before.spec, *from, *to).map(|volume| {
                    format!(
                        "{name}.{slot} came back on {} with {volume} empty; {}",
                        host.name,
                        allow(name)
                    )
                }));
            }
        }
        found
    }

    /// Warnings for a plan: the tasks that a fault may bring back on an empty volume. `stateful_wait` is the cluster's
    /// `stateful_lost_after`.
    pub fn at_risk(&self, fault: PlannedFault, stateful_wait: Option<Duration>) -> Vec<String> {
        let (kind, node, killed) = (fault.kind, fault.node, fault.task);
        let active = self.nodes.get(&node).is_some_and(|it| it.active);
        let mut found = Vec::new();
        for service in self
            .services
            .values()
            .filter(|_| kind != DrillKind::RestartDaemon)
        {
            let hit = |(task, (_, at)): &(&TaskId, &(Slot, NodeId))| {
                *at == node && killed.is_none_or(|it| it == **task)
            };
            let Some((_, (slot, _))) = service.tasks.iter().find(hit) else {
                continue;
            };
            let stateful = service.spec.task.is_stateful();
            let wait = service
                .spec
                .lost_after
                .or(stateful_wait.filter(|_| stateful));
            let outlasts = wait >= Some(fault.lasts.saturating_add(RECONNECT_TIME));
            // Only a node drill kills the containers behind the cut.
            if outlasts && kind.cuts() && kind != DrillKind::Node && !service.spec.task.fenced {
                continue;
            }
            let returns = stateful && active && (outlasts || !kind.cuts());
            let stays = returns
                || service.spec.mode.is_global()
                || local_volumes(&service.spec).any(|(_, it)| it.sticky);
            let places = self.nodes.keys().filter(|to| !stays || **to == node);
            let volumes: BTreeSet<String> = places
                .flat_map(|to| self.left_behind(&service.spec, node, *to))
                .collect();
            let name = &service.spec.name;
            found.extend(volumes.iter().map(|volume| {
                format!(
                    "{name}.{slot} may come back with {volume} empty, which fails the drill; {}",
                    allow(name)
                )
            }));
        }
        found
    }

    /// The volumes that are new for a task which is replaced on node `to`.
    fn left_behind<'a>(
        &'a self,
        spec: &'a ServiceSpec,
        from: NodeId,
        to: NodeId,
    ) -> impl Iterator<Item = String> + 'a {
        let allowed = spec
            .labels
            .get(ALLOW_EMPTY_VOLUMES)
            .is_some_and(|it| it == "true");
        let has = move |name: &String| {
            self.nodes
                .get(&to)
                .is_some_and(|it| it.volumes.contains(name))
        };
        local_volumes(spec)
            .filter(move |_| !allowed)
            .filter_map(move |(target, volume)| match &volume.name {
                None => Some(format!("the anonymous volume at {target}")),
                Some(name) => {
                    let per_task = name.contains(".Task.ID") || name.contains(".Task.Name");
                    (per_task || (from != to && !has(name))).then(|| format!("the volume {name}"))
                }
            })
    }
}

/// The volumes whose data is on the node, with their targets.
fn local_volumes(spec: &ServiceSpec) -> impl Iterator<Item = (&str, &VolumeUse)> {
    spec.task.container.mounts.iter().filter_map(|mount| {
        let MountSource::Volume(volume) = &mount.source else {
            return None;
        };
        volume.is_local().then_some((mount.target.as_str(), volume))
    })
}

fn allow(service: &str) -> String {
    format!("to allow that: skep service update --label-add {ALLOW_EMPTY_VOLUMES}=true {service}")
}
