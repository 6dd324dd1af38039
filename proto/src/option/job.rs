//! The options of a scheduled job. Pure.

use std::collections::BTreeMap;
use std::time::Duration;

use super::{Group, Schedule, ServiceOption, schedule};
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

pub(crate) const OVERLAP: ServiceOption = ServiceOption {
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

/// The options of a scheduled job.
#[derive(Clone, Debug)]
pub struct JobOptions {
    /// The cron expression. It is not checked here, so that a job with an invalid one never runs instead of running at once.
    pub expression: String,
    /// The name of its time zone; UTC if there is none.
    pub time_zone: Option<String>,
    pub(crate) overlap: Overlap,
    /// How late a run may start.
    pub deadline: Option<Duration>,
    /// How long a run may take.
    pub max_run_time: Option<Duration>,
}

impl JobOptions {
    pub(super) fn parse(labels: &BTreeMap<String, String>) -> Option<Self> {
        let duration = |option: ServiceOption| limit(option.value(labels)?).ok();
        Some(Self {
            expression: SCHEDULE.value(labels)?.to_owned(),
            time_zone: TIME_ZONE.value(labels).map(str::to_owned),
            overlap: match OVERLAP.value(labels) {
                Some("allow") => Overlap::Allow,
                Some("replace") => Overlap::Replace,
                _ => Overlap::Forbid,
            },
            deadline: duration(DEADLINE),
            max_run_time: duration(MAX_RUN_TIME),
        })
    }

    /// The expression with its time zone, as users see it.
    pub fn schedule_text(&self) -> String {
        let zone = self.time_zone.as_deref().unwrap_or("UTC");
        format!("{} ({zone})", self.expression)
    }
}
