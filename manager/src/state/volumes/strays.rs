//! Finds the readers that a writer has left on another node. The planner replaces them. Pure.

use std::path::Path;
use std::sync::Arc;

use skep_proto::backup::is_bind;
use skep_proto::ids::{NodeId, TaskId};
use skep_proto::spec::RestartCondition;
use skep_proto::task::{Task, TaskState};

use super::{Volume, VolumeEdit};
use crate::state::{Mark, State};

impl State {
    /// Returns the running tasks that read data which is now written on another node.
    pub(crate) fn strays(&self) -> impl Iterator<Item = &Arc<Task>> {
        let tasks = self.index.strays.iter().filter_map(|id| self.task(*id));
        tasks.filter(|task| task.desired <= TaskState::Running && self.gives_way(task))
    }

    /// A task that runs goes on serving until it is replaced. Any other stops at once.
    pub(super) fn note_stray(&mut self, id: TaskId) {
        let running = self
            .task(id)
            .filter(|task| task.status.state == TaskState::Running);
        let Some(task) = running.cloned() else {
            return self.shut_down(id);
        };
        let mut condition = task.condition.unwrap_or_default();
        condition.is_stray = true;
        self.put_task_condition(id, condition);
        self.mark(Mark::Slot(task.service, task.slot));
    }
}

impl Volume {
    /// Returns the nodes on which another service than `reader` writes to a local copy.
    pub(crate) fn writer_nodes(&self, state: &State, reader: &str, is_path: bool) -> Vec<NodeId> {
        // A bind mount is often writable without need, so only a write counts.
        let mounted = self
            .mounts
            .iter()
            .filter(|((_, task), _)| !is_path && super::is_wanted(state, *task));
        let all = mounted
            .map(|((user, _), mount)| (user, &mount.binding))
            .chain(&self.users);
        let writers = all.filter(|(user, binding)| {
            binding.writable
                && &*user.service != reader
                && state.service_named(&user.service).is_some()
        });

        let mut nodes = Vec::from_iter(writers.map(|(_, binding)| binding.node));
        nodes.sort();
        nodes.dedup();
        if self.copies.values().any(|copy| copy.shared) {
            nodes.clear();
        }
        nodes
    }
}

impl VolumeEdit<'_> {
    /// Finds the tasks that only read this data, and do so on a node where nobody writes it.
    pub(super) fn find_strays(&mut self) {
        let state = self.state;
        let name = self.name;
        let is_within = |source: &str| Path::new(source).starts_with(name);
        for service in state.services() {
            let spec = &service.spec;
            let mut mounts = spec.task.container.mounts.iter();
            if !mounts.any(|mount| mount.read_only && mount.data_source().is_some_and(is_within)) {
                continue;
            }
            let writers = self
                .volume
                .writer_nodes(state, &spec.name, is_bind(self.name));
            let has_successors =
                !spec.mode.is_job() && spec.task.restart.condition != RestartCondition::None;
            if !has_successors || !state.can_follow(service, &writers) {
                continue;
            }

            let strays = state.tasks_of(service.id).filter(|task| {
                task.desired <= TaskState::Running
                    && task.node.is_some_and(|node| !writers.contains(&node))
                    && !state.has_own_data(service, task.slot)
            });
            self.strays.extend(strays.map(|task| task.id));
        }
    }
}
