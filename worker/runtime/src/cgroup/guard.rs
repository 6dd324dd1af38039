//! Keeps a node alive while its containers take all memory or all process IDs.
//!
//! The parent cgroup gets limits that leave something for the machine. Near the memory limit, the kernel drops the code of
//! every program from its cache for minutes before it kills one, so the guard kills a container first.
//! Before any container, it kills the backups that run.

mod decide;
mod measure;
mod pids;
mod resident;
#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;
use std::time::{Duration, Instant};

use super::marks::Mark;
use super::settings::read;
use super::{Cgroups, Group, write};
use decide::{Consumer, MIB, Sample, Shortage};
use pids::PidShortage;

/// How long a kill stays in the report, as a kill at a task's own limit stays a problem.
const KILL_REPORTED: Duration = Duration::from_secs(600);
/// While memory is plentiful, the containers are measured only this often.
const BASELINE_INTERVAL: Duration = Duration::from_secs(30);
/// The same while it is low, and their use does not change.
const STEADY_INTERVAL: Duration = Duration::from_secs(1);
/// The kernel's OOM killer compares processes, so it would spare a container with many small ones, or with files in memory.
const SUSPECT_SCORE: i32 = 1000;
const DEFAULT_RESERVED_PIDS: u64 = 1000;

/// What containers must leave to the machine. `None` is the default for its size, and 0 turns a protection off.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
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
    pid_shortage: PidShortage,
    /// While memory is low: the container that would be evicted, whose processes the kernel kills first.
    suspect: Option<String>,
    /// The sample at which the containers were last measured for that.
    examined: Sample,
    low_since: Instant,
    /// What each container used when memory was last plentiful.
    baseline: BTreeMap<String, u64>,
    baseline_due: Instant,
    /// The sum of their reservations then.
    reserved: Option<u128>,
    /// The counts of the kernel's kills, of the machine and in each container.
    machine_kills: u64,
    container_kills: BTreeMap<String, u64>,
    /// The processes of backups that were killed last. One that hangs on a share must not delay evictions for good.
    killed_backups: BTreeSet<i32>,
    warning: Option<MemoryPressure>,
    last_kill: Option<(Instant, MemoryPressure)>,
}

impl Cgroups {
    /// Returns the bytes that containers can still take, with swap. `None` if the machine has no memory controller. Blocks.
    #[must_use]
    pub fn available_memory(&self) -> Option<u64> {
        measure::sample(self, Duration::ZERO).map(|sample| sample.available + sample.free_swap)
    }
}

