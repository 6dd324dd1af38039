//! The facts about tasks and updates that are stored in records of their own. Pure.
//!
//! A record is written in the entry that changes its task or service. Without one, the sentences of earlier releases count.

#[cfg(test)]
mod tests;

use skep_proto::ids::{ServiceId, TaskId};
use skep_proto::service::Service;
use skep_proto::task::{TaskCondition, TaskStatus};

use super::listening::is_ready;
use super::sentences::{self, UpdateCondition};
use super::{Change, Object, State};

impl State {
    pub(crate) fn task_condition(&self, task: TaskId, status: &TaskStatus) -> TaskCondition {
        let stored = self.task_conditions.get(&task).copied();
        stored.unwrap_or_else(|| sentences::task_condition(status))
    }

    pub(crate) fn update_condition(&self, service: &Service) -> UpdateCondition {
        let Some(update) = service.unfinished() else {
            return UpdateCondition::default();
        };
        let stored = self.update_conditions.get(&service.id).copied();
        stored
            .filter(|condition| condition.revision == update.to)
            .unwrap_or_else(|| sentences::update_condition(service, update))
    }

    pub(crate) fn has_unserved_requests(&self, service: &Service) -> bool {
        let stored = self.update_conditions.get(&service.id);
        stored.is_some_and(|condition| {
            condition.has_unserved_requests && condition.revision == service.revision
        })
    }

    /// Returns the change that goes with a new status. Most tasks have no condition, and need no record.
    pub(crate) fn store_task_condition(
        &self,
        task: TaskId,
        status: &TaskStatus,
        mut condition: TaskCondition,
    ) -> Option<Change> {
        // A restarted daemon does not know that the task has listened.
        if let Some(before) = self.task_conditions.get(&task) {
            condition.is_stray = before.is_stray;
            condition.has_listened |= before.has_listened;
            condition.has_listened_soon |= before.has_listened_soon;
            condition.has_stopped_accepting |= before.has_listened && condition.has_closed_ports;
        }
        let is_needed =
            condition != TaskCondition::default() || condition != self.task_condition(task, status);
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
            || condition != self.update_condition(service);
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
        let before = self.task_conditions.get(&id).copied().unwrap_or_default();
        // Another change sets this, and may have come in between.
        condition.is_stray = before.is_stray;
        let listens = condition.has_listened && !task.status.state.ended();
        // A task may catch up only because it has lost its traffic, so it is monitored again.
        let has_recovered = before.is_stuck && !condition.is_stuck;
        condition.listened_at = before
            .listened_at
            .filter(|_| !(has_recovered && listens))
            .or(listens.then(|| self.time()));
        self.task_conditions.insert(id, condition);
        let hands_over = is_ready(before) != is_ready(condition)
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
            self.update_conditions.insert(id, condition);
        }
    }

    pub(super) fn condition_records(&self) -> impl Iterator<Item = Object> + '_ {
        let tasks = self.task_conditions.iter();
        let updates = self.update_conditions.iter();
        tasks
            .map(|(id, condition)| Object::TaskCondition(*id, *condition))
            .chain(updates.map(|(id, condition)| Object::UpdateCondition(*id, *condition)))
    }
}
