//! Whether a service may be taken back to an earlier version without a user's decision. Pure.
//!
//! A new image may convert its data when it starts, and the old image may then damage that data.

use skep_proto::service::Service;
use skep_proto::spec::ServiceSpec;
use skep_proto::task::{Task, TaskState};

use super::inherit::same_image;
use crate::plan::data::{self, writes_data};
use crate::state::{State, task_condition};

/// Returns why a service must not return to `target` by itself, if so.
pub(crate) fn rollback_risk(
    state: &State,
    service: &Service,
    target: &ServiceSpec,
) -> Option<&'static str> {
    if !data::has_local_data(&target.task) && !state.uses_anonymous_volumes(service) {
        return None;
    }

    let image = &service.spec.task.container.image;
    let mut writers = state.tasks_of(service.id).filter(|task| {
        let spec = service.templates.get(&task.template);
        spec.is_some_and(|spec| spec.container.image == *image)
            && writes_data(state, task)
            && may_have_started(state, task)
    });
    (!same_image(&service.spec, target) && writers.next().is_some())
        .then_some("its new image may have converted its data")
}

/// Returns why the tasks of a service must not be stopped for a failure elsewhere, if so.
pub(crate) fn interruption_risk(state: &State, service: &Service) -> Option<&'static str> {
    let is_starting = state.tasks_of(service.id).any(|task| {
        task.template == service.template
            && (task.desired, task.status.state) == (TaskState::Running, TaskState::Running)
            && task_condition(task).has_closed_ports
            && writes_data(state, task)
    });
    (is_starting && service.undoing().is_none())
        .then_some("it does not listen yet, and may be working on its data")
}

fn may_have_started(state: &State, task: &Task) -> bool {
    // Its node may start it before it learns of a rollback.
    let is_due = task.desired == TaskState::Running
        && (TaskState::Ready..=TaskState::Running).contains(&task.status.state);
    // The task history may have dropped the attempt before a restart.
    let is_restart = task.start_at.is_some();
    is_due
        || is_restart
        || state.times(task.id).running.is_some()
        || task.status.exit_code.is_some()
}
