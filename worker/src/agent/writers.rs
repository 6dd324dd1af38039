//! Decides when a task may mount data that another task on this node writes to. Pure.
//!
//! A task waits for its predecessor: the earlier task of its slot, or a stopping task whose data it takes over. It does
//! not wait for a service that has shared the data with its own. With `--volume-writers one`, it waits for any writer.
//!
//! Only the node can enforce this. Managers forget a task that still runs, for example when they are restored.

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};

use skep_proto::assignment::{AssignedTask, Assignment};
use skep_proto::ids::{ServiceId, TaskId};
use skep_proto::spec::{MountSource, STACK_LABEL};
use skep_proto::task::{Slot, TaskState};

use super::templates::expand_templates;

/// What a task writes to, and what outlives it.
#[derive(Clone, PartialEq, Eq, Debug)]
enum Data {
    Volume {
        name: String,
        subpath: PathBuf,
    },
    /// The source of a bind mount, or the device of a volume. Two volumes with different names may have one device.
    Path(PathBuf),
}

impl Data {
    fn overlaps(&self, other: &Self) -> bool {
        let nested = |one: &Path, other: &Path| one.starts_with(other) || other.starts_with(one);
        match (self, other) {
            (Self::Path(path), Self::Path(other)) => nested(path, other),
            (
                Self::Volume { name, subpath },
                Self::Volume {
                    name: other_name,
                    subpath: other_subpath,
                },
            ) => name == other_name && nested(subpath, other_subpath),
            _ => false,
        }
    }
}

impl std::fmt::Display for Data {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self {
            Self::Volume { name, .. } => write!(f, "volume {name}"),
            Self::Path(path) => path.display().fmt(f),
        }
    }
}

/// A task that writes to data, or is about to.
#[derive(Clone, Debug)]
pub struct Writer {
    id: TaskId,
    service: ServiceId,
    service_name: String,
    slot: Slot,
    data: Vec<Data>,
    /// Its service has `--volume-writers one`.
    is_sole: bool,
    /// It has been told to stop, or no assignment names it.
    is_stopping: bool,
    /// The services that have written to its data while it did.
    shares_with: BTreeSet<ServiceId>,
    stack: Option<String>,
    /// The directories of the node among its data.
    directories: Vec<PathBuf>,
    is_only_writer: bool,
}

impl Writer {
    /// Returns `None` if the task writes to nothing that outlives it.
    pub fn of(task: &AssignedTask) -> Option<Self> {
        if task.spec.container.mounts.is_empty() {
            return None;
        }
        // The creation of the container reports a template that cannot be expanded.
        let task = expand_templates(task).ok()?;
        let container = &task.spec.container;

        let mut data: Vec<Data> = container
            .written_paths()
            .map(|path| Data::Path(path.into()))
            .collect();
        for mount in container.mounts.iter().filter(|mount| !mount.read_only) {
            if let MountSource::Volume(volume) = &mount.source
                && let Some(name) = volume.name.clone()
            {
                let subpath = volume.subpath.clone().unwrap_or_default().into();
                data.push(Data::Volume { name, subpath });

                let device = volume
                    .options
                    .get("device")
                    .filter(|device| device.contains('/'));
                data.extend(device.map(|device| Data::Path(device.into())));
            }
        }

        (!data.is_empty()).then(|| Self {
            id: task.id,
            service: task.service,
            service_name: task.service_name.clone(),
            slot: task.slot,
            data,
            is_sole: task.is_sole_writer(),
            is_stopping: task.desired > TaskState::Running,
            shares_with: BTreeSet::new(),
            stack: container.labels.get(STACK_LABEL).cloned(),
            directories: container.written_directories().map(PathBuf::from).collect(),
            is_only_writer: is_only_writer(&task),
        })
    }

    fn data_shared_with<'a>(&'a self, other: &'a Self) -> impl Iterator<Item = &'a Data> {
        let is_shared = |own: &&Data| other.data.iter().any(|data| data.overlaps(own));
        self.data.iter().filter(is_shared)
    }

