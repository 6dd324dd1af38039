//! Plans a drill before it starts: its target, what it affects, and the reasons to refuse it. Pure.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use skep_proto::drill::{Drill, DrillKind, Fill, START_DELAY};
use skep_proto::ids::{NetworkId, NodeId, ServiceId, TaskId};
use skep_proto::node::{Node, NodeState};
use skep_proto::service::Service;
use skep_proto::task::{Task, TaskState};

use crate::plan::deallocate::waited_for;
use crate::plan::stop::Conditions;
use crate::plan::{
    Liveness, Voters, cluster_ports, fence, node_loss, service_summary, stateful, volume_home,
};
use crate::state::State;

mod guards;

pub use guards::recheck;
pub(crate) use guards::{displacement_refusals, node_costs};

/// Maximum number of candidates considered if no target was named.
const MAX_CANDIDATES: usize = 16;

/// The parameters of a requested drill.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct DrillOptions {
    /// The kind of failure.
    pub kind: DrillKind,
    /// The target; `None` selects one automatically.
    pub target: Option<Target>,
    /// How far to fill the disk.
    pub fill: Fill,
    /// The duration of the fault.
    pub lasts: Duration,
    /// The node that the request came through, which must stay connected to the managers.
    pub asked_on: Option<NodeId>,
    /// The leader's node.
    pub leader: NodeId,
    /// The managers that vote.
    pub voters: Voters,
}

/// Tells apart the drills that share the options and guards of one [`DrillKind`].
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Variant {
    Plain,
    /// Has those of a node drill.
    Reboot,
    /// Has those of a link drill.
    Pause,
}

impl Variant {
    pub(crate) fn of(drill: &Drill) -> Self {
        if drill.kind.is_reboot(drill.lasts) {
            Self::Reboot
        } else if drill.kind.is_pause(drill.lasts) {
            Self::Pause
        } else {
            Self::Plain
        }
    }

    /// Returns the kind that is stored for a drill with the options of `kind`.
    pub(crate) fn stored_kind(self, kind: DrillKind) -> DrillKind {
        match self {
            Self::Plain => kind,
            Self::Reboot => DrillKind::RestartDaemon,
            Self::Pause => DrillKind::Task,
        }
    }

    /// Describes the steps of a drill for the user.
    pub(crate) fn steps(
        self,
        state: &State,
        options: &DrillOptions,
        drilled: &DrillImpact,
    ) -> Vec<String> {
        match self {
            Self::Plain => steps(state, options, drilled),
            Self::Reboot => reboot_steps(state, options, drilled),
            Self::Pause => pause_steps(state, options, drilled),
        }
    }
}

/// The target of a drill.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Target {
    /// This node, or a part of it.
    Node(NodeId),
    /// This task.
    Task(TaskId),
    /// A task of this service.
    Service(ServiceId),
}

/// The target and impact of a drill.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct DrillImpact {
    /// The node on which the fault is injected.
    pub node: NodeId,
    /// The task that is killed.
    pub task: Option<TaskId>,
    /// The task and node, for display.
    pub target: String,
    /// Names of the tasks that are killed, become unreachable, or keep running without their daemon.
    pub tasks: Vec<String>,
    /// Their services.
    pub services: Vec<AffectedService>,
    /// The reasons to refuse the drill; empty if it may start.
    pub refusals: Vec<String>,
}

/// A service that a drill affects.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct AffectedService {
    /// Its id.
    pub id: ServiceId,
    /// Its name.
    pub name: String,
    /// Number of desired tasks.
    pub desired: u32,
    /// Number of running tasks.
    pub running: u32,
    /// Running tasks of it that are touched.
    pub touched: u32,
}

/// The inputs for planning a drill.
struct DrillPlanner<'a> {
    state: &'a State,
    seen: &'a Liveness,
    conditions: Conditions<'a>,
    options: &'a DrillOptions,
    variant: Variant,
}

/// Selects the target for `options` and computes its impact. Returns `None` if there is no candidate.
pub(crate) fn assess(
    state: &State,
    seen: &Liveness,
    conditions: Conditions<'_>,
    options: &DrillOptions,
    variant: Variant,
) -> Option<DrillImpact> {
    let look = DrillPlanner {
        variant,
        state,
        seen,
        conditions,
        options,
    };
    let mut first = None;
    for (node, task) in look.candidates() {
        let found = look.at(node, task);
        if found.refusals.is_empty() {
            return Some(found);
        }
        first = first.or(Some(found));
    }
    first
}

/// Returns the nodes that have not acknowledged the current revision of these networks.
pub fn behind(state: &State, seen: &Liveness, networks: &BTreeSet<NetworkId>) -> BTreeSet<NodeId> {
    let mut found = BTreeSet::new();
    for network in networks {
        let revision = state.revision(*network);
        let nodes = waited_for(state, *network).into_iter();
        found.extend(nodes.filter(|node| {
            let up = state.node(*node).is_some_and(|node| is_up(node));
            up && seen.acknowledged(*node, *network) < revision
        }));
    }
    found
}

