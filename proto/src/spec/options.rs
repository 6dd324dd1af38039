//! Whether an option has an effect on the service that has it. Pure.

use super::{Mode, ServiceSpec, backups};
use crate::option::{
    AFFINITY, AUTO, BACKUP, Group, JobOptions, Overlap, ROUTE, SCHEDULE, STANDBY, ServiceOption,
    VOLUME_WRITERS, VolumeLoss, job, placement, routing,
};

impl ServiceSpec {
    /// Returns its options as a scheduled job, if it is one.
    pub fn scheduled_job(&self) -> Option<&JobOptions> {
        self.options().job.as_ref().filter(|_| self.mode.is_job())
    }

    /// Whether it is a scheduled job.
    pub fn is_scheduled(&self) -> bool {
        self.scheduled_job().is_some()
    }
}

impl ServiceOption {
    /// Checks its value in a spec, and that it has an effect there.
    ///
    /// # Errors
    /// As for [`Self::check`].
    pub fn check_in(&self, spec: &ServiceSpec) -> Result<(), String> {
        let Some(value) = self.value(&spec.labels) else {
            return Ok(());
        };
        if self.label == BACKUP.label && value == AUTO {
            return Ok(());
        }
        self.check(value)?;
        if self.group == Group::Backup {
            return backups::check(spec, self);
        }
        if self.group == Group::Standby {
            return standby_obstacle(spec, self).map_or(Ok(()), |reason| Err(reason.to_owned()));
        }

        let is = |other: Self| self.label == other.label;
        let has = |label: &str| spec.labels.contains_key(label);
        let writes_volume = spec.task.container.written_volumes().next().is_some();
        let writes_path = spec.task.container.written_paths().next().is_some();
        let reason = if is(SCHEDULE) && !spec.mode.is_job() {
            "only a job can have a schedule; set the mode replicated-job or global-job"
        } else if self.group == Group::Schedule && !spec.is_scheduled() {
            "it applies only to a job with a schedule"
        } else if is(ROUTE) && !spec.can_have_routes() {
            "a job, or a service on the network host or none, cannot have routes"
        } else if self.group == Group::Routing
            && !has(ROUTE.label)
            && !spec
                .labels
                .keys()
                .any(|label| label.starts_with("traefik."))
        {
            "it applies only to a service with a route"
        } else if is(VOLUME_WRITERS) && !writes_volume && !writes_path {
            "it applies only to a service that writes to a named volume or a bind mount"
        } else if is(VOLUME_WRITERS) && !writes_volume && value == "one" {
            "one applies only to named volumes; a bind mount with one writer keeps one without it"
        } else if is(routing::MIN_REQUESTS) && !has(routing::MAX_ERROR_RATE.label) {
            "it applies only with a maximum error rate"
        } else if spec.mode.is_global() && is(job::OVERLAP) && value == "allow" {
            "the runs of a global job cannot overlap, because it has one task on each node"
        } else if spec.mode.is_global() && (is(AFFINITY) || is(placement::STRATEGY)) {
            "a global service has one task on each node; select those with constraints"
        } else {
            return Ok(());
        };
        Err(reason.to_owned())
    }
}

/// Returns why one of these options would have no effect in a spec.
fn standby_obstacle(spec: &ServiceSpec, option: &ServiceOption) -> Option<&'static str> {
    let options = spec.options();
    if option.label == STANDBY.label {
        return if spec.mode.replicas().is_none() {
            Some("it applies only to a replicated service")
        } else if spec.task.container.local_volumes().next().is_none() {
            Some("it applies only to a service that writes to a named local volume")
        } else if options.on_volume_loss == Some(VolumeLoss::Empty) {
            Some("with --on-volume-loss empty, a task would start without the copy; remove one")
        } else {
            None
        };
    }

    let Some(standby) = options.standby else {
        return Some("it needs a standby copy; set --standby (x-skep.standby in a stack)");
    };
    if !spec.task.fenced {
        Some(
            "the old task must be known to have stopped; set --on-partition stop (x-skep.on_partition in a stack)",
        )
    } else if standby.failover <= Some(standby.interval) {
        Some(
            "the copy gets older than that between two refreshes; choose more than the interval of --standby",
        )
    } else {
        None
    }
}

impl JobOptions {
    /// What happens when a run is due while another is active. A global job has one task on each node, so its runs cannot overlap.
    pub fn overlap(&self, mode: Mode) -> Overlap {
        match self.overlap {
            Overlap::Allow if mode.is_global() => Overlap::Forbid,
            overlap => overlap,
        }
    }
}
