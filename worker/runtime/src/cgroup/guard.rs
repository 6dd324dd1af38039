//! Keeps a node alive while its containers take all memory or all process IDs.
//!
//! The parent cgroup gets limits that leave something for the machine. Near the memory limit, the kernel drops the code of
//! every program from its cache for minutes before it kills one, so the guard kills a container first.

mod decide;
mod measure;
#[cfg(test)]
mod tests;

use std::collections::BTreeMap;
use std::path::Path;
use std::time::{Duration, Instant};

use super::marks::Mark;
use super::settings::read;
use super::{Cgroups, write};
use decide::{Consumer, Sample, Shortage};

/// How long a kill stays in the report, as a kill at a task's own limit stays a problem.
const KILL_REPORTED: Duration = Duration::from_secs(600);
/// While memory is plentiful, the containers are measured only this often.
const BASELINE_INTERVAL: Duration = Duration::from_secs(30);
const DEFAULT_RESERVED_PIDS: u64 = 1000;

/// What containers must leave to the machine. `None` is the default for its size, and 0 turns a protection off.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct GuardSettings {
    /// The bytes of memory that containers cannot take.
    pub reserved_memory: Option<u64>,
    /// The process IDs that containers cannot take.
    pub reserved_pids: Option<u64>,
    /// A container is killed if fewer bytes than this stay available.
    pub eviction_threshold: Option<u64>,
}

/// A node's lack of memory. Containers are named by their cgroup below the parent.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct MemoryPressure {
    /// The container that has grown the most.
    pub grown: Option<String>,
    /// The container in which a process was killed last.
    pub killed: Option<String>,
}

/// Watches the memory of a node. Call [`Self::check`] from a thread that may block.
#[derive(Debug)]
pub struct Guard {
    cgroups: Cgroups,
    settings: GuardSettings,
    started: Instant,
    shortage: Shortage,
    /// What each container used when memory was last plentiful.
    baseline: BTreeMap<String, u64>,
    baseline_due: Instant,
    /// The sum of their reservations then.
    reserved: u128,
    /// The counts of the kernel's kills, of the machine and in each container.
    machine_kills: u64,
    container_kills: BTreeMap<String, u64>,
    warning: Option<MemoryPressure>,
    last_kill: Option<(Instant, MemoryPressure)>,
}

impl Guard {
    /// Guards the containers below the parent of `cgroups`.
    #[must_use]
    pub fn new(cgroups: Cgroups, settings: GuardSettings) -> Self {
        let guard = Self {
            machine_kills: measure::machine_kills(),
            container_kills: measure::container_kills(&cgroups),
            cgroups,
            settings,
            started: Instant::now(),
            shortage: Shortage::default(),
            baseline: BTreeMap::new(),
            baseline_due: Instant::now(),
            reserved: 0,
            warning: None,
            last_kill: None,
        };
        guard.limit_pids();
        guard
    }

    /// Returns the present lack of memory, or a recent one that has cost a process.
    #[must_use]
    pub fn pressure(&self) -> Option<MemoryPressure> {
        let kill = self
            .last_kill
            .as_ref()
            .filter(|(at, _)| at.elapsed() < KILL_REPORTED);
        kill.map(|(_, pressure)| pressure)
            .or(self.warning.as_ref())
            .cloned()
    }

    /// Sets the limits, kills a container if that is necessary, and returns the time until the next check.
    pub fn check(&mut self) -> Duration {
        let Some(sample) = measure::sample(&self.cgroups, self.started.elapsed()) else {
            return BASELINE_INTERVAL;
        };
        self.limit_memory(&sample);
        self.note_kernel_kills();

        let threshold = self.settings.threshold(sample.capacity);
        let must_evict = self.shortage.must_evict(&sample, threshold);
        let is_low = decide::is_low(&sample, self.settings, self.warning.is_some());
        if !is_low && must_evict.is_none() {
            self.warning = None;
            self.renew_baseline();
            return decide::pause(&sample);
        }

        let consumers = measure::consumers(&self.cgroups);
        if self.warning.is_none() {
            self.renew_scores(&consumers);
        }
        let grown = decide::grown(&consumers, &self.baseline);
        self.warning = Some(MemoryPressure {
            grown,
            killed: None,
        });
        if let Some(min_excess) = must_evict
            && let Some(victim) = decide::victim(&consumers, sample.capacity, min_excess)
        {
            self.evict(victim);
        }
        decide::pause(&sample)
    }