impl Guard {
    /// Guards the containers below the parent of `cgroups`, and locks this program's code in memory.
    #[must_use]
    pub fn new(cgroups: Cgroups, settings: GuardSettings) -> Self {
        resident::lock_code();
        let guard = Self {
            machine_kills: measure::machine_kills(),
            container_kills: measure::container_kills(&cgroups),
            pid_shortage: PidShortage::new(&cgroups),
            cgroups,
            settings,
            suspect: None,
            examined: Sample::default(),
            low_since: Instant::now(),
            started: Instant::now(),
            shortage: Shortage::default(),
            baseline: BTreeMap::new(),
            baseline_due: Instant::now(),
            reserved: None,
            killed_backups: BTreeSet::new(),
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
            .filter(|(at, _)| at.elapsed() < KILL_REPORTED)
            .filter(|(at, _)| self.warning.is_none() || *at >= self.low_since);
        kill.map(|(_, pressure)| pressure)
            .or(self.warning.as_ref())
            .cloned()
    }

    /// Sets the limits, kills a container if that is necessary, and returns the time until the next check.
    pub fn check(&mut self) -> Duration {
        self.check_pids();
        let Some(sample) = measure::sample(&self.cgroups, self.started.elapsed()) else {
            return BASELINE_INTERVAL;
        };
        self.limit_memory(&sample);
        let was_low = self.warning.is_some();
        if !was_low {
            self.low_since = Instant::now();
        }
        let killed = self.note_kernel_kills();

        let threshold = self.settings.threshold(sample.capacity);
        let must_evict = self.shortage.must_evict(&sample, threshold);
        if !decide::is_low(&sample, self.settings, was_low) && must_evict.is_none() {
            self.warning = None;
            if self.suspect.is_some() {
                self.renew_scores(&measure::consumers(&self.cgroups), None);
            }
            self.renew_baseline();
            return decide::pause(&sample);
        }

        let has_backups = self.has_backups();
        if has_backups
            && (must_evict.is_some() || decide::is_too_low_for_backups(&sample, self.settings))
        {
            self.kill_backups();
            return decide::pause(&sample);
        }

        let is_steady = sample.used.abs_diff(self.examined.used) < MIB
            && sample.at < self.examined.at + STEADY_INTERVAL;
        if !was_low || !is_steady || must_evict.is_some() || !killed.is_empty() {
            self.examine(sample, must_evict, &killed, has_backups);
        }
        decide::pause(&sample)
    }

    fn has_backups(&self) -> bool {
        let groups = measure::backups(&self.cgroups);
        let mut processes = groups.iter().flat_map(Group::processes);
        processes.any(|pid| !self.killed_backups.contains(&pid))
    }

    fn kill_backups(&mut self) {
        self.killed_backups.clear();
        for group in measure::backups(&self.cgroups) {
            self.killed_backups.extend(group.processes());
            group.kill_once();
        }
        tracing::warn!("the node is short of memory; killing restic");

        // The growth so far may have been restic's, so it counts against no container.
        self.shortage = Shortage::default();
    }

    /// Finds the container that causes a lack of memory. The kernel has just killed processes in `killed`.
    fn examine(
        &mut self,
        sample: Sample,
        must_evict: Option<u64>,
        killed: &[String],
        has_backups: bool,
    ) {
        self.examined = sample;
        let consumers = measure::consumers(&self.cgroups);
        // With a smaller excess, a new leak could overtake it before the next check.
        let suspect = decide::victim(&consumers, sample.capacity, sample.available);
        // With a suspect's score, the kernel would kill the container before restic.
        let suspect = suspect.filter(|_| !has_backups);
        let name = suspect.map(|suspect| suspect.name.clone());
        if self.warning.is_none() || self.suspect != name {
            self.renew_scores(&consumers, name);
        }
        self.warning = Some(MemoryPressure {
            grown: decide::grown(&consumers, &self.baseline),
            killed: None,
        });

        // Two thresholds allow for the kernel's own memory, which is not measured on cgroup v1.
        let is_still_short = sample.available / 2 < self.settings.threshold(sample.capacity);
        let victim = must_evict
            .and_then(|min_excess| decide::victim(&consumers, sample.capacity, min_excess))
            .or(suspect.filter(|suspect| is_still_short && killed.contains(&suspect.name)));
        if let Some(victim) = victim {
            self.evict(victim);
        }
    }

    fn check_pids(&mut self) {
        if self.settings.reserved_pids != Some(0)
            && let Some(name) = self.pid_shortage.victim(&self.cgroups)
        {
            tracing::warn!(
                container.id = name,
                "the node is out of process IDs; killing the container that has the most"
            );
            kill(&self.cgroups.existing(&name), Mark::EvictedForPids);
        }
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
        if self.reserved.replace(reserved) != Some(reserved) {
            self.renew_scores(&consumers, None);
        }
        self.baseline = consumers
            .into_iter()
            .map(|consumer| (consumer.name, consumer.used))
            .collect();
    }

    /// A score depends on the reservation and on the node's memory, and either may have changed since the container started.
    /// An earlier release has set none.
    fn renew_scores(&mut self, consumers: &[Consumer], suspect: Option<String>) {
        self.suspect = suspect;
        for consumer in consumers.iter().filter(|consumer| consumer.oom_score == 0) {
            let group = self.cgroups.existing(&consumer.name);
            let mut score = self
                .cgroups
                .choose_oom_score(&group, 0, Some(consumer.reservation));
            if self.suspect.as_ref() == Some(&consumer.name) {
                score = SUSPECT_SCORE;
            }
            for pid in group.processes() {
                // The process may have exited.
                let _ = std::fs::write(format!("/proc/{pid}/oom_score_adj"), score.to_string());
            }
        }
    }

    fn evict(&mut self, victim: &Consumer) {
        // First, because the log may have to wait for memory.
        kill(&self.cgroups.existing(&victim.name), Mark::Evicted);
        tracing::warn!(
            container.id = victim.name,
            used = victim.used,
            reserved = victim.reservation,
            "the node is out of memory; killing the container that is furthest above its reservation"
        );

        self.shortage = Shortage::default();
        self.note_kill(victim.name.clone());
    }

    /// A program can allocate faster than the guard looks. Returns the containers with a new kill for the node's lack of memory.
    fn note_kernel_kills(&mut self) -> Vec<String> {
        let mut killed = Vec::new();
        let count = measure::machine_kills();
        if std::mem::replace(&mut self.machine_kills, count) == count {
            return killed;
        }
        let counts = measure::container_kills(&self.cgroups);
        for (name, count) in &counts {
            if self.container_kills.get(name) != Some(count)
                && !self.cgroups.existing(name).has_reached_memory_limit()
            {
                self.note_kill(name.clone());
                killed.push(name.clone());
            }
        }
        self.container_kills = counts;
        killed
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

    fn limit_memory(&mut self, sample: &Sample) {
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
            self.renew_scores(&measure::consumers(&self.cgroups), self.suspect.clone());
        }
    }

    fn limit_pids(&self) {
        let parent = self.cgroups.all_containers();
        let Some(path) = parent.pids_path() else {
            return;
        };
        let reserved = self.settings.reserved_pids.unwrap_or(DEFAULT_RESERVED_PIDS);
        let total = measure::pids(path).filter(|_| reserved > 0);
        let wanted = total.map(|total| total.saturating_sub(reserved).max(total / 2));
        PIDS.set(path, read(path, PIDS.name).parse().ok(), wanted);
    }
}

fn kill(group: &Group, cause: Mark) {
    if let Some(path) = group.memory_path() {
        cause.set(path, &true);
    }
    group.kill_once();
    // In cgroup v1, a paused process does not die. If this fails, the next check tries again.
    let _ = group.set_frozen(false);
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
