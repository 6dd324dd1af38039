//! Counts tasks from the indexes, without looking each one up. Pure.

use skep_proto::ids::{NodeId, ServiceId};
use skep_proto::node::Node;
use skep_proto::task::{Task, TaskState};

use super::{Load, State};

/// Whether a task runs and should run.
pub(super) fn runs(task: &Task) -> bool {
    (task.status.state, task.desired) == (TaskState::Running, TaskState::Running)
}

impl State {
    /// Counts the tasks of a service that run and should run, on nodes that are not down.
    pub(crate) fn running_tasks(&self, service: ServiceId) -> usize {
        let is_cut_off =
            !self.index.down.is_empty() && self.spread(service).any(|(node, _)| self.is_down(node));
        if is_cut_off {
            let running = self.tasks_of(service).filter(|it| runs(it));
            let reachable = running.filter(|it| it.node.is_none_or(|id| !self.is_down(id)));
            return reachable.count();
        }
        self.index
            .running
            .get(&service)
            .map_or(0, |it| *it as usize)
    }

    /// Returns each node with its [`State::load_of`] and [`State::spread_of`], ascending by id.
    pub(crate) fn nodes_with_usage(
        &self,
        service: ServiceId,
    ) -> impl Iterator<Item = (&Node, Load, u32)> {
        let mut load = sorted_lookup(self.index.loads.iter().map(|(id, it)| (*id, *it)));
        let mut spread = sorted_lookup(self.spread(service));
        let nodes = self.nodes.iter();
        nodes.map(move |(id, node)| (&**node, load(*id), spread(*id)))
    }

    fn spread(&self, service: ServiceId) -> impl Iterator<Item = (NodeId, u32)> {
        let range = (service, NodeId::new(0))..=(service, NodeId::new(u128::MAX));
        let counts = self.index.spread.range(range);
        counts.map(|((_, node), count)| (*node, *count))
    }
}

/// Looks up ascending ids in ascending entries. A missing one has the default value.
fn sorted_lookup<V: Default>(
    entries: impl Iterator<Item = (NodeId, V)>,
) -> impl FnMut(NodeId) -> V {
    let mut entries = entries.peekable();
    move |id| {
        while entries.next_if(|it| it.0 < id).is_some() {}
        entries
            .next_if(|it| it.0 == id)
            .map_or_else(V::default, |it| it.1)
    }
}
