//! Cluster time and wall-clock time, as distinct types so that they cannot be mixed.

use std::time::{Duration, SystemTime};

/// Cluster time: milliseconds since the cluster was created. Each log entry carries it, `apply` keeps the maximum, and
/// the leader advances it by its monotonic clock. All decisions use it.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug, Default)]
pub struct ClusterTime(u64);

impl ClusterTime {
    /// The creation of the cluster.
    pub const ZERO: Self = Self(0);

    /// Returns the time `millis` milliseconds after the creation of the cluster.
    pub const fn from_millis(millis: u64) -> Self {
        Self(millis)
    }

    /// Milliseconds since the creation of the cluster.
    pub const fn millis(self) -> u64 {
        self.0
    }

    /// Adds `delay`, saturating.
    #[must_use]
    pub fn after(self, delay: Duration) -> Self {
        Self(
            self.0
                .saturating_add(u64::try_from(delay.as_millis()).unwrap_or(u64::MAX)),
        )
    }

    /// Returns the time elapsed since `earlier`, or zero if that is in the future.
    pub fn since(self, earlier: Self) -> Duration {
        Duration::from_millis(self.0.saturating_sub(earlier.0))
    }
}

/// Wall-clock time: milliseconds since 1970 in UTC. For display only, never for decisions, except for the expiry of
/// certificates and tokens, which also expire while the cluster is down.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug, Default)]
pub struct WallTime(u64);

/// Returns the nanoseconds since 1970-01-01T00:00Z, or 0 for an earlier time.
pub fn unix_nanos(time: SystemTime) -> u64 {
    u64::try_from(since_1970(time).as_nanos()).unwrap_or(u64::MAX)
}

fn since_1970(time: SystemTime) -> Duration {
    let since = time.duration_since(SystemTime::UNIX_EPOCH);
    since.unwrap_or_default()
}

impl From<SystemTime> for WallTime {
    fn from(time: SystemTime) -> Self {
        Self(u64::try_from(since_1970(time).as_millis()).unwrap_or(u64::MAX))
    }
}

impl WallTime {
    /// Reads this machine's clock.
    pub fn now() -> Self {
        SystemTime::now().into()
    }

    /// Returns the time `millis` milliseconds after 1970-01-01T00:00Z.
    pub const fn from_unix_millis(millis: u64) -> Self {
        Self(millis)
    }

    /// Milliseconds since 1970-01-01T00:00Z.
    pub const fn unix_millis(self) -> u64 {
        self.0
    }
}
