//! This node's monotonic clock and wall clock.

use std::time::{Duration, Instant};

use rustix::time::{ClockId, clock_gettime};

/// The time on the clock that the supervisors use.
pub(crate) fn since_boot() -> Duration {
    Duration::try_from(clock_gettime(ClockId::Boottime)).unwrap_or_default()
}

/// A time on this node's monotonic clock, from an arbitrary origin.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Default)]
pub struct Moment(pub Duration);

impl Moment {
    /// Returns this moment plus `delay`.
    #[must_use]
    pub fn after(self, delay: Duration) -> Self {
        Self(self.0.saturating_add(delay))
    }
}

/// The monotonic clock.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Clock(Instant);

impl Clock {
    pub(crate) fn new() -> Self {
        Self(Instant::now())
    }

    pub(crate) fn now(self) -> Moment {
        Moment(self.0.elapsed())
    }

    pub(crate) fn until(self, moment: Moment) -> Duration {
        moment.0.saturating_sub(self.0.elapsed())
    }
}
