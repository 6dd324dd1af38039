//! Computes a node's assignment from the state alone. Pure.
//!
//! The assignment is the worker's only source of desired state: anything not in it must not be on the node. Nothing is
//! cached between calls; the dispatcher compares two results to get a difference.

#![warn(clippy::indexing_slicing, clippy::arithmetic_side_effects)]

use std::cell::LazyCell;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use skep_proto::assignment::{
    AssignedAttachment, AssignedFile, AssignedTask, Assignment, Generation, SlotData,
    TemplateInputs,
};
use skep_proto::backup::is_bind;
use skep_proto::endpoint::ContainerEndpoint;
use skep_proto::expand::{TemplateContext, has_templates};
use skep_proto::ids::{NetworkId, NodeId, ServiceId};
use skep_proto::level::Feature;
use skep_proto::network::Network;
use skep_proto::node::NodeState;
use skep_proto::option::{VOLUME_WRITERS, VolumeWriters};
use skep_proto::service::Service;
use skep_proto::spec::{ContainerSpec, NetworkUse, PortSpec, PublishMode, STACK_LABEL, TaskSpec};
use skep_proto::task::{Task, TaskState};
use skep_proto::view::{
    EndpointState, EndpointView, NetworkView, NodeView, PortTarget, PortView, ServiceView, View,
};

use crate::plan::{fence, node_view};
use crate::state::legacy::Release;
use crate::state::slot_volumes::{self, SlotVolume, template_labels};
use crate::state::stacks::stack_of;
use crate::state::{Holder, ServicePort, State, VolumeUser, local_endpoint};

/// The standard VXLAN port, used if the state has no cluster object.
const DATA_PATH_PORT: u16 = 4789;

/// Returns the complete assignment of `node`, as issued by the leader of this term.
pub fn assign(state: &State, node: NodeId, term: u64) -> Assignment {
    assign_by(state, node, term, &|network| shared_view(state, network))
}

/// Like [`assign`], for a caller that has cached the results of [`shared_view`].
pub(crate) fn assign_by(
    state: &State,
    node: NodeId,
    term: u64,
    alike: &dyn Fn(&Network) -> NetworkView,
) -> Assignment {
    assign_after(state, node, term, None, alike)
}

/// Like [`assign_by`]. The tasks that are the same as in `previous` share their memory with it.
pub(super) fn assign_after(
    state: &State,
    node: NodeId,
    term: u64,
    previous: Option<&Assignment>,
    alike: &dyn Fn(&Network) -> NetworkView,
) -> Assignment {
    let here = Vec::from_iter(state.tasks_on(node));
    let tasks = here.iter().filter_map(|task| {
        let (new, old) = (
            assigned(state, task)?,
            previous.and_then(|it| it.tasks.get(&task.id)),
        );
        let same = old.filter(|old| ***old == new).cloned();
        Some((task.id, same.unwrap_or_else(|| Arc::new(new))))
    });
    Assignment {
        tasks: tasks.collect(),
        view: Arc::new(view_by(state, node, here, alike)),
        ..empty_assignment(state, term)
    }
}

/// Returns the empty assignment, for a node that was removed from the cluster.
pub fn empty_assignment(state: &State, term: u64) -> Assignment {
    Assignment {
        generation: Generation {
            incarnation: state.cluster().map_or(0, |cluster| cluster.incarnation),
            term,
            index: state.applied(),
        },
        ..Assignment::default()
    }
}

/// Whether a restore has yet to install a directory that a new task mounts. Its node would reject the task without it.
fn awaits_directory(state: &State, task: &Task) -> bool {
    let is_restored = |name: &String| {
        is_bind(name)
            && task
                .node
                .is_some_and(|node| state.restore_into(node, name).is_some())
    };
    task.status.state == TaskState::Assigned
        && task.desired <= TaskState::Running
        && state.volumes_of(task.id).iter().any(is_restored)
}

