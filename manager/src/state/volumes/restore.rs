//! Corrects the records after a restore, from what the nodes have stored beside the data. Pure.
//!
//! A node notes the log index at which each user last started on a copy. Log indexes also grow across restores, so the
//! copy with the highest one is current.

use std::collections::BTreeSet;

use skep_proto::backup::is_bind;
use skep_proto::ids::{NodeId, ServiceId};
use skep_proto::node::Node;

use super::{Binding, CopyReport, Presence, Restore, VolumeEdit};
use crate::state::State;
use crate::state::legacy::Release;
use crate::state::slot_volumes::VolumeUser;

impl State {
    /// `is_of_old_backup`: the state may be from before the nodes were upgraded, so it does not tell which can report.
    pub(super) fn begin_restore(&mut self, is_of_old_backup: bool) {
        let nodes = self
            .nodes()
            .filter(|it| is_of_old_backup || Release::of(it).reports_volumes());
        let restore = Restore {
            index: self.applied(),
            pending: nodes.map(|it| it.id).collect(),
            holds_all: true,
        };
        self.edit_volume_settings(|it| {
            it.restore = (!restore.pending.is_empty()).then_some(restore)
        });
    }

    /// Returns the other IDs of a node's machine that a restore waits for. They never report, because the machine has a new ID.
    pub(super) fn pending_ids_of(&self, id: NodeId) -> Vec<NodeId> {
        let restore = self
            .volume_restore()
            .filter(|_| self.rules().has_rejoined_copies());
        let (Some(restore), Some(node)) = (restore, self.node(id)) else {
            return Vec::new();
        };
        let is_same = |other: &NodeId| {
            self.node(*other).is_some_and(|other| {
                other.id != id
                    && other.address == node.address
                    && other.description.hostname == node.description.hostname
            })
        };
        restore.pending.iter().copied().filter(is_same).collect()
    }

    /// Gives a machine the bind mounts that it had under its former node ID. It does not report those.
    pub(super) fn take_over_directories(&mut self, former: NodeId, node: NodeId) {
        let paths = self.volumes_on(former).filter(|name| is_bind(name));
        for path in Vec::from_iter(paths.cloned()) {
            self.edit_volume(&path, |edit| {
                let copy = edit.volume.copies.remove(&former).unwrap_or_default();
                edit.volume.copies.entry(node).or_insert(copy);
                for binding in edit
                    .volume
                    .users
                    .values_mut()
                    .filter(|binding| binding.node == former)
                {
                    binding.node = node;
                }
                edit.stop_tasks_on(former, true);
            });
        }
    }

    /// Has a machine report under its new node ID in place of its former one.
    pub(super) fn await_same_machine(&mut self, node: &Node) {
        if Release::of(node).reports_volumes() && !self.pending_ids_of(node.id).is_empty() {
            self.edit_volume_settings(|settings| {
                if let Some(restore) = &mut settings.restore {
                    restore.pending.insert(node.id);
                }
            });
        }
    }

    /// A node has reported all its volumes, or has been removed.
    pub(super) fn end_restore_of(&mut self, node: NodeId) {
        if self
            .volume_restore()
            .is_some_and(|it| it.pending.contains(&node))
        {
            self.edit_volume_settings(|settings| {
                settings
                    .restore
                    .take_if(|it| it.pending.remove(&node) && it.pending.is_empty());
            });
        }
    }
}

