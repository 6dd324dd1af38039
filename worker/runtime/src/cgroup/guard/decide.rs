//! Decides how much memory containers get, when a node lacks it, and which container has to go. Pure.

use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

use super::GuardSettings;

pub(super) const MIB: u64 = 1 << 20;
/// A shorter lack of memory is a peak, which the kernel's OOM killer handles if it must.
pub(super) const LASTING: Duration = Duration::from_secs(1);
/// Without growth, programs must have waited for memory for half of this time.
const STALL_WINDOW: Duration = Duration::from_secs(4);
/// Memory is low below this many eviction thresholds, and until there is one more.
const WARNING_FACTOR: u64 = 3;

/// The memory of a node at one time, in bytes. Page cache counts as available.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Sample {
    pub at: Duration,
    pub capacity: u64,
    /// The limit and the use of all containers together.
    pub limit: Option<u64>,
    pub used: u64,
    /// What containers can still take, without swap.
    pub available: u64,
    /// The machine runs out before the containers reach their limit.
    pub is_machine_scarcer: bool,
    pub free_swap: u64,
    /// The total time for which all programs have waited for memory.
    pub stalled: Duration,
}

/// A running container or build.
#[derive(Clone, Debug)]
pub(super) struct Consumer {
    pub name: String,
    /// With swap, and without page cache.
    pub used: u64,
    pub reservation: u64,
    /// The user's own adjustment.
    pub oom_score: i32,
}

fn default_threshold(capacity: u64) -> u64 {
    (capacity / 20).clamp(32 * MIB, 256 * MIB)
}

impl GuardSettings {
    pub(super) fn threshold(self, capacity: u64) -> u64 {
        self.eviction_threshold
            .unwrap_or(default_threshold(capacity))
    }

    /// The warning comes before an eviction, and also where evictions are off.
    fn warning_step(self, capacity: u64) -> u64 {
        self.threshold(capacity).max(default_threshold(capacity))
    }
}

/// Returns the limit for all containers. A new or lower one follows their use down, so that setting it kills nothing.
pub(super) fn memory_limit(sample: &Sample, settings: GuardSettings) -> Option<u64> {
    let default = (sample.capacity / 8).clamp(64 * MIB, 512 * MIB);
    let reserved = Some(settings.reserved_memory.unwrap_or(default)).filter(|bytes| *bytes > 0)?;
    let target = sample.capacity.saturating_sub(reserved);

    let margin = settings
        .warning_step(sample.capacity)
        .saturating_mul(WARNING_FACTOR + 1);
    let harmless = sample
        .used
        .saturating_add(margin)
        .min(sample.limit.unwrap_or(u64::MAX));
    // The kernel would round it to pages.
    Some(target.max(harmless) / MIB * MIB)
}

pub(super) fn is_low(sample: &Sample, settings: GuardSettings, was_low: bool) -> bool {
    let factor = WARNING_FACTOR + u64::from(was_low);
    sample.available + sample.free_swap
        < settings
            .warning_step(sample.capacity)
            .saturating_mul(factor)
}

/// Whether backups must end although no container has to. They get no time, because a backup can be repeated.
pub(super) fn is_too_low_for_backups(sample: &Sample, settings: GuardSettings) -> bool {
    sample.available + sample.free_swap < settings.warning_step(sample.capacity)
}

/// The time in which a leak of 2 GiB a second takes what is left.
pub(super) fn pause(sample: &Sample) -> Duration {
    Duration::from_millis((sample.available / MIB / 2).clamp(50, 2000))
}

/// Follows a lack of memory. A node that is merely full, and works, loses no container.
#[derive(Debug, Default)]
pub(super) struct Shortage {
    /// What containers used when there was last enough, or at the first look.
    used_before: Option<u64>,
    since: Option<Duration>,
    stall_start: Option<Sample>,
    /// The samples of the last [`STALL_WINDOW`], and the one before them.
    recent: VecDeque<Sample>,
}

