//! The data of a slot: its volumes and directories, under the names that its node gives them. Pure.
//!
//! [`owned`] is the one definition. Placement, drains, updates, backups and the list of copies all follow from it.

use std::collections::BTreeSet;
use std::fmt;
use std::path::Path;
use std::sync::Arc;

use skep_proto::assignment::{AssignedTask, TemplateInputs};
use skep_proto::backup::{NEW_COPY, is_bind};
use skep_proto::expand::TemplateContext;
use skep_proto::ids::{NodeId, ServiceId, TaskId};
use skep_proto::level::Feature;
use skep_proto::node::Node;
use skep_proto::option::{ServiceLabels, VolumeLoss};
use skep_proto::service::Service;
use skep_proto::spec::{ContainerSpec, Mode, Mount, MountSource, TaskSpec};
use skep_proto::task::{Slot, Task, TaskState};
use skep_proto::validate;
use skep_proto::volume_move::MovePhase;

use super::State;

/// A volume or bind mount that may have its data on the node of its task.
#[derive(Clone, Debug)]
pub(crate) struct SlotVolume {
    /// Its name, or the path of a bind mount, with templates expanded.
    pub(crate) name: String,
    /// The plugin that its mount names.
    pub(crate) plugin: Option<String>,
    /// Its mount binds a directory.
    pub(crate) directory: bool,
    /// The target of an anonymous volume.
    pub(crate) anonymous: Option<String>,
    pub(crate) writable: bool,
    /// The next task of the slot uses the same name, on any node.
    pub(crate) portable: bool,
    /// No other slot of the service uses the name. Replicas that share one each have the volume of their node.
    pub(crate) exclusive: bool,
}

impl SlotVolume {
    /// Whether a slot that has used it waits for its node by default. Replicas do not wait for what they only read, nor for
    /// their anonymous volumes, which are mostly caches.
    pub(crate) fn is_awaited(&self) -> bool {
        self.exclusive || self.writable && self.anonymous.is_none()
    }
}

/// Returns the name of a volume, or the path of a writable bind mount.
fn source_in(mount: &Mount) -> Option<&str> {
    let path = || {
        let path = mount.data_path();
        path.filter(|path| !mount.read_only && !is_new_copy(path))
    };
    name_in(mount).map(String::as_str).or_else(path)
}

/// Whether a restore has given a path to its temporary task. No node would report that it is gone, so a record would stay.
fn is_new_copy(path: &str) -> bool {
    path.contains("/.backups/restores/") || path.split('/').any(|name| name.starts_with(NEW_COPY))
}

fn name_in(mount: &Mount) -> Option<&String> {
    match &mount.source {
        MountSource::Volume(volume)
            if volume.is_local() || volume.plugin().is_some() || volume.binds_directory() =>
        {
            volume.name.as_ref()
        }
        _ => None,
    }
}

/// Returns the names as they are written in a spec, also those of read-only mounts.
pub(crate) fn written_names(spec: &TaskSpec) -> impl Iterator<Item = &String> {
    spec.container.mounts.iter().filter_map(name_in)
}

/// Returns the service labels for the templates of a task. One of an earlier revision gets the labels of that revision.
pub(crate) fn template_labels<'a>(
    service: &'a Service,
    template: u64,
    spec: &TaskSpec,
) -> &'a ServiceLabels {
    let mut before = service.history.iter().rev();
    let before = before.find(|it| template != service.template && it.spec.task == *spec);
    before.map_or(&service.spec.labels, |it| &it.spec.labels)
}

/// A slot with one of its service's task specs.
struct Subject<'a> {
    service: &'a Service,
    template: u64,
    spec: &'a TaskSpec,
    slot: Slot,
}

