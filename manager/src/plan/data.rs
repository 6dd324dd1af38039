//! What a placed task has of its slot's data, by the records. Node loss, shutdowns, drains, moves and drills all ask here. Pure.

use std::fmt;

use skep_proto::backup::is_bind;
use skep_proto::level::Feature;
use skep_proto::option::{VolumeLoss, VolumeWriters};
use skep_proto::spec::{Mount, MountSource, TaskSpec};
use skep_proto::task::Task;

use crate::state::{State, VolumeUser, slot_volumes};

/// Something that a task has written on its node, and that a task on another node would lack.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Data<'a> {
    /// A local volume that has a name, or that has stayed with its slot.
    Volume(&'a str),
    /// A bind-mounted local directory.
    Directory(&'a str),
    /// An anonymous volume that ends with the task.
    Anonymous,
}

impl fmt::Display for Data<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Volume(name) => write!(f, "volume {name}"),
            Self::Directory(path) => write!(f, "the bind mount {path}"),
            Self::Anonymous => f.write_str("an anonymous volume"),
        }
    }
}

/// Returns the data of a placed task. The caller says whether its image declares a volume, which the records do not if that
/// ends with the task.
pub(crate) fn of<'a>(state: &'a State, task: &Task, has_image_volume: bool) -> Vec<Data<'a>> {
    let (Some(service), Some(spec)) = (
        state.service(task.service),
        state.template(task.service, task.template),
    ) else {
        return Vec::new();
    };

    let recorded = state.volumes_of(task.id);
    let key = (VolumeUser::new(&service.spec.name, task.slot), task.id);
    let holds_data = |name: &&String| {
        let Some((volume, node)) = state.volume(name).zip(task.node) else {
            return true;
        };
        let is_unwritten = volume
            .mounts
            .get(&key)
            .is_some_and(|mount| mount.is_unwritten);
        volume.copies.get(&node).is_none_or(|copy| !copy.shared)
            && (!is_unwritten || volume.users.contains_key(&key.0))
    };
    let mut names = Vec::from_iter(recorded.iter().filter(holds_data).map(String::as_str));
    if recorded.is_empty() {
        names.extend(spec.container.local_volumes().map(|(name, _)| name));
    }
    if !state.has(Feature::SlotData) && service.spec.is_single_writer(spec) {
        names.extend(spec.container.written_paths());
    }
    let mut found = Vec::from_iter(names.into_iter().map(|name| {
        if is_bind(name) {
            Data::Directory(name)
        } else {
            Data::Volume(name)
        }
    }));

    let is_kept = state.has(Feature::SlotData) && slot_volumes::keeps_anonymous(service);
    if !is_kept && (has_image_volume || spec.container.mounts.iter().any(Mount::is_anonymous)) {
        found.push(Data::Anonymous);
    }
    found
}

/// Whether a user has let the next task of this one's slot start without its data.
pub(super) fn is_disposable(state: &State, task: &Task) -> bool {
    let own = state
        .service(task.service)
        .and_then(|service| service.spec.options().on_volume_loss);
    own.or_else(|| state.volume_settings()?.on_loss) == Some(VolumeLoss::Empty)
}

/// Returns a volume or directory that other nodes reach too, and of which a task is the only writer.
pub(super) fn share_of<'a>(state: &'a State, task: &Task) -> Option<&'a str> {
    let service = state.service(task.service)?;
    let spec = state.template(task.service, task.template)?;
    if service.spec.options().volume_writers == Some(VolumeWriters::Many) {
        return None;
    }

    let is_recorded_share = |name: &String| {
        let copy = state
            .volume(name)
            .zip(task.node)
            .and_then(|(volume, node)| volume.copies.get(&node));
        copy.is_some_and(|copy| copy.shared)
    };
    let has_recorded_share = state.volumes_of(task.id).iter().any(is_recorded_share);
    // A user who lets a directory fail over may share it in a way that skep does not detect.
    let is_declared = service.spec.options().on_volume_loss == Some(VolumeLoss::Empty);
    let is_share = |mount: &&Mount| match &mount.source {
        MountSource::Volume(volume) if volume.is_local() || volume.plugin().is_some() => {
            has_recorded_share
        }
        MountSource::Volume(volume) if !volume.binds_directory() => true,
        _ => has_recorded_share || is_declared,
    };
    let written = spec
        .container
        .mounts
        .iter()
        .filter(|mount| !mount.read_only);
    let mut shares = written.filter(is_share).filter_map(Mount::data_source);
    shares.find(|source| service.spec.is_per_slot(source))
}

/// Whether the only replica of a service has an anonymous volume, which its next task takes over. It may first write to that when
/// it stops.
pub(super) fn has_anonymous_data(state: &State, task: &Task) -> bool {
    let service = state.service(task.service);
    let service = service.filter(|service| state.uses_anonymous_volumes(service));
    service
        .zip(state.template(task.service, task.template))
        .is_some_and(|(service, spec)| {
            let volumes = slot_volumes::anonymous(state, service, spec, task.slot);
            volumes.iter().any(|volume| volume.exclusive)
        })
}

/// Whether tasks may have data on their node that another node lacks. A move that nobody needs leaves them alone.
pub(super) fn has_local_data(spec: &TaskSpec) -> bool {
    let mut mounts = spec.container.mounts.iter();
    mounts.any(|mount: &Mount| match mount.source {
        MountSource::Volume(_) => true,
        MountSource::Bind { .. } => !mount.read_only,
        MountSource::Tmpfs { .. } => false,
    })
}

/// Whether a task is fenced, or writes to files that outlive it. The next task of its slot may use the same files, even on another
/// node: managers do not know which volumes and directories nodes share.
pub(super) fn writes(state: &State, task: &Task) -> bool {
    let outlives = |mount: &Mount| match &mount.source {
        MountSource::Bind { .. } => true,
        MountSource::Volume(volume) => volume.name.is_some(),
        MountSource::Tmpfs { .. } => false,
    };
    let spec = state.template(task.service, task.template);
    spec.is_some_and(|spec| {
        let mut mounts = spec.container.mounts.iter();
        spec.fenced || mounts.any(|mount| !mount.read_only && outlives(mount))
    }) || has_anonymous_data(state, task)
}

/// Whether a task writes to data that the next task of its slot gets.
pub(in crate::plan) fn writes_data(state: &State, task: &Task) -> bool {
    writes(state, task)
}
