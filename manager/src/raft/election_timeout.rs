//! The election timeout, as a single setting. Raft's other timeouts are derived from it, so that they cannot contradict
//! each other.

use std::time::Duration;

/// Number of heartbeats per minimum election timeout.
const HEARTBEATS_PER_TIMEOUT: u32 = 3;
/// How long a live manager may take to respond: three syncs of a second each, and a round trip.
pub(super) const RESPONSE_TIMEOUT: Duration = Duration::from_secs(4);

/// The minimum election timeout. A follower waits this long, on top of a leader lease of the maximum timeout, before it
/// starts an election.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ElectionTimeout(Duration);

/// An election timeout outside the allowed range.
#[derive(Debug, thiserror::Error, PartialEq, Eq)]
#[error(
    "{0:?} must be from {least:?} to {most:?}: with less, a short disk stall counts as a lost leader; with more, \
     client calls time out before a new leader is elected",
    least = ElectionTimeout::LEAST,
    most = ElectionTimeout::MOST
)]
pub struct OutOfRange(Duration);

impl ElectionTimeout {
    /// The lowest allowed value: one heartbeat every 33 ms.
    pub(crate) const LEAST: Duration = Duration::from_millis(100);
    /// The highest allowed value. A new leader is elected within twice the maximum timeout, 6.7 s; a command retries
    /// for 15 s, and a single manager may take 10 s to become the leader after it starts.
    pub(crate) const MOST: Duration = Duration::from_secs(2);

    /// # Errors
    /// Fails if the timeout is outside the allowed range.
    pub fn new(timeout: Duration) -> Result<Self, OutOfRange> {
        if (Self::LEAST..=Self::MOST).contains(&timeout) {
            Ok(Self(timeout))
        } else {
            Err(OutOfRange(timeout))
        }
    }

    /// Returns the minimum election timeout.
    pub(super) fn least(self) -> Duration {
        self.0
    }

    /// Returns the maximum election timeout: far enough from the minimum to make split votes rare.
    pub(super) fn maximum(self) -> Duration {
        self.0 * 5 / 3
    }

    /// Returns the heartbeat interval.
    pub(super) fn heartbeat(self) -> Duration {
        self.0 / HEARTBEATS_PER_TIMEOUT
    }
}

/// The default suits a local network.
impl Default for ElectionTimeout {
    fn default() -> Self {
        Self(Duration::from_millis(150))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn raft_timeouts_derive_from_one_setting() {
        let millis = |it: ElectionTimeout| {
            [it.heartbeat(), it.least(), it.maximum()].map(|time| time.as_millis())
        };
        assert_eq!(millis(ElectionTimeout::default()), [50, 150, 250]);
        let wide = ElectionTimeout::new(Duration::from_millis(1_500)).unwrap();
        assert_eq!(millis(wide), [500, 1_500, 2_500]);
    }

    #[test]
    fn unusable_timeouts_are_refused() {
        for wrong in [0, 99, 2_001, 60_000] {
            let error = ElectionTimeout::new(Duration::from_millis(wrong)).unwrap_err();
            assert!(error.to_string().contains("from 100ms to 2s"), "{error}");
        }
        for right in [100, 2_000] {
            assert!(ElectionTimeout::new(Duration::from_millis(right)).is_ok());
        }
    }
}
