//! The scheduler filters for the volumes of a task. Pure.

use skep_proto::backup::is_bind;
use skep_proto::ids::NodeId;
use skep_proto::node::Node;
use skep_proto::spec::{MountSource, TaskSpec, VolumeUse};
use skep_proto::task::{Slot, Task};
use skep_proto::{shares, volume_plugin};

use super::{Policy, Subject};
use crate::plan::suitability::Unfit;
use crate::state::volumes::{Presence, Volume, is_pinned};
use crate::state::{State, VolumeUser};

/// The scheduler filter for a task that may go to any node.
pub(in crate::plan) fn unfit(state: &State, task: &Task, node: &Node) -> Option<Unfit> {
    if matches!(task.slot, Slot::Node(_)) {
        return super::writers::second_global_writer(state, task, node.id);
    }

    let subject = Subject::of_task(state, task)?;
    if let Some(unfit) = subject.second_writer(node.id) {
        return Some(unfit);
    }

    let waits = subject.policy() == Policy::Wait;
    subject.volumes.iter().find_map(|volume| {
        let (name, record) = (&volume.name, state.volume(&volume.name)?);
        let own = record.users.get(&subject.user);
        if is_bind(name) && lacks_share(state, record, &subject.user, name, node) {
            return Some(Unfit::Share(name.clone()));
        }
        let Some(copy) = record.copies.get(&node.id) else {
            let mut present = record
                .copies
                .values()
                .filter(|it| it.presence > Presence::Expected);
            if waits && subject.is_sticky() && present.clone().any(|it| !it.outdated) {
                return Some(Unfit::Volume(name.clone()));
            }
            // The node would create a local volume in place of the share.
            let is_share = (subject.policy() != Policy::Empty || volume.exclusive)
                && present.any(|it| it.shared);
            return (is_share && volume.plugin.is_none() && !volume.directory)
                .then(|| Unfit::Share(name.clone()));
        };
        let chosen =
            is_pinned(subject.spec) && own.is_none_or(|it| it.service != subject.service.id);
        let is_own = own.is_some_and(|it| it.node == node.id) && !record.is_superseded(node.id)
            || subject.parent().is_some();
        // An outdated copy is set aside first, which is impossible while others use it, and for external data.
        let blocked = copy.outdated
            && !(chosen || is_own)
            && if copy.directory {
                waits
            } else {
                copy.plugin.is_some() || !record.is_idle(state, node.id)
            };
        (copy.closed || blocked).then(|| Unfit::VolumeMoved(name.clone()))
    })
}

/// Whether a slot has written to a directory on a share, and a node has another directory at that path.
fn lacks_share(state: &State, record: &Volume, user: &VolumeUser, path: &str, node: &Node) -> bool {
    let own = record.users.get(user).map(|binding| binding.node);
    let is_shared = |node: &NodeId| record.copies.get(node).is_some_and(|copy| copy.shared);
    let Some(former) = own.filter(is_shared).and_then(|id| state.node(id)) else {
        return false;
    };
    let (before, labels) = (&former.description.labels, &node.description.labels);
    // After a reboot, the former node may not have the share yet.
    !shares::contains(labels, path)
        || shares::contains(before, path) && !shares::is_same(before, labels, path)
}

pub(in crate::plan) fn volumes(spec: &TaskSpec) -> impl Iterator<Item = &VolumeUse> {
    let mounts = spec.container.mounts.iter();
    mounts.filter_map(|mount| match &mount.source {
        MountSource::Volume(volume) => Some(volume),
        _ => None,
    })
}

/// Whether a mount of this spec names a plugin.
pub(crate) fn uses_plugin(spec: &TaskSpec) -> bool {
    volumes(spec).any(|it| it.plugin().is_some())
}

/// The scheduler filter. It evicts no task, because a plugin may only be restarting.
pub(in crate::plan) fn lacks_driver(state: &State, spec: &TaskSpec, node: &Node) -> Option<Unfit> {
    volumes(spec).find_map(|volume| {
        let Some(plugin) = volume.plugin() else {
            // A mount by name alone.
            let copy = state.volume(volume.name.as_ref()?)?.copies.get(&node.id)?;
            let plugin = copy.plugin.as_ref()?;
            let is_missing = volume_plugin::scope_on(&node.description.labels, plugin).is_none();
            return is_missing.then(|| Unfit::Driver(plugin.clone()));
        };
        if volume_plugin::scope_on(&node.description.labels, plugin).is_none() {
            return Some(Unfit::Driver(plugin.to_owned()));
        }
        let name = volume.name.as_ref()?;
        let copy = state.volume(name)?.copies.get(&node.id)?;
        (copy.checked.is_some() && copy.plugin.is_none()).then(|| Unfit::OtherDriver(name.clone()))
    })
}
