//! Finds the nodes that have the data of a service, and what each of them saves. Pure.

use std::collections::{BTreeMap, BTreeSet};

use skep_proto::backup::is_bind;
use skep_proto::ids::NodeId;
use skep_proto::node::Node;
use skep_proto::option::BackupOptions;
use skep_proto::service::Service;
use skep_proto::spec::{Mode, Mount, ServiceSpec, TaskSpec};
use skep_proto::task::{Slot, TaskState};

use crate::state::backups::Part;
use crate::state::{State, VolumeUser, slot_volumes};

pub(crate) const NO_DATA: &str = "it has written to no volume or bind mount";

/// Whether a service has a mount to back up, or has written to an anonymous volume.
pub(crate) fn may_have_data(state: &State, service: &Service) -> bool {
    let is_kept = |slot| kept(state, service, slot).next().is_some();
    service.spec.backed_up_mounts().next().is_some()
        || state.uses_anonymous_volumes(service) && slots(state, service).into_iter().any(is_kept)
}

/// Returns the target and the name of each anonymous volume that a slot has written to, and that is not excluded.
pub(super) fn kept<'a>(
    state: &State,
    service: &'a Service,
    slot: Slot,
) -> impl Iterator<Item = (String, String)> + use<'a> {
    let volumes = slot_volumes::owned(state, service, (service.template, &service.spec.task), slot);
    let kept = volumes
        .into_iter()
        .filter_map(|volume| Some((volume.anonymous?, volume.name)));
    kept.filter(|(target, _)| !service.spec.options().backup.excludes(target))
}

/// Returns the nodes with the current copies of the volumes that a slot writes to. There are two only after a mishap.
fn current_nodes(state: &State, service: &Service, slot: Slot) -> BTreeSet<NodeId> {
    let user = VolumeUser::new(&service.spec.name, slot);
    let volumes = slot_volumes::owned(state, service, (service.template, &service.spec.task), slot);
    let nodes = volumes
        .iter()
        .filter(|volume| volume.writable)
        .filter_map(|volume| {
            let node = state.volume(&volume.name)?.users.get(&user)?.node;
            let copy = state.volume(&volume.name)?.copies.get(&node);
            copy.is_none_or(|copy| !copy.shared && copy.plugin.is_none())
                .then_some(node)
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

/// Whether a node's copy of a volume is with a plugin, or on a share or a disk, where skep can neither save nor replace it.
pub(super) fn is_shared(state: &State, name: &str, node: NodeId) -> bool {
    let copy = state
        .volume(name)
        .and_then(|volume| volume.copies.get(&node));
    copy.is_some_and(|copy| copy.plugin.is_some() || copy.shared && !copy.directory)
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

/// What a slot has on a node.
#[derive(Default)]
pub(super) struct SlotSources {
    /// The target and the source of what can be saved, perhaps more than once.
    pub(super) saved: Vec<(String, String)>,
    /// Why a backup of that is not whole.
    pub(super) error: Option<String>,
}

impl SlotSources {
    fn names(&self) -> Vec<String> {
        self.saved
            .iter()
            .map(|(_, source)| source.clone())
            .collect()
    }
}

/// A volume that no task has created yet has no data to save.
pub(super) fn sources(state: &State, service: &Service, slot: Slot, node: &Node) -> SlotSources {
    let user = VolumeUser::new(&service.spec.name, slot);
    let has_data = |name: &String| {
        let is_bound = state
            .volume(name)
            .is_some_and(|volume| volume.users.contains_key(&user));
        is_bound || node.description.volumes.contains(name)
    };

    let mut found = SlotSources::default();
    for mount in mounts(state, service, slot, node.id) {
        let source = slot_volumes::source_of(service, slot, node, &mount);
        if !mount.can_be_backed_up()
            || source
                .as_ref()
                .is_some_and(|name| is_shared(state, name, node.id))
        {
            let volume = mount.data_source().unwrap_or_default();
            found.error = Some(BackupOptions::cannot_save(volume, &mount.target));
        } else if let Some(source) = source.filter(|source| is_bind(source) || has_data(source)) {
            found.saved.push((mount.target, source));
        }
    }
    found.saved.extend(kept(state, service, slot));

    let targets = BTreeSet::from_iter(found.saved.iter().map(|(target, _)| target.as_str()));
    match &service.spec.options().backup.dump {
        Some(dump) if !dump.names_mounts() && targets.len() > 1 => {
            found.error = Some(BackupOptions::unclear_dump(&Vec::from_iter(targets)));
        }
        Some(dump) if !targets.is_empty() && !targets.iter().any(|target| dump.covers(target)) => {
            found.error = Some(BackupOptions::unclear_dump(&Vec::from_iter(targets)));
            found.saved.clear();
        }
        _ => {}
    }
    found
}

/// Returns the sources of a part that its service's dump does not cover.
pub(super) fn beside_dump(state: &State, service: &Service, part: &Part) -> Vec<String> {
    let node = part.node.and_then(|id| state.node(id));
    let Some((dump, node)) = service.spec.options().backup.dump.as_ref().zip(node) else {
        return Vec::new();
    };
    let first = part
        .slots
        .first()
        .filter(|_| !service.spec.mode.is_global());
    let slot = first
        .and_then(|number| number.parse().ok())
        .map_or(Slot::Node(node.id), Slot::Replica);

    let saved = sources(state, service, slot, node).saved;
    let is_covered = |source: &String| {
        saved
            .iter()
            .any(|(target, name)| name == source && dump.covers(target))
    };
    part.sources
        .iter()
        .filter(|source| !is_covered(source))
        .cloned()
        .collect()
}

pub(super) fn dump_command(service: &Service) -> Option<&str> {
    Some(&service.spec.options().backup.dump.as_ref()?.command)
}

/// Returns the parts of a new run. One that cannot succeed has its result already.
pub(crate) fn parts(state: &State, service: &Service) -> Vec<Part> {
    let is_dump = dump_command(service).is_some();
    let mut parts: BTreeMap<(NodeId, Vec<String>), Part> = BTreeMap::new();
    let mut error = None;
    for slot in slots(state, service) {
        let Some(id) = node_of(state, service, slot) else {
            continue;
        };
        // A dump has the data of one task, so only slots with the same sources share it.
        let own = state
            .node(id)
            .filter(|_| is_dump)
            .map(|node| sources(state, service, slot, node).names());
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

        let found = sources(state, service, slot, node);
        let sources = found.names();
        error = error.or(found.error);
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
    let parts = parts.into_values();
    let parts = parts.filter(|part| !part.sources.is_empty() || part.result.is_some());

    // The run fails, but saves what it can: that is better than no backup.
    let failed = error.map(|error| Part {
        result: Some(Err(error)),
        ..Part::default()
    });
    parts.chain(failed).collect()
}

/// Returns the warnings about the backups of a service.
pub(crate) fn warnings(state: &State, service: &Service) -> Vec<String> {
    let lacks_repository = state.backup_settings().is_none() && may_have_data(state, service);
    Vec::from_iter(lacks_repository.then(|| {
        format!(
            "the backups of {} will fail until the cluster has a repository; set one with: skep backup config",
            service.spec.name
        )
    }))
}