impl Subject<'_> {
    /// Expands the name of a mount as the worker does. Without a node, placeholders stand for it.
    fn expand(&self, mount: &Mount, node: Option<&Node>, task: TaskId) -> Option<String> {
        source_in(&self.expand_mount(mount, node, task)?).map(str::to_owned)
    }

    fn expand_mount(&self, mount: &Mount, node: Option<&Node>, task: TaskId) -> Option<Mount> {
        let text = |of: fn(&Node) -> &String| node.map_or("none", |it| of(it)).to_owned();
        let inputs = TemplateInputs {
            node: node.map_or(NodeId::new(0), |it| it.id),
            hostname: text(|it| &it.description.hostname),
            os: text(|it| &it.description.os),
            arch: text(|it| &it.description.arch),
            labels: template_labels(self.service, self.template, self.spec).to_map(),
        };
        let mut container = ContainerSpec::new("");
        container.mounts.push(mount.clone());
        let assigned = AssignedTask {
            id: task,
            service: self.service.id,
            service_name: self.service.spec.name.clone(),
            slot: self.slot,
            spec: Arc::new(TaskSpec::new(container)),
            desired: TaskState::Running,
            attachments: Vec::new(),
            drained: false,
            auth: None,
            files: Vec::new(),
            surroundings: Some(Arc::new(inputs)),
            data: None,
        };
        let expanded = TemplateContext::of(&assigned)?.container(&assigned.spec.container);
        expanded.ok()?.mounts.first().cloned()
    }

    /// Expands the usual names without the template engine, which would take most of the time of a placement.
    fn simple_name(&self, written: &str) -> Option<String> {
        if !written.contains("{{") {
            return Some(written.to_owned());
        }
        let Slot::Replica(number) = self.slot else {
            return None;
        };
        let name = written.replace("{{.Task.Slot}}", &number.to_string());
        let is_expanded = is_bind(&name) && !name.contains("{{");
        (is_expanded || validate::volume_name("source", &name).is_ok()).then_some(name)
    }

    fn volumes(&self, node: Option<&Node>, task: TaskId) -> Vec<SlotVolume> {
        let single = self.service.spec.mode.replicas().is_some_and(|it| it <= 1);
        let mounts = self.spec.container.mounts.iter();
        let volumes = mounts.filter_map(|mount| {
            let written = source_in(mount)?;
            let (name, portable) = match self.simple_name(written) {
                None => {
                    let name = self.expand(mount, node, task)?;
                    let next = self.expand(mount, None, TaskId::new(!task.bits()));
                    let portable = !written.contains(".Node") && next.as_ref() == Some(&name);
                    (name, portable)
                }
                Some(name) => (name, true),
            };
            Some(SlotVolume {
                name,
                plugin: match &mount.source {
                    MountSource::Volume(volume) => volume.plugin().map(str::to_owned),
                    _ => None,
                },
                directory: match &mount.source {
                    MountSource::Volume(volume) => volume.binds_directory(),
                    _ => true,
                },
                anonymous: None,
                writable: !mount.read_only,
                portable,
                exclusive: single || skep_proto::template::may_name_slot(written),
            })
        });
        volumes.collect()
    }

    /// Returns the anonymous volumes that the slot has written to, and that its next task would get.
    fn kept(&self, state: &State) -> Vec<SlotVolume> {
        let mut kept = anonymous(state, self.service, self.spec, self.slot);
        kept.retain(|volume| {
            state
                .volume(&volume.name)
                .is_some_and(|record| !record.users.is_empty())
        });
        kept
    }

    /// Leaves out directories, which only the records keep a task with.
    fn movable(&self, state: &State, node: Option<&Node>, task: TaskId) -> Vec<SlotVolume> {
        let mut volumes = self.volumes(node, task);
        volumes.retain(|it| !it.directory);
        volumes.extend(self.kept(state));
        volumes
    }
}

/// Whether the anonymous volumes that a service's tasks write to stay with their slots.
pub(crate) fn keeps_anonymous(service: &Service) -> bool {
    !service.spec.mode.is_job() && service.spec.options().on_volume_loss != Some(VolumeLoss::Empty)
}

