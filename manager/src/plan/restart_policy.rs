//! Decides whether a task that has exited gets another attempt. Pure.

use std::time::Duration;

use skep_proto::service::Service;
use skep_proto::spec::{RestartCondition, RestartPolicy};
use skep_proto::task::{Task, TaskState};
use skep_proto::time::ClusterTime;

use super::{attempt, slot_template};
use crate::state::{Restarts, State};

/// Whether a task is still active or will be restarted, rather than terminated for good.
pub(super) fn still_counts(state: &State, service: &Service, task: &Task) -> bool {
    !task.status.state.ended() || tries_again(state, service, task)
}

/// Whether a task that exited by itself is restarted.
pub(super) fn tries_again(state: &State, service: &Service, task: &Task) -> bool {
    policy(state, service, task).is_some()
}

/// Returns the policy under which a terminated task is restarted, or `None` if it is not.
pub(super) fn policy(state: &State, service: &Service, task: &Task) -> Option<RestartPolicy> {
    if service.spec.mode.is_job() && task.status.state == TaskState::Complete {
        return None;
    }
    let template = slot_template::template_for(state, service, task.slot);
    let spec = service.templates.get(&template)?;
    let ended = state.times(task.id).ended.unwrap_or(state.time());
    let before = state.restarts(service.id, task.slot);
    let before = before.filter(|before| before.template == template);
    let mut policy = spec.restart.clone();
    if service.spec.is_scheduled() && policy.max_attempts.is_none() {
        (policy.max_attempts, policy.window) = (Some(DEFAULT_MAX_RESTARTS), Duration::ZERO);
    }
    let has_attempts =
        attempt::ended_with_machine(task) || !used_up(&policy, before.map(AsRef::as_ref), ended);
    (should_restart(policy.condition, task.status.state) && has_attempts).then_some(policy)
}

/// Returns the policy for restarting a replacement that a draining task waits for. The restart condition and attempt
/// limit are ignored: they apply to the running task, which is still the old one, and the drain would otherwise never
/// finish.
pub(super) fn policy_of_drain(
    state: &State,
    service: &Service,
    task: &Task,
) -> Option<RestartPolicy> {
    let mut others = state.tasks_in(service.id, task.slot);
    let waits = others.any(|it| it.desired <= TaskState::Running && state.gives_way(it));
    if !waits || service.updating().is_some() {
        return None;
    }
    let template = slot_template::template_for(state, service, task.slot);
    let spec = service.templates.get(&template)?;
    Some(spec.restart.clone())
}

fn should_restart(condition: RestartCondition, ended: TaskState) -> bool {
    match condition {
        RestartCondition::Any => true,
        RestartCondition::OnFailure => ended != TaskState::Complete,
        RestartCondition::None => false,
    }
}

/// Whether the restart attempts are exhausted for a task that terminated at `ended`. The window is measured from then,
/// not from now, so waiting does not change the result.
fn used_up(policy: &RestartPolicy, before: Option<&Restarts>, ended: ClusterTime) -> bool {
    let (Some(max), Some(before)) = (policy.max_attempts, before) else {
        return policy.max_attempts == Some(0);
    };
    let attempts = if policy.window.is_zero() {
        before.total
    } else {
        let within = before
            .times
            .iter()
            .filter(|at| ended.since(**at) < policy.window);
        u64::try_from(within.count()).unwrap_or(u64::MAX)
    };
    attempts >= u64::from(max)
}

/// Restarts of a task in one run, unless the restart policy has a limit. Without one, a failing run would never end.
pub(super) const DEFAULT_MAX_RESTARTS: u32 = 3;
