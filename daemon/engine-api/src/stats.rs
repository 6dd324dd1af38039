//! The resource usage of a container.

use std::time::Duration;

use procfs_core::{FromRead, Uptime};
use skep_docker::nanoseconds;
use skep_proto::container_id;
use skep_proto::time::WallTime;
use skep_proto::wire;

use crate::error::{Error, Result};
use crate::models::{self, CpuStats, CpuUsage, Stats};
use crate::request::Call;
use crate::response::{JSON, Reply, line, streamed};
use crate::time::rfc3339;
use crate::{containers, rpc};

/// Docker's CPU counters. Clients compute a percentage from the difference between two samples.
struct Counters {
    cpus: u32,
    last: Option<CpuSample>,
    read: String,
}

#[derive(Clone, Default)]
struct CpuSample {
    used: Duration,
    /// Of the machine.
    uptime: Duration,
    details: wire::GetCountersResponse,
}

fn uptime() -> Result<Duration> {
    let uptime = Uptime::from_file("/proc/uptime").map_err(Error::internal)?;
    Ok(uptime.uptime_duration())
}

impl Counters {
    fn cpu(&self, sample: &CpuSample) -> CpuStats {
        let details = &sample.details;
        CpuStats {
            usage: CpuUsage {
                total: nanoseconds(sample.used),
                user: details.cpu_user_ns,
                kernel: details.cpu_system_ns,
            },
            system: nanoseconds(sample.uptime.saturating_mul(self.cpus)),
            cpus: self.cpus,
            throttling: models::Throttling {
                periods: details.cpu_periods,
                throttled_periods: details.cpu_throttled_periods,
                throttled: details.cpu_throttled_ns,
            },
        }
    }

    fn sample(
        &mut self,
        stats: &wire::ContainerStats,
        details: wire::GetCountersResponse,
        uptime: Duration,
    ) -> Stats {
        // A container that has exited reports no time.
        let used = stats.cpu_time_ns.map(Duration::from_nanos);
        let used = used.or(self.last.as_ref().map(|last| last.used));
        let current = CpuSample {
            used: used.unwrap_or_default(),
            uptime,
            details: details.clone(),
        };
        let previous = self.last.replace(current.clone()).unwrap_or_default();
        let preread = std::mem::replace(&mut self.read, rfc3339(WallTime::now().unix_millis()));

        let bytes = [("read", stats.block_read), ("write", stats.block_written)];
        let bytes = bytes.map(|(operation, value)| models::BlkioEntry {
            operation,
            value,
            ..Default::default()
        });
        Stats {
            id: container_id::for_docker(&stats.id),
            name: format!("/{}", stats.name),
            os: "linux",
            read: self.read.clone(),
            preread,
            cpu: self.cpu(&current),
            precpu: self.cpu(&previous),
            networks: [("eth0", network(stats, &details))].into(),
            memory: models::MemoryStats {
                // As in Docker, clients subtract the inactive page cache, which they find in the details.
                usage: details.memory_usage,
                limit: stats.memory_limit,
                peak: details.memory_peak,
                failures: details.memory_failures,
                details: details.memory_stat,
            },
            pids: models::PidsStats {
                current: stats.pids,
            },
            blkio: models::BlkioStats { bytes },
        }
    }
}

fn network(
    stats: &wire::ContainerStats,
    details: &wire::GetCountersResponse,
) -> models::NetworkStats {
    let received = details.received.unwrap_or_default();
    let sent = details.sent.unwrap_or_default();
    models::NetworkStats {
        received: stats.net_received,
        received_packets: received.packets,
        receive_errors: received.errors,
        receive_drops: received.dropped,
        sent: stats.net_sent,
        sent_packets: sent.packets,
        send_errors: sent.errors,
        send_drops: sent.dropped,
    }
}

pub async fn stream(call: Call) -> Reply {
    let once = call.param("stream").is_some() && !call.flag("stream");
    if call.flag("one-shot") && !once {
        return Err(Error::invalid("one-shot needs stream=false"));
    }
    let (container, _) = containers::get(&call).await?;
    let request = wire::ContainerStatsRequest {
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
    let wanted = wire::GetCountersRequest {
        reference: container.id.clone(),
    };
    let exited = wire::ContainerStats {
        id: container.id,
        name: container.name,
        ..Default::default()
    };
    // A single response has a sample before it for the CPU percentage, unless it is `one-shot`.
    let mut skips = once && !call.flag("one-shot");
    streamed(JSON, |sink| async move {
        while let Some(mut response) = responses.next().await? {
            let stats = response.containers.pop();
            let uptime = uptime()?;
            let details = match call.backend.call(rpc::GET_COUNTERS, &wanted).await {
                // It has exited.
                Err(error) if error.status.is_client_error() => Default::default(),
                details => details?,
            };
            let sample = counters.sample(stats.as_ref().unwrap_or(&exited), details, uptime);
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
            let stats = wire::ContainerStats {
                cpu_time_ns: Some(used_ms * 1_000_000),
                ..Default::default()
            };
            let shown = counters.sample(&stats, Default::default(), Duration::from_secs(uptime_s));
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
