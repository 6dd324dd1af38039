//! Which slots belong to a canary. Pure.

use std::collections::BTreeSet;

use skep_proto::service::{Service, Update, UpdateState};
use skep_proto::task::{Slot, TaskState};

use crate::state::State;

pub(super) fn new_slots<'a>(
    state: &'a State,
    service: &'a Service,
) -> impl Iterator<Item = Slot> + 'a {
    let tasks = state.tasks_of(service.id);
    let new = tasks
        .filter(|task| task.desired <= TaskState::Running && task.template == service.template);
    new.map(|task| task.slot)
}

/// Whether a slot that had the new spec gets it again. While its node was drained, other slots may have taken its place
/// in the canary.
pub(super) fn is_still_canary(state: &State, service: &Service, slot: Slot) -> bool {
    let Some(update) = service.unfinished() else {
        return true;
    };
    let Some(first) = update.canary_of() else {
        return true;
    };
    let mut others: BTreeSet<Slot> = new_slots(state, service).collect();
    others.extend(&update.replacing);
    others.remove(&slot);
    others.len() < usize::try_from(first).unwrap_or(usize::MAX)
}

/// Resumes a holding canary that has something new to prove: it starts on another slot, or has another port.
pub(super) fn begins(update: &mut Update) {
    if update.state == UpdateState::Canary {
        update.state = UpdateState::Updating;
        "update in progress".clone_into(&mut update.message);
    }
}
