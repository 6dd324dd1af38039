//! Explains why a task is not running: the filters that reject it on each node, and the smallest change that would let
//! it be scheduled. Pure.

use std::sync::Arc;

use skep_proto::constraint::{Constraint, Key, Operator};
use skep_proto::host_problem::HostProblem;
use skep_proto::ids::NodeId;
use skep_proto::level::MINIMUM_VERSION;
use skep_proto::node::{Node, NodeState};
use skep_proto::service::Service;
use skep_proto::spec::TaskSpec;
use skep_proto::task::{Slot, Task, TaskState};

use super::stop::{Conditions, Guard};
use super::suitability::{self, Unfit};
use super::volume_move::{self, Remedy};
use super::volume_wait::{self, Placement};
use super::{filter, moved_data, restart_policy, volumes};
use crate::state::State;

/// Why a task is not running.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Explanation {
    /// The reason, in one sentence.
    pub reason: String,
    /// For a pending task: every candidate node, with the filters that reject it.
    pub nodes: Vec<NodeRejection>,
    /// The changes that together would let it be scheduled; empty if none is needed.
    pub changes: Vec<String>,
}

/// A node and the filters that exclude it; none if it can take the task.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct NodeRejection {
    /// The node's id.
    pub node: NodeId,
    /// Every filter that rejects the task there, with its figures.
    pub by: Vec<String>,
}

/// Explains why `task` is not running.
pub(crate) fn explain(state: &State, task: &Task, conditions: Conditions<'_>) -> Explanation {
    let now = conditions.now;
    let Some(service) = state.service(task.service) else {
        return Explanation::default();
    };
    let waits = task.node.is_none()
        && task.desired <= TaskState::Running
        && task.status.state == TaskState::Pending;
    let spec = service.templates.get(&task.template);
    match spec.filter(|_| waits) {
        Some(spec)
            if !service.spec.mode.is_global()
                && let Some(reason) = super::predecessors::wait_reason(state, spec, task) =>
        {
            Explanation {
                reason,
                ..Explanation::default()
            }
        }
        Some(spec)
            if let Some(reason) = super::preempt::explain(state, service, spec, task, now) =>
        {
            Explanation {
                reason,
                ..Explanation::default()
            }
        }
        Some(spec) => {
            let wait = match volumes::place(state, task, None, now) {
                Some(Placement::Wait(wait))
                    if volume_move::place(state, service, spec, task).is_none() =>
                {
                    Some(wait)
                }
                _ => None,
            };
            match wait {
                Some(wait) => for_volume(state, (service, spec), task, wait),
                None => no_node(state, service, spec, task, conditions),
            }
        }
        None if let Some(spec) = spec
            && volumes::is_with_silent_node(state, task)
            && let Some(Placement::Wait(wait)) = volumes::place(state, task, None, now) =>
        {
            for_volume(state, (service, spec), task, wait)
        }
        None => Explanation {
            reason: other_reason(state, service, task, conditions),
            ..Explanation::default()
        },
    }
}

/// Explains a task that waits for its data. Any one of the changes ends the wait.
fn for_volume(
    state: &State,
    (service, spec): (&Service, &TaskSpec),
    task: &Task,
    wait: volume_wait::Wait,
) -> Explanation {
    let explainer = Explainer {
        state,
        service,
        spec,
    };
    let (mut nodes, mut changes) = (Vec::new(), Vec::new());
    if let Some(node) = wait.node.and_then(|id| state.node(id)) {
        let unfit = filter::unfit_with_data(state, service, spec, node);
        let unfit = unfit
            .or_else(|| filter::unfit_for_task(state, task, node))
            .unwrap_or(Unfit::NotActive);
        changes.push(explainer.change(node, &unfit));
        nodes.push(NodeRejection {
            node: node.id,
            by: vec![explainer.describe(node, &unfit)],
        });
    }
    for advice in wait.advice {
        changes.push(if changes.is_empty() {
            advice
        } else {
            format!("or, {advice}")
        });
    }
    Explanation {
        reason: wait.reason,
        nodes,
        changes,
    }
}

