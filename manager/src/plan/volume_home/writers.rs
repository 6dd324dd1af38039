//! The scheduler filter that keeps a second writer away from a copy. Pure.

use skep_proto::backup::is_bind;
use skep_proto::ids::NodeId;
use skep_proto::option::VolumeWriters;
use skep_proto::service::Service;
use skep_proto::task::{Slot, Task};

use super::Subject;
use crate::plan::suitability::Unfit;
use crate::state::volumes::{Mount as MountRecord, Volume, is_wanted};
use crate::state::{State, VolumeUser};

/// Whether a service has `--volume-writers one`.
pub(crate) fn is_sole(service: &Service) -> bool {
    service.spec.options().volume_writers == Some(VolumeWriters::One)
}

/// Returns the tasks that should run and write to a copy of a volume.
fn writers<'a>(
    state: &'a State,
    record: &'a Volume,
    on_copy: impl Fn(&MountRecord) -> bool + 'a,
) -> impl Iterator<Item = (&'a VolumeUser, &'a MountRecord)> {
    let mounts = record.mounts.iter();
    let writing = mounts.filter(move |((_, task), mount)| {
        on_copy(mount) && mount.binding.writable && is_wanted(state, *task)
    });
    writing.map(|((user, _), mount)| (user, mount))
}

/// The scheduler filter for a global task. Its node would hold it back too, but an update would then wait without a verdict.
pub(super) fn second_global_writer(state: &State, task: &Task, node: NodeId) -> Option<Unfit> {
    let service = state.service(task.service)?;
    let subject = Subject::of_any_slot(state, service, task.template, task.slot)?;
    // Only the node knows whether two subpaths overlap.
    let mut written = subject.spec.container.written_volumes();
    if written.any(|(_, volume)| volume.subpath.is_some()) {
        return None;
    }
    subject.second_writer(node)
}

impl Subject<'_> {
    /// The scheduler filter for `--volume-writers one`, of this service or of the one that writes already.
    pub(in crate::plan) fn second_writer(&self, node: NodeId) -> Option<Unfit> {
        let state = self.state;
        let is_own_sole = is_sole(self.service);
        self.volumes
            .iter()
            .filter(|volume| volume.writable && !is_bind(&volume.name))
            .find_map(|volume| {
                let record = state.volume(&volume.name)?;
                // A global service may have a disk on each node, which the records do not tell from a share.
                let is_shared = matches!(self.user.slot, Slot::Replica(_))
                    && record.copies.values().any(|copy| copy.shared);
                let on_copy = |mount: &MountRecord| is_shared || mount.binding.node == node;
                let (other, _) = writers(state, record, on_copy).find(|(user, mount)| {
                    let service = mount.binding.service;
                    **user != self.user
                        && (is_own_sole
                            || state.service(service).is_some_and(|other| is_sole(other)))
                })?;
                Some(Unfit::SecondWriter(volume.name.clone(), other.to_string()))
            })
    }
}
