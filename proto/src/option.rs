//! Service options that are stored as `skep.*` labels, so that Docker's clients can set them too.
//!
//! [`ALL`] gives each its flag, its stack file key, its feature level and its help.

mod backup;
mod job;
mod placement;
mod routing;
mod schedule;
pub mod secret_env;
mod writers;

use std::collections::BTreeMap;
use std::fmt;
use std::str::FromStr;

use crate::level::ClusterFeature;
use crate::spec::ServiceSpec;
pub use backup::{BACKUP, BACKUP_KEEP, BackupOptions, STACK_OPTIONS};
pub use job::{JobOptions, Overlap, SCHEDULE, is_scheduled};
pub use placement::{AFFINITY, AffinityRule, PlacementOptions, wants_spare_image};
pub use routing::{ROUTE, RoutingOptions};
pub use schedule::Schedule;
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
    /// What the cluster must support.
    pub feature: ClusterFeature,
    /// The help text of the flag.
    pub help: &'static str,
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
    feature: ClusterFeature::VolumeOwnership,
    help: "When the node with a task's local volume is lost or drained, wait for it or start elsewhere with an empty \
           volume",
};

/// All options.
pub const ALL: &[ServiceOption] = &[
    ON_VOLUME_LOSS,
    VOLUME_WRITERS,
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
    // The check of the others depends on it.
    backup::BINDS,
    BACKUP,
    backup::TIME_ZONE,
    BACKUP_KEEP,
    backup::MAX_PAUSE,
    backup::DUMP,
    backup::LOAD,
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

/// Returns a feature that the options of `spec` need and those of `old` do not.
pub fn required_feature(spec: &ServiceSpec, old: Option<&ServiceSpec>) -> Option<ClusterFeature> {
    let has_variables =
        |it: &ServiceSpec| secret_env::declared(&it.task.container).next().is_some();
    let variables = has_variables(spec) && !old.is_some_and(has_variables);
    let has_profile = |it: &ServiceSpec| crate::spec::profiles::has_custom(&it.task.container);
    let profile = has_profile(spec) && !old.is_some_and(has_profile);
    let has_days = |spec: &ServiceSpec| spec.task.log.as_ref().is_some_and(|log| log.has_days());
    let days = has_days(spec) && !old.is_some_and(has_days);
    changed(&spec.labels, old.map(|it| &it.labels))
        .map(|(option, value)| {
            if option.has_days(value) {
                ClusterFeature::Days
            } else if option.label == ROUTE.label {
                routing::feature_of(value)
            } else {
                option.feature
            }
        })
        .chain(variables.then_some(ClusterFeature::SecretVariables))
        .chain(days.then_some(ClusterFeature::Days))
        .chain(profile.then_some(ClusterFeature::SecurityProfiles))
        .max()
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

    /// Checks its value in a spec, and that it has an effect there.
    ///
    /// # Errors
    /// As for [`Self::check`].
    pub fn check_in(&self, spec: &ServiceSpec) -> Result<(), String> {
        let Some(value) = self.value(&spec.labels) else {
            return Ok(());
        };
        self.check(value)?;
        if [BACKUP.feature, backup::DUMP.feature].contains(&self.feature) {
            return BackupOptions::of(spec).check(self);
        }

        let is = |other: Self| self.label == other.label;
        let has = |label: &str| spec.labels.contains_key(label);
        let writes_volume = spec.task.container.written_volumes().next().is_some();
        let writes_path = spec.task.container.written_paths().next().is_some();
        let reason = if is(SCHEDULE) && !spec.mode.is_job() {
            "only a job can have a schedule; set the mode replicated-job or global-job"
        } else if self.feature == SCHEDULE.feature && !is_scheduled(spec) {
            "it applies only to a job with a schedule"
        } else if is(ROUTE) && !spec.can_have_routes() {
            "a job, or a service on the network host or none, cannot have routes"
        } else if self.feature == ROUTE.feature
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
            "one applies only to named volumes; for a bind mount, use the update order stop-first"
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

    /// Whether a value has a duration in days, for which an older manager would ignore the whole option.
    fn has_days(&self, value: &str) -> bool {
        if self.label != ROUTE.label {
            return self.value_name == "DURATION" && value.contains('d');
        }

        let fields = value.split(|c: char| c.is_whitespace() || ",;".contains(c));
        let mut pairs = fields.filter_map(|field| field.trim_start_matches('"').split_once('='));
        pairs.any(|(key, value)| matches!(key, "wait" | "rate-limit") && value.contains('d'))
    }

    fn value<'a>(&self, labels: &'a BTreeMap<String, String>) -> Option<&'a str> {
        labels.get(self.label).map(String::as_str)
    }
}

/// What happens to a task when the node with its local volume is lost or drained.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum VolumeLoss {
    /// It waits for that node.
    Wait,
    /// It starts on another node with an empty volume.
    Empty,
}

impl VolumeLoss {
    /// Returns the value in a service's labels. An invalid one counts as none.
    pub fn of(labels: &BTreeMap<String, String>) -> Option<Self> {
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
    fn days_need_managers_that_read_them() {
        for (option, value, has_days) in [
            (job::MAX_RUN_TIME, "1d", true),
            (job::MAX_RUN_TIME, "24h", false),
            (SCHEDULE, "@daily", false),
            (ROUTE, "http://a.test,port=80,rate-limit=5/1d", true),
            (
                ROUTE,
                "https://d.test/1d,port=80,tls=internal,rate-limit=5/1h,hsts=180d",
                false,
            ),
        ] {
            assert_eq!(option.check(value), Ok(()), "{value}");
            assert_eq!(option.has_days(value), has_days, "{value}");
        }
    }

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
        assert_eq!(VolumeLoss::of(&labels("empty")), Some(VolumeLoss::Empty));
        assert_eq!(VolumeLoss::of(&labels("mine")), None);
    }
}
