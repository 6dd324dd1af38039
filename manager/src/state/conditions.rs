//! Reads and sets the conditions of tasks and updates. Pure.
//!
//! On disk, a condition is a record of its own, in the entry that changes its task or service. Without one, the sentences of
//! earlier releases count.

#[cfg(test)]
mod tests;

use std::sync::Arc;

use skep_proto::ids::{ServiceId, TaskId};
use skep_proto::service::{Service, UpdateCondition};
use skep_proto::task::{Task, TaskCondition, TaskStatus};

use super::tasks::TaskKey;
use super::{Change, Object, State, sentences};

pub(crate) fn task_condition(task: &Task) -> TaskCondition {
    task.condition
        .unwrap_or_else(|| sentences::task_condition(&task.status))
}

pub(crate) fn update_condition(service: &Service) -> UpdateCondition {
    let Some(update) = service.unfinished() else {
        return UpdateCondition::default();
    };
    service
        .condition
        .filter(|condition| condition.revision == update.to)
        .unwrap_or_else(|| sentences::update_condition(service, update))
}

impl State {
    /// Returns the change that goes with a new status. Most tasks have no condition, and need no record.
    pub(crate) fn store_task_condition(
        &self,
        task: TaskId,
        status: &TaskStatus,
        mut condition: TaskCondition,
    ) -> Option<Change> {
        // A restarted daemon does not know that the task has listened.
        let stored = self.task(task).and_then(|task| task.condition);
        if let Some(before) = stored {
            condition.is_stray = before.is_stray;
            condition.has_listened |= before.has_listened;
            condition.has_listened_soon |= before.has_listened_soon;
            condition.has_stopped_accepting |= before.has_listened && condition.has_closed_ports;
        }
        let known = stored.unwrap_or_else(|| sentences::task_condition(status));
        let is_needed = condition != TaskCondition::default() || condition != known;
        is_needed.then_some(Change::SetTaskCondition(task, condition))
    }

    /// The same for the new form of a service.
    pub(crate) fn store_update_condition(
        &self,
        service: &Service,
        condition: UpdateCondition,
    ) -> Option<Change> {
        let is_needed = condition.needs_request
            || condition.has_closed_port
            || condition.waits_for_image
            || condition != update_condition(service);
        is_needed.then_some(Change::SetUpdateCondition(service.id, condition))
    }

    /// Does nothing if the entry's change of the task was dropped.
    pub(super) fn set_task_condition(&mut self, id: TaskId, mut condition: TaskCondition) {
        let Some(task) = self
            .task(id)
            .filter(|task| task.version == self.meta.index)
            .cloned()
        else {
            return;
        };
        let before = task.condition.unwrap_or_default();
        // Another change sets this, and may have come in between.
        condition.is_stray = before.is_stray;
        let listens = condition.has_listened && !task.status.state.ended();
        // A task may catch up only because it has lost its traffic, so it is monitored again.
        let has_recovered = before.is_stuck && !condition.is_stuck;
        condition.listened_at = before
            .listened_at
            .filter(|_| !(has_recovered && listens))
            .or(listens.then(|| self.time()));
        self.put_task_condition(id, condition);
        let hands_over = before.is_ready() != condition.is_ready()
            && self
                .tasks_in(task.service, task.slot)
                .any(|other| other.id != id && !other.status.state.ended());
        if (hands_over || before.has_stopped_accepting != condition.has_stopped_accepting)
            && let Some(node) = task.node
        {
            self.touch_networks_of(node);
        }
    }

    /// Does nothing if the entry's change of the service was dropped.
    pub(super) fn set_update_condition(&mut self, id: ServiceId, condition: UpdateCondition) {
        if self
            .service(id)
            .is_some_and(|service| service.version == self.meta.index)
        {
            self.put_update_condition(id, condition);
        }
    }

    /// Leaves the task's version as it is.
    pub(super) fn put_task_condition(&mut self, id: TaskId, condition: TaskCondition) {
        if let Some(entry) = self.tasks.get_mut(&TaskKey(id)) {
            Arc::make_mut(&mut entry.task).condition = Some(condition);
            self.index.strays.extend(condition.is_stray.then_some(id));
        }
    }

    /// Leaves the service's version as it is.
    pub(super) fn put_update_condition(&mut self, id: ServiceId, condition: UpdateCondition) {
        if let Some(service) = self.services.get_mut(&id) {
            Arc::make_mut(service).condition = Some(condition);
        }
    }

    pub(super) fn condition_records(&self) -> impl Iterator<Item = Object> + '_ {
        let tasks = self.tasks_where(|task| task.condition.is_some());
        let tasks = tasks.filter_map(|task| Some(Object::TaskCondition(task.id, task.condition?)));
        let updates = self
            .services
            .values()
            .filter_map(|service| Some(Object::UpdateCondition(service.id, service.condition?)));
        tasks.chain(updates)
    }
}
