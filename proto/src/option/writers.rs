//! The option that limits who writes to a service's volumes.

use std::collections::BTreeMap;

use super::{Group, ServiceOption};

/// The option whose value is a [`VolumeWriters`].
pub const VOLUME_WRITERS: ServiceOption = ServiceOption {
    label: "skep.volume-writers",
    flag: "volume-writers",
    key: "volume_writers",
    value_name: "VALUE",
    values: &["one", "many"],
    validate: |_| Ok(()),
    is_list: false,
    heading: "Placement",
    group: Group::General,
    help: "Let only one task or container write to each copy of its named volumes, or let an old and a new task write at once",
};

/// How many containers may write to one copy of a service's volumes at a time.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum VolumeWriters {
    /// No other task or standalone container writes to it.
    One,
    /// Any number, including the old and the new task of a start-first update.
    Many,
}

impl VolumeWriters {
    pub(crate) fn parse(labels: &BTreeMap<String, String>) -> Option<Self> {
        match labels.get(VOLUME_WRITERS.label)?.as_str() {
            "one" => Some(Self::One),
            "many" => Some(Self::Many),
            _ => None,
        }
    }
}
