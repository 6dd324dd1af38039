//! The resource usage of a container.

use std::time::Duration;

use skep_docker::nanoseconds;
use skep_proto::wire::v1;

use crate::error::{Error, Result};
use crate::models::{self, CpuStats, CpuUsage, Stats};
use crate::request::{Call, now_ms, rfc3339};
use crate::response::{JSON, Reply, line, streamed};
use crate::{containers, rpc};

/// Docker's CPU counters. Clients compute a percentage from the difference between two samples.
struct Counters {
    cpus: u32,
    /// The container's CPU time and the machine's uptime at the last sample.
    last: Option<(Duration, Duration)>,
    read: String,
}

fn uptime() -> Result<Duration> {
    let text = std::fs::read_to_string("/proc/uptime").map_err(Error::internal)?;
    let seconds = text.split(' ').next().and_then(|it| it.parse().ok());
    let uptime = seconds.and_then(|it| Duration::try_from_secs_f64(it).ok());
    uptime.ok_or_else(|| Error::internal("cannot read the uptime of the machine"))
}

impl Counters {
    fn cpu(&self, (used, uptime): (Duration, Duration)) -> CpuStats {
        let total = nanoseconds(used);
        CpuStats {
            usage: CpuUsage { total },
            system: nanoseconds(uptime.saturating_mul(self.cpus)),
            cpus: self.cpus,
        }
    }

    fn sample(&mut self, stats: &v1::ContainerStats, uptime: Duration) -> Stats {
        // A container that has exited reports no time.
        let used = stats.cpu_time_ns.map(Duration::from_nanos);
        let used = used.or(self.last.map(|it| it.0)).unwrap_or_default();
        let previous = self.last.replace((used, uptime)).unwrap_or_default();
        let preread = std::mem::replace(&mut self.read, rfc3339(now_ms()));
        let (received, sent) = (stats.net_received, stats.net_sent);
        let bytes = [("read", stats.block_read), ("write", stats.block_written)];
        let bytes = bytes.map(|(operation, value)| models::BlkioEntry {
            operation,
            value,
            ..Default::default()
        });
        Stats {
            id: stats.id.clone(),
            name: format!("/{}", stats.name),
            os: "linux",
            read: self.read.clone(),
            preread,
            cpu: self.cpu((used, uptime)),
            precpu: self.cpu(previous),
            memory: models::MemoryStats {
                usage: stats.memory,
                limit: stats.memory_limit,
                details: Default::default(),
            },
            pids: models::PidsStats {
                current: stats.pids,
            },
            networks: [("eth0", models::NetworkStats { received, sent })].into(),
            blkio: models::BlkioStats { bytes },
        }
    }
}

pub async fn stream(call: Call) -> Reply {
    let once = call.param("stream").is_some() && !call.flag("stream");
    if call.flag("one-shot") && !once {
        return Err(Error::invalid("one-shot needs stream=false"));
    }
    let (container, _) = containers::get(&call).await?;
    let request = v1::ContainerStatsRequest {
        references: vec![container.id.clone()],
        once,
    };
    let mut counters = Counters {
        // Describing the node would probe the kernel, which takes longer than the sample.
        cpus: std::thread::available_parallelism()
            .map_or(1, |it| u32::try_from(it.get()).unwrap_or(u32::MAX)),
        last: None,
        read: "0001-01-01T00:00:00Z".into(),
    };
    let mut responses = call.backend.stream(rpc::STATS, &request).await?;
    let exited = v1::ContainerStats {
        id: container.id,
        name: container.name,
        ..Default::default()
    };
    // A single response has a sample before it for the CPU percentage, unless it is `one-shot`.
    let mut skips = once && !call.flag("one-shot");
    streamed(JSON, |sink| async move {
        while let Some(mut response) = responses.next().await? {
            let stats = response.containers.pop();
            let sample = counters.sample(stats.as_ref().unwrap_or(&exited), uptime()?);
            if std::mem::take(&mut skips) && stats.is_some() {
                continue;
            }
            sink.send(line(&sample)).await;
            if once || stats.is_none() {
                break;
            }
        }
        Ok(())
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn cpu_counters_are_cumulative() {
        let mut counters = Counters {
            cpus: 2,
            last: None,
            read: String::new(),
        };
        let mut sample = |used_ms: u64, uptime_s| {
            let stats = v1::ContainerStats {
                cpu_time_ns: Some(used_ms * 1_000_000),
                ..Default::default()
            };
            let shown = counters.sample(&stats, Duration::from_secs(uptime_s));
            let shown = skep_docker::model::to_json(&shown);
            ["precpu_stats", "cpu_stats"].map(|key| {
                let values = [
                    &shown[key]["cpu_usage"]["total_usage"],
                    &shown[key]["system_cpu_usage"],
                ];
                values.map(|it| it.as_u64().unwrap() / 1_000_000)
            })
        };
        assert_eq!(sample(9000, 100), [[0, 0], [9000, 200_000]]);
        assert_eq!(sample(9500, 101), [[9000, 200_000], [9500, 202_000]]);
    }
}
