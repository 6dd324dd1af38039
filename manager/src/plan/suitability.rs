//! The scheduler filters that look only at one node and one spec, and the reasons that all filters give. Pure.

use std::collections::{BTreeMap, BTreeSet};

use skep_proto::host_problem::HostProblem;
use skep_proto::level::{Feature, MINIMUM_VERSION};
use skep_proto::node::{Availability, Node, NodeState};
use skep_proto::resources::Resources;
use skep_proto::service::{PortBinding, Service};
use skep_proto::spec::{Platform, PublishMode, TaskSpec};

use super::encryption::CannotEncrypt;
use crate::state::State;

/// Why a node cannot take a task, in the order in which the filters run.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum Unfit {
    /// It is not up.
    NotUp,
    /// It is paused or drained.
    NotActive,
    /// It cannot repair its network.
    NetworkFault,
    /// It cannot write to its disk.
    DiskFault,
    /// Its machine lacks something that every container needs.
    NoContainers,
    /// Its release is older than the oldest supported one.
    Outdated,
    /// The task has hooks, which the node's release does not run.
    NoHooks,
    /// The task is on an encrypted network, and the node's kernel has no WireGuard.
    NoWireguard,
    /// This constraint is not met.
    Constraint(String),
    /// The node runs none of the image's platforms, which are listed here.
    Platform(String),
    /// Not enough CPU is free.
    Cpu,
    /// Not enough memory is free.
    Memory,
    /// Not enough of this generic resource is free.
    Generic(String),
    /// It has reached the service's maximum number of replicas per node.
    MaxPerNode(u32),
    /// A published port is in use there.
    Port(u16),
    /// The task's sticky volume is on another node.
    Volume(String),
    /// The task being replaced came back with this node and has not stopped yet.
    Former,
    /// This volume of the task is being moved from or to the node.
    VolumeMoving(String),
    /// The node has an old copy of this volume, which was moved away.
    VolumeMoved(String),
    /// This volume of the task stands for a share on other nodes, and was not created on this one.
    Share(String),
    /// This volume plugin is not on the node, or does not respond.
    Driver(String),
    /// The task wants this volume from a plugin, and the node has a local one of that name.
    OtherDriver(String),
    /// The named task writes to this volume there, and one of the two services allows no second writer.
    SecondWriter(String, String),
    /// This affinity rule would not hold. It is the service's own unless another is named.
    Affinity(String, Option<String>),
    /// The node's free resources are kept for a task that displaces others.
    Claimed,
}

impl Unfit {
    /// Returns the reason as a phrase, to be followed by "on N nodes".
    pub fn text(&self) -> String {
        match self {
            Self::NotUp => "not up".to_owned(),
            Self::NotActive => "paused or drained".to_owned(),
            Self::NetworkFault => "network fault".to_owned(),
            Self::DiskFault => "disk fault".to_owned(),
            Self::NoContainers => HostProblem::Containers.to_string(),
            Self::Outdated => format!("upgrade to skep {MINIMUM_VERSION} or later needed"),
            Self::NoHooks => "upgrade needed for post_start and pre_stop".to_owned(),
            Self::NoWireguard => "kernel lacks WireGuard for encrypted networks".to_owned(),
            Self::Constraint(text) => format!("{text} not met"),
            Self::Platform(wanted) => format!("cannot run {wanted}"),
            Self::Cpu => "insufficient cpu".to_owned(),
            Self::Memory => "insufficient memory".to_owned(),
            Self::Generic(kind) => format!("insufficient {kind}"),
            Self::MaxPerNode(max) => format!("max replicas per node ({max}) reached"),
            Self::Port(port) => format!("port {port} in use"),
            Self::Volume(volume) => format!("sticky volume {volume} missing"),
            Self::VolumeMoving(volume) => format!("volume {volume} is being moved"),
            Self::VolumeMoved(volume) => format!("old copy of volume {volume}"),
            Self::Share(path) if path.starts_with('/') => format!("share at {path} missing"),
            Self::Share(volume) => format!("shared volume {volume} missing"),
            Self::Driver(plugin) => format!("volume plugin {plugin} missing"),
            Self::OtherDriver(volume) => format!("volume {volume} has the local driver"),
            Self::SecondWriter(volume, writer) => {
                format!("{writer} is the one writer of volume {volume}")
            }
            Self::Affinity(rule, None) => format!("affinity {rule} not met"),
            Self::Affinity(rule, Some(owner)) => {
                format!("affinity {rule} of service {owner} not met")
            }
            Self::Claimed => "resources kept for a task with priority".to_owned(),
            Self::Former => "previous task not stopped yet".to_owned(),
        }
    }
}

/// Whether a node takes new tasks right now.
pub(crate) fn takes_tasks(node: &Node) -> bool {
    unready(node).next().is_none()
}

/// Returns the reasons why a node takes no tasks at all right now.
pub(super) fn unready(node: &Node) -> impl Iterator<Item = Unfit> {
    let down = (node.status.state != NodeState::Up).then_some(Unfit::NotUp);
    let idle = (node.spec.availability != Availability::Active).then_some(Unfit::NotActive);
    let broken = (!node.description.network.fault.is_empty()).then_some(Unfit::NetworkFault);
    let hung = (!node.description.disk_fault.is_empty()).then_some(Unfit::DiskFault);
    let labels = &node.description.labels;
    let unable = labels
        .contains_key(HostProblem::Containers.label())
        .then_some(Unfit::NoContainers);
    let outdated = is_outdated(node).then_some(Unfit::Outdated);
    [down, idle, broken, hung, unable, outdated]
        .into_iter()
        .flatten()
}

