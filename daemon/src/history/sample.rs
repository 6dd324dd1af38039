//! Turns the counters of the kernel and the proxy into rates. All of it blocks.

use std::collections::BTreeMap;
use std::path::Path;
use std::time::{Duration, Instant};

use procfs_core::LoadAverage;
use skep_proto::wire::{MachineLoad, UsagePoint};
use skep_runtime::procfs::{self, TICK_MS};
use skep_runtime::runtime::Container;

use super::buffer::MACHINE;

/// The counters at the last sample.
#[derive(Default)]
pub(super) struct Sampler {
    at: Option<Instant>,
    machine_cpu: Duration,
    /// By container.
    cpu: BTreeMap<String, Duration>,
    /// By the name and labels of the metric.
    routes: BTreeMap<String, u64>,
}

impl Sampler {
    /// Returns the averages since the last call, by service. `routes` are the metrics of the proxy.
    pub(super) fn sample(
        &mut self,
        containers: &[Container],
        routes: Option<&str>,
    ) -> BTreeMap<String, UsagePoint> {
        let mut points = BTreeMap::<String, UsagePoint>::new();
        let before = std::mem::take(&mut self.cpu);
        for container in containers
            .iter()
            .filter(|container| container.ended().is_none())
        {
            let Some(service) = container.labels().get("skep.service.name") else {
                continue;
            };
            let usage = container.group().usage();
            let earlier = before.get(container.id()).copied().unwrap_or_default();
            self.cpu.insert(container.id().to_owned(), usage.cpu);

            let point = points.entry(service.clone()).or_default();
            point.cpus += usage.cpu.saturating_sub(earlier).as_secs_f32();
            point.memory += usage.memory_bytes as f32;
        }
        if let Some(metrics) = routes {
            self.count_requests(metrics, &mut points);
        }

        let earlier = std::mem::replace(&mut self.machine_cpu, machine_cpu());
        let machine = points.entry(MACHINE.to_owned()).or_default();
        machine.cpus = self.machine_cpu.saturating_sub(earlier).as_secs_f32();
        machine.memory = memory().memory_used as f32;

        let Some(last) = self.at.replace(Instant::now()) else {
            return BTreeMap::new();
        };
        let seconds = last.elapsed().as_secs_f32().max(0.1);
        for point in points.values_mut() {
            point.sampled_s = seconds;
            point.cpus /= seconds;
            point.requests /= seconds;
            point.errors /= seconds;
        }
        points
    }

    /// Reads the metrics, because they are the same in every release, and the proxy may be older than the daemon.
    fn count_requests(&mut self, metrics: &str, points: &mut BTreeMap<String, UsagePoint>) {
        let before = std::mem::take(&mut self.routes);
        for (key, count) in metrics.lines().filter_map(|line| line.rsplit_once(' ')) {
            let field: fn(&mut UsagePoint) -> &mut f32 = match key.split('{').next() {
                Some("skep_route_requests_total") => |point| &mut point.requests,
                Some("skep_route_errors_total") => |point| &mut point.errors,
                _ => continue,
            };
            let count: u64 = count.parse().unwrap_or(0);
            self.routes.insert(key.to_owned(), count);

            // A proxy that has restarted counts from zero.
            let new = before
                .get(key)
                .and_then(|earlier| count.checked_sub(*earlier))
                .unwrap_or(count);
            let service = key
                .split_once(",service=\"")
                .and_then(|(_, rest)| rest.split('"').next());
            for name in service
                .filter(|name| *name != MACHINE && new > 0)
                .into_iter()
                .chain([MACHINE])
            {
                *field(points.entry(name.to_owned()).or_default()) += new as f32;
            }
        }
    }
}

fn machine_cpu() -> Duration {
    let Some(cpu) = procfs::kernel_stats().map(|kernel| kernel.total) else {
        return Duration::ZERO;
    };
    let interrupts = cpu.irq.unwrap_or(0) + cpu.softirq.unwrap_or(0);
    Duration::from_millis((cpu.user + cpu.nice + cpu.system + interrupts) * TICK_MS)
}

fn memory() -> MachineLoad {
    let Some(memory) = procfs::memory() else {
        return MachineLoad::default();
    };
    MachineLoad {
        memory_total: memory.mem_total,
        memory_used: memory
            .mem_total
            .saturating_sub(memory.mem_available.unwrap_or(0)),
        ..Default::default()
    }
}

pub(super) fn machine_load(data_root: &Path) -> MachineLoad {
    let mut machine = memory();
    if let Ok(load) = procfs::read::<LoadAverage>("/proc/loadavg") {
        machine.load = vec![load.one, load.five, load.fifteen];
    }
    // As df(1) counts it: without the blocks that are reserved for root.
    if let Ok(disk) = rustix::fs::statvfs(data_root) {
        machine.disk_used = disk
            .f_blocks
            .saturating_sub(disk.f_bfree)
            .saturating_mul(disk.f_frsize);
        machine.disk_total = machine
            .disk_used
            .saturating_add(disk.f_bavail.saturating_mul(disk.f_frsize));
    }
    machine
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn requests_are_counted_across_a_restart_of_the_proxy() {
        let mut sampler = Sampler::default();
        for (total, new) in [(5, 5.0), (12, 7.0), (3, 3.0)] {
            let metrics = format!(
                "skep_route_requests_total{{route=\"http://a\",service=\"web\"}} {total}\n"
            );
            let mut points = BTreeMap::new();
            sampler.count_requests(&metrics, &mut points);
            assert_eq!(
                [
                    points["web"].requests,
                    points[MACHINE].requests,
                    points["web"].errors
                ],
                [new, new, 0.0]
            );
        }
    }
}
