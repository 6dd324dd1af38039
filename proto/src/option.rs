//! Service options that are stored as `skep.*` labels, so that Docker's clients can set them too.
//!
//! [`ALL`] gives each its flag, its stack file key, its feature level and its help.

use std::collections::BTreeMap;
use std::fmt;
use std::str::FromStr;

use crate::level::ClusterFeature;

/// The value of a flag or key that removes the label.
pub const AUTO: &str = "auto";

/// A service option.
#[derive(Clone, Copy, Debug)]
#[non_exhaustive]
pub struct ServiceOption {
    /// The service label that holds its value.
    pub label: &'static str,
    /// Its flag of `service create` and `service update`, without the dashes.
    pub flag: &'static str,
    /// Its key below `x-skep` in a stack file.
    pub key: &'static str,
    /// The values of the label.
    pub values: &'static [&'static str],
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
    values: &["wait", "empty"],
    feature: ClusterFeature::VolumeOwnership,
    help: "When the node with a task's local volume is lost or drained, wait for it or start elsewhere with an empty \
           volume",
};

/// All options.
pub const ALL: &[ServiceOption] = &[ON_VOLUME_LOSS];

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
    /// Checks a value of the label.
    ///
    /// # Errors
    /// Names the valid values.
    pub fn check(&self, value: &str) -> Result<(), String> {
        if self.values.contains(&value) {
            return Ok(());
        }
        Err(format!(
            "label {}: expected {}, not {value:?}",
            self.label,
            self.values.join(" or ")
        ))
    }
}

/// What happens to a task when the node with its local volume is lost or drained.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
#[non_exhaustive]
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
