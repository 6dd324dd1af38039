//! The clocks of a simulated world. Each machine and manager has a wall clock that may be set to any time; all run at
//! the same rate.

use std::time::{Duration, Instant};

use skep_proto::time::{ClusterTime, WallTime};

use super::rng::Rng;

/// Some time in 2027.
const START_TIME: u64 = 1_800_000_000_000;
/// A clock is set forward or back by up to so much: ten days.
const STEP: u64 = 10 * 24 * 3_600_000;

/// A wall clock: what it shows when the world begins.
#[derive(Clone, Copy, Debug)]
pub struct WallClock(u64);

impl Default for WallClock {
    fn default() -> Self {
        Self(START_TIME)
    }
}

impl WallClock {
    /// What it shows so many milliseconds after the beginning.
    pub fn shows(self, now: u64) -> WallTime {
        WallTime::from_unix_millis(self.0 + now)
    }

    /// Somebody sets it.
    pub fn step(&mut self, rng: &mut Rng) {
        self.0 = self.0 + rng.below(2 * STEP) - STEP;
    }

    /// What cluster time would be if it went by this clock: a bug that can be planted.
    pub fn mistaken(self, now: u64) -> ClusterTime {
        ClusterTime::from_millis((self.0 + now).saturating_sub(START_TIME))
    }
}

/// Advances cluster time as a manager does: from the last applied entry, by a monotonic clock.
#[derive(Clone, Copy, Debug, Default)]
pub struct Anchor {
    at: u64,
    time: ClusterTime,
}

impl Anchor {
    /// Of a manager that starts now and has applied nothing.
    pub fn begun(now: u64) -> Self {
        Self {
            at: now,
            time: ClusterTime::ZERO,
        }
    }

    /// Cluster time now; never less than what was `applied`.
    pub fn time(&mut self, now: u64, applied: ClusterTime) -> ClusterTime {
        let time = self.time.after(Duration::from_millis(now - self.at));
        if time >= applied {
            return time;
        }
        *self = Self {
            at: now,
            time: applied,
        };
        applied
    }
}

/// Gives moments of the world to code that asks for them as the system's. Where it begins makes no difference.
#[derive(Clone, Copy, Debug)]
pub struct Moments(Instant);

impl Default for Moments {
    fn default() -> Self {
        Self(Instant::now())
    }
}

impl Moments {
    /// So many milliseconds after the beginning.
    pub fn at(self, now: u64) -> Instant {
        self.0 + Duration::from_millis(now)
    }

    /// The other way round, rounded up.
    pub fn millis(self, at: Instant) -> u64 {
        let since = at.saturating_duration_since(self.0).as_micros();
        u64::try_from(since.div_ceil(1000)).unwrap_or(u64::MAX)
    }
}
