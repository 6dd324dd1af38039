//! Reads the use of memory and of process IDs from the kernel.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::time::Duration;

use super::decide::{Consumer, Sample};
use crate::cgroup::marks::Mark;
use crate::cgroup::settings::read;
use crate::cgroup::{BACKUPS_PREFIX, BUILDS, Cgroups, Group, nested};
use crate::procfs;

fn proc(file: &str) -> String {
    read(Path::new("/proc"), file)
}

/// Returns the last number of the line that starts with a word.
fn number(text: &str, name: &str) -> Option<u64> {
    let line = text.lines().find(|line| {
        line.strip_prefix(name)
            .is_some_and(|rest| rest.starts_with(' '))
    })?;
    line.rsplit([' ', '=']).find_map(|word| word.parse().ok())
}

/// Returns `None` if the machine has no memory controller.
pub(super) fn sample(cgroups: &Cgroups, at: Duration) -> Option<Sample> {
    let memory = procfs::memory()?;
    let mut capacity = memory.mem_total;
    let mut available = memory.mem_available? + zfs_cache();

    // A node in a container or in a lab has the limit of its root cgroup.
    let root = Cgroups {
        hierarchies: cgroups.hierarchies.clone(),
        parent: PathBuf::new(),
    };
    let root = root.all_containers();
    if let Some(limit) = root.memory_limit() {
        capacity = capacity.min(limit);
        available = available.min(limit.saturating_sub(Use::of(&root)?.resident));
    }

    let parent = cgroups.all_containers();
    let limit = parent.memory_limit();
    let Use { resident, swapped } = Use::of(&parent)?;
    let below_limit = limit.unwrap_or(u64::MAX).saturating_sub(resident);
    Some(Sample {
        at,
        capacity,
        limit,
        used: resident + swapped,
        available: available.min(below_limit),
        is_machine_scarcer: available < below_limit,
        free_swap: memory.swap_free,
        stalled: Duration::from_micros(number(&proc("pressure/memory"), "full").unwrap_or(0)),
    })
}

/// ZFS gives its cache back on demand, but the kernel does not count it as available.
fn zfs_cache() -> u64 {
    let text = proc("spl/kstat/zfs/arcstats");
    let bytes = |name| number(&text, name).unwrap_or(0);
    bytes("size").saturating_sub(bytes("c_min"))
}

/// The memory of a cgroup that the kernel cannot simply drop.
struct Use {
    resident: u64,
    swapped: u64,
}

impl Use {
    fn of(group: &Group) -> Option<Self> {
        let path = group.memory_path()?;
        let stat = read(path, "memory.stat");
        let sum = |names: &[&str]| {
            names
                .iter()
                .map(|name| number(&stat, name))
                .sum::<Option<u64>>()
        };

        // Sums, because the total and its parts are read at different times, between which the cache may change.
        if group.counts_unified {
            let kernel = ["slab_unreclaimable", "kernel_stack", "pagetables", "sock"];
            let kernel: u64 = kernel.iter().filter_map(|name| number(&stat, name)).sum();
            return Some(Self {
                resident: sum(&["active_anon", "inactive_anon", "unevictable"])? + kernel,
                swapped: read(path, "memory.swap.current").parse().unwrap_or(0),
            });
        }
        Some(Self {
            resident: sum(&[
                "total_active_anon",
                "total_inactive_anon",
                "total_unevictable",
            ])?,
            swapped: sum(&["total_swap"]).unwrap_or(0),
        })
    }
}

/// Returns the containers and builds by name. A leading underscore marks skep's own cgroups.
pub(super) fn containers(cgroups: &Cgroups) -> Vec<(String, Group)> {
    let parent = cgroups.all_containers();
    let Some(top) = parent.memory_path() else {
        return Vec::new();
    };
    let paths = [nested::inside(top), nested::inside(&top.join(BUILDS))].concat();
    let named = |path: &PathBuf| {
        let is_own = path.file_name()?.to_str()?.starts_with('_');
        let name = path.strip_prefix(top).ok()?.to_str()?;
        (!is_own).then(|| (name.to_owned(), cgroups.existing(name)))
    };
    paths.iter().filter_map(named).collect()
}

/// Returns the cgroups in which restic runs.
pub(super) fn backups(cgroups: &Cgroups) -> Vec<Group> {
    let parent = cgroups.all_containers();
    let paths = parent.memory_path().map(nested::inside).unwrap_or_default();
    let names = paths.iter().filter_map(|path| path.file_name()?.to_str());
    let names = names.filter(|name| name.starts_with(BACKUPS_PREFIX));
    names.map(|name| cgroups.existing(name)).collect()
}

pub(super) fn consumers(cgroups: &Cgroups) -> Vec<Consumer> {
    containers(cgroups)
        .into_iter()
        .filter_map(|(name, group)| consumer(name, &group))
        .collect()
}

/// A container of an earlier release has no marks, so the kernel's files stand in for them.
fn consumer(name: String, group: &Group) -> Option<Consumer> {
    let pid = *group.processes().first()?;
    let path = group.memory_path()?;
    let Use { resident, swapped } = Use::of(group)?;

    let reservation = Mark::Reservation.get(path).or_else(|| group.soft_limit());
    let oom_score = if number(&read(path, "memory.oom_control"), "oom_kill_disable") == Some(1) {
        Some(-1000)
    } else {
        Mark::OomScore
            .get(path)
            .or_else(|| proc(&format!("{pid}/oom_score_adj")).parse().ok())
    };
    Some(Consumer {
        name,
        used: resident + swapped,
        reservation: reservation.unwrap_or(0),
        oom_score: oom_score.unwrap_or(0),
    })
}

pub(super) fn machine_kills() -> u64 {
    number(&proc("vmstat"), "oom_kill").unwrap_or(0)
}

/// Returns the containers in which the kernel has killed, each with the count.
pub(super) fn container_kills(cgroups: &Cgroups) -> BTreeMap<String, u64> {
    let counts = containers(cgroups)
        .into_iter()
        .map(|(name, group)| (name, group.stats().oom_kills));
    counts.filter(|(_, count)| *count > 0).collect()
}

/// Returns the number of processes and threads that the node of a parent cgroup can have.
pub(super) fn pids(parent: &Path) -> Option<u64> {
    let above = parent
        .ancestors()
        .skip(1)
        .map(|group| read(group, "pids.max"));
    let limits = above.chain(["sys/kernel/pid_max", "sys/kernel/threads-max"].map(proc));
    limits.filter_map(|text| text.parse().ok()).min()
}
