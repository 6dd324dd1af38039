//! Finds the services that differ between two states, at a cost that follows the difference. Pure.

use std::collections::BTreeSet;

use imbl::ordmap::DiffItem;
use skep_proto::ids::ServiceId;

use super::State;

/// Returns the key of a difference, with the newer value if there are two.
pub(super) fn entry<'a, K, V>(item: DiffItem<'a, 'a, K, V>) -> (&'a K, &'a V) {
    match item {
        DiffItem::Add(key, value) | DiffItem::Remove(key, value) => (key, value),
        DiffItem::Update { new, .. } => new,
    }
}

impl State {
    /// Returns the services whose spec, tasks, runs, volumes or nodes differ in `before`.
    pub(crate) fn services_changed_since(&self, before: &Self) -> BTreeSet<ServiceId> {
        let services = before.services.diff(&self.services);
        let mut changed = BTreeSet::from_iter(services.map(|item| *entry(item).0));

        let tasks = before.tasks.diff(&self.tasks);
        changed.extend(tasks.map(|item| entry(item).1.task.service));
        changed.extend(self.jobs_changed_since(before));
        for item in before.volumes.records.diff(&self.volumes.records) {
            changed.extend(
                entry(item)
                    .1
                    .mounts
                    .values()
                    .map(|mount| mount.binding.service),
            );
        }

        let nodes = before.nodes.diff(&self.nodes).map(|item| *entry(item).0);
        let serving = before.serving.diff(&self.serving);
        let conditions = before.conditions.diff(&self.conditions);
        let nodes = nodes.chain(conditions.map(|item| *entry(item).0));
        let nodes = Vec::from_iter(nodes.chain(serving.map(|item| *entry(item).0)));
        if !nodes.is_empty() {
            changed.extend(self.index.global.iter().copied());
        }
        for node in nodes {
            changed.extend(self.tasks_on(node).map(|task| task.service));
        }
        changed
    }
}