/// Returns `None` for a task that the node should not have: it has terminated and is marked for removal, or is not due.
fn assigned(state: &State, task: &Task) -> Option<AssignedTask> {
    let ended = task.status.state.ended();
    if ended && task.desired == TaskState::Remove || awaits_directory(state, task) {
        return None;
    }
    let service = state.service(task.service)?;
    let spec = service.templates.get(&task.template)?;
    // A terminated task must not start again, even on a worker that has forgotten it.
    let desired = if ended {
        task.desired.max(TaskState::Shutdown)
    } else if task.desired == TaskState::Running && state.volume_delay(task).is_some() {
        // A node mounts volumes only when it starts a task. One that runs already is not affected.
        TaskState::Ready
    } else {
        task.desired
    };
    let attachments = task.attachments.iter();
    let attachments = attachments.filter_map(|at| {
        let network = state.network(at.network)?;
        Some(AssignedAttachment {
            network: at.network,
            address: at.address,
            subnet: network.subnet,
            aliases: aliases(spec, at.network),
            ingress: network.spec.ingress,
        })
    });
    let files = state.given(spec);
    Some(AssignedTask {
        surroundings: template_inputs(state, task, service, spec, &files),
        data: (!ended && state.has(Feature::SlotData))
            .then(|| slot_data(state, task, service, spec)),
        id: task.id,
        service: task.service,
        service_name: service.spec.name.clone(),
        slot: task.slot,
        spec: spec.clone(),
        desired,
        attachments: own_networks_first(state, spec, attachments.collect()),
        // An orphaned task may still run when its node returns, and no plan drains a task that has ended.
        drained: ended || task.desired > TaskState::Running && state.times(task.id).drained,
        auth: service.logins.of(&spec.container.image.name).cloned(),
        files,
    })
}

fn slot_data(state: &State, task: &Task, service: &Service, spec: &TaskSpec) -> SlotData {
    // A predecessor that still runs may yet write to its volume. The node knows by the time that it creates the container.
    let anonymous = slot_volumes::anonymous(state, service, spec, task.slot).into_iter();
    let is_here = |name: &str| {
        state
            .volume(name)
            .zip(task.node)
            .is_some_and(|(volume, node)| volume.is_used_on(node))
    };
    let here = anonymous.filter(|volume| is_here(&volume.name));

    // The managers refuse a second writer by the name of a directory. Only the node can follow a symbolic link.
    let has_directories = spec.container.written_directories().next().is_some();
    let is_bound_here = |volume: &SlotVolume| {
        let user = VolumeUser::new(&service.spec.name, task.slot);
        let binding = state
            .volume(&volume.name)
            .and_then(|record| record.users.get(&user));
        binding.is_some_and(|binding| binding.writable && Some(binding.node) == task.node)
    };
    // Most tasks need no answer, and each assignment asks for all tasks of its node.
    let has_data = LazyCell::new(|| {
        slot_volumes::owned_by_task(state, task)
            .iter()
            .any(is_bound_here)
    });
    let has_run = |earlier: &Arc<Task>| {
        let mounts = service
            .templates
            .get(&earlier.template)
            .map(|spec| &spec.container.mounts);
        earlier.created < task.created
            && state.times(earlier.id).running.is_some()
            && mounts == Some(&spec.container.mounts)
    };
    SlotData {
        is_only_writer: has_directories && service.spec.is_single_writer(spec) && *has_data,
        is_new_writer: has_directories
            && service.spec.labels.contains_key(STACK_LABEL)
            && service.spec.options().volume_writers.is_none()
            && !*has_data
            && !state.tasks_in(service.id, task.slot).any(has_run),
        keeps_anonymous: slot_volumes::keeps_anonymous(service),
        volumes: here
            .filter_map(|volume| Some((volume.anonymous?, volume.name)))
            .collect(),
        lease: fence::lease(state, task),
    }
}

/// A name resolves on the first network that has it, and another stack may have a `db` on a shared one. The order is not
/// changed in the spec, because that would replace the tasks of existing stacks.
fn own_networks_first(
    state: &State,
    spec: &TaskSpec,
    mut attachments: Vec<AssignedAttachment>,
) -> Vec<AssignedAttachment> {
    if let Some(stack) = spec.container.labels.get(STACK_LABEL) {
        // The ingress network keeps its position.
        for overlays in attachments.split_mut(|attachment| attachment.ingress) {
            overlays.sort_by_key(|attachment| {
                let network = state.network(attachment.network);
                network.and_then(|network| network.spec.labels.get(STACK_LABEL)) != Some(stack)
            });
        }
    }
    attachments
}

