//! Sets and changes the limits of a container's cgroups.

use std::collections::BTreeSet;
use std::path::Path;
use std::sync::Once;

use super::marks::Mark;
use super::settings::{read, settings};
use super::{CgroupError, Cgroups, Group, Limits, make, protection, write};

/// Rounds of moving processes to a new cpuset. A further one is needed only after a fork during the one before.
const MAX_MOVES: usize = 100;
/// cgroup v1 shows no limit as a number above this one.
const UNLIMITED: u64 = 1 << 62;

impl Cgroups {
    /// Checks that this machine can apply limits, on a cgroup that never has a process.
    ///
    /// # Errors
    /// As [`Self::make`].
    pub fn check(&self, id: &str, limits: &Limits) -> Result<(), CgroupError> {
        self.make(&format!("_check-{id}"), limits)
            .map(|group| group.discard())
    }
}

impl Group {
    /// Replaces the limits `old` with `new`, except for the device rules.
    ///
    /// # Errors
    /// Fails after restoring `old` if the kernel refuses a limit.
    pub fn update(&self, old: &Limits, new: &Limits) -> Result<(), CgroupError> {
        self.check_memory_use(old, new)?;
        self.change(old, new).inspect_err(|_| {
            // What the kernel has just refused may fail again, without harm.
            for (file, value) in settings(self, new, old).unwrap_or_default() {
                let _ = write(&file, &value);
            }
            let _ = self.protect_parent(new, old);
        })
    }

    pub(super) fn change(&self, old: &Limits, new: &Limits) -> Result<(), CgroupError> {
        // A container of an earlier release may have no cpuset yet.
        let cpuset = self.legacy("cpuset").filter(|_| new.wants_cpuset());
        cpuset.map_or(Ok(()), |path| self.enter_cpuset(path))?;
        for (file, value) in settings(self, old, new)? {
            write(&file, &value).map_err(|error| explain(&file, error))?;
        }
        self.check_soft_limit(new);
        if let Some(path) = self
            .memory_path()
            .filter(|_| old.memory_reservation != new.memory_reservation)
        {
            Mark::Reservation.set(path, &new.memory_reservation.unwrap_or(0));
        }
        self.protect_parent(old, new)
    }

    /// A reservation in cgroup v2 needs one in the parent.
    fn protect_parent(&self, old: &Limits, new: &Limits) -> Result<(), CgroupError> {
        let is_changed = self.counts_unified && old.memory_reservation != new.memory_reservation;
        let parent = self
            .unified
            .as_deref()
            .and_then(Path::parent)
            .filter(|_| is_changed);
        parent.map_or(Ok(()), protection::update)
    }

    /// Recent kernels accept a v1 soft limit and ignore it. That is no reason to refuse a task with a reservation.
    fn check_soft_limit(&self, limits: &Limits) {
        static WARNED: Once = Once::new();
        let path = self
            .legacy("memory")
            .filter(|_| limits.memory_reservation.is_some());
        let kept =
            path.and_then(|path| read(path, "memory.soft_limit_in_bytes").parse::<u64>().ok());
        if kept.is_some_and(|bytes| bytes >= UNLIMITED) {
            WARNED.call_once(|| {
                tracing::warn!("this kernel ignores soft memory limits in cgroup v1; a reservation protects page cache only in cgroup v2");
            });
        }
    }

    /// Returns the memory limit that is in effect.
    pub(crate) fn memory_limit(&self) -> Option<u64> {
        let text = match self.legacy("memory") {
            Some(path) => read(path, "memory.limit_in_bytes"),
            None => read(self.unified.as_deref()?, "memory.max"),
        };
        text.parse().ok().filter(|bytes| *bytes < UNLIMITED)
    }

    /// Returns the reservation, as far as the kernel keeps it.
    pub(super) fn soft_limit(&self) -> Option<u64> {
        let file = if self.counts_unified {
            "memory.low"
        } else {
            "memory.soft_limit_in_bytes"
        };
        read(self.memory_path()?, file)
            .parse()
            .ok()
            .filter(|bytes| *bytes < UNLIMITED)
    }

    /// Refuses a limit below the memory that cannot be reclaimed. cgroup v1 does that itself; v2 would kill processes.
    fn check_memory_use(&self, old: &Limits, new: &Limits) -> Result<(), CgroupError> {
        let path = self.unified.as_deref().filter(|_| self.counts_unified);
        let is_lower = |limit: &u64| old.memory_bytes.is_none_or(|before| *limit < before);
        let Some((path, limit)) = path.zip(new.memory_bytes.filter(is_lower)) else {
            return Ok(());
        };
        let stat = read(path, "memory.stat");
        let counters = stat.lines().filter_map(|line| line.split_once(' '));
        let cache = counters.filter(|(name, _)| {
            matches!(*name, "active_file" | "inactive_file" | "slab_reclaimable")
        });
        let cache: u64 = cache
            .filter_map(|(_, bytes)| bytes.parse::<u64>().ok())
            .sum();
        let used = read(path, "memory.current").parse::<u64>().unwrap_or(0);
        match used.saturating_sub(cache) > limit {
            true => Err(above_limit()),
            false => Ok(()),
        }
    }

    /// Creates the v1 cpuset with all CPUs, unless it exists, and moves the container's processes into it.
    pub(super) fn enter_cpuset(&self, path: &Path) -> Result<(), CgroupError> {
        make(path)?;
        // A new one may be empty, and so may the parents that skep has created.
        let chain: Vec<&Path> = path
            .ancestors()
            .take_while(|it| it.join("cpuset.cpus").exists())
            .collect();
        for (cgroup, parent) in chain.iter().zip(chain.iter().skip(1)).rev() {
            for file in ["cpuset.cpus", "cpuset.mems"] {
                if read(cgroup, file).is_empty() {
                    write(&cgroup.join(file), &read(parent, file))?;
                }
            }
        }
        let mut moved = BTreeSet::new();
        for _ in 0..MAX_MOVES {
            let inside = read(path, "cgroup.procs");
            moved.extend(inside.lines().filter_map(|line| line.parse::<i32>().ok()));
            let mut outside = self.processes();
            outside.retain(|pid| moved.insert(*pid));
            if outside.is_empty() {
                break;
            }
            for pid in outside {
                match write(&path.join("cgroup.procs"), &pid.to_string()) {
                    Err(CgroupError::Write { source, .. })
                        if source.raw_os_error() == Some(libc::ESRCH) => {}
                    other => other?,
                }
            }
        }
        Ok(())
    }
}

fn above_limit() -> CgroupError {
    CgroupError::Unsupported(
        "the container uses more memory than the new limit; choose a higher one".to_owned(),
    )
}

/// Replaces an error of the kernel by its meaning, where that is known.
fn explain(file: &Path, error: CgroupError) -> CgroupError {
    let CgroupError::Write { source, value, .. } = &error else {
        return error;
    };
    let name = file.file_name().unwrap_or_default().to_string_lossy();
    let disk = value.split(' ').next().unwrap_or_default();
    CgroupError::Unsupported(match source.raw_os_error() {
        _ if !file.exists() => {
            format!("this node's cgroups have no {name}; enable its controller, or omit the limit")
        }
        Some(libc::EBUSY) if name.starts_with("memory.") => return above_limit(),
        Some(libc::ENODEV) => {
            format!("device {disk} is not a whole disk; name the disk instead of a partition")
        }
        Some(libc::EOPNOTSUPP) if name.contains("weight") => {
            format!(
                "the I/O scheduler of device {disk} has no weights; select bfq for it, or omit the weight"
            )
        }
        _ => return error,
    })
}