    fn renew_baseline(&mut self) {
        if Instant::now() < self.baseline_due {
            return;
        }
        self.baseline_due = Instant::now() + BASELINE_INTERVAL;
        self.limit_pids();
        let consumers = measure::consumers(&self.cgroups);
        let reserved = consumers
            .iter()
            .map(|consumer| u128::from(consumer.reservation))
            .sum();
        if std::mem::replace(&mut self.reserved, reserved) != reserved {
            self.renew_scores(&consumers);
        }
        self.baseline = consumers
            .into_iter()
            .map(|consumer| (consumer.name, consumer.used))
            .collect();
    }

    /// A score depends on the reservation and on the node's memory, and either may have changed since the container started.
    /// An earlier release has set none.
    fn renew_scores(&self, consumers: &[Consumer]) {
        for consumer in consumers.iter().filter(|consumer| consumer.oom_score == 0) {
            let group = self.cgroups.existing(&consumer.name);
            let score = self
                .cgroups
                .choose_oom_score(&group, 0, Some(consumer.reservation));
            for pid in group.processes() {
                // The process may have exited.
                let _ = std::fs::write(format!("/proc/{pid}/oom_score_adj"), score.to_string());
            }
        }
    }

    fn evict(&mut self, victim: &Consumer) {
        tracing::warn!(
            container.id = victim.name,
            used = victim.used,
            reserved = victim.reservation,
            "the node is out of memory; killing the container that is furthest above its reservation"
        );
        let group = self.cgroups.existing(&victim.name);
        if let Some(path) = group.memory_path() {
            Mark::Evicted.set(path, &true);
        }
        group.kill_once();
        // In cgroup v1, a paused process does not die. If this fails, the next check tries again.
        let _ = group.set_frozen(false);

        self.shortage = Shortage::default();
        self.note_kill(victim.name.clone());
    }

    /// A program can allocate faster than the guard looks.
    fn note_kernel_kills(&mut self) {
        let count = measure::machine_kills();
        if std::mem::replace(&mut self.machine_kills, count) == count {
            return;
        }
        let counts = measure::container_kills(&self.cgroups);
        for (name, count) in &counts {
            if self.container_kills.get(name) != Some(count)
                && !self.cgroups.existing(name).has_reached_memory_limit()
            {
                self.note_kill(name.clone());
            }
        }
        self.container_kills = counts;
    }

    fn note_kill(&mut self, name: String) {
        let grown = self
            .warning
            .as_ref()
            .and_then(|warning| warning.grown.clone());
        let pressure = MemoryPressure {
            grown,
            killed: Some(name),
        };
        self.last_kill = Some((Instant::now(), pressure));
    }

    fn limit_memory(&self, sample: &Sample) {
        let wanted = decide::memory_limit(sample, self.settings);
        let parent = self.cgroups.all_containers();
        let Some(path) = parent.memory_path() else {
            return;
        };
        let file = if parent.counts_unified {
            MEMORY_V2
        } else {
            MEMORY_V1
        };
        file.set(path, sample.limit, wanted);
        if parent.memory_limit() != sample.limit {
            self.renew_scores(&measure::consumers(&self.cgroups));
        }
    }

    fn limit_pids(&self) {
        let parent = self.cgroups.all_containers();
        let Some(path) = parent.legacy("pids").or(parent.unified.as_deref()) else {
            return;
        };
        let reserved = self.settings.reserved_pids.unwrap_or(DEFAULT_RESERVED_PIDS);
        let total = measure::pids(path).filter(|_| reserved > 0);
        let wanted = total.map(|total| total.saturating_sub(reserved).max(total / 2));
        PIDS.set(path, read(path, PIDS.name).parse().ok(), wanted);
    }
}

/// A limit of the parent cgroup.
struct LimitFile {
    name: &'static str,
    unlimited: &'static str,
    own: Mark,
}

const MEMORY_V1: LimitFile = LimitFile {
    name: "memory.limit_in_bytes",
    unlimited: "-1",
    own: Mark::OwnMemoryLimit,
};
const MEMORY_V2: LimitFile = LimitFile {
    name: "memory.max",
    unlimited: "max",
    own: Mark::OwnMemoryLimit,
};
const PIDS: LimitFile = LimitFile {
    name: "pids.max",
    unlimited: "max",
    own: Mark::OwnPidsLimit,
};

impl LimitFile {
    /// Leaves a limit that an administrator has set as it is.
    fn set(&self, group: &Path, current: Option<u64>, wanted: Option<u64>) {
        if current == wanted || current.is_some() && current != self.own.get(group) {
            return;
        }
        let value = wanted.map_or_else(|| self.unlimited.to_owned(), |limit| limit.to_string());
        match write(&group.join(self.name), &value) {
            Ok(()) => self.own.set(group, &value),
            Err(error) => tracing::debug!(%error, "cannot limit the containers together; retrying"),
        }
    }
}