/// Returns the template context, only for tasks that use templates or are the one writer of their volumes: otherwise a
/// label change does not affect the worker.
fn template_inputs(
    state: &State,
    task: &Task,
    service: &Service,
    spec: &TaskSpec,
    files: &[AssignedFile],
) -> Option<Arc<TemplateInputs>> {
    let is_sole = crate::plan::volume_home::is_sole(service);
    if !is_sole && !has_templates(&spec.container) && !files.iter().any(|it| it.template) {
        return None;
    }

    // The limit holds for the tasks of all revisions.
    let mut labels = template_labels(service, task.template, spec).clone();
    if is_sole {
        labels.insert(VOLUME_WRITERS.label.to_owned(), "one".to_owned());
    } else if labels.options().volume_writers == Some(VolumeWriters::One) {
        labels.remove(VOLUME_WRITERS.label);
    }

    let node = state.node(task.node?)?;
    Some(Arc::new(TemplateInputs {
        node: node.id,
        hostname: node.description.hostname.clone(),
        os: node.description.os.clone(),
        arch: node.description.arch.clone(),
        labels: labels.to_map(),
    }))
}

fn aliases(spec: &TaskSpec, network: NetworkId) -> Vec<String> {
    let used = |used: &&NetworkUse| used.network == network;
    spec.networks
        .iter()
        .find(used)
        .map(|used| used.aliases.clone())
        .unwrap_or_default()
}

/// Returns the desired network state of `node`.
pub fn view(state: &State, node: NodeId) -> View {
    let here = state.tasks_on(node).collect();
    view_by(state, node, here, &|network| shared_view(state, network))
}

fn view_by(
    state: &State,
    node: NodeId,
    mut here: Vec<&Arc<Task>>,
    alike: &dyn Fn(&Network) -> NetworkView,
) -> View {
    here.retain(|task| !task.status.state.ended());
    let attached = here
        .iter()
        .flat_map(|task| task.attachments.iter().map(|at| at.network));
    let mut networks: BTreeSet<NetworkId> = attached.collect();
    networks.extend(state.containers_of(node).map(|it| it.network));
    if state.uses_ingress() {
        networks.extend(state.ingress().map(|network| network.id));
    }
    // An outdated worker keeps its session, but gets no network whose traffic it would send in cleartext.
    let release = Release::of_node(state, node);
    if !release.encrypts_networks() {
        networks.retain(|id| !state.is_encrypted(*id));
    }
    if state.encryption().stage.sends_encrypted() && !release.encrypts_all_traffic() {
        networks.clear();
    }
    let up = is_up(state, node);
    let networks = networks.into_iter().filter_map(|id| state.network(id));
    let networks: Vec<NetworkView> = networks
        .map(|network| match up {
            true => alike(network),
            false => network_view(state, network, Some(node)),
        })
        .collect();
    View {
        data_path_port: state
            .cluster()
            .map_or(DATA_PATH_PORT, |it| it.spec.data_path_port),
        nodes: nodes(state, &networks),
        ports: ports(state, node, &here),
        networks,
    }
}

fn is_up(state: &State, node: NodeId) -> bool {
    let node = state.node(node);
    node.is_some_and(|it| it.status.state == NodeState::Up)
}

/// Returns the view of a network that all nodes that are up share. Any other node gets a different view of its own
/// tasks.
pub(crate) fn shared_view(state: &State, network: &Network) -> NetworkView {
    network_view(state, network, None)
}

fn network_view(state: &State, network: &Network, viewer: Option<NodeId>) -> NetworkView {
    let tasks = state
        .addresses(network.id)
        .filter_map(|(address, holder)| match holder {
            Holder::Task(id) => Some((address, state.task(id)?)),
            Holder::Vip(_) | Holder::Node(_) | Holder::Container => None,
        });
    let mut earlier = BTreeMap::new();
    let endpoints = tasks.filter_map(|(address, task)| {
        let service = state.service(task.service)?;
        let node = task.node?;
        let shown = match viewer == Some(node) && !is_up(state, node) {
            true => local_endpoint(task),
            false => state.endpoint(task),
        };
        Some(EndpointView {
            task: task.id,
            service: task.service,
            name: format!("{}.{}.{}", service.spec.name, task.slot, task.id),
            address,
            node,
            state: shown?,
            hostname: hostname(state, task, service),
            targets: match network.spec.ingress && task.template != service.template {
                true => earlier
                    .entry((service.id, task.template))
                    .or_insert_with(|| earlier_targets(service, task.template))
                    .clone(),
                false => Vec::new(),
            },
        })
    });
    let mut endpoints: Vec<EndpointView> = endpoints.collect();
    let mut services = services(state, network, &endpoints);
    for container in state.containers_on(network.id) {
        let (endpoint, names) = container_view(state, container, viewer);
        endpoints.push(endpoint);
        services.push(names);
    }
    endpoints.sort_by_key(|endpoint| endpoint.task);
    if !network.spec.ingress {
        super::stack_names::reserve(state, &mut services, &endpoints);
    }
    services.sort_by_key(|service| service.id);
    NetworkView {
        id: network.id,
        name: network.spec.name.clone(),
        revision: state.revision(network.id),
        vni: network.vni,
        subnet: network.subnet,
        gateway: network.gateway,
        mtu: state.mtu_of(network),
        internal: network.spec.internal,
        ingress: network.spec.ingress,
        encrypted: state.sends_encrypted(network),
        services,
        endpoints,
    }
}

