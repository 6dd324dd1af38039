//! Corrects the records after a restore, from what the nodes have stored beside the data. Pure.
//!
//! A node notes the log index at which each user last started on a copy. Log indexes also grow across restores, so the
//! copy with the highest one is current.

use skep_proto::ids::{NodeId, ServiceId};

use super::{Binding, CopyReport, Presence, Restore, VolumeEdit, VolumeUser, reports_volumes};
use crate::state::State;

impl State {
    pub(super) fn begin_restore(&mut self) {
        let nodes = self.nodes().filter(|it| reports_volumes(it));
        let restore = Restore {
            index: self.applied(),
            pending: nodes.map(|it| it.id).collect(),
            holds_all: true,
        };
        self.edit_volume_settings(|it| {
            it.restore = (!restore.pending.is_empty()).then_some(restore)
        });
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
        let copy = self.volume.copies.get(&node).copied().unwrap_or_default();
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
        }
        self.follow_move();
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
                };
                self.bind(user, new);
                self.stop_tasks_of(user, Some(node));
            }
            return;
        };
        if known.generation < generation {
            self.bind(
                user,
                Binding {
                    node,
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
