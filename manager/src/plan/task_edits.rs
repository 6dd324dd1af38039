//! Creates and ends the tasks of a slot in a draft. Pure.

use std::sync::Arc;

use skep_proto::ids::{ServiceId, TaskId};
use skep_proto::service::{Service, Update};
use skep_proto::spec::UpdateOrder;
use skep_proto::task::{Slot, Task, TaskState, TaskStatus};
use skep_proto::time::ClusterTime;

use super::draft::Draft;
use super::stop::Purpose;
use super::{attempt, data, slot_template};
use crate::state::Change;
use crate::state::owners::Owner;

pub(super) fn end(draft: &mut Draft<'_>, task: TaskId) {
    draft.change(Change::SetDesired {
        task,
        desired: TaskState::Shutdown,
    });
}

pub(super) fn empty(draft: &mut Draft<'_>, service: ServiceId, slot: Slot) {
    let tasks = draft.state.tasks_in(service, slot);
    let tasks: Vec<TaskId> = tasks
        .filter(|task| task.desired < TaskState::Remove)
        .map(|task| task.id)
        .collect();
    for task in tasks {
        draft.change(Change::SetDesired {
            task,
            desired: TaskState::Remove,
        });
    }
}

/// Creates a task. One with `start_at` is a restart of a task that exited by itself.
pub(super) fn create_task(
    draft: &mut Draft<'_>,
    service: &Service,
    slot: Slot,
    start_at: Option<ClusterTime>,
) {
    let waits = start_at.is_some_and(|at| at > draft.now);
    let desired = if waits {
        TaskState::Ready
    } else {
        TaskState::Running
    };
    put_new(draft, service, slot, (desired, start_at));
}

/// A new task. It is held until the one before it in its slot is over where two at once could spoil something: what a
/// job does, or files; and where an update that stops first is at this slot.
///
/// A slot whose task was interrupted and is never restarted stays empty until the service has another spec; says whether
/// there is a new task.
pub(super) fn start_new_task(draft: &mut Draft<'_>, service: &Service, slot: Slot) -> bool {
    if let Some(last) = attempt::interrupted(&draft.state, service, slot) {
        let waits = service
            .unfinished()
            .is_some_and(|it| it.state.paused() || it.holds_back());
        if waits || last.template == service.template {
            return false;
        }
        put_from(
            draft,
            service,
            service.template,
            slot,
            (TaskState::Ready, None),
        );
        return true;
    }
    let job = service.spec.mode.is_job();
    let stops_first =
        |it: &Update| it.config.order == UpdateOrder::StopFirst && it.replacing.contains(&slot);
    let stops = |task: &Task| {
        task.desired > TaskState::Running && service.unfinished().is_some_and(stops_first)
    };
    let in_the_way = {
        let state = &draft.state;
        let mut before = state.tasks_in(service.id, slot);
        before.any(|task| {
            !task.status.state.ended() && (job || stops(task) || data::writes(state, task))
        })
    };
    if in_the_way {
        put_new(draft, service, slot, (TaskState::Ready, None));
    } else {
        create_task(draft, service, slot, None);
    }
    true
}

pub(super) fn put_new(
    draft: &mut Draft<'_>,
    service: &Service,
    slot: Slot,
    start: (TaskState, Option<ClusterTime>),
) {
    let template = slot_template::template_for(&draft.state, service, slot);
    put_from(draft, service, template, slot, start);
}

pub(super) fn put_from(
    draft: &mut Draft<'_>,
    service: &Service,
    template: u64,
    slot: Slot,
    (desired, start_at): (TaskState, Option<ClusterTime>),
) {
    // A command that a user has run by hand is never repeated, whatever has ended it.
    if matches!(draft.base.owner(service), Some(Owner::Run(_)))
        && draft.base.tasks_of(service.id).next().is_some()
    {
        return;
    }
    let task = Task {
        id: draft.ids.task(),
        version: 0,
        service: service.id,
        template,
        slot,
        node: None,
        desired,
        status: TaskStatus::of(TaskState::New, draft.wall),
        created: draft.now,
        start_at,
        lease_end: None,
        condition: None,
        attachments: Vec::new(),
    };
    draft.change(Change::PutTask(Arc::new(task)));
}

/// Stops those of the tasks that the guard allows a drain to stop now.
pub(super) fn stop_guarded(draft: &mut Draft<'_>, mut tasks: Vec<Arc<Task>>) {
    let mut guard = draft.guard();
    tasks.retain(|task| guard.grant(task, Purpose::Drain));
    if let Some(at) = guard.next_change() {
        draft.wake(at);
    }
    for task in tasks {
        end(draft, task.id);
    }
}
