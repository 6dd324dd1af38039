//! Restarts tasks that exited by themselves. Pure.
//!
//! Tasks that were lost with their node, drained or evicted are not handled here: `orchestrate` replaces them
//! immediately, because no restart policy asks for a delay in those cases.

use std::time::Duration;

use skep_proto::backoff::Backoff;
use skep_proto::ids::{ServiceId, TaskId};
use skep_proto::service::Service;
use skep_proto::spec::RestartPolicy;
use skep_proto::task::{Slot, Task, TaskState};

use super::claim::{self, Claim};
use super::draft::{Draft, SlotFilter};
use super::restart_policy::{policy, policy_of_drain};
use super::{attempt, slot_template, task_edits};
use crate::state::Change;

/// Number of consecutive failures that use the policy's delay; after that, each delay is twice the previous one.
const BACKOFF_AFTER: u32 = 3;
/// Like [`BACKOFF_AFTER`], for a policy without a delay: an explicit zero is honoured for longer.
const ZERO_DELAY_BACKOFF_AFTER: u32 = 5;
/// Half of the first backoff delay, for a policy without a delay.
const BACKOFF_BASE: Duration = Duration::from_millis(500);
/// Upper limit of the backoff, unless the policy's own delay is longer.
const MAX_BACKOFF: Duration = Duration::from_secs(300);

pub(super) fn make_new_attempts(draft: &mut Draft<'_>) {
    let mut slots = draft.slots(SlotFilter::Over);
    slots.extend(ended_early(draft));
    for (id, slot) in slots {
        let Some(service) = draft.state.service(id).cloned() else {
            continue;
        };
        let ended = |task: &Task| task.desired <= TaskState::Running && task.status.state.ended();
        let Some(task) = draft
            .state
            .tasks_in(id, slot)
            .find(|task| ended(task))
            .cloned()
        else {
            continue;
        };
        if claim::claim(&draft.state, &service, slot) != Claim::Fill {
            continue;
        }
        // A task that failed while preparing, for example without disk space for its image, still waits out its delay:
        // the next attempt is prepared immediately too, so attempts would otherwise follow without any delay.
        if is_delayed(&task) && task.start_at.is_some_and(|at| at > draft.now) {
            continue;
        }
        if draft.full() {
            return;
        }
        try_again(draft, &service, &task);
    }
    start_delayed(draft);
}

fn try_again(draft: &mut Draft<'_>, service: &Service, task: &Task) {
    if slot_template::given_up(&draft.state, service, task) {
        task_edits::end(draft, task.id);
        return;
    }
    let spec = policy(&draft.state, service, task);
    let Some(spec) = spec.or_else(|| policy_of_drain(&draft.state, service, task)) else {
        return;
    };
    let ended = draft.state.times(task.id).ended.unwrap_or(draft.now);
    let failed = draft.state.failures_in_row(task);
    task_edits::end(draft, task.id);
    if attempt::ended_with_machine(task) {
        // As after the loss of its node: no delay, and no attempt is used up.
        task_edits::start_new_task(draft, service, task.slot);
        return;
    }
    // If the task ended before its start time, the delay counts from that time.
    let from = task.start_at.map_or(ended, |start| start.max(ended));
    let start_at = from.after(delay(&spec, failed));
    task_edits::create_task(draft, service, task.slot, Some(start_at));
}

/// Returns the restart delay after `failed` consecutive failures, including this one.
fn delay(policy: &RestartPolicy, failed: u32) -> Duration {
    let bare = policy.delay.is_zero();
    let patient = if bare {
        ZERO_DELAY_BACKOFF_AFTER
    } else {
        BACKOFF_AFTER
    };
    let Some(more) = failed.checked_sub(patient).filter(|more| *more > 0) else {
        return policy.delay;
    };
    let first = if bare { BACKOFF_BASE } else { policy.delay };
    Backoff::new(first, policy.delay.max(MAX_BACKOFF)).doubled(more)
}

/// Whether the task is waiting for its start time.
fn is_delayed(task: &Task) -> bool {
    task.desired == TaskState::Ready && task.start_at.is_some()
}

/// Returns the slots whose task terminated before its start time, which has now come.
fn ended_early(draft: &Draft<'_>) -> Vec<(ServiceId, Slot)> {
    let due = draft.state.delayed().take_while(|(at, _)| *at <= draft.now);
    let ended = due.filter(|(_, task)| task.status.state.ended());
    ended.map(|(_, task)| (task.service, task.slot)).collect()
}

/// Starts the delayed tasks that are due.
fn start_delayed(draft: &mut Draft<'_>) {
    let mut due: Vec<TaskId> = Vec::new();
    let mut next = None;
    for (at, task) in draft.state.delayed() {
        if at > draft.now {
            next = Some(at);
            break;
        }
        if !task.status.state.ended() {
            due.push(task.id);
        }
    }
    if let Some(at) = next {
        draft.wake(at);
    }
    for task in due {
        if draft.full() {
            return;
        }
        draft.change(Change::SetDesired {
            task,
            desired: TaskState::Running,
        });
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn delays_double_after_consecutive_failures() {
        let seconds = |policy: u64, failed| {
            let policy = RestartPolicy {
                delay: Duration::from_secs(policy),
                ..RestartPolicy::default()
            };
            let delay = delay(&policy, failed);
            assert_eq!(delay.subsec_nanos(), 0);
            delay.as_secs()
        };
        let of_five: Vec<u64> = (0..=12).map(|failed| seconds(5, failed)).collect();
        assert_eq!(
            of_five,
            [5, 5, 5, 5, 10, 20, 40, 80, 160, 300, 300, 300, 300]
        );
        let of_none: Vec<u64> = (0..=9).map(|failed| seconds(0, failed)).collect();
        assert_eq!(of_none, [0, 0, 0, 0, 0, 0, 1, 2, 4, 8]);
        assert_eq!(seconds(3600, 40), 3600);
        assert_eq!(seconds(0, u32::MAX), 300);
    }
}
