//! The resource usage of a container.

use std::time::Duration;

use serde_json::{Value, json};
use skep_proto::time::WallTime;
use skep_proto::wire::v1;

use crate::request::{Call, now_ms};
use crate::response::{JSON, Reply, line, streamed};
use crate::{containers, rpc};

/// Docker's CPU counters. The node reports a percentage, and clients compute it from the difference between two
/// samples, so the counters start at the request and advance by one second for each sample.
struct Counters {
    cpus: u32,
    samples: u32,
    used: Duration,
    read: Value,
}

impl Counters {
    fn cpu(&self) -> Value {
        json!({
            "cpu_usage": { "total_usage": skep_docker::nanos(self.used) },
            "system_cpu_usage": skep_docker::nanos(Duration::from_secs(self.samples.into()) * self.cpus),
            "online_cpus": self.cpus,
        })
    }

    fn sample(&mut self, stats: &v1::ContainerStats) -> Value {
        let (previous, read) = (
            self.cpu(),
            skep_docker::time(WallTime::from_unix_millis(now_ms())),
        );
        self.samples = self.samples.saturating_add(1);
        self.used += Duration::try_from_secs_f64(stats.cpu_percent / 100.0).unwrap_or_default();
        let preread = std::mem::replace(&mut self.read, read);
        json!({
            "id": stats.id,
            "name": format!("/{}", stats.name),
            "os_type": "linux",
            "read": self.read,
            "preread": preread,
            "cpu_stats": self.cpu(),
            "precpu_stats": previous,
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
        samples: 0,
        used: Duration::ZERO,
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
            sink.send(line(&counters.sample(stats.as_ref().unwrap_or(&exited))))
                .await;
            if stats.is_none() {
                break;
            }
        }
        Ok(())
    })
}
