//! The steps that all changes to the record of a volume share. Pure.

use skep_proto::ids::{NodeId, TaskId};
use skep_proto::level::Feature;

use super::{Binding, Presence, Volume, VolumeEvent};
use crate::state::State;
use crate::state::slot_volumes::VolumeUser;

/// A record that is being changed.
pub(super) struct VolumeEdit<'a> {
    pub(super) state: &'a State,
    pub(super) name: &'a str,
    pub(super) volume: &'a mut Volume,
    pub(super) events: Vec<VolumeEvent>,
    /// Tasks that are not on their current copy any more.
    pub(super) stop: Vec<TaskId>,
    /// Tasks that read it on a node where nobody writes it.
    pub(super) strays: Vec<TaskId>,
    /// The record is being created for tasks that exist already.
    pub(super) is_adoption: bool,
}

impl VolumeEdit<'_> {
    pub(super) fn event(&mut self, node: NodeId, status: &str, more: &[(&'static str, String)]) {
        let mut attributes = vec![
            ("node", self.state.host(node)),
            ("status", status.to_owned()),
        ];
        attributes.extend_from_slice(more);
        let name = self.name.to_owned();
        self.events.push(VolumeEvent { name, attributes });
    }

    /// Forgets a copy that no task is going to create.
    pub(super) fn drop_if_unneeded(&mut self, node: NodeId) {
        let volume = &mut *self.volume;
        if volume
            .copies
            .get(&node)
            .is_some_and(|it| it.presence == Presence::Expected)
            && volume.users_on(node).next().is_none()
            && volume.mounts_on(node).next().is_none()
        {
            volume.copies.remove(&node);
        }
    }

    /// Makes a copy current for a user, and notes the data that it leaves behind.
    pub(super) fn bind(&mut self, user: &VolumeUser, mut new: Binding) {
        let old = self.volume.users.get(user).copied();
        let is_shared = |node| self.volume.copies.get(&node).is_some_and(|it| it.shared);
        let left = old.filter(|it| it.node != new.node && !is_shared(it.node));
        new.exclusive |= old.is_some_and(|it| it.exclusive);
        new.previous = left.map(|it| it.node).or(old.and_then(|it| it.previous));
        self.volume.users.insert(user.clone(), new);
        if let Some(copy) = self.volume.copies.get_mut(&new.node) {
            copy.outdated &= !new.writable;
        }
        let has_moved = old.is_none_or(|old| old.node != new.node);
        if has_moved
            && new.writable
            && self.volume.anonymous.is_none()
            && self.state.has(Feature::SlotData)
            && !self.is_adoption
        {
            self.find_strays();
        }
        let Some(left) = left else { return };
        self.note_departure(user, left.node, new.node);
        if left.writable && new.exclusive {
            // Jobs and removed services have no task that could take them along.
            let follows = |user: &VolumeUser| {
                let service = self.state.service_named(&user.service);
                service.is_none_or(|it| it.spec.mode.is_job())
            };
            for (user, other) in &mut self.volume.users {
                if other.node == left.node && follows(user) {
                    (other.node, other.generation) = (new.node, new.generation);
                }
            }
        }
        if left.writable {
            self.outdate(left.node);
        }
        self.drop_if_unneeded(left.node);
    }

    /// Adds the event for a user that has gone from one copy to another.
    pub(super) fn note_departure(&mut self, user: &VolumeUser, from: NodeId, to: NodeId) {
        let more = [("user", user.to_string()), ("from", self.state.host(from))];
        self.event(to, "current", &more);
    }

    /// Marks a copy as outdated, unless it is current for a writer.
    pub(super) fn outdate(&mut self, node: NodeId) {
        if !self.volume.has_writer(node)
            && let Some(copy) = self.volume.copies.get_mut(&node)
            && !(copy.outdated || copy.shared)
        {
            // Its node is asked about it again, and notes the change beside the data.
            (copy.outdated, copy.checked) = (true, None);
            self.event(node, "outdated", &[]);
        }
    }

    /// Has a node asked about a copy that has become current for a slot that starts no task on it. It then notes that
    /// beside the data, where it outlasts the node's ID.
    pub(super) fn note_current(&mut self, node: NodeId) {
        let state = self.state;
        if state.rules().has_rejoined_copies()
            && self
                .volume
                .users_on(node)
                .any(|(user, binding)| self.volume.lacks_note(state, user, binding))
            && let Some(copy) = self.volume.copies.get_mut(&node)
        {
            copy.checked = None;
        }
    }

    /// Stops the tasks of a user, except those on one node.
    pub(super) fn stop_tasks_of(&mut self, user: &VolumeUser, except: Option<NodeId>) {
        let own = self.volume.mounts_of(user);
        let elsewhere = own.filter(|(_, it)| Some(it.binding.node) != except);
        self.stop.extend(elsewhere.map(|(task, _)| task));
    }
}
