//! What counts as the data of a task. Node loss, shutdowns, drains, moves and drills all ask here. Pure.

use std::fmt;

use skep_proto::drill::ALLOW_EMPTY_VOLUMES;
use skep_proto::option::VolumeLoss;
use skep_proto::shares;
use skep_proto::spec::{Mount, MountSource, TaskSpec};
use skep_proto::task::Task;

use super::{filter, volumes};
use crate::state::State;

/// Something that a task has written on its node, and that a task on another node would lack.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Data<'a> {
    /// A named local volume.
    Volume(&'a str),
    /// A bind-mounted local directory of which it is the only writer.
    Directory(&'a str),
    /// A volume without a name, from its spec or its image. It ends with the task.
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

/// Returns the data of a placed task. Only nodes know whether its image declares a volume, so the caller says that.
pub(crate) fn of<'a>(state: &'a State, task: &Task, has_image_volume: bool) -> Vec<Data<'a>> {
    let (Some(service), Some(spec)) = (
        state.service(task.service),
        state.template(task.service, task.template),
    ) else {
        return Vec::new();
    };

    let recorded = state.volumes_of(task.id);
    let is_local = |name: &&String| {
        let copy = task
            .node
            .and_then(|node| state.volume(name)?.copies.get(&node));
        copy.is_none_or(|copy| !copy.shared)
    };
    let mut found = Vec::from_iter(
        recorded
            .iter()
            .filter(is_local)
            .map(|name| Data::Volume(name)),
    );
    if recorded.is_empty() {
        found.extend(
            spec.container
                .local_volumes()
                .map(|(name, _)| Data::Volume(name)),
        );
    }
    found.extend(
        service
            .spec
            .data_directories(spec)
            .into_iter()
            .filter(|path| !is_shared(state, task, spec, path))
            .map(Data::Directory),
    );

    let is_anonymous = |mount: &Mount| matches!(&mount.source, MountSource::Volume(volume) if volume.name.is_none());
    if has_image_volume || spec.container.mounts.iter().any(is_anonymous) {
        found.push(Data::Anonymous);
    }
    found
}

/// Whether every node that may get the task has a directory from the same share as the task's node.
fn is_shared(state: &State, task: &Task, spec: &TaskSpec, path: &str) -> bool {
    let Some(own) = task.node.and_then(|node| state.node(node)) else {
        return false;
    };
    let mut nodes = state
        .nodes()
        .filter(|node| filter::unsuitable(spec, node).is_none())
        .peekable();
    nodes.peek().is_some()
        && nodes
            .all(|node| shares::is_same(&own.description.labels, &node.description.labels, path))
}

/// Whether a task is the only writer of a directory on its node.
pub(super) fn has_directory(state: &State, task: &Task) -> bool {
    of(state, task, false)
        .iter()
        .any(|data| matches!(data, Data::Directory(_)))
}

/// Whether a task's service has not agreed to go on without this data.
pub(super) fn is_needed(state: &State, task: &Task, data: Data<'_>) -> bool {
    match data {
        Data::Volume(_) => volumes::waits_for(state, task),
        Data::Directory(_) => state.service(task.service).is_some_and(|service| {
            let labels = &service.spec.labels;
            let allows_empty = labels
                .get(ALLOW_EMPTY_VOLUMES)
                .is_some_and(|value| value == "true");
            match service.spec.options().on_volume_loss {
                Some(on_loss) => on_loss == VolumeLoss::Wait,
                None => !allows_empty && service.spec.lost_after.is_none(),
            }
        }),
        Data::Anonymous => false,
    }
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
    })
}
