//! The watcher's clock: monotonic, starting from the wall time at its creation.

use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

/// A monotonic clock in milliseconds since the Unix epoch. Copies show the same time.
#[derive(Clone, Copy, Debug)]
pub struct Clock {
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
        let now = self.wall.saturating_add(self.begin.elapsed());
        u64::try_from(now.as_millis()).unwrap_or(u64::MAX)
    }
}

impl Default for Clock {
    fn default() -> Self {
        Self::new()
    }
}