fn no_node(
    state: &State,
    service: &Service,
    spec: &TaskSpec,
    task: &Task,
    conditions: Conditions<'_>,
) -> Explanation {
    let hold = volume_move::place(state, service, spec, task).and_then(Result::err);
    let (held, remedy) = hold.map(|it| (it.reason, it.remedy)).unzip();
    let asked: Vec<&Arc<Node>> = match (remedy, task.slot) {
        (Some(Remedy::Advice(advice)), _) => {
            return Explanation {
                reason: held.unwrap_or_default(),
                nodes: Vec::new(),
                changes: vec![advice],
            };
        }
        (Some(Remedy::Node(holder)), _) => state.node(holder).into_iter().collect(),
        (None, Slot::Node(home)) if service.spec.mode.is_global() => {
            state.node(home).into_iter().collect()
        }
        (None, _) => state.nodes().collect(),
    };
    let found: Vec<(&Arc<Node>, Vec<Unfit>)> = asked
        .into_iter()
        .map(|node| {
            let mut unfit = filter::all_unfit(state, service, spec, node);
            let own = filter::unfit_for_task(state, task, node).filter(|it| !unfit.contains(it));
            unfit.extend(own);
            (node, unfit)
        })
        .collect();
    let place = Explainer {
        state,
        service,
        spec,
    };
    let nodes = found.iter().map(|(node, unfit)| NodeRejection {
        node: node.id,
        by: (unfit.iter().map(|it| place.describe(node, it)))
            .chain(super::affinity::notes(state, service, node))
            .chain(super::preempt::notes(
                state, service, node, unfit, conditions,
            ))
            .collect(),
    });
    let nodes: Vec<NodeRejection> = nodes.collect();
    let (reason, changes) = match easiest_node(spec, &found) {
        None => (
            "there is no node that could run it".to_owned(),
            vec!["add a node: skep swarm join-token worker".to_owned()],
        ),
        Some((_, unfit)) if unfit.is_empty() => (
            "a node can take it: it is about to be placed".to_owned(),
            Vec::new(),
        ),
        Some((node, unfit)) => (
            format!("no node takes it: {} refused", plural(found.len(), "node")),
            unfit.iter().map(|it| place.change(node, it)).collect(),
        ),
    };
    Explanation {
        reason: held.unwrap_or(reason),
        nodes,
        changes,
    }
}

/// A node with the filters that reject a task.
type Rejected<'a> = (&'a Arc<Node>, Vec<Unfit>);

/// Returns the node that needs the smallest changes to take a task.
fn easiest_node<'a, 'b>(spec: &TaskSpec, found: &'a [Rejected<'b>]) -> Option<&'a Rejected<'b>> {
    // A service is usually pinned for the files of a node. If those nodes are away, their return comes before a move.
    let is_suitable = |node: &Node| suitability::unsuitable(spec, node).is_none();
    let awaits_node = !spec.constraints.is_empty()
        && !found
            .iter()
            .any(|(node, _)| is_suitable(node) && suitability::takes_tasks(node));

    found.iter().min_by_key(|(node, unfit)| {
        let effort = unfit.iter().map(cost).fold(0u32, u32::saturating_add);
        (awaits_node && !is_suitable(node), effort, node.id)
    })
}

/// Returns the effort needed to satisfy a filter; lower is easier.
fn cost(unfit: &Unfit) -> u32 {
    match unfit {
        Unfit::Former | Unfit::Claimed => 0,
        Unfit::Affinity(..) => 5,
        Unfit::NotActive | Unfit::NetworkFault => 1,
        Unfit::Constraint(text) => match text.parse::<Constraint>().map(|it| it.key) {
            Ok(Key::Label(_)) => 1,
            _ => 4,
        },
        Unfit::MaxPerNode(_) | Unfit::SecondWriter(..) => 2,
        Unfit::Port(_) => 3,
        Unfit::Cpu | Unfit::Memory | Unfit::Generic(_) => 4,
        Unfit::NotUp | Unfit::DiskFault => 6,
        Unfit::Outdated
        | Unfit::NoHooks
        | Unfit::NoWireguard
        | Unfit::Driver(_)
        | Unfit::NoContainers => 7,
        Unfit::VolumeMoving(_) => 0,
        Unfit::Volume(_) | Unfit::VolumeMoved(_) | Unfit::Share(_) | Unfit::OtherDriver(_) => 8,
        Unfit::Platform(_) => 20,
    }
}

