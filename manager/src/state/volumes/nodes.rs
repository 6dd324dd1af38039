//! Records the copies that nodes gain and lose: by their volume lists, by their removal and by moves. Pure.

use std::collections::BTreeSet;

use skep_proto::backup::is_bind;
use skep_proto::cluster::Cluster;
use skep_proto::ids::NodeId;
use skep_proto::level::Feature;
use skep_proto::node::Node;
use skep_proto::task::TaskState;
use skep_proto::volume_move::{MovePhase, VolumeMove};

use super::{Presence, VolumeEdit};
use crate::state::State;
use crate::state::legacy::Rules;
use crate::state::slot_volumes::owned_by_task;

fn finished(cluster: &Cluster) -> impl Iterator<Item = &VolumeMove> {
    cluster
        .volume_moves
        .iter()
        .filter(|it| it.phase == MovePhase::Done)
}

impl State {
    /// Compares the records with the volumes that a node lists.
    pub(in crate::state) fn track_volume_list(&mut self, id: NodeId) {
        let Some(node) = self.node(id).filter(|_| self.records_volumes()).cloned() else {
            return;
        };
        self.await_same_machine(&node);
        let listed: BTreeSet<&String> = node.description.volumes.iter().collect();
        for name in &listed {
            let copy = self.volume(name).and_then(|it| it.copies.get(&id));
            if copy.is_none_or(|it| it.presence != Presence::Listed) {
                self.edit_volume(name, |edit| {
                    edit.volume.copies.entry(id).or_default().presence = Presence::Listed;
                });
            }
        }
        let unlisted = self
            .volumes_on(id)
            .filter(|name| !listed.contains(name) && !is_bind(name));
        let is_restored = self
            .volume_restore()
            .is_some_and(|it| it.pending.contains(&id));
        for name in unlisted.cloned().collect::<Vec<_>>() {
            self.edit_volume(&name, |edit| {
                if !edit.is_gone(id) {
                    return;
                }
                if is_restored || edit.is_held(id) {
                    edit.lose_copy(id, is_restored);
                } else {
                    edit.remove_copy(id);
                }
            });
        }
    }

    /// Drops copies that are gone without a removal, as with a disk that is not mounted, and keeps their users bound.
    pub(super) fn track_vanished(&mut self, id: NodeId, names: &[String]) {
        let Some(old) = self.node(id).cloned() else {
            return;
        };
        let is_restored = self
            .volume_restore()
            .is_some_and(|restore| restore.pending.contains(&id));
        for name in names {
            self.edit_volume(name, |edit| {
                if edit.is_gone(id) {
                    edit.lose_copy(id, is_restored);
                }
            });
        }

        // The copies come back when the list has them again.
        let names = BTreeSet::from_iter(names);
        let mut node = Node::clone(&old);
        node.version = self.applied();
        node.description
            .volumes
            .retain(|name| !names.contains(name));
        self.replace_node(Some(&old), node);
    }

    /// The copies of a removed node are lost. Services that use them keep waiting.
    pub(in crate::state) fn track_node_removal(&mut self, id: NodeId) {
        for name in self.volumes_on(id).cloned().collect::<Vec<_>>() {
            self.edit_volume(&name, |edit| {
                edit.lose_copy(id, true);
                if edit.volume.copies.is_empty() {
                    edit.forget_removed_users(0);
                }
            });
        }
        self.end_restore_of(id);
    }

    /// Follows the moves and restores that a change of the cluster object records.
    pub(in crate::state) fn track_cluster(&mut self, old: &Cluster) {
        let Some(new) = self.cluster().filter(|_| self.records_volumes()).cloned() else {
            return;
        };
        if !Rules::of(old).limits_volume_writers() && Rules::of(&new).limits_volume_writers() {
            self.note_start_first_services();
        }
        if !Feature::SlotData.is_at(old.feature_level) && self.has(Feature::SlotData) {
            self.adopt_directories();
        }
        if new.incarnation != old.incarnation {
            self.begin_restore(false);
        }
        for record in finished(&new).filter(|it| finished(old).all(|old| old.id != it.id)) {
            for name in &record.volumes {
                self.edit_volume(name, |edit| edit.finish_move(record.from, record.to));
            }
        }
        for record in finished(old) {
            let kept = finished(&new).find(|it| it.id == record.id);
            for name in record
                .volumes
                .iter()
                .filter(|name| kept.is_none_or(|it| !it.has(name)))
            {
                self.edit_volume(name, |edit| edit.reopen(record.from, record.to));
            }
        }
    }

