//! Service options that are stored as `skep.*` labels, so that Docker's clients can set them too.
//!
//! [`ALL`] gives each its flag, its stack file key and its help. [`ServiceOptions`] has their values.

pub(crate) mod backup;
pub(crate) mod job;
mod labels;
pub(crate) mod placement;
pub(crate) mod routing;
mod schedule;
mod standby;
mod writers;

use std::collections::BTreeMap;
use std::fmt;
use std::str::FromStr;

pub use backup::{BACKUP, BACKUP_KEEP, BackupOptions, Dump, STACK_OPTIONS};
pub use job::{JobOptions, Overlap, SCHEDULE};
pub use labels::{ServiceLabels, ServiceOptions};
pub use placement::{AFFINITY, AffinityRule, PlacementOptions};
pub use routing::{IMAGE_PORT_LABEL, ROUTE, RoutingOptions};
pub use schedule::Schedule;
pub use standby::{STANDBY, STANDBY_FAILOVER, StandbyOptions};
pub use writers::{VOLUME_WRITERS, VolumeWriters};

/// The value of a flag or key that removes the label.
pub const AUTO: &str = "auto";
/// What stands between the items of a list in a label.
pub const SEPARATOR: &str = ";";

/// A service option.
#[derive(Clone, Copy, Debug)]
pub struct ServiceOption {
    /// The service label that holds its value.
    pub label: &'static str,
    /// Its flag of `service create` and `service update`, without the dashes.
    pub flag: &'static str,
    /// Its key below `x-skep` in a stack file.
    pub key: &'static str,
    /// What the help calls its value.
    pub value_name: &'static str,
    /// The values of the label; empty unless they are a few words.
    pub values: &'static [&'static str],
    validate: fn(&str) -> Result<(), String>,
    /// Whether the flag can be repeated, and the key takes a list.
    pub is_list: bool,
    /// The flag's heading in the help.
    pub heading: &'static str,
    /// The services on which it has an effect.
    pub(crate) group: Group,
    /// The help text of the flag.
    pub help: &'static str,
}

/// Options that apply to the same services.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Group {
    /// Any service.
    General,
    /// A service with data to back up.
    Backup,
    /// A job with a schedule.
    Schedule,
    /// A service with a route.
    Routing,
    /// A service with a standby copy.
    Standby,
}

/// The option whose value is a [`VolumeLoss`].
pub const ON_VOLUME_LOSS: ServiceOption = ServiceOption {
    label: "skep.on-volume-loss",
    flag: "on-volume-loss",
    key: "on_volume_loss",
    value_name: "VALUE",
    values: &["wait", "empty"],
    validate: |_| Ok(()),
    is_list: false,
    heading: "Placement",
    group: Group::General,
    help: "When the node with a task's data is lost or drained, wait for it [default] or start elsewhere without the data",
};

/// All options.
pub const ALL: &[ServiceOption] = &[
    ON_VOLUME_LOSS,
    VOLUME_WRITERS,
    STANDBY,
    STANDBY_FAILOVER,
    AFFINITY,
    placement::PRIORITY,
    placement::PREEMPT,
    placement::STRATEGY,
    placement::SPARE_IMAGE,
    ROUTE,
    routing::DRAIN,
    routing::MAX_ERROR_RATE,
    routing::MIN_REQUESTS,
    SCHEDULE,
    job::TIME_ZONE,
    job::OVERLAP,
    job::DEADLINE,
    job::MAX_RUN_TIME,
    // The check of the others depends on these two.
    backup::BINDS,
    backup::EXCLUDE,
    BACKUP,
    backup::TIME_ZONE,
    BACKUP_KEEP,
    backup::MAX_PAUSE,
    backup::DUMP,
    backup::LOAD,
    backup::DUMP_MOUNTS,
    backup::LOAD_TOLERANCE,
    backup::DRILL,
    backup::DRILL_COMMAND,
];

/// Returns the options that `labels` sets to another value than `old`, with their values. A label that a stored service
/// has already never makes it invalid.
pub fn changed<'a>(
    labels: &'a BTreeMap<String, String>,
    old: Option<&'a BTreeMap<String, String>>,
) -> impl Iterator<Item = (&'static ServiceOption, &'a str)> {
    ALL.iter().filter_map(move |option| {
        let value = labels.get(option.label)?;
        let kept = old.is_some_and(|old| old.get(option.label) == Some(value));
        (!kept).then_some((option, value.as_str()))
    })
}

impl ServiceOption {
    /// Checks a value.
    ///
    /// # Errors
    /// Says what is wrong, without naming the option.
    pub fn check(&self, value: &str) -> Result<(), String> {
        if self.values.is_empty() || self.values.contains(&value) {
            return (self.validate)(value);
        }
        Err(format!(
            "expected {}, not {value:?}",
            self.values.join(" or ")
        ))
    }

    pub(crate) fn value<'a>(&self, labels: &'a BTreeMap<String, String>) -> Option<&'a str> {
        labels.get(self.label).map(String::as_str)
    }
}

/// What happens to a task when the node with its data is lost or drained.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum VolumeLoss {
    /// It waits for that node.
    Wait,
    /// It starts on another node without its data. Its anonymous volumes end with it.
    Empty,
}

impl VolumeLoss {
    fn parse(labels: &BTreeMap<String, String>) -> Option<Self> {
        labels.get(ON_VOLUME_LOSS.label)?.parse().ok()
    }
}

impl FromStr for VolumeLoss {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        ON_VOLUME_LOSS.check(text)?;
        Ok(if text == "wait" {
            Self::Wait
        } else {
            Self::Empty
        })
    }
}

impl fmt::Display for VolumeLoss {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Wait => "wait",
            Self::Empty => "empty",
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_new_values_are_checked() {
        let labels = |value: &str| BTreeMap::from([(ON_VOLUME_LOSS.label.into(), value.into())]);
        for (new, old, valid) in [
            ("wait", None, true),
            ("Wait", None, false),
            ("", Some("wait"), false),
            ("mine", Some("mine"), true),
        ] {
            let (labels, old) = (labels(new), old.map(labels));
            let checked =
                changed(&labels, old.as_ref()).try_for_each(|(it, value)| it.check(value));
            assert_eq!(checked.is_ok(), valid, "{new}");
        }
    }
}
