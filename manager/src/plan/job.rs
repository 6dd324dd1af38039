//! Orchestrates a replicated job: runs tasks until enough have succeeded, with limited concurrency. Pure.
//!
//! A slot is done when a task of the newest spec has completed in it. A new spec starts the job over: tasks of an older
//! spec are stopped and no longer count.

use std::collections::BTreeSet;
use std::sync::Arc;

use skep_proto::service::Service;
use skep_proto::spec::Mode;
use skep_proto::task::{Slot, Task, TaskState};

use super::claim::{Claim, claim};
use super::draft::Draft;
use super::{restart_policy, task_edits};

pub(super) fn advance(draft: &mut Draft<'_>, service: &Service) {
    let Mode::ReplicatedJob {
        total,
        max_concurrent,
    } = service.spec.mode
    else {
        return;
    };
    let tasks: Vec<Arc<Task>> = draft.state.tasks_of(service.id).cloned().collect();
    let mut held: BTreeSet<Slot> = BTreeSet::new();
    let mut active = 0u32;
    for task in &tasks {
        if draft.full() {
            return;
        }
        if claim(&draft.state, service, task.slot) != Claim::Fill {
            task_edits::empty(draft, service.id, task.slot);
        } else if task.desired <= TaskState::Running && task.template != service.template {
            task_edits::end(draft, task.id);
        } else if task.desired <= TaskState::Running {
            held.insert(task.slot);
            if restart_policy::still_counts(&draft.state, service, task) {
                active = active.saturating_add(1);
            }
        }
    }
    for slot in (1..=total).map(Slot::Replica) {
        if active >= max_concurrent || draft.full() {
            return;
        }
        if !held.contains(&slot) && task_edits::start_new_task(draft, service, slot) {
            active = active.saturating_add(1);
        }
    }
}
