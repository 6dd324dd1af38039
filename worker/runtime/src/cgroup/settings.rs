//! Which values to write to which files, in each cgroup version, to get from one set of limits to another. Only reads.
//!
//! A file is written if either set has its limit, so a limit that is dropped gets the kernel's default back.

use std::path::{Path, PathBuf};

use skep_proto::spec::{IoControl, cpu_list};

use super::{CgroupError, Group, Limits};

const PERIOD: u64 = 100_000;
const SHARES: u64 = 1024;

/// Files and their values, in the order in which the kernel accepts them.
pub(super) type Settings = Vec<(PathBuf, String)>;

/// A controller's directory.
#[derive(Clone, Copy)]
enum Version<'g> {
    One(&'g Path),
    Two(&'g Path),
}

struct Change<'a> {
    group: &'a Group,
    old: &'a Limits,
    new: &'a Limits,
    settings: Settings,
}

/// Returns the writes that replace `old` with `new`.
pub(super) fn settings(group: &Group, old: &Limits, new: &Limits) -> Result<Settings, CgroupError> {
    let mut change = Change {
        group,
        old,
        new,
        settings: Vec::new(),
    };
    change.cpu()?;
    change.cpuset()?;
    change.block_io()?;
    if change.has(|it| it.pids.is_some()) {
        let (Version::One(path) | Version::Two(path)) = change.controller("pids")?;
        change.set(path, "pids.max", or(new.pids, "max"));
    }
    change.only_in_version_1();
    // Last, since lowering the limit reclaims memory, which cannot be undone.
    change.memory()?;
    Ok(change.settings)
}

pub(super) fn read(path: &Path, file: &str) -> String {
    let text = std::fs::read_to_string(path.join(file));
    text.unwrap_or_default().trim().to_owned()
}

fn or(value: Option<u64>, default: &str) -> String {
    let value = value.filter(|it| *it != u64::MAX);
    value.map_or_else(|| default.to_owned(), |it| it.to_string())
}

fn unsupported<T>(reason: impl Into<String>) -> Result<T, CgroupError> {
    Err(CgroupError::Unsupported(reason.into()))
}

impl<'a> Change<'a> {
    fn has(&self, is_set: impl Fn(&Limits) -> bool) -> bool {
        is_set(self.old) || is_set(self.new)
    }

