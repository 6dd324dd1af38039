//! Time for measurements and reports.

use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

pub use skep_docker::rfc3339;

/// A monotonic clock in milliseconds since the Unix epoch. Copies show the same time.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Clock {
    begin: Instant,
    wall: Duration,
}

impl Clock {
    /// Creates a clock that starts at the current wall time.
    pub fn new() -> Self {
        Self {
            begin: Instant::now(),
            wall: SystemTime::now()
                .duration_since(UNIX_EPOCH)
                .unwrap_or_default(),
        }
    }

    /// Returns the current time.
    pub fn now(self) -> u64 {
        millis(self.wall.saturating_add(self.begin.elapsed()))
    }
}

impl Default for Clock {
    fn default() -> Self {
        Self::new()
    }
}

/// Returns a duration in milliseconds, saturating.
pub(crate) fn millis(duration: Duration) -> u64 {
    u64::try_from(duration.as_millis()).unwrap_or(u64::MAX)
}
