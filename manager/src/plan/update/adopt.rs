//! Keeps tasks whose node already meets the constraints that an update changes. Pure.

use std::sync::Arc;

use skep_proto::service::Service;
use skep_proto::task::{Task, TaskState};

use crate::plan::draft::Draft;
use crate::plan::{attempt, suitability};
use crate::state::{Change, State};

/// Gives `task` the task spec in force if that needs no new container; says whether it did.
pub(in crate::plan) fn adopt(draft: &mut Draft<'_>, service: &Service, task: &Task) -> bool {
    let fits = fits(&draft.state, service, task);
    if fits {
        draft.change(Change::PutTask(Arc::new(Task {
            template: service.template,
            ..task.clone()
        })));
    }
    fits
}

fn fits(state: &State, service: &Service, task: &Task) -> bool {
    let node = task.node.and_then(|id| state.node(id));
    let (Some(node), Some(old)) = (node, service.templates.get(&task.template)) else {
        return false;
    };
    let works = match task.status.state {
        TaskState::Running => true,
        ended if ended.ended() => attempt::succeeded(state, service, task),
        _ => task.start_at.is_none(),
    };
    // Ports are not part of a task spec: the oldest revision with this one says which the task has.
    let mut since = service
        .history
        .iter()
        .filter(|it| it.number >= task.template);
    works
        && old.differs_only_in_constraints(&service.spec.task)
        && suitability::unsuitable(&service.spec.task, node).is_none()
        && since
            .find(|it| it.spec.task == **old)
            .is_some_and(|it| it.spec.same_ports(&service.spec))
}
