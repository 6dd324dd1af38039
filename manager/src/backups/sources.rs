//! Finds the nodes that have the data of a service, and what each of them saves. Pure.

use std::collections::{BTreeMap, BTreeSet};

use skep_proto::backup::is_bind;
use skep_proto::ids::NodeId;
use skep_proto::node::Node;
use skep_proto::service::Service;
use skep_proto::spec::{Mode, Mount, ServiceSpec, TaskSpec};
use skep_proto::task::{Slot, TaskState};

use crate::state::backups::Part;
use crate::state::{State, VolumeUser, slot_volumes};

/// Returns the nodes with the current copies of the volumes that a slot writes to. There are two only after a mishap.
fn current_nodes(state: &State, service: &Service, slot: Slot) -> BTreeSet<NodeId> {
    let user = VolumeUser::new(&service.spec.name, slot);
    let volumes = slot_volumes::owned(service, (service.template, &service.spec.task), slot);
    let nodes = volumes
        .iter()
        .filter(|volume| volume.writable)
        .filter_map(|volume| {
            let node = state.volume(&volume.name)?.users.get(&user)?.node;
            (!is_shared(state, &volume.name, node)).then_some(node)
        });
    nodes.collect()
}

/// Returns the node with a slot's data: that of its volumes, or else the one on which it last ran.
pub(super) fn node_of(state: &State, service: &Service, slot: Slot) -> Option<NodeId> {
    let last_run = || slot_volumes::last_run(state, service.id, slot)?.node;
    current_nodes(state, service, slot)
        .first()
        .copied()
        .or_else(last_run)
}

pub(super) fn is_shared(state: &State, name: &str, node: NodeId) -> bool {
    let copy = state
        .volume(name)
        .and_then(|volume| volume.copies.get(&node));
    copy.is_some_and(|copy| copy.shared || copy.is_external())
}

fn slots(state: &State, service: &Service) -> Vec<Slot> {
    let replicas = (1..).map(Slot::Replica);
    match service.spec.mode {
        Mode::Global | Mode::GlobalJob => state.nodes().map(|node| Slot::Node(node.id)).collect(),
        // A service that is only stopped keeps the data of all its slots.
        Mode::Replicated { replicas: 0 } => replicas
            .take_while(|slot| node_of(state, service, *slot).is_some())
            .collect(),
        Mode::Replicated { replicas: count } | Mode::ReplicatedJob { total: count, .. } => {
            replicas.take(count.max(1) as usize).collect()
        }
    }
}

/// Returns the mounts that a backup of a slot has. During an update, and after a failed one, the tasks that run may write
/// to others than the service's spec names.
fn mounts(state: &State, service: &Service, slot: Slot, node: NodeId) -> Vec<Mount> {
    let included = |spec: &ServiceSpec| Vec::from_iter(spec.backed_up_mounts().cloned());
    let tasks = state.tasks_in(service.id, slot);
    let running =
        tasks.filter(|task| task.node == Some(node) && task.status.state == TaskState::Running);
    let templates = BTreeSet::from_iter(running.map(|task| task.template));

    let mut mounts = Vec::new();
    if templates.is_empty() || templates.contains(&service.template) {
        mounts = included(&service.spec);
    }
    for (template, task) in &service.templates {
        if *template == service.template || !templates.contains(template) {
            continue;
        }
        let mut spec = ServiceSpec::clone(&service.spec);
        spec.task = TaskSpec::clone(task);
        // The list of bind mounts may have changed with the mounts, or since.
        mounts.extend(included(&spec));
        spec.labels
            .clone_from(slot_volumes::template_labels(service, *template, task));
        mounts.extend(included(&spec));
    }
    mounts
}

/// Returns what a slot has on a node, perhaps more than once. A volume that no task has created yet has no data to save.
fn sources(state: &State, service: &Service, slot: Slot, node: &Node) -> Vec<String> {
    let user = VolumeUser::new(&service.spec.name, slot);
    let has_data = |name: &String| {
        let is_bound = state
            .volume(name)
            .is_some_and(|volume| volume.users.contains_key(&user));
        (is_bound || node.description.volumes.contains(name)) && !is_shared(state, name, node.id)
    };
    let mounts = mounts(state, service, slot, node.id);
    let sources = mounts
        .iter()
        .filter_map(|mount| slot_volumes::source_of(service, slot, node, mount));
    sources
        .filter(|source| is_bind(source) || has_data(source))
        .collect()
}

pub(super) fn dump_command(service: &Service) -> Option<&str> {
    Some(&service.spec.options().backup.dump.as_ref()?.command)
}

/// Returns the parts of a new run. One that cannot succeed has its result already.
pub(crate) fn parts(state: &State, service: &Service) -> Vec<Part> {
    let is_dump = dump_command(service).is_some();
    let mut parts: BTreeMap<(NodeId, Vec<String>), Part> = BTreeMap::new();
    for slot in slots(state, service) {
        let Some(id) = node_of(state, service, slot) else {
            continue;
        };
        // A dump has the data of one task, so only slots with the same sources share it.
        let own = state
            .node(id)
            .filter(|_| is_dump)
            .map(|node| sources(state, service, slot, node));
        let part = parts.entry((id, own.unwrap_or_default())).or_default();
        part.node = Some(id);

        let user = VolumeUser::new(&service.spec.name, slot);
        let node = state
            .node(id)
            .filter(|_| current_nodes(state, service, slot).len() < 2);
        let Some(node) = node else {
            part.result = Some(Err(format!(
                "the data of {user} is on a node that has been removed, or on two nodes; see: skep volume ls --cluster"
            )));
            continue;
        };

        let sources = sources(state, service, slot, node);
        if !sources.is_empty() {
            part.slots.push(match slot {
                Slot::Replica(number) => number.to_string(),
                Slot::Node(_) => node.description.hostname.clone(),
            });
        }
        for source in sources {
            if !part.sources.contains(&source) {
                part.sources.push(source);
            }
        }
    }
    parts
        .into_values()
        .filter(|part| !part.sources.is_empty() || part.result.is_some())
        .collect()
}

/// Returns the warnings about the backups of a service.
pub(crate) fn warnings(state: &State, service: &Service) -> Vec<String> {
    let spec = &service.spec;
    let name = &spec.name;
    let mut warnings = Vec::from_iter(spec.left_out_of_backups());
    if state.backup_settings().is_none() {
        warnings.push(format!(
            "the backups of {name} will fail until the cluster has a repository; set one with: skep backup config"
        ));
    }

    let targets = Vec::from_iter(spec.backed_up_mounts().map(|mount| &*mount.target));
    if spec.options().backup.dump.is_some() && targets.len() > 1 {
        warnings.push(format!("the backups of {name} hold only its dump, and no files; a restore starts each of {} empty, and loads the dump", targets.join(", ")));
    }

    // A mount does not tell whether a volume was created with options.
    let volumes = slot_volumes::owned(
        service,
        (service.template, &service.spec.task),
        Slot::Replica(1),
    );
    for volume in volumes.iter().filter(|volume| volume.writable) {
        let mut copies = state
            .volume(&volume.name)
            .into_iter()
            .flat_map(|record| record.copies.values());
        let text = format!("volume {}, which has a driver or options", volume.name);
        if copies.any(|copy| copy.shared) && !warnings.iter().any(|known| known.contains(&text)) {
            warnings.push(format!("the backups of {name} leave out {text}"));
        }
    }
    warnings
}
