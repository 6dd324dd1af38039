//! Warnings about a service that is created or changed. Pure.

use skep_proto::service::Service;
use skep_proto::spec::ServiceSpec;

use crate::state::{State, uses};

const UNMONITORED: &str = "with an update monitor of 0s, a task that crashes after its start goes unnoticed and the \
                           rollout succeeds; set --update-monitor (update_config.monitor in a stack)";

/// Warnings about a new service.
pub(super) fn of_new(spec: &ServiceSpec) -> Vec<String> {
    let unmonitored = spec.update.monitor.is_zero() && !spec.mode.is_job();
    unmonitored
        .then(|| UNMONITORED.to_owned())
        .into_iter()
        .collect()
}

/// Warnings about the change from `old` to `new`.
pub(super) fn of_change(state: &State, old: &Service, new: &Service) -> Vec<String> {
    let replaces = !old.spec.same_tasks(&new.spec);
    let mut warnings = Vec::new();
    if replaces || old.spec.update.monitor != new.spec.update.monitor {
        warnings.extend(of_new(&new.spec));
    }
    if replaces {
        warnings.extend(revoked(state, old, &new.spec));
    }
    warnings
}

/// Secrets and configs whose content is not the one that `spec` ran with when the service last had it.
fn revoked(state: &State, old: &Service, spec: &ServiceSpec) -> Vec<String> {
    let newest_first = old.history.iter().rev();
    let until = newest_first
        .take_while(|it| it.spec.task != spec.task)
        .last();
    let returns = old.history.iter().any(|it| it.spec.task == spec.task);
    let Some(until) = until.filter(|_| returns) else {
        return Vec::new();
    };
    let lost = uses(&spec.task).filter_map(|(id, pinned)| {
        let (file, given) = (state.file(id)?, state.resolved(id, pinned)?);
        let dropped = file.resolve(pinned, |_| true) != given;
        let made = file.revisions.iter().find(|it| it.number == given)?.at;
        let overwritten = Some(given) != pinned && made > until.at;
        (dropped || overwritten).then(|| {
            format!(
                "{} \"{}\" keeps its new content (revision {given}): the content that this version ran with was \
                 revoked by a rotation or is no longer stored",
                id.kind(),
                file.spec.name
            )
        })
    });
    lost.collect()
}
