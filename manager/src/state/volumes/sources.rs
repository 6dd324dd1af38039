//! The one check for a task that gets a volume without the data of that name. The warning of a deploy, the problem in
//! `skep status` and the costs of a drain all come from here. Pure.

use skep_proto::ids::NodeId;
use skep_proto::option::VolumeLoss;
use skep_proto::service::Service;
use skep_proto::spec::{Mode, PublishMode};
use skep_proto::task::Slot;

use super::{Binding, Volume};
use crate::state::State;
use crate::state::slot_volumes::{self, VolumeUser};

impl State {
    /// Whether all tasks of a service could run on the nodes of a writer, and the service wants its data.
    pub(crate) fn can_follow(&self, service: &Service, writers: &[NodeId]) -> bool {
        let spec = &service.spec;
        let count = match spec.mode {
            Mode::Replicated { replicas } => replicas.max(1),
            Mode::ReplicatedJob { .. } => 1,
            Mode::Global | Mode::GlobalJob => return false,
        };
        let has_host_port = spec.ports.iter().any(|port| port.mode == PublishMode::Host);
        let per_node = if has_host_port {
            1
        } else {
            spec.task.max_per_node.unwrap_or(u32::MAX)
        };

        // A writer whose node has been removed is waited for, like any other.
        let suits = |id: &&NodeId| {
            let mut constraints = spec.task.constraints.iter();
            self.node(**id)
                .is_none_or(|node| constraints.all(|constraint| constraint.met_by(node)))
        };
        let places = writers
            .iter()
            .filter(suits)
            .fold(0, |places: u32, _| places.saturating_add(per_node));
        places >= count && spec.options().on_volume_loss != Some(VolumeLoss::Empty)
    }

    /// Whether a slot has written data that it waits for. It then follows no other writer.
    pub(crate) fn has_own_data(&self, service: &Service, slot: Slot) -> bool {
        let user = VolumeUser::new(&service.spec.name, slot);
        let volumes =
            slot_volumes::owned(self, service, (service.template, &service.spec.task), slot);
        let mut written = volumes
            .iter()
            .filter(|volume| volume.writable && volume.is_awaited());
        written.any(|volume| {
            self.volume(&volume.name).is_some_and(|record| {
                let binding = record.users.get(&user);
                binding.is_some_and(|binding| {
                    record
                        .copies
                        .get(&binding.node)
                        .is_none_or(|copy| !copy.shared)
                })
            })
        })
    }
}

/// A copy with data that a task would expect to see.
#[derive(Clone, Copy)]
pub(crate) struct Source<'a> {
    pub(crate) node: NodeId,
    /// `None` if the copy was filled by hand.
    pub(crate) writer: Option<(&'a VolumeUser, &'a Binding)>,
}

impl Volume {
    /// Returns where the data is, if a task of `service` on `node` would lack it.
    pub(crate) fn data_elsewhere(
        &self,
        node: NodeId,
        service: &str,
        writable: bool,
    ) -> Vec<Source<'_>> {
        let is_shared = |node: NodeId| self.usable(node).is_some_and(|copy| copy.shared);
        if is_shared(node) {
            return Vec::new();
        }

        // Replicas that each write to a copy of their own expect nothing from one another.
        let mounted = self
            .mounts
            .iter()
            .map(|((user, _), mount)| (user, &mount.binding));
        let writers = self.users.iter().chain(mounted).filter(|(user, binding)| {
            binding.writable && (&*user.service != service || binding.exclusive)
        });
        let mut sources = Vec::from_iter(writers.map(|(user, binding)| Source {
            node: binding.node,
            writer: Some((user, binding)),
        }));

        // Beside a writer, the content of another copy proves nothing: its image may have filled it.
        if sources.is_empty() && !writable {
            let filled = self.copies.iter().filter(|(_, copy)| {
                copy.checked.is_some() && !(copy.empty || copy.outdated || copy.closed)
            });
            sources.extend(filled.map(|(node, _)| Source {
                node: *node,
                writer: None,
            }));
        }

        if sources.iter().any(|source| source.node == node) {
            return Vec::new();
        }
        sources.retain(|source| !is_shared(source.node));
        sources
    }

    /// Returns the node of a writer, if `node` has created its copy only for readers. A drain does not move such a copy.
    pub(crate) fn written_elsewhere(&self, node: NodeId) -> Option<NodeId> {
        // No service has an empty name, so every writer counts.
        let sources = self.data_elsewhere(node, "", true);
        let mut writers = sources.iter().filter_map(|source| source.writer);
        let was_written = writers.any(|(_, binding)| binding.previous == Some(node));
        sources
            .first()
            .filter(|_| !was_written)
            .map(|source| source.node)
    }
}