pub(super) fn cannot_encrypt(state: &State, spec: &TaskSpec, node: &Node) -> Option<Unfit> {
    if state.encryption().stage.sends_encrypted() {
        let reason = CannotEncrypt::of_node(node);
        return (reason == Some(CannotEncrypt::Kernel)).then_some(Unfit::NoWireguard);
    }
    let mut networks = spec.networks.iter();
    lacks_encryption(node).filter(|_| networks.any(|used| state.is_encrypted(used.network)))
}

/// Returns why a node cannot run tasks on encrypted networks, if so.
pub(crate) fn lacks_encryption(node: &Node) -> Option<Unfit> {
    (!node.description.network.wireguard).then_some(Unfit::NoWireguard)
}

pub(super) fn cannot_run_hooks(spec: &TaskSpec, node: &Node) -> Option<Unfit> {
    spec.container.hooks().next()?;
    (!Feature::Hooks.is_at(node.description.level)).then_some(Unfit::NoHooks)
}

/// Checks constraints and platform, which exclude a node regardless of its load.
pub(crate) fn unsuitable(spec: &TaskSpec, node: &Node) -> Option<Unfit> {
    let constraint = unmet(spec, node).next().map(Unfit::Constraint);
    constraint.or_else(|| wrong_platform(spec, node))
}

/// Checks the filters that depend on the node's other tasks.
pub(super) fn occupied(
    state: &State,
    service: &Service,
    spec: &TaskSpec,
    node: &Node,
) -> Option<Unfit> {
    short_of(state, spec, node)
        .next()
        .or_else(|| too_many(state, service, spec, node))
        .or_else(|| ports_in_use(state, service, node).next().map(Unfit::Port))
}

pub(super) fn unmet(spec: &TaskSpec, node: &Node) -> impl Iterator<Item = String> {
    let unmet = spec.constraints.iter().filter(|it| !it.met_by(node));
    unmet.map(ToString::to_string)
}

pub(super) fn wrong_platform(spec: &TaskSpec, node: &Node) -> Option<Unfit> {
    let (os, arch) = (&node.description.os, &node.description.arch);
    let fits = |platform: &Platform| platform.fits(os, arch);
    if spec.platforms.is_empty() || spec.platforms.iter().any(fits) {
        return None;
    }
    let wanted: Vec<String> = spec.platforms.iter().map(ToString::to_string).collect();
    Some(Unfit::Platform(wanted.join(", ")))
}

pub(super) fn short_of(state: &State, spec: &TaskSpec, node: &Node) -> impl Iterator<Item = Unfit> {
    let has = node.description.resources;
    let free = if spec.reservations == Resources::default() {
        has
    } else {
        has.less(state.load_of(node.id).reserved)
    };
    let cpu = (free.nano_cpus < spec.reservations.nano_cpus).then_some(Unfit::Cpu);
    let memory = (free.memory < spec.reservations.memory).then_some(Unfit::Memory);
    let generic = spec.generic.iter().filter(|(kind, amount)| {
        let has = node.description.generic.get(*kind).copied();
        let taken = state.generic_taken(node.id, kind);
        has.unwrap_or_default().saturating_sub(taken) < **amount
    });
    let generic = generic.map(|(kind, _)| Unfit::Generic(kind.clone()));
    cpu.into_iter().chain(memory).chain(generic)
}

pub(super) fn too_many(
    state: &State,
    service: &Service,
    spec: &TaskSpec,
    node: &Node,
) -> Option<Unfit> {
    let max = spec.max_per_node?;
    (state.spread_of(service.id, node.id) >= max).then_some(Unfit::MaxPerNode(max))
}

/// A host port is open once per node; an ingress port is open on every node.
pub(super) fn ports_in_use(
    state: &State,
    service: &Service,
    node: &Node,
) -> impl Iterator<Item = u16> {
    let ports: Vec<&PortBinding> = service
        .ports
        .iter()
        .filter(|port| port.mode == PublishMode::Host)
        .collect();
    let mut open = BTreeSet::new();
    if !ports.is_empty() {
        let here = state.tasks_on(node.id);
        let here = here.filter(|task| !task.status.state.ended());
        let here: BTreeSet<_> = here.map(|task| task.service).collect();
        let here = here.into_iter().filter_map(|id| state.service(id));
        let held = here.flat_map(|service| &service.ports);
        open.extend(held.map(|port| (port.protocol, port.published)));
    }
    let in_use = ports.into_iter();
    let in_use = in_use.filter(move |port| open.contains(&(port.protocol, port.published)));
    in_use.map(|port| port.published)
}

/// Returns a message that lists each filter and the number of nodes that it excluded.
pub(super) fn explain(turned_away: &BTreeMap<Unfit, usize>) -> String {
    if turned_away.is_empty() {
        return "no suitable node (the cluster has no nodes)".to_owned();
    }
    let reasons = turned_away.iter().map(|(unfit, count)| {
        let nodes = if *count == 1 { "node" } else { "nodes" };
        format!("{} on {count} {nodes}", unfit.text())
    });
    format!(
        "no suitable node ({})",
        reasons.collect::<Vec<_>>().join("; ")
    )
}

/// Whether a node is known to run a release below the minimum. It keeps its session and its tasks, and gets no new work.
pub(crate) fn is_outdated(node: &Node) -> bool {
    let description = &node.description;
    // The first release reports its version, but no level.
    let has_reported = description.level > 0 || !description.engine.is_empty();
    has_reported && !description.is_supported()
}

/// Whether a task fits on a node however much is reserved there.
pub(in crate::plan) fn reserves_nothing(spec: &TaskSpec) -> bool {
    spec.reservations == Resources::default() && spec.generic.is_empty()
}