    /// Returns why this task may not start while `other` runs, if so.
    fn conflict_with(&self, other: &Self) -> Option<String> {
        let name = || format!("{}.{}.{}", other.service_name, other.slot, other.id);

        let is_same_slot = (&self.service_name, self.slot) == (&other.service_name, other.slot);
        let shares = self.service == other.service || other.shares_with.contains(&self.service);
        if other.is_stopping && (is_same_slot || !shares) {
            let data = self.data_shared_with(other).next()?;
            return Some(format!("waiting for {} to stop writing to {data}", name()));
        }

        if !(self.is_sole || other.is_sole) {
            return None;
        }
        let mut shared = self.data_shared_with(other);
        let volume = shared.find(|data| matches!(data, Data::Volume { .. }))?;
        Some(format!(
            "waiting for {}, which writes to {volume} (--volume-writers one)",
            name()
        ))
    }
}

fn is_only_writer(task: &AssignedTask) -> bool {
    task.data.as_ref().is_some_and(|data| data.is_only_writer)
}

/// Two paths that must not lead to one directory.
#[derive(Debug)]
pub(super) struct Rivalry {
    pub own: PathBuf,
    pub other: PathBuf,
    /// The service that is the only writer of `other`.
    pub service: String,
}

/// The tasks on this node whose containers may be writing.
#[derive(Clone, Debug, Default)]
pub struct Writers {
    known: BTreeMap<TaskId, Writer>,
    /// Containers with mounts that an earlier daemon started, and that no assignment has described.
    unknown: BTreeSet<TaskId>,
}

impl Writers {
    /// Adds a container with mounts that was found running.
    pub fn recover(&mut self, task: TaskId) {
        self.unknown.insert(task);
    }

    /// Learns which tasks are stopping. This must come before any driver sees the assignment.
    pub fn follow(&mut self, assignment: &Assignment) {
        for writer in self.known.values_mut() {
            let task = assignment.tasks.get(&writer.id);
            writer.is_stopping = task.is_none_or(|task| task.desired > TaskState::Running);
            writer.is_only_writer = task.is_some_and(|task| is_only_writer(task));
            writer.is_sole = task.is_some_and(|task| task.is_sole_writer());
        }

        for id in std::mem::take(&mut self.unknown) {
            match assignment.tasks.get(&id).map(|task| Writer::of(task)) {
                Some(Some(writer)) => self.insert(writer),
                Some(None) => {}
                None => {
                    self.unknown.insert(id);
                }
            }
        }
    }

    /// Counts a task as writing, if it may start now.
    ///
    /// # Errors
    /// Says what the task has to wait for.
    pub fn admit(&mut self, writer: &Writer) -> Result<(), String> {
        if let Some(task) = self.unknown.first() {
            return Err(format!(
                "waiting for task {task} to stop, which may write to the same data"
            ));
        }

        let mut others = self.known.values().filter(|other| other.id != writer.id);
        if let Some(reason) = others.find_map(|other| writer.conflict_with(other)) {
            return Err(reason);
        }
        self.insert(writer.clone());
        Ok(())
    }

    /// Pairs each directory of a new writer with each that an only writer of another stack has under another path.
    pub(super) fn rivalries(&self, writer: &Writer) -> Vec<Rivalry> {
        let mut found = Vec::new();
        for rival in self.known.values().filter(|rival| {
            rival.is_only_writer && !rival.is_stopping && rival.stack != writer.stack
        }) {
            for other in &rival.directories {
                found.extend(
                    writer
                        .directories
                        .iter()
                        .filter(|own| *own != other)
                        .map(|own| Rivalry {
                            own: own.clone(),
                            other: other.clone(),
                            service: rival.service_name.clone(),
                        }),
                );
            }
        }
        found
    }

    fn insert(&mut self, mut writer: Writer) {
        for other in self.known.values_mut() {
            if other.service != writer.service && writer.data_shared_with(other).next().is_some() {
                other.shares_with.insert(writer.service);
                writer.shares_with.insert(other.service);
            }
        }
        self.known.insert(writer.id, writer);
    }

    /// Forgets a task whose container has exited. Returns whether it was counted.
    pub fn release(&mut self, task: TaskId) -> bool {
        self.known.remove(&task).is_some() || self.unknown.remove(&task)
    }
}
