//! Counts the slots of a service by whether they have a healthy task, and why not. Pure.

use std::sync::Arc;

use skep_proto::service::Service;
use skep_proto::task::{Slot, Task, TaskState};
use skep_proto::time::ClusterTime;

use super::Guard;
use crate::plan::claim::{Claim, all_slots, claim};
use crate::plan::{attempt, moved_data, restart_policy};

/// Numbers of slots. One is in none of them if it has done its work, is never filled again, or fits on no node: waiting
/// for it would not help.
#[derive(Clone, Copy, Default)]
pub(super) struct Census {
    /// With a healthy task, including `surplus`.
    pub(super) healthy: usize,
    /// With a healthy task, although they are scaled away.
    pub(super) surplus: usize,
    /// Among `healthy`: their task has yet to survive an update's monitor time, or the point at which it crashed before.
    pub(super) unproven: usize,
    /// When the first of those will have.
    pub(super) next_proof: Option<ClusterTime>,
    /// Their task is on its first attempt, or waits for its node to return.
    pub(super) starting: usize,
    /// Their task gets a node once its predecessor has stopped or its volume has moved.
    pub(super) waiting: usize,
    /// Their task has failed, including `restarting`.
    pub(super) failing: usize,
    /// An update would replace their task, or has yet to count its restart as a failure.
    pub(super) restarting: usize,
    /// One of those in `starting` or `waiting`, or else any without a healthy task.
    pub(super) awaited: Option<Slot>,
}

fn add(count: &mut usize) {
    *count = count.saturating_add(1);
}

impl Census {
    pub(super) fn take(guard: &Guard<'_>, service: &Service) -> Self {
        let (state, mut census) = (guard.state, Self::default());
        for slot in all_slots(state, service) {
            let mut tasks = state.tasks_in(service.id, slot);
            let (claim, healthy) = (
                claim(state, service, slot),
                tasks.find(|it| guard.is_healthy(it)),
            );
            let until = healthy
                .filter(|_| claim == Claim::Fill)
                .and_then(|it| guard.unproven_until(service, it));
            if let Some(until) = until {
                add(&mut census.unproven);
                census.next_proof = Some(census.next_proof.map_or(until, |it| it.min(until)));
            }
            match (claim, healthy.is_some()) {
                (Claim::Fill, false) => {
                    let before = (census.starting, census.waiting);
                    census.add_unhealthy(guard, service, slot);
                    if census.awaited.is_none() || before != (census.starting, census.waiting) {
                        census.awaited = Some(slot);
                    }
                }
                (Claim::Fill | Claim::Keep, true) => add(&mut census.healthy),
                (Claim::Empty, true) => {
                    add(&mut census.healthy);
                    add(&mut census.surplus);
                }
                (Claim::Keep | Claim::Empty, false) => {}
            }
        }
        census
    }

    /// The slots whose task keeps failing, whether or not it runs at the moment.
    pub(super) fn unreliable(self) -> usize {
        self.failing.saturating_add(self.unproven)
    }

    fn add_unhealthy(&mut self, guard: &Guard<'_>, service: &Service, slot: Slot) {
        let (state, update) = (guard.state, service.unfinished());
        let tasks = || state.tasks_in(service.id, slot);
        let wanted = tasks().filter(|it| it.desired <= TaskState::Running);
        let Some(task) = wanted.max_by_key(|it| (it.node.is_some(), it.created, it.id)) else {
            if attempt::interrupted(state, service, slot).is_none() {
                add(&mut self.starting);
            }
            return;
        };
        if attempt::has_done_its_work(state, service, task) {
            // A server that has exited with 0 is missed until it is back. Its restart delay holds up no update.
            match task.status.state {
                _ if !attempt::is_server(service, task) => {}
                TaskState::Starting => add(&mut self.starting),
                _ => add(&mut self.failing),
            }
            return;
        }
        let status = &task.status;
        let is_retry = task.start_at.is_some() && status.state < TaskState::Running;
        if task.node.is_none() && !status.error.is_empty() {
            let stops = |it: &Arc<Task>| {
                !it.status.state.ended() && it.node.is_some_and(|id| !state.is_down(id))
            };
            if tasks().any(stops) || moved_data::delays(state, task) {
                add(&mut self.waiting);
            }
        } else if !restart_policy::still_counts(state, service, task) {
            // A rollback may still fill the slot.
            if let Some(update) = update {
                add(&mut self.failing);
                let is_replaced = task.template != service.template
                    && update.canary_of().is_none()
                    && !update.failed.contains(&slot);
                if is_replaced {
                    add(&mut self.restarting);
                }
            }
        } else if update.is_some_and(|it| it.failed.contains(&slot)) {
            add(&mut self.failing);
        } else if is_retry || status.state.ended() {
            add(&mut self.failing);
            // A canary does not reach all slots.
            if update.is_none_or(|it| it.canary_of().is_none()) {
                add(&mut self.restarting);
            }
        } else {
            add(&mut self.starting);
        }
    }

    /// Notes that a slot with this claim loses its healthy task.
    pub(super) fn remove(&mut self, slot: Slot, claim: Claim) {
        self.healthy = self.healthy.saturating_sub(1);
        match claim {
            Claim::Fill => {
                add(&mut self.starting);
                self.awaited = Some(slot);
            }
            Claim::Keep => {}
            Claim::Empty => self.surplus = self.surplus.saturating_sub(1),
        }
    }
}
