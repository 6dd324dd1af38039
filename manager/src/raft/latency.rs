//! Measures how long this manager's disk and the other managers take, so that timeouts grow on slow machines and stay
//! short on fast ones.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;
use std::time::{Duration, Instant};

use parking_lot::{Mutex, MutexGuard};

/// Number of samples per series. Their median ignores a single stall.
const SAMPLES: usize = 3;
/// Samples are capped, so that a hung machine cannot stretch a timeout without limit.
const MAX_SAMPLE: Duration = Duration::from_secs(2);
/// A response can wait for a write in progress, for its own write, and for a write on the side that asked.
const WAITS: u32 = 3;
/// The samples of a manager are dropped this long after its last response: it is gone, or this one no longer leads.
const PEER_MEMORY: Duration = Duration::from_secs(30);
/// A disk whose syncs take this long is reported.
const SLOW_DISK: Duration = Duration::from_millis(100);
/// Minimum time between two reports.
const REPORT_INTERVAL: Duration = Duration::from_secs(600);

/// What a sample measures.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Operation {
    /// A write and sync of the local log.
    Sync,
    /// A request that this manager answers without writing.
    Heartbeat(u64),
    /// A request that this manager answers after a sync.
    Write(u64),
}

/// The recent durations. Clones share them.
#[derive(Clone, Default)]
pub(crate) struct Latency(Arc<Mutex<Samples>>);

#[derive(Default)]
struct Samples {
    series: BTreeMap<Operation, VecDeque<Duration>>,
    /// When each manager last responded.
    heard: BTreeMap<u64, Instant>,
    /// When the last response in each series arrived.
    arrived: BTreeMap<Operation, tokio::time::Instant>,
    reported: Option<Instant>,
}

impl Samples {
    fn forget_silent_peers(&mut self, now: Instant) {
        for (peer, _) in self.heard.extract_if(.., |_, at| now > *at + PEER_MEMORY) {
            for operation in [Operation::Heartbeat(peer), Operation::Write(peer)] {
                self.series.remove(&operation);
                self.arrived.remove(&operation);
            }
        }
    }
}

impl Latency {
    fn lock(&self) -> MutexGuard<'_, Samples> {
        self.0.lock()
    }

    /// Records the duration of an operation that succeeded, and warns of a slow disk.
    pub(crate) fn record(&self, operation: Operation, took: Duration) {
        let mut samples = self.lock();
        if let Operation::Heartbeat(peer) | Operation::Write(peer) = operation {
            samples.heard.insert(peer, Instant::now());
        }
        let series = samples.series.entry(operation).or_default();
        if series.len() == SAMPLES {
            series.pop_front();
        }
        series.push_back(took);
        let usual = median(series);
        let is_slow = operation == Operation::Sync && series.len() > 1 && usual >= SLOW_DISK;
        let is_due = |last: Instant| last.elapsed() >= REPORT_INTERVAL;
        if is_slow && samples.reported.is_none_or(is_due) {
            samples.reported = Some(Instant::now());
            drop(samples);
            tracing::warn!(
                "slow disk: a sync of the raft log takes {} ms, which delays every change and election; put the data \
                 root on a faster disk",
                usual.as_millis()
            );
        }
    }

    /// Records a response to a request that was `sent` then. Requests that overlap count once: one cut link or one stall
    /// delays them all.
    pub(crate) fn record_response(&self, operation: Operation, sent: tokio::time::Instant) {
        let now = tokio::time::Instant::now();
        let earlier = self.lock().arrived.insert(operation, now);
        if earlier.is_none_or(|earlier| earlier <= sent) {
            self.record(operation, now - sent);
        }
    }

    /// Returns the time to add to a timeout that suits fast machines.
    pub(crate) fn allowance(&self) -> Duration {
        let mut samples = self.lock();
        samples.forget_silent_peers(Instant::now());
        // One response of another manager may have waited for a link that was cut.
        let known = samples.series.iter();
        let known =
            known.filter(|(operation, series)| **operation == Operation::Sync || series.len() > 1);
        let slowest = known.map(|(_, series)| median(series)).max();
        slowest.unwrap_or_default().min(MAX_SAMPLE) * WAITS
    }
}

/// Returns the lower median.
fn median(series: &VecDeque<Duration>) -> Duration {
    let mut sorted = [Duration::MAX; SAMPLES];
    for (slot, sample) in sorted.iter_mut().zip(series) {
        *slot = *sample;
    }
    sorted.sort_unstable();
    sorted[series.len().saturating_sub(1) / 2]
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn responses_that_waited_together_count_once() {
        let latency = Latency::default();
        for expected in [0, 3_000] {
            let sent = tokio::time::Instant::now();
            tokio::time::advance(Duration::from_secs(1)).await;
            for _ in 0..SAMPLES {
                latency.record_response(Operation::Write(7), sent);
            }
            assert_eq!(latency.allowance().as_millis(), expected);
        }
    }

    #[test]
    fn the_allowance_follows_the_slowest_operation_and_ignores_one_stall() {
        let latency = Latency::default();
        let after = |operation, millis: &[u64]| {
            for millis in millis {
                latency.record(operation, Duration::from_millis(*millis));
            }
            latency.allowance().as_millis()
        };
        assert_eq!(after(Operation::Sync, &[]), 0);
        assert_eq!(after(Operation::Sync, &[2, 2, 5_000]), 6);
        assert_eq!(latency.lock().reported, None);
        assert_eq!(after(Operation::Write(7), &[400]), 6);
        assert_eq!(after(Operation::Write(7), &[400]), 1_200);
        assert_eq!(after(Operation::Heartbeat(7), &[1, 1, 1]), 1_200);
        assert_eq!(after(Operation::Sync, &[60_000]), 6_000);
        assert!(latency.lock().reported.is_some());
        assert_eq!(after(Operation::Sync, &[2, 2]), 1_200);
        latency
            .lock()
            .forget_silent_peers(Instant::now() + PEER_MEMORY * 2);
        assert_eq!(after(Operation::Sync, &[]), 6);
    }
}