/// Describes the steps of a drill for the user.
pub fn steps(state: &State, options: &DrillOptions, drilled: &DrillImpact) -> Vec<String> {
    let node = name(state, drilled.node);
    let ports = cluster_ports(state);
    let list = |ports: &[u16]| {
        let ports: Vec<String> = ports.iter().map(u16::to_string).collect();
        ports.join(", ")
    };
    let cut = format!(
        "{node} drops its traffic to and from other nodes: TCP {} and UDP {}",
        list(&ports.tcp),
        list(&ports.udp)
    );
    let mut steps = vec![format!(
        "{node} accepts the drill and records it on disk; {:?} later it begins",
        START_DELAY
    )];
    let duration = options.lasts;
    match options.kind {
        DrillKind::Task => steps.push(format!("all processes of {} are killed", drilled.target)),
        DrillKind::RestartDaemon => steps.push(format!(
            "the daemon of {node} restarts without notifying the managers; its containers keep running"
        )),
        DrillKind::Node | DrillKind::Link | DrillKind::Leader => steps.push(cut),
        DrillKind::Disk => steps.extend(fills(&node, options)),
    }
    if options.kind == DrillKind::Node {
        steps.push(format!("all containers of {node} are killed"));
    }
    if options.kind.cuts() {
        let down = state.cluster().map(|cluster| cluster.spec.down_after);
        let down = down.unwrap_or_default();
        steps.push(format!(
            "managers mark it as down after about {down:?} and reschedule its tasks on other nodes"
        ));
        steps.extend(waiting_tasks(state, drilled.node, duration));
        steps.push(format!(
            "after {duration:?} {node} restores the traffic, even if the client has disconnected; it also does so if \
             its daemon exits earlier"
        ));
    }
    steps
}

fn reboot_steps(state: &State, options: &DrillOptions, drilled: &DrillImpact) -> Vec<String> {
    let (node, duration) = (name(state, drilled.node), options.lasts);
    let mut steps = vec![
        format!("{node} accepts the drill and records it on disk; {START_DELAY:?} later it begins"),
        format!(
            "the tasks of {node} are withdrawn from all nodes and replaced, and get their stop signals and grace periods"
        ),
        format!(
            "the daemon of {node} stops; its machine and its standalone containers keep running"
        ),
    ];
    steps.extend(waiting_tasks(state, drilled.node, duration));
    steps.push(format!(
        "{duration:?} later the daemon starts again, even if the client has disconnected"
    ));
    steps
}

fn pause_steps(state: &State, options: &DrillOptions, drilled: &DrillImpact) -> Vec<String> {
    let (node, duration) = (name(state, drilled.node), options.lasts);
    let down = node_loss::period(state);
    let mut steps = vec![
        format!("{node} accepts the drill and records it on disk; {START_DELAY:?} later it begins"),
        format!(
            "{node} drops its traffic to and from other nodes, and freezes its tasks and its daemon"
        ),
        format!(
            "after about {down:?}, managers mark it as down and replace the tasks that can run on another node"
        ),
    ];
    steps.extend(waiting_tasks(state, drilled.node, duration));
    steps.push(format!(
        "after {duration:?} {node} goes on, even if the client has disconnected; its tasks also go on if its daemon is killed"
    ));
    steps
}

/// Describes the services whose tasks are not replaced as soon as their node is down.
fn waiting_tasks(state: &State, node: NodeId, fault: Duration) -> BTreeSet<String> {
    let tasks = state.tasks_on(node);
    let tasks = tasks.filter(|it| it.desired == TaskState::Running && !it.status.state.ended());
    let steps = tasks.filter_map(|task| {
        let spec = &state.service(task.service)?.spec;
        let wait = stateful::replaced_after(state, task).filter(|_| !spec.mode.is_global());
        let name = &spec.name;
        match wait {
            _ if wait <= Some(fault) && volume_home::waits_for(state, task) => Some(format!(
                "{name} waits for its volume on this node, so it recovers only after the node returns; allow for that \
                 with --max-recovery"
            )),
            Some(wait) if wait > fault => Some(format!(
                "{name} waits {wait:?} for this node, so it recovers only after the node returns; allow for that with \
                 --max-recovery"
            )),
            _ if fence::is_fenced(state, task) => Some(format!(
                "{name} is fenced: a replacement starts only after {:?} more; allow for that with --max-recovery",
                wait.unwrap_or_default().saturating_add(fence::WAIT)
            )),
            Some(wait) => Some(format!("{name} is replaced only after {wait:?}; allow for that with --max-recovery")),
            None => None,
        }
    });
    steps.collect()
}

