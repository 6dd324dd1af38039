//! Download slots: decides which of the wanted layers a node fetches now. `budget` sets their number.
//!
//! A layer with a slow source yields its slot as soon as another layer waits, and queues again. Its data stays in
//! `partial`, so resuming costs one request and one more read of that data.

use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use tokio::sync::{Mutex, Semaphore, SemaphorePermit};

use super::budget::LAYERS_PER_NODE;

/// The period over which a source's throughput is measured. No layer yields sooner.
const RATE_WINDOW: Duration = Duration::from_secs(60);
/// Bytes per second below which a source is slow: 500 MB would take more than half an hour.
const MIN_RATE: u64 = 256 << 10;

/// The download slots and their queue.
#[derive(Debug)]
pub(super) struct DownloadSlots {
    free: Semaphore,
    /// Held by the first waiter; the others queue on it.
    line: Mutex<()>,
    /// Set while the first waiter is waiting and no download has yielded to it yet.
    wanted: AtomicBool,
    span: Duration,
}

impl Default for DownloadSlots {
    fn default() -> Self {
        Self::lasting(RATE_WINDOW)
    }
}

impl DownloadSlots {
    /// Creates slots that measure throughput over `span`.
    pub(super) fn lasting(span: Duration) -> Self {
        Self {
            free: Semaphore::new(LAYERS_PER_NODE),
            line: Mutex::default(),
            wanted: AtomicBool::new(false),
            span,
        }
    }

    /// Waits for a download slot.
    pub(super) async fn next(&self) -> DownloadSlot<'_> {
        let _first = self.line.lock().await;
        let place = if let Ok(place) = self.free.try_acquire() {
            Some(place)
        } else {
            let _guard = WaitGuard::new(&self.wanted);
            // The semaphore is never closed.
            self.free.acquire().await.ok()
        };
        DownloadSlot {
            turns: self,
            _place: place,
            since: None,
            slow: false,
        }
    }
}

/// Keeps the `wanted` flag set while it lives.
struct WaitGuard<'a>(&'a AtomicBool);

impl<'a> WaitGuard<'a> {
    fn new(wanted: &'a AtomicBool) -> Self {
        wanted.store(true, Ordering::Relaxed);
        Self(wanted)
    }
}

impl Drop for WaitGuard<'_> {
    fn drop(&mut self) {
        self.0.store(false, Ordering::Relaxed);
    }
}

/// A layer's download slot, released on drop.
#[derive(Debug)]
pub(super) struct DownloadSlot<'a> {
    turns: &'a DownloadSlots,
    _place: Option<SemaphorePermit<'a>>,
    /// Start time of the current measurement, and the offset at that time.
    since: Option<(Instant, u64)>,
    slow: bool,
}

impl DownloadSlot<'_> {
    /// Records that the layer has reached `offset` at `now`. Returns true if it must yield: its source is slow and
    /// another layer is waiting.
    pub(super) fn is_over(&mut self, offset: u64, now: Instant) -> bool {
        let (since, before) = *self.since.get_or_insert((now, offset));
        let (elapsed, came) = (now.duration_since(since), offset.saturating_sub(before));
        if came == 0 {
            // The download has just started, or a registry without range support is resending stored data.
            self.since = Some((now, offset));
        } else if elapsed >= self.turns.span {
            self.slow = u128::from(came) * 1000 < u128::from(MIN_RATE) * elapsed.as_millis();
            self.since = Some((now, offset));
        }
        self.slow && self.turns.wanted.swap(false, Ordering::Relaxed)
    }
}

#[cfg(test)]
mod tests {
    use std::pin::pin;

    use futures_util::FutureExt;

    use super::*;

    #[tokio::test]
    async fn a_slow_download_yields_to_each_waiter() {
        let turns = DownloadSlots::default();
        let mut taken = Vec::new();
        for _ in 0..LAYERS_PER_NODE {
            taken.push(turns.next().await);
        }
        let begin = Instant::now();
        for turn in &mut taken {
            assert!(!turn.is_over(1, begin));
        }
        let mut next = pin!(turns.next());
        assert!(next.as_mut().now_or_never().is_none());
        let (soon, later) = (begin + RATE_WINDOW / 2, begin + RATE_WINDOW);
        assert!(!taken[0].is_over(1000, soon), "it has just begun");
        assert!(!taken[0].is_over(MIN_RATE * 61, later), "it is fast");
        assert!(taken[1].is_over(1000, later));
        assert!(!taken[2].is_over(1000, later), "one is enough");
        assert!(next.as_mut().now_or_never().is_none());
        taken.remove(1);
        assert!(next.now_or_never().is_some());
        assert!(!taken[1].is_over(2000, later), "nobody waits");
    }
}
