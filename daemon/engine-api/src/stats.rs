//! The resource usage of a container.

use std::time::Duration;

use serde_json::{Value, json};
use skep_proto::time::WallTime;
use skep_proto::wire::v1;

use crate::error::{Error, Result};
use crate::request::{Call, now_ms};
use crate::response::{JSON, Reply, line, streamed};
use crate::{containers, rpc};

/// The shortest time over which the node measures the CPU percentage.
const FIRST_INTERVAL: Duration = Duration::from_millis(500);

/// Docker's CPU counters. Clients compute a percentage from the difference between two samples.
struct Counters {
    cpus: u32,
    /// The container's CPU time and the machine's uptime at the last sample.
    last: Option<(Duration, Duration)>,
    read: Value,
}

fn uptime() -> Result<Duration> {
    let text = std::fs::read_to_string("/proc/uptime").map_err(Error::internal)?;
    let seconds = text.split(' ').next().and_then(|it| it.parse().ok());
    let uptime = seconds.and_then(|it| Duration::try_from_secs_f64(it).ok());
    uptime.ok_or_else(|| Error::internal("cannot read the uptime of the machine"))
}

impl Counters {
    fn cpu(&self, (used, uptime): (Duration, Duration)) -> Value {
        json!({
            "cpu_usage": { "total_usage": skep_docker::nanos(used) },
            "system_cpu_usage": skep_docker::nanos(uptime.saturating_mul(self.cpus)),
            "online_cpus": self.cpus,
        })
    }

    fn sample(&mut self, stats: &v1::ContainerStats, uptime: Duration) -> Value {
        // A container that has exited reports no time.
        let used = stats.cpu_time_ns.map(Duration::from_nanos);
        let used = used.or(self.last.map(|it| it.0)).unwrap_or_default();
        let previous = self.last.replace((used, uptime)).unwrap_or_else(|| {
            let seconds = FIRST_INTERVAL.as_secs_f64() * stats.cpu_percent / 100.0;
            let recent = Duration::try_from_secs_f64(seconds).unwrap_or_default();
            (
                used.saturating_sub(recent),
                uptime.saturating_sub(FIRST_INTERVAL),
            )
        });
        let read = skep_docker::time(WallTime::from_unix_millis(now_ms()));
        let preread = std::mem::replace(&mut self.read, read);
        json!({
            "id": stats.id,
            "name": format!("/{}", stats.name),
            "os_type": "linux",
            "read": self.read,
            "preread": preread,
            "cpu_stats": self.cpu((used, uptime)),
            "precpu_stats": self.cpu(previous),
            "memory_stats": { "usage": stats.memory, "limit": stats.memory_limit, "stats": {} },
            "pids_stats": { "current": stats.pids },
            "networks": { "eth0": { "rx_bytes": stats.net_received, "tx_bytes": stats.net_sent } },
            "blkio_stats": { "io_service_bytes_recursive": [
                { "major": 0, "minor": 0, "op": "read", "value": stats.block_read },
                { "major": 0, "minor": 0, "op": "write", "value": stats.block_written },
            ] },
        })
    }
}

pub async fn stream(call: Call) -> Reply {
    let (container, _) = containers::get(&call).await?;
    let request = v1::ContainerStatsRequest {
        references: vec![container.id.clone()],
        once: call.param("stream").is_some() && !call.flag("stream"),
    };
    let mut counters = Counters {
        cpus: call
            .backend
            .call(rpc::DESCRIBE, &v1::DescribeRequest {})
            .await?
            .cpus
            .max(1),
        last: None,
        read: "0001-01-01T00:00:00Z".into(),
    };
    let mut responses = call.backend.stream(rpc::STATS, &request).await?;
    let exited = v1::ContainerStats {
        id: container.id,
        name: container.name,
        ..Default::default()
    };
    streamed(JSON, |sink| async move {
        while let Some(mut response) = responses.next().await? {
            let stats = response.containers.pop();
            sink.send(line(
                &counters.sample(stats.as_ref().unwrap_or(&exited), uptime()?),
            ))
            .await;
            if stats.is_none() {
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
    fn cpu_counters_are_cumulative_and_the_first_sample_gives_a_percentage() {
        let mut counters = Counters {
            cpus: 2,
            last: None,
            read: Value::Null,
        };
        let mut sample = |used_ms: u64, uptime_s| {
            let stats = v1::ContainerStats {
                cpu_percent: 50.0,
                cpu_time_ns: Some(used_ms * 1_000_000),
                ..Default::default()
            };
            let shown = counters.sample(&stats, Duration::from_secs(uptime_s));
            ["precpu_stats", "cpu_stats"].map(|key| {
                let values = [
                    &shown[key]["cpu_usage"]["total_usage"],
                    &shown[key]["system_cpu_usage"],
                ];
                values.map(|it| it.as_u64().unwrap() / 1_000_000)
            })
        };
        assert_eq!(sample(9000, 100), [[8750, 199_000], [9000, 200_000]]);
        assert_eq!(sample(9500, 101), [[9000, 200_000], [9500, 202_000]]);
    }
}
