//! The options of a scheduled job. Pure.

use std::time::Duration;

use super::{Group, Schedule, ServiceOption, schedule};
use crate::spec::ServiceSpec;
use crate::unit;

/// The cron expression that makes a job a scheduled one.
pub const SCHEDULE: ServiceOption = ServiceOption {
    label: "skep.schedule",
    flag: "schedule",
    key: "schedule",
    value_name: "CRON",
    values: &[],
    validate: |it| Schedule::new(it, None).map(drop),
    is_list: false,
    group: Group::Schedule,
    heading: "Scheduled jobs",
    help: "Run the job at these times, such as \"0 3 * * *\" or @hourly, and not when it is deployed",
};

pub(super) const TIME_ZONE: ServiceOption = ServiceOption {
    label: "skep.schedule-timezone",
    flag: "schedule-timezone",
    key: "schedule_timezone",
    value_name: "ZONE",
    validate: |it| schedule::time_zone(it).map(drop),
    help: "Time zone of the schedule, such as Europe/Berlin [default: UTC]",
    ..SCHEDULE
};

pub(super) const OVERLAP: ServiceOption = ServiceOption {
    label: "skep.schedule-overlap",
    flag: "schedule-overlap",
    key: "schedule_overlap",
    value_name: "POLICY",
    values: &["forbid", "allow", "replace"],
    validate: |_| Ok(()),
    help: "While a run is active, skip the next one, start it too, or stop the active one [default: forbid]",
    ..SCHEDULE
};

pub(super) const DEADLINE: ServiceOption = ServiceOption {
    label: "skep.schedule-deadline",
    flag: "schedule-deadline",
    key: "schedule_deadline",
    value_name: "DURATION",
    validate: |it| limit(it).map(drop),
    help: "Skip a run that is later than this, as after an outage [default: no limit]",
    ..SCHEDULE
};

pub(super) const MAX_RUN_TIME: ServiceOption = ServiceOption {
    label: "skep.max-run-time",
    flag: "max-run-time",
    key: "max_run_time",
    help: "Stop and fail a run that takes longer than this [default: no limit]",
    ..DEADLINE
};

fn limit(text: &str) -> Result<Duration, String> {
    let limit = unit::duration(text)?;
    if limit < Duration::from_secs(1) {
        return Err(format!("{text} is less than the minimum of 1s"));
    }
    Ok(limit)
}

/// What happens when a run is due while another is active.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Overlap {
    /// The new run is skipped.
    Forbid,
    /// Both run.
    Allow,
    /// The active run is stopped first.
    Replace,
}

/// The options of a scheduled job. An invalid value counts as none.
#[derive(Clone, Copy, Debug)]
pub struct JobOptions<'a> {
    /// The cron expression.
    pub expression: &'a str,
    /// The name of its time zone; UTC if there is none.
    pub time_zone: Option<&'a str>,
    /// See [`Overlap`].
    pub overlap: Overlap,
    /// How late a run may start.
    pub deadline: Option<Duration>,
    /// How long a run may take.
    pub max_run_time: Option<Duration>,
}

impl<'a> JobOptions<'a> {
    /// Returns `None` unless the service is a scheduled job.
    pub fn of(spec: &'a ServiceSpec) -> Option<Self> {
        let value = |option: ServiceOption| option.value(&spec.labels);
        Some(Self {
            expression: value(SCHEDULE).filter(|_| spec.mode.is_job())?,
            time_zone: value(TIME_ZONE),
            overlap: match value(OVERLAP) {
                Some("allow") if !spec.mode.is_global() => Overlap::Allow,
                Some("replace") => Overlap::Replace,
                _ => Overlap::Forbid,
            },
            deadline: value(DEADLINE).and_then(|it| limit(it).ok()),
            max_run_time: value(MAX_RUN_TIME).and_then(|it| limit(it).ok()),
        })
    }

    /// The expression with its time zone, as users see it.
    pub fn schedule_text(&self) -> String {
        format!("{} ({})", self.expression, self.time_zone.unwrap_or("UTC"))
    }
}

/// Whether a service is a scheduled job.
pub fn is_scheduled(spec: &ServiceSpec) -> bool {
    spec.mode.is_job() && spec.labels.contains_key(SCHEDULE.label)
}
