//! Watches the new tasks of an atomic release until the release ends. An update watches each only for its monitor time. Pure.

use skep_proto::rollout::OutcomeState;
use skep_proto::service::Service;
use skep_proto::spec::FailureAction;
use skep_proto::task::{Task, TaskState};

use super::{Failure, history};
use crate::plan::attempt;
use crate::state::State;
use crate::state::stacks::Release;

/// Returns why the release has failed, if one of its new tasks has crashed after the monitor time.
pub(super) fn find(state: &State, release: &Release) -> Option<Failure> {
    if !release.spec.atomic {
        return None;
    }
    let mut members = release
        .spec
        .members
        .iter()
        .filter(|member| !member.is_migration && !member.is_optional);
    members.find_map(|member| {
        let name = &member.name;
        let service = history::service(state, release, name)
            .filter(|service| is_watched(release, service))?;
        let task = state.tasks_of(service.id).find(|task| {
            task.created >= release.requested && has_crashed_late(state, service, task)
        })?;
        let reason = format!(
            "its new task {name}.{} {}; see: skep service logs {name}",
            task.slot,
            attempt::end_of(task)
        );
        Some(Failure::of(name, OutcomeState::Failed, reason))
    })
}

/// Whether the release has started an update that tolerates no failure. A new service has none: its tasks may crash until
/// the services that they need are up.
fn is_watched(release: &Release, service: &Service) -> bool {
    let before = release.before.get(&service.spec.name);
    before
        .zip(service.update.as_ref())
        .is_some_and(|(before, update)| {
            update.to > before.revision
                && !update.state.rolls_back()
                && matches!(
                    update.config.failure_action,
                    FailureAction::Auto | FailureAction::Rollback
                )
                && update.config.max_failure_millionths == 0
        })
}

/// A task that has failed without an exit code was lost with its machine.
fn has_crashed_late(state: &State, service: &Service, task: &Task) -> bool {
    let times = state.times(task.id);
    let Some((running, ended)) = times.running.zip(times.ended) else {
        return false;
    };
    task.template == service.template
        && task.status.state == TaskState::Failed
        && task.status.exit_code.is_some()
        && ended.since(running) >= attempt::monitor(service)
        && times.stopping.is_none_or(|stopping| stopping >= ended)
        && !state.killed_by_drill(task, times.ended)
}
