//! Limits the rate of a session's assignments and reports while many of its tasks change.
//!
//! Each one takes time in proportion to the node's tasks. One for every task would make a large start quadratic.

use std::sync::Arc;
use std::sync::atomic::AtomicU32;
use std::sync::atomic::Ordering::Relaxed;
use std::time::{Duration, Instant};

/// About twenty times the work that a message causes for each task.
const INTERVAL_PER_TASK: Duration = Duration::from_micros(100);
/// Well below the 2 s for which a draining task waits for acknowledgements.
const MAX_INTERVAL: Duration = Duration::from_millis(250);
/// So many messages pass without a delay, which is enough for a small update.
const BURST: u32 = 24;

/// A token bucket. A clone has its own tokens, and shares the number of tasks.
#[derive(Clone, Default)]
pub(super) struct Pacer {
    tasks: Arc<AtomicU32>,
    full_at: Option<Instant>,
    next_at: Option<Instant>,
}

impl Pacer {
    pub(super) fn set_tasks(&self, tasks: usize) {
        self.tasks
            .store(tasks.try_into().unwrap_or(u32::MAX), Relaxed);
    }

    /// Counts a message.
    pub(super) fn record(&mut self, now: Instant) {
        let interval = (INTERVAL_PER_TASK * self.tasks.load(Relaxed)).min(MAX_INTERVAL);
        let missing = self
            .full_at
            .map_or(Duration::ZERO, |it| it.saturating_duration_since(now));
        // The interval may have shrunk.
        let missing = missing.min(interval * BURST) + interval;
        self.full_at = Some(now + missing);
        self.next_at = Some(now + missing.saturating_sub(interval * BURST));
    }

    /// How long the next message has to wait, if at all.
    pub(super) fn delay(&self, now: Instant) -> Option<Duration> {
        self.next_at.filter(|it| *it > now).map(|it| it - now)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn messages_after_a_burst_wait_in_proportion_to_the_tasks() {
        let (mut pacer, mut now) = (Pacer::default(), Instant::now());
        let mut send = |tasks| {
            pacer.set_tasks(tasks);
            pacer.record(now);
            let delay = pacer.delay(now).unwrap_or_default();
            now += delay;
            delay.as_millis()
        };
        assert!((0..BURST).all(|_| send(9000) == 0));
        assert_eq!([9000, 9000, 1000, 10, 0].map(send), [250, 250, 100, 1, 0]);
    }
}