/// Returns the anonymous volumes of a slot, also those that its tasks have not written to yet, which come first.
pub(crate) fn anonymous(
    state: &State,
    service: &Service,
    spec: &TaskSpec,
    slot: Slot,
) -> Vec<SlotVolume> {
    if !(state.has_anonymous_volumes() && keeps_anonymous(service)) {
        return Vec::new();
    }
    let is_replaced = |target: &str| {
        let mut mounts = spec.container.mounts.iter();
        mounts.any(|mount| !mount.is_anonymous() && Path::new(&mount.target) == Path::new(target))
    };

    let user = VolumeUser::new(&service.spec.name, slot);
    let mut found = Vec::from_iter(state.anonymous_volumes_of(&user));
    found.retain(|(_, volume)| !is_replaced(&volume.target));
    found.sort_by_key(|(_, volume)| volume.written);
    let volumes = found.into_iter().map(|(name, volume)| SlotVolume {
        name: name.clone(),
        plugin: None,
        directory: false,
        anonymous: Some(volume.target.clone()),
        writable: true,
        portable: true,
        exclusive: service
            .spec
            .mode
            .replicas()
            .is_some_and(|replicas| replicas <= 1),
    });
    volumes.collect()
}

/// Returns the volumes that a task mounts, or would mount, on a node.
pub(crate) fn of_task(state: &State, task: &Task, node: Option<&Node>) -> Vec<SlotVolume> {
    let found = state
        .service(task.service)
        .zip(state.template(task.service, task.template));
    found.map_or_else(Vec::new, |(service, spec)| {
        let subject = Subject {
            service,
            template: task.template,
            spec,
            slot: task.slot,
        };
        subject.movable(state, node, task.id)
    })
}

/// Returns the volumes that the next task of a slot would mount on a node.
pub(crate) fn of_slot(
    state: &State,
    service: &Service,
    slot: Slot,
    node: &Node,
) -> Vec<SlotVolume> {
    let subject = Subject {
        service,
        template: service.template,
        spec: &service.spec.task,
        slot,
    };
    subject.movable(state, Some(node), TaskId::new(0))
}

/// Returns the name of the volume, or the path of the bind mount, that a mount would give the next task of a slot on a node.
pub(crate) fn source_of(
    service: &Service,
    slot: Slot,
    node: &Node,
    mount: &Mount,
) -> Option<String> {
    let source = |mount: &Mount| match &mount.source {
        MountSource::Bind { path, .. } => Some(path.clone()),
        _ => name_in(mount).cloned(),
    };
    let written = source(mount)?;
    if !written.contains("{{") {
        return Some(written);
    }

    let subject = Subject {
        service,
        template: service.template,
        spec: &service.spec.task,
        slot,
    };
    source(&subject.expand_mount(mount, Some(node), TaskId::new(0))?)
}

/// Returns the data of a slot, each volume and directory once. A name with a node or task template binds no slot.
pub(crate) fn owned(
    state: &State,
    service: &Service,
    (template, spec): (u64, &TaskSpec),
    slot: Slot,
) -> Vec<SlotVolume> {
    let subject = Subject {
        service,
        template,
        spec,
        slot,
    };
    let mut volumes = subject.volumes(None, TaskId::new(0));
    volumes.retain(|volume| {
        volume.portable && (!is_bind(&volume.name) || state.has(Feature::SlotData))
    });
    volumes.extend(subject.kept(state));
    volumes.sort_by(|a, b| (&a.name, b.writable).cmp(&(&b.name, a.writable)));
    volumes.dedup_by(|a, b| a.name == b.name);
    let single_job = matches!(service.spec.mode, Mode::ReplicatedJob { total: 0 | 1, .. });
    for volume in &mut volumes {
        volume.exclusive = (volume.exclusive || single_job) && matches!(slot, Slot::Replica(_));
    }
    volumes
}

/// Like [`owned`], for a task. One that is placed away from an anonymous volume gets a new one.
pub(crate) fn owned_by_task(state: &State, task: &Task) -> Vec<SlotVolume> {
    let found = state
        .service(task.service)
        .zip(state.template(task.service, task.template));
    found.map_or_else(Vec::new, |(service, spec)| {
        let mut volumes = owned(state, service, (task.template, spec), task.slot);
        volumes.retain(|volume| {
            let is_here = |node| {
                state
                    .volume(&volume.name)
                    .is_some_and(|record| record.is_used_on(node))
            };
            volume.anonymous.is_none() || task.node.is_none_or(is_here)
        });
        volumes
    })
}