    fn controller(&self, name: &'static str) -> Result<Version<'a>, CgroupError> {
        let found = self.group.legacy(name).map(Version::One);
        let found = found.or(self.group.unified.as_deref().map(Version::Two));
        found.ok_or(CgroupError::Missing(name))
    }

    fn set(&mut self, path: &Path, file: &str, value: impl ToString) {
        self.settings.push((path.join(file), value.to_string()));
    }

    fn cpu(&mut self) -> Result<(), CgroupError> {
        let new = self.new;
        if self.has(|it| it.cpu_shares.is_some()) {
            let shares = new.cpu_shares.unwrap_or(SHARES);
            match self.controller("cpu")? {
                Version::One(path) => self.set(path, "cpu.shares", shares),
                Version::Two(path) => self.set(
                    path,
                    "cpu.weight",
                    new.cpu_weight.unwrap_or_else(|| cpu_weight(shares)),
                ),
            }
        }
        if self.has(|it| it.cpu_quota.is_some() || it.cpu_period.is_some()) {
            let period = new.cpu_period.unwrap_or(PERIOD);
            match self.controller("cpu")? {
                Version::One(path) => {
                    // The old quota in the new period could exceed the parent's limit.
                    if self.old.cpu_quota.is_some() {
                        self.set(path, "cpu.cfs_quota_us", -1);
                    }
                    self.set(path, "cpu.cfs_period_us", period);
                    self.set(path, "cpu.cfs_quota_us", or(new.cpu_quota, "-1"));
                }
                Version::Two(path) => self.set(
                    path,
                    "cpu.max",
                    format!("{} {period}", or(new.cpu_quota, "max")),
                ),
            }
        }
        Ok(())
    }

    fn cpuset(&mut self) -> Result<(), CgroupError> {
        if !self.has(Limits::wants_cpuset) {
            return Ok(());
        }
        let (version, new) = (self.controller("cpuset")?, self.new);
        let (Version::One(path) | Version::Two(path)) = version;
        for (file, what, wanted) in [
            ("cpuset.cpus", "CPUs", &new.cpus),
            ("cpuset.mems", "memory nodes", &new.mems),
        ] {
            let parent = path.parent().unwrap_or(path);
            let available = match version {
                Version::One(_) => read(parent, file),
                Version::Two(_) => read(parent, &format!("{file}.effective")),
            };
            // cgroup v2 would take such a list and ignore it.
            if let Some(wanted) = wanted.as_ref().filter(|it| is_outside(it, &available)) {
                return unsupported(format!(
                    "the {what} {wanted} are not available; this node has {available}"
                ));
            }
            // The kernel does not empty the list of a cgroup that has processes.
            self.set(path, file, wanted.as_ref().unwrap_or(&available));
        }
        Ok(())
    }

    fn block_io(&mut self) -> Result<(), CgroupError> {
        if !self.has(|it| it.io_weight.is_some() || !it.disks.is_empty()) {
            return Ok(());
        }
        let (version, old, new) = (self.controller("blkio")?, self.old, self.new);
        if self.has(|it| it.io_weight.is_some()) {
            self.io_weight(version, None, new.io_weight)?;
        }
        let dropped = old.disks.keys().filter(|key| !new.disks.contains_key(*key));
        for key @ (control, major, minor) in dropped.chain(new.disks.keys()) {
            let (disk, value) = (format!("{major}:{minor}"), new.disks.get(key).copied());
            let (file, name) = match control {
                IoControl::Weight => {
                    self.io_weight(version, Some(&disk), value)?;
                    continue;
                }
                IoControl::ReadBps => ("blkio.throttle.read_bps_device", "rbps"),
                IoControl::WriteBps => ("blkio.throttle.write_bps_device", "wbps"),
                IoControl::ReadIops => ("blkio.throttle.read_iops_device", "riops"),
                IoControl::WriteIops => ("blkio.throttle.write_iops_device", "wiops"),
            };
            match version {
                Version::One(path) => self.set(path, file, format!("{disk} {}", or(value, "0"))),
                Version::Two(path) => self.set(
                    path,
                    "io.max",
                    format!("{disk} {name}={}", or(value, "max")),
                ),
            }
        }
        Ok(())
    }

    /// Sets the weight on one disk or on all. The BFQ scheduler takes it as it is; the range of `io.weight` is wider.
    fn io_weight(
        &mut self,
        version: Version<'_>,
        disk: Option<&str>,
        weight: Option<u64>,
    ) -> Result<(), CgroupError> {
        let (path, file, weight) = match version {
            Version::One(path) if disk.is_some() => (path, "blkio.bfq.weight_device", weight),
            Version::One(path) => (path, "blkio.bfq.weight", weight),
            Version::Two(path) if path.join("io.bfq.weight").exists() => {
                (path, "io.bfq.weight", weight)
            }
            Version::Two(path) => (
                path,
                "io.weight",
                weight.map(|it| 1 + it.saturating_sub(10) * 9999 / 990),
            ),
        };
        if !path.join(file).exists() {
            return unsupported(
                "this node has no I/O scheduler with weights; load the kernel module bfq, or omit the block I/O weight",
            );
        }
        match disk {
            Some(disk) => self.set(path, file, format!("{disk} {}", or(weight, "default"))),
            None => self.set(path, file, or(weight, "100")),
        }
        Ok(())
    }

    fn only_in_version_1(&mut self) {
        let new = self.new;
        let Some(path) = self.group.legacy("memory") else {
            if new.swappiness.is_some() || new.oom_kill_disable {
                let cgroup = &self.group.unified;
                tracing::warn!(
                    ?cgroup,
                    "--memory-swappiness and --oom-kill-disable are ignored: cgroup v2 does not have them"
                );
            }
            return;
        };
        if self.has(|it| it.swappiness.is_some()) {
            let inherited = read(path.parent().unwrap_or(path), "memory.swappiness");
            self.set(path, "memory.swappiness", or(new.swappiness, &inherited));
        }
        if self.has(|it| it.oom_kill_disable) {
            self.set(path, "memory.oom_control", u8::from(new.oom_kill_disable));
        }
    }

    fn memory(&mut self) -> Result<(), CgroupError> {
        let new = self.new;
        if self.has(|it| it.memory_reservation.is_some()) {
            match self.controller("memory")? {
                Version::One(path) => self.set(
                    path,
                    "memory.soft_limit_in_bytes",
                    or(new.memory_reservation, "-1"),
                ),
                Version::Two(path) => self.set(path, "memory.low", or(new.memory_reservation, "0")),
            }
        }
        if !self.has(|it| it.memory_bytes.is_some()) {
            return Ok(());
        }
        let limit = new.memory_bytes.unwrap_or(u64::MAX);
        let both = new.memory_and_swap.unwrap_or(limit).max(limit);
        let (path, memory, swap, is_swap_first) = match self.controller("memory")? {
            // The limit on both must never be below that on memory.
            Version::One(path) => (
                path,
                ("memory.limit_in_bytes", or(Some(limit), "-1")),
                ("memory.memsw.limit_in_bytes", or(Some(both), "-1")),
                read(path, "memory.limit_in_bytes")
                    .parse()
                    .is_ok_and(|now: u64| both >= now),
            ),
            Version::Two(path) => (
                path,
                ("memory.max", or(Some(limit), "max")),
                (
                    "memory.swap.max",
                    or((both != u64::MAX).then(|| both - limit), "max"),
                ),
                true,
            ),
        };
        let mut files = vec![memory];
        if path.join(swap.0).exists() {
            files.insert(usize::from(!is_swap_first), swap);
        } else if new.memory_and_swap.is_some_and(|it| it != u64::MAX) {
            return unsupported(
                "this node's kernel does not account swap; boot it with swapaccount=1, or omit --memory-swap",
            );
        }
        files
            .into_iter()
            .for_each(|(file, value)| self.set(path, file, value));
        Ok(())
    }
}

/// Whether a list has a CPU or node that `available` lacks. The kernel writes each run of numbers as one range.
fn is_outside(wanted: &str, available: &str) -> bool {
    cpu_list(wanted)
        .zip(cpu_list(available))
        .is_some_and(|(wanted, available)| {
            let fits = |it: &std::ops::RangeInclusive<u32>| {
                available
                    .iter()
                    .any(|range| range.contains(it.start()) && range.contains(it.end()))
            };
            !wanted.iter().all(fits)
        })
}

/// Converts v1 shares to a v2 weight as current runc and crun do: on logarithmic scales, by the parabola through the
/// minimums (2 and 1), the defaults (1024 and 100) and the maximums (262,144 and 10,000).
fn cpu_weight(shares: u64) -> u64 {
    let x = f64::from(u32::try_from(shares).unwrap_or(u32::MAX).max(2)).log2();
    let weight = 10_f64.powf((x - 1.0) * (x + 126.0) / 612.0);
    let rounded = (1..10_000_u32).find(|it| f64::from(*it) >= weight - 1e-9);
    rounded.unwrap_or(10_000).into()
}

#[cfg(test)]
#[path = "settings_tests.rs"]
mod tests;