struct Explainer<'a> {
    state: &'a State,
    service: &'a Service,
    spec: &'a TaskSpec,
}

impl Explainer<'_> {
    /// Describes a filter with its figures.
    fn describe(&self, node: &Node, unfit: &Unfit) -> String {
        let free = node
            .description
            .resources
            .less(self.state.load_of(node.id).reserved);
        let wants = self.spec.reservations;
        match unfit {
            Unfit::NotUp if node.status.message.is_empty() => "not up".to_owned(),
            Unfit::NotUp => format!("not up: {}", node.status.message),
            Unfit::NotActive if node.spec.availability.drains() => "drained".to_owned(),
            Unfit::NotActive => "paused".to_owned(),
            Unfit::Cpu => format!(
                "insufficient cpu: it reserves {}, {} of {} are free",
                cores(wants.nano_cpus),
                cores(free.nano_cpus),
                cores(node.description.resources.nano_cpus)
            ),
            Unfit::Memory => format!(
                "insufficient memory: it reserves {}, {} of {} are free",
                mebibytes(wants.memory),
                mebibytes(free.memory),
                mebibytes(node.description.resources.memory)
            ),
            Unfit::Generic(kind) => {
                let (has, free) = self.generic(node, kind);
                let wants = self.spec.generic.get(kind).copied().unwrap_or_default();
                format!("insufficient {kind}: it reserves {wants}, {free} of {has} are free")
            }
            Unfit::Port(port) => match self.holder(node, *port) {
                Some(holder) => format!("port {port} in use by service \"{holder}\""),
                None => unfit.text(),
            },
            Unfit::Volume(volume) => match self.owner(volume) {
                Some(owner) => format!("sticky volume {volume} is on {owner}"),
                None => unfit.text(),
            },
            Unfit::NetworkFault => format!("network fault: {}", node.description.network.fault),
            Unfit::DiskFault => format!("disk fault: {}", node.description.disk_fault),
            Unfit::NoContainers => {
                let found = node.description.labels.get(HostProblem::Containers.label());
                format!("{}: {}", unfit.text(), found.map_or("", String::as_str))
            }
            Unfit::Outdated => {
                let release = &node.description.engine;
                format!("its release {release} is older than {MINIMUM_VERSION}")
            }
            Unfit::Constraint(_)
            | Unfit::Platform(_)
            | Unfit::MaxPerNode(_)
            | Unfit::VolumeMoving(_)
            | Unfit::VolumeMoved(_)
            | Unfit::Share(_)
            | Unfit::Driver(_)
            | Unfit::OtherDriver(_)
            | Unfit::SecondWriter(..)
            | Unfit::Affinity(..)
            | Unfit::Claimed
            | Unfit::NoHooks
            | Unfit::NoWireguard
            | Unfit::Former => unfit.text(),
        }
    }

    /// Suggests a change that would satisfy a filter on a node.
    fn change(&self, node: &Node, unfit: &Unfit) -> String {
        let name = &node.description.hostname;
        let service = &self.service.spec.name;
        let free = node
            .description
            .resources
            .less(self.state.load_of(node.id).reserved);
        match unfit {
            Unfit::NotUp => {
                format!("bring {name} back up: start its daemon, or look at its network")
            }
            Unfit::NotActive => {
                format!("activate {name}: skep node update --availability active {name}")
            }
            Unfit::NetworkFault => format!("fix the network of {name}: skep network doctor"),
            Unfit::DiskFault => format!("fix the disk of {name}: see its kernel log"),
            Unfit::NoContainers => format!("find the fix on {name} with: skep check"),
            Unfit::NoHooks => format!("upgrade {name}: skep swarm upgrade"),
            Unfit::NoWireguard => format!("install the kernel module wireguard on {name}"),
            Unfit::Outdated => {
                format!("upgrade {name} to skep {MINIMUM_VERSION} or later")
            }
            Unfit::Constraint(text) => self.meet(name, text),
            Unfit::Platform(wanted) => format!("add a node that runs {wanted}"),
            Unfit::Cpu => format!(
                "free CPU on {name}, or reserve at most {}: skep service update --reserve-cpu {} {service}",
                cores(free.nano_cpus),
                cores(free.nano_cpus)
            ),
            Unfit::Memory => format!(
                "free memory on {name}, or reserve at most {}: skep service update --reserve-memory {}m \
                 {service}",
                mebibytes(free.memory),
                free.memory >> 20
            ),
            Unfit::Generic(kind) => {
                let (_, free) = self.generic(node, kind);
                format!("free {kind} on {name}, or reserve at most {free} of it")
            }
            Unfit::MaxPerNode(max) => format!(
                "allow more replicas per node: skep service update --replicas-max-per-node {} {service}",
                max.saturating_add(1)
            ),
            Unfit::Port(port) => match self.holder(node, *port) {
                Some(holder) => format!(
                    "stop the task that uses port {port} on {name} (service \"{holder}\"), or publish another port"
                ),
                None => format!("publish a port other than {port}"),
            },
            Unfit::VolumeMoving(volume) => format!("wait until volume {volume} has been moved"),
            Unfit::VolumeMoved(volume) => {
                format!("remove the old copy on {name}: skep volume rm {volume}")
            }
            Unfit::Share(volume) => {
                format!("create volume {volume} on {name}, with its driver options")
            }
            Unfit::Driver(plugin) => format!("start the volume plugin {plugin} on {name}"),
            Unfit::OtherDriver(it) => {
                format!("remove the local volume: skep volume rm {it} --node {name}")
            }
            Unfit::SecondWriter(volume, writer) => volumes::end_second_writer(volume, writer),
            Unfit::Affinity(rule, owner) => relax(rule, owner.as_ref().unwrap_or(service)),
            Unfit::Claimed => format!("wait until the displaced tasks have stopped on {name}"),
            Unfit::Former => format!("wait until the previous task has stopped on {name}"),
            Unfit::Volume(volume) => format!(
                "make the node that has volume {volume} available for the task, or move the volume: \
                 skep volume move {volume} --to {name}"
            ),
        }
    }

    /// Returns the hostname of a node that has a volume.
    fn owner(&self, volume: &String) -> Option<&str> {
        let mut nodes = self.state.nodes();
        let owner = nodes.find(|node| moved_data::holds(self.state, node, volume))?;
        Some(&owner.description.hostname)
    }

    fn meet(&self, node: &str, text: &str) -> String {
        let service = &self.service.spec.name;
        let drop = format!("skep service update --constraint-rm '{text}' {service}");
        let Ok(constraint) = text.parse::<Constraint>() else {
            return drop;
        };
        let first = constraint.value.split(',').next().unwrap_or_default();
        let add = |value: &str, label: &str| {
            format!("label {node}: skep node update --label-add {label}={value} {node}")
        };
        match (&constraint.key, constraint.operator) {
            (Key::Label(label), Operator::Equal | Operator::In) => add(first, label),
            (Key::Label(label), Operator::Exists) => add("1", label),
            (Key::Label(label), Operator::NotEqual) => {
                format!("remove a label: skep node update --label-rm {label} {node}")
            }
            _ => format!("drop the constraint: {drop}"),
        }
    }

    /// Returns a node's total and free amount of a generic resource.
    fn generic(&self, node: &Node, kind: &str) -> (u64, u64) {
        let has = node.description.generic.get(kind).copied();
        let has = has.unwrap_or_default();
        let taken = self.state.generic_taken(node.id, kind);
        (has, has.saturating_sub(taken))
    }

    /// Returns the name of the service that uses a port on a node.
    fn holder(&self, node: &Node, port: u16) -> Option<String> {
        let here = self.state.tasks_on(node.id);
        let here = here.filter(|task| !task.status.state.ended());
        let mut services = here.filter_map(|task| self.state.service(task.service));
        let holds = |it: &&Arc<Service>| it.ports.iter().any(|binding| binding.published == port);
        services.find(holds).map(|it| it.spec.name.clone())
    }
}