impl Shortage {
    /// Returns by how much a container must exceed its reservation, if one is to be killed.
    pub fn must_evict(&mut self, sample: &Sample, threshold: u64) -> Option<u64> {
        let is_thrashing = self.is_thrashing(sample, threshold);
        let is_imminent = self.is_imminent(sample, threshold);
        if self.is_growing(sample, threshold) || is_imminent {
            return Some(0);
        }
        // The cause may be a program of the machine, which killing small containers does not help.
        is_thrashing.then_some(threshold)
    }

    /// Whether growth stalls the machine, or would do so before the lack counts as lasting.
    fn is_imminent(&mut self, sample: &Sample, threshold: u64) -> bool {
        self.recent.push_back(*sample);
        while self
            .recent
            .get(1)
            .is_some_and(|next| next.at + STALL_WINDOW <= sample.at)
        {
            self.recent.pop_front();
        }
        let oldest = self.recent.front().unwrap_or(sample);
        let second_ago = self
            .recent
            .iter()
            .rfind(|earlier| earlier.at + LASTING <= sample.at)
            .unwrap_or(oldest);

        let has_grown_since =
            |earlier: &Sample| sample.used.saturating_sub(earlier.used) >= threshold / 2;
        let left = sample.available + sample.free_swap;
        let is_fast = left < threshold && has_grown_since(second_ago);
        // The code of running programs counts as available, so stalls begin above the threshold, and slow the leak down.
        let stalls = left / 2 < threshold
            && has_grown_since(oldest)
            && sample.stalled >= second_ago.stalled + LASTING / 2;
        sample.is_machine_scarcer && (is_fast || stalls)
    }

    fn is_growing(&mut self, sample: &Sample, threshold: u64) -> bool {
        if sample.available + sample.free_swap >= threshold {
            self.used_before = Some(sample.used);
            self.since = None;
            return false;
        }
        let growth = sample
            .used
            .saturating_sub(*self.used_before.get_or_insert(sample.used));
        let since = *self.since.get_or_insert(sample.at);
        growth >= threshold / 2 && sample.at >= since + LASTING
    }

    fn is_thrashing(&mut self, sample: &Sample, threshold: u64) -> bool {
        if sample.available >= threshold {
            self.stall_start = None;
            return false;
        }
        let start = *self.stall_start.get_or_insert(*sample);
        let window = sample.at.saturating_sub(start.at);
        if window < STALL_WINDOW {
            return false;
        }
        self.stall_start = Some(*sample);
        sample.stalled.saturating_sub(start.stalled) >= window / 2
    }
}

/// Returns the container that is furthest above its reservation. A user's own score counts in its place, as in the kernel,
/// but a negative one never protects less.
pub(super) fn victim(consumers: &[Consumer], capacity: u64, min_excess: u64) -> Option<&Consumer> {
    let excess = |consumer: &&Consumer| {
        let mut allowance = i128::from(-consumer.oom_score) * i128::from(capacity) / 1000;
        if consumer.oom_score <= 0 {
            allowance = allowance.max(consumer.reservation.into());
        }
        i128::from(consumer.used) - allowance
    };
    let killable = consumers
        .iter()
        .filter(|consumer| consumer.oom_score > -1000);
    killable
        .max_by_key(excess)
        .filter(|consumer| excess(consumer) > i128::from(min_excess))
}

/// Returns the container that has grown the most beyond both its reservation and its earlier use.
pub(super) fn grown(consumers: &[Consumer], baseline: &BTreeMap<String, u64>) -> Option<String> {
    let growth = |consumer: &&Consumer| {
        let before = baseline.get(&consumer.name).copied().unwrap_or(0);
        consumer
            .used
            .saturating_sub(before.max(consumer.reservation))
    };
    let most = consumers
        .iter()
        .max_by_key(growth)
        .filter(|consumer| growth(consumer) >= MIB);
    most.map(|consumer| consumer.name.clone())
}
