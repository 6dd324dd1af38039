//! The named local volumes that a slot mounts, under the names that its node gives them. Pure.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use skep_proto::assignment::AssignedTask;
use skep_proto::expand::{self, TemplateContext, TemplateInputs};
use skep_proto::ids::{NodeId, ServiceId, TaskId};
use skep_proto::node::Node;
use skep_proto::service::Service;
use skep_proto::spec::{ContainerSpec, Mount, MountSource, TaskSpec};
use skep_proto::task::{Slot, Task, TaskState};

use crate::state::State;

/// A named volume that may have its data on the node of its task.
#[derive(Clone, Debug)]
pub(super) struct SlotVolume {
    /// Its name, with templates expanded.
    pub(super) name: String,
    pub(super) writable: bool,
    /// The next task of the slot uses the same name, on any node.
    pub(super) portable: bool,
    /// No other slot of the service uses the name. Replicas that share one each have the volume of their node.
    pub(super) exclusive: bool,
}

fn name_in(mount: &Mount) -> Option<&String> {
    match &mount.source {
        MountSource::Volume(volume) if volume.is_local() => volume.name.as_ref(),
        _ => None,
    }
}

/// Returns the names as they are written in a spec, also those of read-only mounts.
pub(super) fn written_names(spec: &TaskSpec) -> impl Iterator<Item = &String> {
    spec.container.mounts.iter().filter_map(name_in)
}

/// Returns the service labels for the templates of a task. One of an earlier revision gets the labels of that revision.
pub(crate) fn template_labels<'a>(
    service: &'a Service,
    template: u64,
    spec: &TaskSpec,
) -> &'a BTreeMap<String, String> {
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
        let text = |of: fn(&Node) -> &String| node.map_or("none", |it| of(it)).to_owned();
        let inputs = TemplateInputs {
            node: node.map_or(NodeId::new(0), |it| it.id),
            hostname: text(|it| &it.description.hostname),
            os: text(|it| &it.description.os),
            arch: text(|it| &it.description.arch),
            labels: template_labels(self.service, self.template, self.spec).clone(),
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
        };
        let expanded = TemplateContext::of(&assigned)?.container(&assigned.spec.container);
        name_in(expanded.ok()?.mounts.first()?).cloned()
    }

    fn volumes(&self, node: Option<&Node>, task: TaskId) -> Vec<SlotVolume> {
        let single = self.service.spec.mode.replicas().is_some_and(|it| it <= 1);
        let mounts = self.spec.container.mounts.iter();
        let volumes = mounts.filter_map(|mount| {
            let written = name_in(mount)?;
            let (name, portable) = match written.contains("{{") {
                true => {
                    let name = self.expand(mount, node, task)?;
                    let next = self.expand(mount, None, TaskId::new(!task.bits()));
                    let portable = !written.contains(".Node") && next.as_ref() == Some(&name);
                    (name, portable)
                }
                false => (written.clone(), true),
            };
            Some(SlotVolume {
                name,
                writable: !mount.read_only,
                portable,
                exclusive: single || expand::may_name_slot(written),
            })
        });
        volumes.collect()
    }
}

/// Returns the volumes that a task mounts, or would mount, on a node.
pub(super) fn of_task(state: &State, task: &Task, node: Option<&Node>) -> Vec<SlotVolume> {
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
        subject.volumes(node, task.id)
    })
}

/// Returns the volumes that the next task of a slot would mount on a node.
pub(super) fn of_slot(service: &Service, slot: Slot, node: &Node) -> Vec<SlotVolume> {
    let subject = Subject {
        service,
        template: service.template,
        spec: &service.spec.task,
        slot,
    };
    subject.volumes(Some(node), TaskId::new(0))
}

/// Returns the slots above the replica count for which a node may have a volume, judging by the numbers in its names.
pub(super) fn scaled_down(service: &Service, node: &Node) -> BTreeSet<u32> {
    let [first, second] = [1, 2].map(|slot| of_slot(service, Slot::Replica(slot), node));
    let mut slots = BTreeSet::new();
    for (first, second) in first.iter().zip(&second) {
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
pub(super) fn last_placed(state: &State, service: ServiceId, slot: Slot) -> Option<&Arc<Task>> {
    let placed = state.tasks_in(service, slot).filter(|it| it.node.is_some());
    placed.max_by_key(|it| (has_run(state, it), it.created, it.id))
}

/// Returns the task of a slot that last ran.
pub(super) fn last_run(state: &State, service: ServiceId, slot: Slot) -> Option<&Arc<Task>> {
    last_placed(state, service, slot).filter(|it| has_run(state, it))
}
