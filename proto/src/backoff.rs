//! Exponential back-off between the attempts of an operation. The caller waits, and adds jitter if it needs any. Pure.

use std::time::Duration;

/// Delays that double, up to a maximum.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Backoff {
    next: Duration,
    max: Duration,
}

impl Backoff {
    /// Starts with the delay `first`. To start over, use a copy of this value.
    pub const fn new(first: Duration, max: Duration) -> Self {
        Self { next: first, max }
    }

    /// Returns the delay after one more failure.
    pub fn next_delay(&mut self) -> Duration {
        let delay = self.next.min(self.max);
        self.next = delay.saturating_mul(2);
        delay
    }

    /// Returns the next delay doubled `times` times, for callers that count the failures themselves.
    pub fn doubled(self, times: u32) -> Duration {
        let factor = 2u32.saturating_pow(times);
        self.next.saturating_mul(factor).min(self.max)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn delays_double_up_to_the_maximum() {
        let mut backoff = Backoff::new(Duration::from_secs(2), Duration::from_secs(9));
        let counted = [0, 1, 2, 3, u32::MAX].map(|times| backoff.doubled(times).as_secs());
        assert_eq!(counted, [2, 4, 8, 9, 9]);
        let delays = [(); 5].map(|()| backoff.next_delay().as_secs());
        assert_eq!(delays, [2, 4, 8, 9, 9]);
    }
}