impl VolumeEdit<'_> {
    /// Applies what a node reports of a copy for the first time after a restore.
    pub(super) fn correct(&mut self, node: NodeId, report: &CopyReport, restore: &Restore) {
        let copy = self.volume.copies.get(&node).cloned().unwrap_or_default();
        if report.missing {
            if copy.presence > Presence::Expected {
                self.lose_copy(node, true);
            }
        } else if copy.closed {
            self.stop_tasks_on(node, true);
        } else if !copy.shared {
            // The restored managers know of all later starts.
            for (user, index) in report.uses.iter().filter(|it| it.1 < restore.index) {
                self.correct_user(user, (node, *index), copy.outdated);
            }
            if let Some(index) = report.outdated_at.filter(|it| *it < restore.index) {
                self.supersede(node, index);
            }
        }
        self.follow_move();
    }

    /// A copy became outdated after the backup. Its users stay bound to it, and so wait, until the newer one is reported.
    fn supersede(&mut self, node: NodeId, index: u64) {
        if self.volume.has_writer(node)
            && self
                .volume
                .users_on(node)
                .all(|(_, it)| it.generation < index)
            && let Some(copy) = self.volume.copies.get_mut(&node)
        {
            copy.outdated = true;
            self.event(node, "outdated", &[]);
            self.stop_tasks_on(node, true);
        }
    }

    /// Gives a copy the record that it had under its machine's former node ID. A machine gets a new ID when it joins
    /// again, or when a backup is restored on it.
    pub(super) fn take_over(&mut self, node: NodeId, report: &CopyReport) {
        let state = self.state;
        if state.rules().has_rejoined_copies()
            && report
                .former_node
                .is_some_and(|former| state.was_removed(former))
        {
            return self.bring_back(node, report);
        }
        let Some(former) = report
            .former_node
            .filter(|it| *it != node && state.node(*it).is_some())
        else {
            return;
        };
        let restore = state
            .volume_restore()
            .filter(|it| it.pending.contains(&former));
        // Otherwise this is a clone of the machine or of the volume, and may be older than the original.
        let address = |id| state.node(id).map(|it| it.address);
        let is_gone =
            restore.is_some() || state.is_down(former) || address(former) == address(node);
        let is_same = is_gone && state.host(former) == state.host(node);
        if !is_same || !self.volume.is_idle(state, node) {
            return;
        }
        let old = self.volume.copies.remove(&former).unwrap_or_default();
        let copy = self.volume.copies.entry(node).or_default();
        copy.outdated |= old.outdated;
        copy.last_use = old.last_use;
        for binding in self.volume.users.values_mut() {
            if binding.node == former {
                binding.node = node;
            }
            binding.previous = binding
                .previous
                .map(|it| if it == former { node } else { it });
        }
        self.stop_tasks_on(former, true);
        if let Some(restore) = restore {
            self.correct(node, report, restore);
        }
    }

    /// Applies the report of a copy whose machine was removed from the cluster and has joined again.
    ///
    /// The copy is current if it has seen its user's last start. Otherwise it is outdated: the user has gone on
    /// elsewhere, or this is an old clone of the machine.
    fn bring_back(&mut self, node: NodeId, report: &CopyReport) {
        let state = self.state;
        let is_open = self
            .volume
            .copies
            .get(&node)
            .is_some_and(|copy| !(copy.closed || copy.shared));
        if !is_open {
            return;
        }

        // The users that left their earlier data in this copy find it under its new node.
        for binding in self.volume.users.values_mut() {
            if binding.previous == report.former_node {
                binding.previous = Some(node);
            }
        }

        // The nodes of the current copies that this one equals, and of those that it is behind.
        let (mut lost_nodes, mut newer_nodes) = (BTreeSet::new(), BTreeSet::new());
        for (user, index) in &report.uses {
            match self.volume.users.get(user) {
                Some(binding) if binding.generation > *index => {
                    // A removed service is forgotten with its node. An orphan that never ran may have bound it again.
                    let is_forgotten = state.rules().forgets_removed_volume_users()
                        && Some(binding.node) == report.former_node
                        && state.service_named(&user.service).is_none();
                    newer_nodes.extend((!is_forgotten).then_some(binding.node));
                }
                Some(binding) if state.was_removed(binding.node) => {
                    lost_nodes.insert(binding.node);
                }
                _ => {}
            }
        }

        lost_nodes.retain(|lost| !newer_nodes.contains(lost));
        if lost_nodes.is_empty() || report.outdated_at.is_some() {
            // A task that mounts it already, such as a global one, keeps it in use. That does not keep it from being current.
            let is_behind = !newer_nodes.is_empty() || report.outdated_at.is_some();
            if is_behind && self.volume.is_idle(state, node) {
                self.outdate(node);
            }
            return;
        }
        for binding in self
            .volume
            .users
            .values_mut()
            .filter(|binding| lost_nodes.contains(&binding.node))
        {
            binding.node = node;
        }
        self.event(node, "current", &[]);
    }

    fn correct_user(
        &mut self,
        user: &VolumeUser,
        (node, generation): (NodeId, u64),
        was_outdated: bool,
    ) {
        let known = self.volume.users.get(user).copied();
        let Some(known) = known else {
            if !was_outdated {
                let service = self.state.service_named(&user.service);
                let new = Binding {
                    node,
                    service: service.map_or(ServiceId::new(0), |it| it.id),
                    generation,
                    writable: true,
                    exclusive: false,
                    previous: None,
                    lacks_data: false,
                };
                self.bind(user, new);
                self.stop_tasks_of(user, Some(node));
            }
            return;
        };
        if known.generation < generation {
            // The start may be that of a later service with the same name, which the backup lacks.
            let is_gone = self.state.rules().has_rejoined_copies()
                && self
                    .state
                    .service(known.service)
                    .is_none_or(|service| service.removed.is_some());
            self.bind(
                user,
                Binding {
                    node,
                    service: if is_gone {
                        ServiceId::new(0)
                    } else {
                        known.service
                    },
                    generation,
                    ..known
                },
            );
            self.stop_tasks_of(user, Some(node));
            // A rename that the backup still asks for has happened long ago.
            self.volume.copies.entry(node).or_default().set_aside = None;
        } else if known.node != node && known.writable {
            self.outdate(node);
        }
    }

    /// Gives the lost users of one node the only copy that a move has brought elsewhere. No task may have run there.
    fn follow_move(&mut self) {
        let volume = &*self.volume;
        let mut arrived = volume.copies.iter().filter(|(node, copy)| {
            copy.moved_in && !copy.outdated && volume.users_on(**node).next().is_none()
        });
        let lost = volume.users.values().map(|it| it.node);
        let mut lost = lost.filter(|node| volume.usable(*node).is_none());
        let (Some((&to, _)), None, Some(from)) = (arrived.next(), arrived.next(), lost.next())
        else {
            return;
        };
        if lost.all(|it| it == from) {
            for binding in self.volume.users.values_mut().filter(|it| it.node == from) {
                binding.node = to;
            }
            self.event(to, "current", &[("from", self.state.host(from))]);
        }
    }
}
