//! The one check for a task that gets a volume without the data of that name. The warning of a deploy, the problem in
//! `skep status` and the costs of a drain all come from here. Pure.

use skep_proto::ids::NodeId;

use super::{Binding, Volume, VolumeUser};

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
