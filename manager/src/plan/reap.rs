//! Deletes tasks, task specs and services that are no longer needed. Pure.

use std::collections::BTreeSet;
use std::sync::Arc;

use skep_proto::ids::{ServiceId, TaskId};
use skep_proto::limits::{TASK_HISTORY, task_size};
use skep_proto::service::Service;
use skep_proto::task::{Slot, Task, TaskState};

use super::deallocate::Acknowledged;
use super::draft::{Draft, SlotFilter};
use super::{attempt, slot_template, stateful};
use crate::state::owners::Owner;
use crate::state::{Change, State};

/// Number of terminated tasks kept per slot if the state has no cluster object.
const HISTORY: u32 = 5;

pub(super) fn collect_garbage(draft: &mut Draft<'_>) {
    let mut services: BTreeSet<ServiceId> = BTreeSet::new();
    for (service, slot) in draft.slots(SlotFilter::Leaving) {
        if draft.full() {
            break;
        }
        clear_slot(draft, service, slot);
        services.insert(service);
    }
    services.extend(draft.service_ids());
    for service in services {
        trim_history(draft, service);
        drop_templates(draft, service);
    }
    finish_removed(draft);
}

fn clear_slot(draft: &mut Draft<'_>, service: ServiceId, slot: Slot) {
    let tasks: Vec<Arc<Task>> = draft.state.tasks_in(service, slot).cloned().collect();
    let mut history: Vec<&Arc<Task>> = Vec::new();
    for task in &tasks {
        if task.desired <= TaskState::Running {
            continue;
        }
        if task.node.is_none() {
            delete(draft, task);
        } else if ended_before(draft, task) && task.attachments.is_empty() {
            if task.desired == TaskState::Remove {
                delete(draft, task);
            } else {
                history.push(task);
            }
        }
    }
    let kept = draft
        .state
        .cluster()
        .map_or(HISTORY, |cluster| cluster.spec.task_history);
    let kept = usize::try_from(kept).unwrap_or(usize::MAX);
    history.sort_by_key(|task| (std::cmp::Reverse(task.created), task.id));
    if history.len() <= kept {
        return;
    }
    let needed = still_needed(&draft.state, service, slot);
    let service = draft.state.service(service);
    // Only its task shows that a run has started, and must not start again.
    if service.is_some_and(|job| matches!(draft.state.owner(job), Some(Owner::Run(_)))) {
        return;
    }
    let with_data =
        service.and_then(|service| Some(stateful::last_user(&draft.state, service, slot)?.id));
    // It shows that the next task should listen, however many have crashed in between.
    let listener = service.and_then(|service| Some(draft.state.last_listener(service, slot)?.id));
    for task in history.into_iter().skip(kept) {
        if ![needed, with_data, listener].contains(&Some(task.id)) {
            delete(draft, task);
        }
    }
}

/// The ended task that is kept however short the task history is: it holds its slot empty, or shows how the last run went.
/// Deleting it along with making its restart would also empty the slot for a moment, which resets the restart counters.
fn still_needed(state: &State, service: ServiceId, slot: Slot) -> Option<TaskId> {
    let service = state.service(service)?;
    let tasks = state.tasks_in(service.id, slot);
    let mut wanted = tasks.filter(|task| task.desired <= TaskState::Running);
    let last_run = wanted.find_map(|next| {
        let last = attempt::previous(state, next)?;
        let needed = next.status.state < TaskState::Running
            || service.unfinished().is_some()
            || last.status.state == TaskState::Complete;
        needed.then_some(last)
    });
    last_run
        .or_else(|| attempt::interrupted(state, service, slot))
        .or_else(|| attempt::interrupted_beside(state, service, slot))
        .map(|task| task.id)
}

/// Whether the task's termination is committed: a task that terminates in this pass is deleted in the next.
fn ended_before(draft: &Draft<'_>, task: &Task) -> bool {
    draft
        .base
        .task(task.id)
        .is_some_and(|task| task.status.state.ended())
}

fn delete(draft: &mut Draft<'_>, task: &Task) {
    draft.change(Change::DeleteTask {
        task: task.id,
        version: task.version,
    });
}

/// Ended tasks keep their specs in the service. Those of the oldest specs go early when the specs are large.
fn trim_history(draft: &mut Draft<'_>, id: ServiceId) {
    let Some(service) = draft
        .state
        .service(id)
        .filter(|service| service.templates.len() > 1)
    else {
        return;
    };
    let mut bytes = 0usize;
    let mut newest_first = service.templates.iter().rev();
    let Some((&too_old, _)) = newest_first.find(|(_, spec)| {
        bytes = bytes.saturating_add(task_size(spec));
        bytes > TASK_HISTORY.max
    }) else {
        return;
    };
    let old = draft.state.tasks_of(id).filter(|task| {
        task.template <= too_old
            && task.template != service.template
            && task.desired > TaskState::Running
            && task.attachments.is_empty()
            && ended_before(draft, task)
    });
    for task in old.cloned().collect::<Vec<_>>() {
        if draft.full_for(task.id) {
            return;
        }
        delete(draft, &task);
    }
}

/// Drops the task specs that no task references, except the current one, and the VIPs on networks that no remaining
/// spec uses.
fn drop_templates(draft: &mut Draft<'_>, id: ServiceId) {
    let Some(service) = draft.state.service(id).cloned() else {
        return;
    };
    if service.templates.len() <= 1 {
        return;
    }
    // A task deleted in this pass still references its spec in the state that the entry is applied to.
    let before = draft.base.tasks_of(id).chain(draft.state.tasks_of(id));
    let mut named: BTreeSet<u64> = before.map(|task| task.template).collect();
    named.insert(service.template);
    named.extend(slot_template::previous_template(&service));
    let mut new = Service::clone(&service);
    new.templates.retain(|revision, _| named.contains(revision));
    if new.templates.len() < service.templates.len() {
        let used = new.templates.values().flat_map(|spec| &spec.networks);
        let used: BTreeSet<_> = used.map(|used| used.network).collect();
        new.vips.retain(|network, _| used.contains(network));
        draft.change(Change::PutService(Arc::new(new)));
    }
}

/// Deletes a removed service once its tasks are gone and all nodes have acknowledged the removal of its VIPs.
fn finish_removed(draft: &mut Draft<'_>) {
    let mut acknowledged = Acknowledged::default();
    let removed: Vec<Arc<Service>> = draft.state.removed_services().cloned().collect();
    for service in removed {
        if draft.state.tasks_of(service.id).next().is_some() {
            continue;
        }
        let committed = draft
            .base
            .service(service.id)
            .filter(|found| found.removed.is_some());
        let Some(since) = committed.map(|found| found.version) else {
            continue;
        };
        if service
            .vips
            .keys()
            .all(|network| acknowledged.knows(draft, *network, since))
        {
            let (id, version) = (service.id, service.version);
            draft.change(Change::DeleteService {
                service: id,
                version,
            });
        }
    }
}
