//! Time for measurements and reports.

use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

use jiff::Timestamp;
use skep_proto::time::WallTime;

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

/// Formats a time as RFC 3339 in UTC.
pub fn rfc3339(at: WallTime) -> String {
    i64::try_from(at.unix_millis())
        .ok()
        .and_then(|millis| Timestamp::from_millisecond(millis).ok())
        .map_or_else(String::new, |time| time.to_string())
}

/// Returns a duration in milliseconds, saturating.
pub(crate) fn millis(duration: Duration) -> u64 {
    u64::try_from(duration.as_millis()).unwrap_or(u64::MAX)
}

/// Returns the current wall time.
pub(crate) fn wall_time() -> WallTime {
    WallTime::from_unix_millis(Clock::new().now())
}
