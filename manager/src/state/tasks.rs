//! The task table. Pure.
//!
//! A write copies a node of the table while an older state shares it. In the order of their random ids, the tasks of one
//! entry would lie in as many nodes, and a large entry would copy the whole table. So the table is ordered by the low
//! half of the id, which a leader counts up: tasks that were created together are neighbours. Any other id only loses that.

use std::cmp::Ordering;
use std::sync::Arc;

use skep_proto::ids::TaskId;
use skep_proto::task::Task;

use super::{State, TaskTimes};

/// A task id in the order of the table.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) struct TaskKey(pub(super) TaskId);

impl Ord for TaskKey {
    fn cmp(&self, other: &Self) -> Ordering {
        let rank = |key: &Self| key.0.bits().rotate_left(64);
        rank(self).cmp(&rank(other))
    }
}

impl PartialOrd for TaskKey {
    fn partial_cmp(&self, other: &Self) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}

/// A task and its timestamps. Holds only pointers, because several copies of a table's node are alive at once.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(super) struct TaskEntry {
    pub(super) task: Arc<Task>,
    /// `None` while all fields have their defaults.
    times: Option<Arc<TaskTimes>>,
}

impl TaskEntry {
    pub(super) fn new(task: Arc<Task>, times: TaskTimes) -> Self {
        let times = (times != TaskTimes::default()).then(|| Arc::new(times));
        Self { task, times }
    }

    pub(super) fn times(&self) -> TaskTimes {
        self.times.as_deref().copied().unwrap_or_default()
    }
}

impl State {
    /// Returns a task.
    pub fn task(&self, id: TaskId) -> Option<&Arc<Task>> {
        self.tasks.get(&TaskKey(id)).map(|it| &it.task)
    }

    /// All tasks, ascending by id. This sorts them; see [`State::tasks_unordered`].
    pub fn tasks(&self) -> impl Iterator<Item = &Arc<Task>> {
        self.tasks_where(|_| true)
    }

    /// All tasks, in an order that may differ between releases.
    pub fn tasks_unordered(&self) -> impl Iterator<Item = &Arc<Task>> {
        self.tasks.values().map(|it| &it.task)
    }

    /// The tasks that match, ascending by id. Scans the whole table.
    pub(crate) fn tasks_where(
        &self,
        matches: impl Fn(&Task) -> bool,
    ) -> impl Iterator<Item = &Arc<Task>> {
        let found = self.tasks.iter().filter(|(_, it)| matches(&it.task));
        let mut found = Vec::from_iter(found.map(|(key, it)| (key.0, &it.task)));
        found.sort_unstable_by_key(|(id, _)| *id);
        found.into_iter().map(|(_, task)| task)
    }

    /// Returns a task's lifecycle timestamps.
    pub fn times(&self, task: TaskId) -> TaskTimes {
        let entry = self.tasks.get(&TaskKey(task));
        entry.map(TaskEntry::times).unwrap_or_default()
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;
    use crate::plan::Ids;

    #[test]
    fn tasks_created_together_are_neighbours_with_distinct_short_ids() {
        let mut generator = Ids::new(7);
        let ids = Vec::from_iter((0..1000).map(|_| generator.task()));
        assert!(ids.iter().copied().map(TaskKey).is_sorted());
        let short = BTreeSet::from_iter(ids.iter().map(|id| id.hostname()));
        assert_eq!(short.len(), ids.len());
    }
}