/// Returns the node to which moves have taken the volumes that a placed task used, or else its own.
pub(crate) fn moved_to(state: &State, task: &Task, volumes: &[SlotVolume]) -> Option<NodeId> {
    let mut node = task.node?;
    for record in state.cluster().into_iter().flat_map(|it| &it.volume_moves) {
        let follows =
            record.phase == MovePhase::Done && record.from == node && task.created <= record.since;
        if follows && volumes.iter().any(|it| record.has(&it.name)) {
            node = record.to;
        }
    }
    Some(node)
}

/// Replaces the templates in the volume names of `job` as for the first slot of `service`, whose volumes it is to mount.
pub(crate) fn name_as_in(service: &Service, job: &mut TaskSpec) {
    let subject = Subject {
        service,
        template: service.template,
        spec: &service.spec.task,
        slot: Slot::Replica(1),
    };
    for mount in &mut job.container.mounts {
        let of_service =
            name_in(mount).is_some_and(|it| it.contains(".Service") && !it.contains(".Node"));
        let name = of_service
            .then(|| subject.expand(mount, None, TaskId::new(0)))
            .flatten();
        if let Some(name) =
            name.filter(|it| subject.expand(mount, None, TaskId::new(1)).as_ref() == Some(it))
            && let MountSource::Volume(volume) = &mut mount.source
        {
            volume.name = Some(name);
        }
    }
}

/// Returns the slots above the replica count for which a node may have a volume, judging by the numbers in its names.
pub(crate) fn scaled_down(state: &State, service: &Service, node: &Node) -> BTreeSet<u32> {
    let [first, second] = [1, 2].map(|slot| of_slot(state, service, Slot::Replica(slot), node));
    let mut slots = BTreeSet::new();
    for (first, second) in first
        .iter()
        .zip(&second)
        .filter(|(first, _)| first.anonymous.is_none())
    {
        let mut pairs = first.name.bytes().zip(second.name.bytes());
        let Some(at) = pairs.position(|(one, other)| one != other) else {
            continue;
        };
        let (Some(before), Some(after)) =
            (first.name.get(..at), first.name.get(at.saturating_add(1)..))
        else {
            continue;
        };
        let numbers = node.description.volumes.iter().filter_map(|name| {
            let number = name.strip_prefix(before)?.strip_suffix(after)?;
            number.parse::<u32>().ok()
        });
        slots.extend(numbers);
    }
    slots.retain(|slot| Some(*slot) > service.spec.mode.replicas());
    slots
}

fn has_run(state: &State, task: &Task) -> bool {
    state.times(task.id).running.is_some() || task.status.exit_code.is_some()
}

/// Returns the task of a slot that last ran, or else the one that was last placed.
pub(crate) fn last_placed(state: &State, service: ServiceId, slot: Slot) -> Option<&Arc<Task>> {
    let placed = state.tasks_in(service, slot).filter(|it| it.node.is_some());
    placed.max_by_key(|it| (has_run(state, it), it.created, it.id))
}

/// Returns the task of a slot that last ran.
pub(crate) fn last_run(state: &State, service: ServiceId, slot: Slot) -> Option<&Arc<Task>> {
    last_placed(state, service, slot).filter(|it| has_run(state, it))
}

/// A slot of a service, by name: it outlives the service.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub struct VolumeUser {
    /// The name of the service.
    pub service: Arc<str>,
    /// The slot.
    pub slot: Slot,
}

impl VolumeUser {
    /// Creates a user.
    pub fn new(service: &str, slot: Slot) -> Self {
        let service = service.into();
        Self { service, slot }
    }

    /// Whether its service keeps a task in its slot. Its node notes the start of that task beside the data.
    pub(crate) fn runs(&self, state: &State) -> bool {
        let replicas = state
            .service_named(&self.service)
            .and_then(|service| service.spec.mode.replicas());
        matches!(self.slot, Slot::Replica(slot) if replicas >= Some(slot))
    }
}

impl fmt::Display for VolumeUser {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.slot {
            Slot::Replica(number) => write!(f, "{}.{number}", self.service),
            Slot::Node(_) => f.write_str(&self.service),
        }
    }
}
