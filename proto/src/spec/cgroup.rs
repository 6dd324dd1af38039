//! A container's CPU, swap and block I/O settings, and changes to its resources. Pure.

use std::collections::BTreeMap;
use std::ops::RangeInclusive;

use super::TaskSpec;
use crate::invalid::Invalid;

/// Settings of a container's cgroup besides its limits and reservations. Zero or an empty text is the kernel's default.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct CgroupOptions {
    /// Relative CPU weight, from 2 to 262,144, where 1024 is usual. It overrides the weight of a CPU reservation.
    pub cpu_shares: u32,
    /// The period of `cpu_quota` in microseconds.
    pub cpu_period: u32,
    /// Microseconds of CPU time per period.
    pub cpu_quota: u64,
    /// The CPUs that it may use, such as `0-2,4`.
    pub cpuset_cpus: String,
    /// The memory nodes that it may use.
    pub cpuset_mems: String,
    /// Swap besides the memory limit; by default, a container with such a limit has none.
    pub swap: Option<Swap>,
    /// From 0 to 100; only in cgroup v1.
    pub swappiness: Option<u32>,
    /// At the memory limit, its processes wait instead of being killed; only in cgroup v1.
    pub oom_kill_disable: bool,
    /// Relative block I/O weight, from 10 to 1000.
    pub blkio_weight: u32,
    /// Weights and rates by the path of a block device; none is zero.
    pub disks: BTreeMap<(IoControl, String), u64>,
}

/// An amount of swap.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Swap {
    /// At most this many bytes.
    Bytes(u64),
    /// All that the node has.
    Unlimited,
}

impl Swap {
    /// Reads Docker's number, which is negative for no limit.
    pub fn from_number(number: i64) -> Self {
        u64::try_from(number).map_or(Self::Unlimited, Self::Bytes)
    }

    /// Returns Docker's number for it together with this much memory.
    pub fn plus(self, memory: u64) -> i64 {
        match self {
            Self::Bytes(bytes) => i64::try_from(bytes.saturating_add(memory)).unwrap_or(i64::MAX),
            Self::Unlimited => -1,
        }
    }
}

/// What can be set for one block device.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum IoControl {
    /// Relative weight.
    Weight,
    /// Bytes read per second.
    ReadBps,
    /// Bytes written per second.
    WriteBps,
    /// Reads per second.
    ReadIops,
    /// Writes per second.
    WriteIops,
}

impl IoControl {
    /// All of them.
    pub const ALL: [Self; 5] = [
        Self::Weight,
        Self::ReadBps,
        Self::WriteBps,
        Self::ReadIops,
        Self::WriteIops,
    ];

    /// Returns the command-line option that sets it.
    pub fn flag(self) -> &'static str {
        match self {
            Self::Weight => "--blkio-weight-device",
            Self::ReadBps => "--device-read-bps",
            Self::WriteBps => "--device-write-bps",
            Self::ReadIops => "--device-read-iops",
            Self::WriteIops => "--device-write-iops",
        }
    }
}

/// Parses a list of CPUs or memory nodes, such as `0-2,4`.
pub fn cpu_list(text: &str) -> Option<Vec<RangeInclusive<u32>>> {
    let number = |text: &str| text.parse::<u32>().ok().filter(|_| !text.starts_with('+'));
    let range = |part: &str| {
        let (first, last) = part.split_once('-').unwrap_or((part, part));
        Some(number(first)?..=number(last)?).filter(|range| !range.is_empty())
    };
    text.split(',').map(range).collect()
}

/// A change to [`CgroupOptions`]: `None` keeps a value, and zero or an empty text restores its default.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct CgroupChange {
    /// See [`CgroupOptions::cpu_shares`].
    pub cpu_shares: Option<u32>,
    /// See [`CgroupOptions::cpu_period`].
    pub cpu_period: Option<u32>,
    /// See [`CgroupOptions::cpu_quota`].
    pub cpu_quota: Option<u64>,
    /// See [`CgroupOptions::cpuset_cpus`].
    pub cpuset_cpus: Option<String>,
    /// See [`CgroupOptions::cpuset_mems`].
    pub cpuset_mems: Option<String>,
    /// Here -1 restores the default.
    pub swappiness: Option<i32>,
    /// See [`CgroupOptions::oom_kill_disable`].
    pub oom_kill_disable: Option<bool>,
    /// See [`CgroupOptions::blkio_weight`].
    pub blkio_weight: Option<u32>,
    /// The devices that are not listed keep their values.
    pub disks: BTreeMap<(IoControl, String), u64>,
}