/// Returns a standalone container as an endpoint, and as a service without a VIP, which carries its aliases. While its
/// node is down, other nodes keep their path to it, since only the daemon may be gone.
fn container_view(
    state: &State,
    container: &ContainerEndpoint,
    viewer: Option<NodeId>,
) -> (EndpointView, ServiceView) {
    let id = ServiceId::new(container.container.bits());
    let endpoint = EndpointView {
        task: container.container,
        service: id,
        name: container.name.clone(),
        address: container.address,
        node: container.node,
        state: match viewer == Some(container.node) || is_up(state, container.node) {
            true => EndpointState::Live,
            false => EndpointState::Draining,
        },
        hostname: container.hostname.clone(),
        targets: Vec::new(),
    };
    let names = ServiceView {
        id,
        name: container.name.clone(),
        aliases: container.aliases.clone(),
        vip: None,
        stack: String::new(),
        reserved_names: Vec::new(),
    };
    (endpoint, names)
}

/// Returns the ingress ports that had another target when `template` was the service's task spec. Its tasks still
/// listen there, for as long as an update leaves them running.
fn earlier_targets(service: &Service, template: u64) -> Vec<PortTarget> {
    let Some(before) = service.kept(template) else {
        return Vec::new();
    };
    let targets = |ports: &[PortSpec]| -> BTreeSet<PortTarget> {
        let ingress = ports
            .iter()
            .filter(|port| port.mode == PublishMode::Ingress);
        let targets = ingress.filter_map(|port| {
            Some(PortTarget {
                protocol: port.protocol,
                published: port.published?,
                target: port.target,
            })
        });
        targets.collect()
    };
    targets(&before.spec.ports)
        .difference(&targets(&service.spec.ports))
        .copied()
        .collect()
}

/// Returns the hostname that a service gives its task. Templates are expanded as on the task's worker.
fn hostname(state: &State, task: &Task, service: &Service) -> Option<String> {
    let spec = service.templates.get(&task.template)?;
    let written = spec.container.hostname.clone()?;
    if !written.contains("{{") {
        return Some(written);
    }
    let assigned = assigned(state, task)?;
    let filling = TemplateContext::of(&assigned)?;
    let alone = ContainerSpec {
        hostname: Some(written),
        ..ContainerSpec::new("")
    };
    filling.container(&alone).ok()?.hostname
}

/// Returns the services that are discoverable on a network: those whose spec attaches them, and those that still have
/// tasks there.
fn services(state: &State, network: &Network, there: &[EndpointView]) -> Vec<ServiceView> {
    let publishing = state
        .ports()
        .filter(|(_, _, _, mode)| *mode == PublishMode::Ingress);
    let publishing = publishing.filter_map(|(_, _, id, _)| state.service(id));
    let found: BTreeMap<_, &Arc<Service>> = if network.spec.ingress {
        publishing.map(|service| (service.id, service)).collect()
    } else {
        let stays = |service: &&Arc<Service>| {
            let spec = service.templates.get(&service.template);
            let mut used = spec.into_iter().flat_map(|spec| &spec.networks);
            used.any(|used| used.network == network.id)
                || there.iter().any(|endpoint| endpoint.service == service.id)
        };
        let found = state.services_on(network.id).filter(stays);
        found.map(|service| (service.id, service)).collect()
    };
    let found = found
        .into_values()
        .filter(|service| service.removed.is_none());
    let mut versions: BTreeMap<ServiceId, BTreeSet<u64>> = BTreeMap::new();
    for task in there
        .iter()
        .filter_map(|endpoint| state.task(endpoint.task))
    {
        versions
            .entry(task.service)
            .or_default()
            .insert(task.template);
    }
    let views = found.map(|service| ServiceView {
        id: service.id,
        name: service.spec.name.clone(),
        aliases: offered_aliases(service, network.id, versions.get(&service.id)),
        vip: service.vips.get(&network.id).copied(),
        stack: stack_of(&service.spec).cloned().unwrap_or_default(),
        reserved_names: Vec::new(),
    });
    views.collect()
}

