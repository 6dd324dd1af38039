//! The options that keep a standby copy of a service's volumes on a second node.

use std::collections::BTreeMap;
use std::time::Duration;

use super::{Group, ServiceOption, VolumeLoss};
use crate::spec::ServiceSpec;
use crate::unit;

/// Each refresh freezes the service's containers, and writes a log entry.
const MIN_DURATION: Duration = Duration::from_secs(1);

/// The option that asks for a standby copy.
pub const STANDBY: ServiceOption = ServiceOption {
    label: "skep.standby",
    flag: "standby",
    key: "standby",
    value_name: "INTERVAL",
    values: &[],
    validate: |text| {
        let error = || format!("expected a duration of at least 1s, such as 30s, not {text:?}");
        duration(text).map(drop).ok_or_else(error)
    },
    is_list: false,
    heading: "Placement",
    group: Group::Standby,
    help: "Keep a copy of its volumes on a second node, and refresh it at this interval, such as 30s",
};

/// The option that lets the leader promote the standby copy.
pub const STANDBY_FAILOVER: ServiceOption = ServiceOption {
    label: "skep.standby-failover",
    flag: "standby-failover",
    key: "standby_failover",
    value_name: "MAX_AGE",
    help: "Promote the standby copy when its node is lost, unless the copy was older than this by then; needs --on-partition stop",
    ..STANDBY
};

fn duration(text: &str) -> Option<Duration> {
    let parsed = unit::duration(text).ok();
    parsed.filter(|duration| *duration >= MIN_DURATION)
}

/// How a service's standby copy is kept.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct StandbyOptions {
    /// From the end of one refresh to the start of the next.
    pub interval: Duration,
    /// The greatest age, at the loss of its source, of a copy that is promoted without a user.
    pub failover: Option<Duration>,
}

impl StandbyOptions {
    pub(super) fn parse(labels: &BTreeMap<String, String>) -> Option<Self> {
        Some(Self {
            interval: duration(STANDBY.value(labels)?)?,
            failover: STANDBY_FAILOVER.value(labels).and_then(duration),
        })
    }
}

/// Returns why one of these options would have no effect in a spec.
pub(super) fn obstacle(spec: &ServiceSpec, option: &ServiceOption) -> Option<&'static str> {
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
