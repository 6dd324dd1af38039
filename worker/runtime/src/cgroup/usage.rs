//! A container's resource usage, as `docker stats` counts it.

use super::Group;
use std::collections::BTreeMap;
use std::path::PathBuf;
use std::time::Duration;

/// A container's current usage. Unreadable counters count as zero.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Usage {
    /// CPU time since it started.
    pub cpu: Duration,
    /// Bytes of memory, excluding the inactive page cache.
    pub memory_bytes: u64,
    /// The memory limit, if any.
    pub memory_limit: Option<u64>,
    /// Processes and threads.
    pub pids: u64,
    /// Bytes read from block devices.
    pub block_read: u64,
    /// Bytes written to block devices.
    pub block_written: u64,
}

/// What a container's CPU time and memory consist of. Unreadable counters count as zero.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct UsageDetails {
    /// CPU time in user mode.
    pub user: Duration,
    /// CPU time in the kernel.
    pub system: Duration,
    /// The periods of its CPU limit in which it ran.
    pub periods: u64,
    /// Those in which it reached the limit.
    pub throttled_periods: u64,
    /// How long it waited for that reason.
    pub throttled: Duration,
    /// Bytes of anonymous memory.
    pub rss: u64,
    /// Bytes of page cache.
    pub cache: u64,
    /// Bytes of swap.
    pub swap: u64,
}

/// A container's memory as the kernel counts it. Unreadable counters count as zero.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct MemoryCounters {
    /// Bytes, the page cache included.
    pub usage: u64,
    /// The highest usage so far.
    pub peak: u64,
    /// How often an allocation has met the limit in cgroup v1, or has failed in v2.
    pub failures: u64,
    /// The lines of `memory.stat`, whose names depend on the cgroup version.
    pub stat: BTreeMap<String, u64>,
}

impl Group {
    /// Returns the container's memory counters.
    #[must_use]
    pub fn memory_counters(&self) -> MemoryCounters {
        let unified = self.unified.as_deref().filter(|_| self.counts_unified);
        let directory = unified.or(self.legacy("memory"));
        let file = |name: &str| read(directory.map(|path| path.join(name)));
        let number = |name: &str| {
            let text = file(name).unwrap_or_default();
            text.trim().parse::<u64>().unwrap_or(0)
        };

        let text = file("memory.stat").unwrap_or_default();
        let lines = text.lines().filter_map(|line| line.split_once(' '));
        let stat = lines
            .filter_map(|(name, value)| Some((name.to_owned(), value.parse().ok()?)))
            .collect();

        if self.counts_unified {
            return MemoryCounters {
                usage: number("memory.current"),
                peak: number("memory.peak"),
                failures: field(file("memory.events"), "oom"),
                stat,
            };
        }
        MemoryCounters {
            usage: number("memory.usage_in_bytes"),
            peak: number("memory.max_usage_in_bytes"),
            failures: number("memory.failcnt"),
            stat,
        }
    }

    /// Returns the details of the container's current usage.
    #[must_use]
    pub fn usage_details(&self) -> UsageDetails {
        let file = |controller: &str, name: &str| {
            let name = format!("{controller}.{name}");
            if self.counts_unified {
                read(Some(self.unified.as_ref()?.join(name)))
            } else {
                read(Some(self.legacy(controller)?.join(name)))
            }
        };
        let number = |controller, name| {
            file(controller, name)
                .and_then(|it| it.trim().parse().ok())
                .unwrap_or(0)
        };
        let (cpu, memory) = (file("cpu", "stat"), file("memory", "stat"));
        let cpu = |name| field(cpu.clone(), name);
        let memory = |name| field(memory.clone(), name);
        let (periods, throttled_periods) = (cpu("nr_periods"), cpu("nr_throttled"));
        if self.counts_unified {
            return UsageDetails {
                user: Duration::from_micros(cpu("user_usec")),
                system: Duration::from_micros(cpu("system_usec")),
                periods,
                throttled_periods,
                throttled: Duration::from_micros(cpu("throttled_usec")),
                rss: memory("anon"),
                cache: memory("file"),
                swap: number("memory", "swap.current"),
            };
        }
        UsageDetails {
            user: Duration::from_nanos(number("cpuacct", "usage_user")),
            system: Duration::from_nanos(number("cpuacct", "usage_sys")),
            periods,
            throttled_periods,
            throttled: Duration::from_nanos(cpu("throttled_time")),
            rss: memory("total_rss"),
            cache: memory("total_cache"),
            swap: memory("total_swap"),
        }
    }