/// Explains the state of a task that is not waiting for a node.
fn other_reason(
    state: &State,
    service: &Service,
    task: &Task,
    conditions: Conditions<'_>,
) -> String {
    let now = conditions.now;
    let status = &task.status;
    let detail = if status.error.is_empty() {
        status.message.as_str()
    } else {
        status.error.as_str()
    };
    let because = if detail.is_empty() {
        String::new()
    } else {
        format!(": {detail}")
    };
    if status.state.ended() {
        let next = match task.desired {
            desired if desired > TaskState::Running => {
                "another task has replaced it, or none is wanted"
            }
            _ if service.spec.mode.is_job() && status.state == TaskState::Complete => "it is done",
            _ if restart_policy::tries_again(state, service, task) => {
                "it is about to be tried again"
            }
            _ => "its restart policy allows no further attempt",
        };
        return format!("it is {}{because}; {next}", status.state);
    }
    if task.desired > TaskState::Running {
        return format!("it is being stopped and is still {}{because}", status.state);
    }
    if let Some(start) = task.start_at.filter(|_| task.desired == TaskState::Ready) {
        let failed = state
            .restarts(task.service, task.slot)
            .map_or(0, |it| it.failed);
        let seconds = start.since(now).as_secs_f64().ceil();
        return format!(
            "it starts in {seconds}s: the delay after {} in a row",
            plural(usize::try_from(failed).unwrap_or(usize::MAX), "failure")
        );
    }
    if status.state == TaskState::New {
        return format!("it has no address yet{because}");
    }
    let node = task.node.and_then(|id| state.node(id));
    match node {
        Some(node) if node.status.state != NodeState::Up => format!(
            "its node {} is {}: {}",
            node.description.hostname, node.status.state, node.status.message
        ),
        Some(_) if let Some(delay) = Guard::new(state, conditions).drain_delay(task) => {
            format!("its node is drained, but it {delay}")
        }
        Some(node)
            if let Some(delay) = super::affinity::delay(state, service, task, node, conditions) =>
        {
            delay
        }
        Some(_) if status.state == TaskState::Running => "it is running".to_owned(),
        Some(node) if !node.description.disk_fault.is_empty() => format!(
            "its node {} has a disk fault: {}",
            node.description.hostname, node.description.disk_fault
        ),
        Some(_) if let Some(delay) = state.volume_delay(task) => format!("it is {delay}"),
        Some(_) if (task.desired, status.state) == (TaskState::Ready, TaskState::Ready) => {
            "it is ready, and starts when the previous task has stopped".to_owned()
        }
        Some(node) => format!(
            "its node {} is working on it, the task is {}{because}",
            node.description.hostname, status.state
        ),
        None => format!("it is {}{because}", status.state),
    }
}

fn relax(rule: &str, service: &str) -> String {
    format!("make the affinity a preference: give service {service} the rule {rule},preferred")
}

fn plural(count: usize, word: &str) -> String {
    let s = if count == 1 { "" } else { "s" };
    format!("{count} {word}{s}")
}

fn mebibytes(bytes: u64) -> String {
    format!("{} MiB", bytes >> 20)
}

/// Cores with up to two decimals.
fn cores(nano: u64) -> String {
    let hundredths = nano / 10_000_000;
    let (whole, part) = (hundredths / 100, hundredths % 100);
    if part == 0 {
        whole.to_string()
    } else {
        format!("{whole}.{part:02}")
    }
}
