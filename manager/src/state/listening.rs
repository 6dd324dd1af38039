//! Compares a task that listens on none of its published ports with the earlier tasks of its slot. Pure.
//!
//! A closed port alone is no fault: many services publish one that they do not use.

use std::time::Duration;

use skep_proto::level::ClusterFeature;
use skep_proto::service::Service;
use skep_proto::task::{Task, TaskState};

use super::{Serving, State};

/// A node has reported closed ports by then.
const REPORTED_WITHIN: Duration = Duration::from_secs(2);

impl State {
    pub(crate) fn has_closed_ports(&self, task: &Task) -> bool {
        self.task_condition(task.id, &task.status).has_closed_ports
    }

    /// Whether a running task has closed ports, although an earlier task of its slot has listened on the same.
    pub(crate) fn has_stopped_listening(&self, service: &Service, task: &Task) -> bool {
        let has_listened = |other: &Task| {
            let times = self.times(other.id);
            let has_lasted = times
                .running
                .is_some_and(|at| times.ended.unwrap_or(self.time()).since(at) >= REPORTED_WITHIN);
            let node = other.node.and_then(|id| self.node(id));
            other.created < task.created
                && has_lasted
                && !self.has_closed_ports(other)
                && node.is_some_and(|node| {
                    node.description.level >= ClusterFeature::Conditions.level()
                })
                && service
                    .kept(other.template)
                    .is_none_or(|old| old.spec.ports == service.spec.ports)
        };
        task.status.state == TaskState::Running
            && self.has_closed_ports(task)
            && self.supports(ClusterFeature::Conditions)
            && self
                .tasks_in(task.service, task.slot)
                .any(|other| has_listened(other))
    }

    /// Whether the predecessor of a task with closed ports still takes its connections.
    pub(super) fn is_covered_by_predecessor(&self, task: &Task) -> bool {
        let is_closed = |task: &Task| {
            self.task_conditions
                .get(&task.id)
                .is_some_and(|condition| condition.has_closed_ports)
        };
        is_closed(task)
            && self.tasks_in(task.service, task.slot).any(|other| {
                let is_on = |network| other.attachments.iter().any(|at| at.network == network);
                other.created < task.created
                    && !is_closed(other)
                    && self.serving(other) == Serving::Yes
                    && task.attachments.iter().all(|at| is_on(at.network))
            })
    }
}
