//! Warnings about a service that is created or changed. Pure.

use skep_proto::constraint::{Constraint, Key, Operator};
use skep_proto::log::LogConfig;
use skep_proto::service::Service;
use skep_proto::spec::{Mode, ServiceSpec};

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
    warnings.extend(unpinned(spec));
    warnings
}

/// Warns of a service that may be started on a node without its data.
fn unpinned(spec: &ServiceSpec) -> Option<String> {
    let pins = |it: &Constraint| {
        let specific = !matches!(it.key, Key::Role | Key::Os | Key::Arch);
        specific && it.or.is_empty() && matches!(it.operator, Operator::Equal | Operator::Exists)
    };
    let volumes = || spec.task.container.local_volumes();
    if spec.mode.is_global()
        || spec.task.constraints.iter().any(pins)
        || volumes().any(|(_, it)| it.sticky)
    {
        return None;
    }
    Some(format!(
        "{} keeps data in the local volume {}; if its node is lost, it starts on another node with an empty volume. \
         To prevent that, constrain it to one node or add sticky to the mount",
        spec.name,
        volumes().next()?.0
    ))
}

/// Warns that an autoscaled service did not get the requested replica count.
pub(super) fn of_count(requested: Mode, spec: &ServiceSpec) -> Option<String> {
    let (autoscale, replicas) = (spec.autoscale?, spec.mode.replicas()?);
    let name = &spec.name;
    (requested != spec.mode)
        .then(|| format!("{name} is autoscaled ({autoscale}), so it has {replicas} replicas"))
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