    /// Returns the container's current usage.
    #[must_use]
    pub fn usage(&self) -> Usage {
        let stats = self.stats();
        let old = |controller: &str, file: &str| read(Some(self.legacy(controller)?.join(file)));
        let new = |file: &str| read(Some(self.unified.as_ref()?.join(file)));
        let (inactive, limit, blocks) = if self.counts_unified {
            (
                field(new("memory.stat"), "inactive_file"),
                new("memory.max"),
                pairs(new("io.stat")),
            )
        } else {
            (
                field(old("memory", "memory.stat"), "total_inactive_file"),
                old("memory", "memory.limit_in_bytes"),
                operations(old("blkio", "blkio.throttle.io_service_bytes_recursive")),
            )
        };
        Usage {
            cpu: stats.cpu,
            memory_bytes: stats.memory_bytes.saturating_sub(inactive),
            memory_limit: limit.and_then(|text| text.trim().parse().ok()),
            pids: stats.pids,
            block_read: blocks.0,
            block_written: blocks.1,
        }
    }
}

fn read(path: Option<PathBuf>) -> Option<String> {
    std::fs::read_to_string(path?).ok()
}

/// Returns the value of the line `NAME VALUE`, or zero.
fn field(text: Option<String>, name: &str) -> u64 {
    let text = text.unwrap_or_default();
    let mut lines = text.lines().filter_map(|line| line.split_once(' '));
    let found = lines.find(|(key, _)| *key == name);
    found.and_then(|(_, value)| value.parse().ok()).unwrap_or(0)
}

/// Sums the bytes read and written in v2 lines `DEVICE rbytes=N wbytes=N …`.
fn pairs(text: Option<String>) -> (u64, u64) {
    let text = text.unwrap_or_default();
    let sum = |name: &str| {
        let words = text
            .split_whitespace()
            .filter_map(|word| word.split_once('='));
        let numbers = words
            .filter(|(key, _)| *key == name)
            .filter_map(|(_, value)| value.parse().ok());
        numbers.fold(0_u64, u64::saturating_add)
    };
    (sum("rbytes"), sum("wbytes"))
}

/// Sums the bytes read and written in v1 lines `DEVICE Read N`.
fn operations(text: Option<String>) -> (u64, u64) {
    let text = text.unwrap_or_default();
    let sum = |name: &str| {
        let lines = text
            .lines()
            .map(|line| line.split_whitespace().collect::<Vec<_>>());
        let numbers = lines.filter_map(|words| match &*words {
            [_, operation, number] if *operation == name => number.parse().ok(),
            _ => None,
        });
        numbers.fold(0_u64, u64::saturating_add)
    };
    (sum("Read"), sum("Write"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn block_io_is_summed_over_devices_in_both_versions() {
        let new = "8:0 rbytes=10 wbytes=20 rios=1 wios=1\n8:16 rbytes=5 wbytes=0\n";
        assert_eq!(pairs(Some(new.into())), (15, 20));
        let old = "8:0 Read 10\n8:0 Write 20\n8:0 Total 30\n8:16 Read 5\nTotal 35\n";
        assert_eq!(operations(Some(old.into())), (15, 20));
        assert_eq!((pairs(None), operations(None)), ((0, 0), (0, 0)));
    }
}
