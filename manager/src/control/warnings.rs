//! Warnings about a service that is created or changed. Pure.

use skep_proto::log::LogConfig;
use skep_proto::service::Service;
use skep_proto::spec::ServiceSpec;

use crate::plan::revoked;
use crate::state::State;

const UNMONITORED: &str = "with an update monitor of 0s, a task that crashes after its start goes unnoticed and the \
                           rollout succeeds; set --update-monitor (update_config.monitor in a stack)";

/// Warnings about a new service.
pub(super) fn of_new(spec: &ServiceSpec) -> Vec<String> {
    let unmonitored = spec.update.monitor.is_zero() && !spec.mode.is_job();
    let log = LogConfig::of(spec.task.log.as_ref());
    let mut warnings = log.map(|it| it.warnings).unwrap_or_default();
    warnings.extend(unmonitored.then(|| UNMONITORED.to_owned()));
    warnings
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
