//! The options that keep a standby copy of a service's volumes on a second node.

use std::collections::BTreeMap;
use std::time::Duration;

use super::{Group, ServiceOption};
use crate::unit;

/// Each refresh freezes the service's containers, and writes a log entry.
const MIN_DURATION: Duration = Duration::from_secs(1);

/// The values that leave the interval to skep.
const ON: [&str; 2] = ["on", "true"];
/// The interval of `on` while refreshes are short.
const DEFAULT_INTERVAL: Duration = Duration::from_secs(30);
/// With `on`, the pause after a refresh is this many times its duration, so refreshes take a tenth of the time.
const PAUSES_PER_REFRESH: u32 = 9;

/// The option that asks for a standby copy.
pub const STANDBY: ServiceOption = ServiceOption {
    label: "skep.standby",
    flag: "standby",
    key: "standby",
    value_name: "INTERVAL",
    values: &[],
    validate: |text| {
        let error = || {
            format!(
                "expected on or a duration of at least 1s, not {text:?}; --standby auto removes the copy"
            )
        };
        let is_valid = ON.contains(&text) || duration(text).is_some();
        is_valid.then_some(()).ok_or_else(error)
    },
    is_list: false,
    heading: "Placement",
    group: Group::Standby,
    help: "Keep a copy of its volumes on a second node, and refresh it at this interval. With on, that is 30s, or longer if refreshes would take more than a tenth of the time",
};

/// The option that lets the leader promote the standby copy.
pub const STANDBY_FAILOVER: ServiceOption = ServiceOption {
    label: "skep.standby-failover",
    flag: "standby-failover",
    key: "standby_failover",
    value_name: "MAX_AGE",
    validate: |text| {
        let error = || format!("expected a duration of at least 1s, such as 30s, not {text:?}");
        duration(text).map(drop).ok_or_else(error)
    },
    help: "Promote the standby copy when its node is lost, unless the copy was older than this by then; needs --on-partition stop",
    ..STANDBY
};

fn duration(text: &str) -> Option<Duration> {
    let parsed = unit::duration(text).ok();
    parsed.filter(|duration| *duration >= MIN_DURATION)
}

/// How a service's standby copy is kept.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub struct StandbyOptions {
    /// From the end of one refresh to the start of the next.
    pub interval: Duration,
    /// Whether long refreshes lengthen the interval.
    pub is_adaptive: bool,
    /// The greatest age, at the loss of its source, of a copy that is promoted without a user.
    pub failover: Option<Duration>,
}

impl StandbyOptions {
    /// What `--standby on` stands for.
    pub const ON: Self = Self {
        interval: DEFAULT_INTERVAL,
        is_adaptive: true,
        failover: None,
    };

    pub(super) fn parse(labels: &BTreeMap<String, String>) -> Option<Self> {
        let text = STANDBY.value(labels)?;
        let fixed = |interval| Self {
            interval,
            is_adaptive: false,
            failover: None,
        };
        let options = if ON.contains(&text) {
            Self::ON
        } else {
            fixed(duration(text)?)
        };
        Some(Self {
            failover: STANDBY_FAILOVER.value(labels).and_then(duration),
            ..options
        })
    }

    /// Returns the interval after a refresh that took this long.
    pub fn interval_after(self, refresh: Duration) -> Duration {
        if !self.is_adaptive {
            return self.interval;
        }
        // A copy that is older than a failover allows is of no use to it.
        let limit = self.failover.map_or(Duration::MAX, |max_age| max_age / 2);
        let wanted = refresh.saturating_mul(PAUSES_PER_REFRESH);
        wanted.max(self.interval).min(limit)
    }
}