fn fills(node: &str, options: &DrillOptions) -> [String; 3] {
    let (Fill { reserve, shared }, duration) = (options.fill, options.lasts);
    [
        format!(
            "{node} fills the file system of its data directory with an unnamed file, leaving {reserve} bytes, and \
             keeps filling any space that becomes free"
        ),
        match shared {
            true => "it does so even if the operating system is on that file system".to_owned(),
            false => format!(
                "if the operating system is on that file system, {node} refuses the drill before it begins"
            ),
        },
        format!(
            "after {duration:?} {node} frees the space, even if the client has disconnected; the kernel frees it if \
             the daemon exits earlier"
        ),
    ]
}

impl DrillPlanner<'_> {
    fn candidates(&self) -> Vec<(NodeId, Option<TaskId>)> {
        let of_task = |task: &Task| task.node.map(|node| (node, Some(task.id)));
        match (self.options.kind, self.options.target) {
            (DrillKind::Leader, _) => vec![(self.options.leader, None)],
            (DrillKind::Task, Some(Target::Task(id))) => {
                let task = self.state.task(id);
                task.and_then(|task| of_task(task)).into_iter().collect()
            }
            (DrillKind::Task, target) => {
                let own = |service: &&Arc<Service>| match target {
                    Some(Target::Service(id)) => service.id == id,
                    _ => service.removed.is_none(),
                };
                let mut services: Vec<&Arc<Service>> = self.state.services().filter(own).collect();
                services.sort_by(|a, b| a.spec.name.cmp(&b.spec.name));
                let tasks = services
                    .into_iter()
                    .flat_map(|it| self.state.tasks_of(it.id));
                let running = tasks.filter(|task| runs(task));
                running
                    .filter_map(|task| of_task(task))
                    .take(MAX_CANDIDATES)
                    .collect()
            }
            (_, Some(Target::Node(node))) => vec![(node, None)],
            (_, Some(_)) => Vec::new(),
            (_, None) => self.nodes(),
        }
    }

    /// Returns the nodes that are up, those with the most tasks first.
    fn nodes(&self) -> Vec<(NodeId, Option<TaskId>)> {
        let up = self.state.nodes().filter(|node| is_up(node));
        let mut up: Vec<_> = up
            .map(|node| {
                let tasks = self.state.tasks_on(node.id).filter(|task| runs(task));
                let heard =
                    self.options.asked_on == Some(node.id) || self.options.leader == node.id;
                (heard, std::cmp::Reverse(tasks.count()), node.id)
            })
            .collect();
        up.sort_unstable();
        let nodes = up.into_iter().take(MAX_CANDIDATES);
        nodes.map(|(_, _, node)| (node, None)).collect()
    }

    fn at(&self, node: NodeId, task: Option<TaskId>) -> DrillImpact {
        let tasks: Vec<&Arc<Task>> = match task {
            Some(id) => self.state.task(id).into_iter().collect(),
            None => self
                .state
                .tasks_on(node)
                .filter(|it| has_container(it))
                .collect(),
        };
        let mut touched: BTreeMap<ServiceId, u32> = BTreeMap::new();
        for task in &tasks {
            let count = touched.entry(task.service).or_default();
            *count = count.saturating_add(u32::from(runs(task)));
        }
        let names = tasks.iter().map(|task| self.task_name(task)).collect();
        let services = touched.into_iter().filter_map(|(id, touched)| {
            let service = self.state.service(id)?;
            let summary = service_summary(self.state, service);
            Some(AffectedService {
                id,
                name: service.spec.name.clone(),
                desired: summary.desired,
                running: summary.running,
                touched,
            })
        });
        let host = name(self.state, node);
        let target = match task.and_then(|id| self.state.task(id)) {
            Some(task) => format!("{} on {host}", self.task_name(task)),
            None => host,
        };
        let mut drilled = DrillImpact {
            node,
            task,
            target,
            tasks: names,
            services: services.collect(),
            refusals: Vec::new(),
        };
        drilled.refusals = self.refusals(&drilled);
        drilled
    }

    fn task_name(&self, task: &Task) -> String {
        let service = self.state.service(task.service);
        let service = service.map_or("?", |it| it.spec.name.as_str());
        format!("{service}.{}", task.slot)
    }
}

fn name(state: &State, node: NodeId) -> String {
    let found = state.node(node);
    found.map_or_else(|| node.to_string(), |it| it.description.hostname.clone())
}

fn is_up(node: &Node) -> bool {
    node.status.state == NodeState::Up
}

fn runs(task: &Task) -> bool {
    task.status.state == TaskState::Running && task.desired == TaskState::Running
}

/// Whether the task may have a container, which a fault would touch: it is starting, running or stopping.
fn has_container(task: &Task) -> bool {
    task.node.is_some() && !task.status.state.ended()
}