/// Returns the aliases of the versions that have tasks on a network, or else those of the newest.
fn offered_aliases(
    service: &Service,
    network: NetworkId,
    versions: Option<&BTreeSet<u64>>,
) -> Vec<String> {
    let newest = BTreeSet::from([service.template]);
    let specs = versions
        .unwrap_or(&newest)
        .iter()
        .filter_map(|number| service.templates.get(number));
    let mut offered = Vec::new();
    for alias in specs.flat_map(|spec| aliases(spec, network)) {
        if !offered.contains(&alias) {
            offered.push(alias);
        }
    }
    offered
}

/// Returns the nodes that have an endpoint; with the ingress network or the encryption of all traffic, all nodes.
fn nodes(state: &State, networks: &[NetworkView]) -> Vec<NodeView> {
    let carrying = networks.iter().flat_map(|network| network.endpoints.iter());
    let mut found: BTreeSet<NodeId> = carrying.map(|endpoint| endpoint.node).collect();
    let has_full_mesh = state.encryption().stage.has_full_mesh();
    if has_full_mesh || networks.iter().any(|network| network.ingress) {
        found.extend(state.nodes().map(|node| node.id));
    }
    let found = found.into_iter().filter_map(|id| state.node(id));
    let encrypted = networks.iter().filter(|network| network.encrypted);
    let endpoints = encrypted.flat_map(|network| &network.endpoints);
    let peers: BTreeSet<NodeId> = endpoints.map(|endpoint| endpoint.node).collect();
    let views = found.map(|node| {
        let mut view = node_view(state, node);
        if has_full_mesh || peers.contains(&node.id) {
            view.keys.clone_from(&node.description.network.keys);
        }
        view
    });
    views.collect()
}

/// Returns the ingress ports, and the host-mode ports of this node's tasks.
fn ports(state: &State, node: NodeId, here: &[&Arc<Task>]) -> Vec<PortView> {
    let local = LazyCell::new(|| BTreeSet::from_iter(here.iter().map(|task| task.service)));
    let mut found = BTreeSet::new();
    for (protocol, published, service, mode) in state.ports() {
        if mode == PublishMode::Ingress || local.contains(&service) {
            found.insert((protocol, published, service));
        }
    }
    let services: BTreeSet<_> = found.iter().map(|(_, _, id)| *id).collect();
    let services = services.into_iter().filter_map(|id| state.service(id));
    let mut views: Vec<PortView> = services
        .flat_map(|service| port_views(state, service))
        .collect();
    // An outdated worker may open such a port at all its addresses.
    let knows_addresses = Release::of_node(state, node).binds_ports_to_addresses();
    views.retain(|port| {
        found.contains(&(port.protocol, port.published, port.service))
            && (knows_addresses || port.address.is_none())
    });
    views.sort_by_key(|view| (view.protocol, view.published, view.service));
    views
}

fn port_views(state: &State, service: &Service) -> impl Iterator<Item = PortView> {
    let limited = service
        .spec
        .ports
        .iter()
        .map(|port| ((port.protocol, port.target, port.published), port.address));
    let addresses: BTreeMap<_, _> =
        match service.spec.ports.iter().any(|port| port.address.is_some()) {
            true => limited.collect(),
            false => BTreeMap::new(),
        };
    service.ports.iter().map(move |port| {
        let address = |published| {
            addresses
                .get(&(port.protocol, port.target, published))
                .copied()
        };
        PortView {
            service: service.id,
            protocol: port.protocol,
            published: port.published,
            target: port.target,
            mode: port.mode,
            filtered: state.is_filtered(ServicePort {
                service: service.id,
                protocol: port.protocol,
                published: port.published,
            }),
            address: address(Some(port.published))
                .or_else(|| address(None))
                .flatten(),
        }
    })
}
