//! Keeps the old task of a stop-first update running until the new one's node has the image. Pure.
//!
//! The old task is listed in [`Service::moving`], which lets its slot have a second task. A leader of an older release
//! calls such a move off, and stops the old task at once.

use std::collections::BTreeSet;
use std::sync::Arc;

use skep_proto::image::BUILT_IN;
use skep_proto::level::Feature;
use skep_proto::node::{Availability, Node, NodeState};
use skep_proto::resources::Resources;
use skep_proto::service::{Service, Update};
use skep_proto::spec::{FailureAction, PublishMode, PullPolicy, UpdateOrder};
use skep_proto::task::{Slot, Task, TaskState};

use super::{SlotTasks, failure, fits_without};
use crate::plan::draft::Draft;
use crate::plan::{SessionState, filter, level, volumes};
use crate::state::Change;

/// Returns those of the `chosen` slots whose old task goes on running for now.
pub(super) fn keep_old_tasks(
    draft: &mut Draft<'_>,
    service: &Service,
    update: &Update,
    chosen: &[&SlotTasks],
) -> BTreeSet<Slot> {
    if chosen.is_empty() || !applies(draft, service, update) {
        return BTreeSet::new();
    }
    let old = chosen.iter().filter_map(|it| match it.old.as_slice() {
        [only] if !update.failed.contains(&it.slot) => it.running().map(|_| only),
        _ => None,
    });
    let old: Vec<&Arc<Task>> = old.collect();
    let current = draft.state.service(service.id);
    let Some(mut new) = current
        .filter(|_| !old.is_empty())
        .map(|it| Service::clone(it))
    else {
        return BTreeSet::new();
    };
    new.moving.extend(old.iter().map(|it| it.id));
    match draft.attempt(Change::PutService(Arc::new(new))) {
        Ok(()) => old.iter().map(|it| it.slot).collect(),
        Err(_) => BTreeSet::new(),
    }
}

fn applies(draft: &Draft<'_>, service: &Service, update: &Update) -> bool {
    update.config.order == UpdateOrder::StopFirst
        && service.spec.mode.replicas().is_some()
        && service.rebalance.is_none()
        && level::reached(&draft.state, Feature::KeptTasks).is_ok()
        && !needs_place_of_old_task(service)
        && a_failure_stops(update)
        // A node has plugins create their volumes along with the pull.
        && (volumes::uses_plugin(&service.spec.task) || may_lack_image(draft, service))
}

/// Whether the new task must go to the node with its data, where the old one may be in its way.
fn needs_place_of_old_task(service: &Service) -> bool {
    let (spec, mut ports) = (&service.spec.task, service.spec.ports.iter());
    (spec.is_stateful() || volumes::uses_plugin(spec))
        && (spec.reservations != Resources::default()
            || !spec.generic.is_empty()
            || spec.max_per_node.is_some()
            || ports.any(|it| it.mode == PublishMode::Host))
}

/// Whether one more failure ends the update. If it is tolerated instead, the slot is to get the new spec regardless.
fn a_failure_stops(update: &Update) -> bool {
    update.config.failure_action != FailureAction::Continue
        && failure::exceeds_ratio(update, update.failed.len().saturating_add(1))
}

/// Whether a node that can get the new task may have to fetch its image.
fn may_lack_image(draft: &Draft<'_>, service: &Service) -> bool {
    let spec = &service.spec.task;
    let image = &spec.container.image;
    if image.name == BUILT_IN {
        return false;
    }
    let Some(digest) = image
        .digest
        .filter(|_| spec.container.pull != PullPolicy::Always)
    else {
        return true;
    };
    let takes_tasks = |node: &&Arc<Node>| {
        node.status.state == NodeState::Up
            && node.spec.availability == Availability::Active
            && filter::unsuitable(spec, node).is_none()
    };
    draft.state.nodes().filter(takes_tasks).any(|node| {
        let live = draft.seen.nodes.get(&node.id);
        !live.is_some_and(|it| it.session == SessionState::Open && it.images.contains(&digest))
    })
}

/// Stops each old task whose replacement is ready, or needs its place or its address.
pub(super) fn stop_old_tasks(
    draft: &mut Draft<'_>,
    service: &Service,
    slots: &[SlotTasks],
    update: &Update,
) {
    for slot_tasks in slots
        .iter()
        .filter(|it| update.replacing.contains(&it.slot))
    {
        let (Some(new), Some(old)) = (&slot_tasks.current, slot_tasks.running()) else {
            continue;
        };
        let is_blocked = !new.status.error.is_empty();
        let is_due = service.moving.contains(&old.id)
            && match new.status.state {
                TaskState::New => is_blocked,
                TaskState::Pending => is_blocked && fits_without(draft, service, new, old),
                state => state == TaskState::Ready,
            };
        if is_due {
            draft.replace(old.id, update.to);
        }
    }
}

/// Whether an update is preparing `new` while `old` runs. A rejected task stays until the update has counted it.
pub(in crate::plan) fn is_prepared_beside(service: &Service, old: &Task, new: &Task) -> bool {
    let update = service.updating();
    let replaces =
        update.is_some_and(|it| it.replacing.contains(&old.slot) && !it.failed.contains(&old.slot));
    replaces
        && old.template != service.template
        && new.template == service.template
        && (!new.status.state.ended() || new.status.state == TaskState::Rejected)
}