    /// Creates the records of the copies that exist already.
    pub(super) fn adopt_copies(&mut self) {
        for id in self.nodes().map(|it| it.id).collect::<Vec<_>>() {
            self.track_volume_list(id);
        }
        let cluster = self.cluster().cloned();
        for record in cluster.iter().flat_map(|it| finished(it)) {
            for name in &record.volumes {
                self.edit_volume(name, |edit| edit.close(record.from));
            }
        }
    }
}

impl VolumeEdit<'_> {
    /// Whether a copy that its node does not list has been removed. A list may be older than a task's start.
    fn is_gone(&self, node: NodeId) -> bool {
        let copy = self.volume.copies.get(&node);
        copy.filter(|it| it.set_aside.is_none())
            .is_some_and(|it| match it.presence {
                Presence::Expected => false,
                Presence::Created => self.volume.mounts_on(node).next().is_none(),
                Presence::Listed => true,
            })
    }

    /// Whether a task in the history keeps a copy from being removed. If that is gone all the same, its disk is missing.
    fn is_held(&self, node: NodeId) -> bool {
        self.volume.users_on(node).any(|(user, binding)| {
            let mut tasks = self.state.tasks_in(binding.service, user.slot);
            tasks.any(|task| {
                task.node == Some(node)
                    && task.desired < TaskState::Remove
                    && self.state.times(task.id).running.is_some()
                    && owned_by_task(self.state, task)
                        .iter()
                        .any(|it| it.name == self.name)
            })
        })
    }

    /// A user has removed a copy. Its users start afresh, unless another copy could be mistaken for their data.
    fn remove_copy(&mut self, node: NodeId) {
        let was_shared = self.volume.copies.remove(&node).is_some_and(|it| it.shared);
        let volume = &mut *self.volume;
        let has_spare = volume.copies.iter().any(|(node, copy)| {
            copy.presence > Presence::Expected
                && !(copy.shared || copy.empty || volume.has_writer(*node))
        });
        if volume.copies.is_empty() && (was_shared || !self.state.has(Feature::SlotData)) {
            volume.users.clear();
        } else if was_shared || !has_spare {
            // A slot whose own copy is lost goes on waiting for a choice.
            volume.users.retain(|_, it| it.node != node);
        }
        if volume.copies.is_empty() {
            self.forget_removed_users(0);
        }
    }

    /// A copy is gone without a known reason, so its users stay bound to it. `restarts`: the node may start tasks
    /// again that were seen running.
    pub(super) fn lose_copy(&mut self, node: NodeId, restarts: bool) {
        let Some(copy) = self.volume.copies.remove(&node) else {
            return;
        };
        if copy.shared {
            self.volume.users.retain(|_, it| it.node != node);
        } else if self.volume.users_on(node).next().is_some() {
            self.event(node, "lost", &[]);
            self.stop_tasks_on(node, restarts);
        }
    }

    /// Stops the tasks that would start on a node, with or without those that have `started` already.
    pub(super) fn stop_tasks_on(&mut self, node: NodeId, started: bool) {
        let here = self.volume.mounts.iter();
        let here =
            here.filter(|(_, it)| it.binds && it.binding.node == node && (started || !it.started));
        self.stop.extend(here.map(|((_, task), _)| *task));
    }

    pub(super) fn close(&mut self, node: NodeId) {
        if let Some(copy) = self.volume.copies.get_mut(&node) {
            (copy.closed, copy.outdated) = (true, true);
        }
    }

    fn finish_move(&mut self, from: NodeId, to: NodeId) {
        let source = self.volume.copies.get(&from).cloned().unwrap_or_default();
        if let Some(copy) = self.volume.copies.get_mut(&to) {
            (copy.moved_in, copy.outdated, copy.last_use) =
                (true, source.outdated, source.last_use);
        }
        for binding in self.volume.users.values_mut().filter(|it| it.node == from) {
            (binding.node, binding.generation) = (to, self.state.applied());
        }
        self.note_current(to);
        self.close(from);
    }

    /// The old copy of a move admits tasks again. If the target is lost, that is the user's choice of it.
    fn reopen(&mut self, from: NodeId, to: NodeId) {
        let is_lost = self.volume.usable(to).is_none() && self.volume.users_on(to).next().is_some();
        let Some(copy) = self.volume.copies.get_mut(&from).filter(|it| it.closed) else {
            return;
        };
        copy.closed = false;
        if is_lost {
            let lost = self.volume.users_on(to).map(|(user, _)| user.clone());
            self.choose(from, &lost.collect::<Vec<_>>(), false);
        }
    }
}
