//! Validates autoscaling and fencing. Pure.

use std::time::Duration;

use super::{Invalid, MAX_REPLICAS, invalid};
use crate::spec::{ServiceSpec, UpdateOrder};

/// The leader keeps one value in memory for every five seconds of a window.
const MAX_WINDOW: Duration = Duration::from_secs(24 * 60 * 60);

pub(super) fn autoscale(spec: &ServiceSpec) -> Result<(), Invalid> {
    let Some(it) = spec.autoscale else {
        return Ok(());
    };
    let reason = if spec.mode.replicas().is_none() {
        "only a replicated service can be autoscaled".to_owned()
    } else if it.min == 0 {
        "min must be at least 1, because a service without tasks uses no CPU".to_owned()
    } else if it.max < it.min || it.max > MAX_REPLICAS {
        format!("max must be from min ({}) to {MAX_REPLICAS}", it.min)
    } else if it.cpu_percent == 0 {
        "cpu must be at least 1".to_owned()
    } else if it.window > MAX_WINDOW {
        "window must be at most 24h".to_owned()
    } else if cannot_reach(spec, it.cpu_percent) {
        format!(
            "a task cannot exceed cpu={} by a tenth under its CPU limit, so it would never scale up",
            it.cpu_percent
        )
    } else {
        return Ok(());
    };
    Err(invalid("--autoscale", reason))
}

/// Use within a tenth of the target changes nothing.
fn cannot_reach(spec: &ServiceSpec, percent: u32) -> bool {
    let target = u128::from(spec.task.cpu_basis()) * u128::from(percent);
    let limit = spec.task.limits.nano_cpus;
    limit.is_some_and(|limit| u128::from(limit) * 1000 <= target * 11)
}

pub(super) fn fencing(spec: &ServiceSpec) -> Result<(), Invalid> {
    let orders = [spec.update.order, spec.rollback.order];
    if spec.task.fenced && orders.contains(&UpdateOrder::StartFirst) {
        return Err(invalid(
            "--on-partition",
            "with stop, two tasks of a slot never run at once, so updates and rollbacks must use the order stop-first",
        ));
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::spec::{ContainerSpec, Mode, TaskSpec};

    #[test]
    fn settings_that_cannot_work_are_refused() {
        let check = |text: &str, change: fn(&mut ServiceSpec)| {
            let mut spec = ServiceSpec::new("web", TaskSpec::new(ContainerSpec::new("app")));
            spec.autoscale = text.parse().ok();
            change(&mut spec);
            crate::validate::service(&spec).map_or_else(|it| it.to_string(), |()| "ok".to_owned())
        };
        let limited: fn(&mut ServiceSpec) = |it| it.task.limits.nano_cpus = Some(500_000_000);
        let overlapping: fn(&mut ServiceSpec) =
            |it| (it.task.fenced, it.rollback.order) = (true, UpdateOrder::StartFirst);
        for (found, expected) in [
            (check("max=2,cpu=150", |_| {}), "ok"),
            (check("max=2,cpu=90", limited), "ok"),
            (check("max=2,cpu=91", limited), "never scale up"),
            (check("min=0,max=2,cpu=50", |_| {}), "min must be"),
            (check("min=3,max=2,cpu=50", |_| {}), "max must be"),
            (check("max=2,cpu=0", |_| {}), "cpu must be"),
            (check("max=2,cpu=5,window=25h", |_| {}), "window must be"),
            (
                check("max=2,cpu=50", |it| it.mode = Mode::Global),
                "only a replicated",
            ),
            (check("", overlapping), "stop-first"),
        ] {
            assert!(found.contains(expected), "{found}");
        }
    }
}