impl CgroupChange {
    /// Changes `options`.
    pub fn apply(self, options: &mut CgroupOptions) {
        fn set<T>(field: &mut T, given: Option<T>) {
            if let Some(value) = given {
                *field = value;
            }
        }
        set(&mut options.cpu_shares, self.cpu_shares);
        set(&mut options.cpu_period, self.cpu_period);
        set(&mut options.cpu_quota, self.cpu_quota);
        set(&mut options.cpuset_cpus, self.cpuset_cpus);
        set(&mut options.cpuset_mems, self.cpuset_mems);
        set(
            &mut options.swappiness,
            self.swappiness.map(|it| u32::try_from(it).ok()),
        );
        set(&mut options.oom_kill_disable, self.oom_kill_disable);
        set(&mut options.blkio_weight, self.blkio_weight);
        options.disks.extend(self.disks);
        options.disks.retain(|_, value| *value > 0);
    }
}

/// The resources of `docker run` and `docker update`: `None` keeps a value, and zero restores its default.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct ResourceChange {
    /// The memory limit in bytes.
    pub memory: Option<u64>,
    /// The soft memory limit in bytes.
    pub memory_reservation: Option<u64>,
    /// The limit on memory plus swap in bytes; -1 is unlimited.
    pub memory_swap: Option<i64>,
    /// The CPU limit in billionths of a core.
    pub nano_cpus: Option<u64>,
    /// The limit on processes and threads.
    pub pids: Option<u64>,
    /// The other settings.
    pub cgroup: CgroupChange,
}

impl ResourceChange {
    /// Changes `task`. As in Docker, the limit on memory plus swap stays when only the memory limit changes.
    ///
    /// # Errors
    /// Fails, with `task` unchanged, if that limit does not fit the memory limit.
    pub fn apply(self, task: &mut TaskSpec) -> Result<(), Invalid> {
        let limit = |given: Option<u64>, old: Option<u64>| given.or(old).filter(|it| *it > 0);
        let (limits, options) = (&mut task.limits, &mut task.container.cgroup);
        let memory = limit(self.memory, limits.memory);
        let kept = options.swap.filter(|_| memory.is_some());
        let total = self
            .memory_swap
            .or(kept.map(|it| it.plus(limits.memory.unwrap_or(0))));
        options.swap = swap_within(total.unwrap_or(0), memory)?;
        limits.memory = memory;
        limits.nano_cpus = limit(self.nano_cpus, limits.nano_cpus);
        limits.pids = limit(self.pids, limits.pids);
        task.reservations.memory = self.memory_reservation.unwrap_or(task.reservations.memory);
        self.cgroup.apply(options);
        Ok(())
    }
}

fn swap_within(total: i64, memory: Option<u64>) -> Result<Option<Swap>, Invalid> {
    let reason = match (u64::try_from(total), memory) {
        (Ok(0), _) => return Ok(None),
        (Err(_), _) => return Ok(Some(Swap::Unlimited)),
        (Ok(total), Some(memory)) if total >= memory => {
            return Ok(Some(Swap::Bytes(total - memory)));
        }
        (Ok(_), Some(_)) => {
            "is the limit on memory plus swap, so it cannot be below the memory limit; raise it"
        }
        (Ok(_), None) => "needs a memory limit; set one",
    };
    Err(Invalid {
        field: "--memory-swap",
        reason: reason.to_owned(),
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::spec::ContainerSpec;

    #[test]
    fn memory_plus_swap_stays_until_it_is_changed() {
        let mut task = TaskSpec::new(ContainerSpec::new("app"));
        let mut change = |memory, memory_swap| {
            let change = ResourceChange {
                memory,
                memory_swap,
                ..ResourceChange::default()
            };
            let is_accepted = change.apply(&mut task).is_ok();
            (is_accepted, task.limits.memory, task.container.cgroup.swap)
        };
        let bytes = |count| Some(Swap::Bytes(count));
        assert_eq!(change(None, Some(9)), (false, None, None));
        assert_eq!(change(Some(10), None), (true, Some(10), None));
        assert_eq!(change(None, Some(30)), (true, Some(10), bytes(20)));
        assert_eq!(change(Some(25), None), (true, Some(25), bytes(5)));
        assert_eq!(change(Some(31), None), (false, Some(25), bytes(5)));
        assert_eq!(
            change(Some(31), Some(-1)),
            (true, Some(31), Some(Swap::Unlimited))
        );
        assert_eq!(change(Some(0), None), (true, None, None));
    }

    #[test]
    fn cpu_lists_are_numbers_and_ranges() {
        assert_eq!(cpu_list("0-2,4"), Some(vec![0..=2, 4..=4]));
        for text in ["", "1,", "2-1", "-1", "+1", "a", "0 1", "0-1-2"] {
            assert_eq!(cpu_list(text), None, "{text}");
        }
    }
}
