//! The RPC service for the detailed counters of a container, which the statistics of the Engine API have.

use std::time::Duration;

use skep_proto::wire;
use skep_proto::wire::container_counters_server::ContainerCounters;
use skep_runtime::runtime::Container;
use tonic::{Request, Response, Status};

use super::{StreamServer, stats};

#[tonic::async_trait]
impl ContainerCounters for StreamServer {
    async fn get_counters(
        &self,
        request: Request<wire::GetCountersRequest>,
    ) -> Result<Response<wire::GetCountersResponse>, Status> {
        self.admit(&request)?;
        let container = self.find(&request.into_inner().reference)?;
        if container.ended().is_some() {
            return Err(Status::failed_precondition("the container is not running"));
        }

        let read = skep_runtime::blocking::spawn(move || read(&container)).await;
        read.map(Response::new)
            .map_err(|_| Status::unavailable("the daemon is shutting down"))
    }
}

/// Blocks.
fn read(container: &Container) -> wire::GetCountersResponse {
    let group = container.group();
    let (cpu, memory) = (group.usage_details(), group.memory_counters());
    let nanos = |time: Duration| u64::try_from(time.as_nanos()).unwrap_or(u64::MAX);

    let interfaces = stats::interfaces(container);
    let total = |counter| stats::total(&interfaces, counter);

    wire::GetCountersResponse {
        cpu_user_ns: nanos(cpu.user),
        cpu_system_ns: nanos(cpu.system),
        cpu_periods: cpu.periods,
        cpu_throttled_periods: cpu.throttled_periods,
        cpu_throttled_ns: nanos(cpu.throttled),
        memory_usage: memory.usage,
        memory_peak: memory.peak,
        memory_failures: memory.failures,
        memory_stat: memory.stat,
        received: Some(wire::PacketCounters {
            packets: total(|device| device.recv_packets),
            errors: total(|device| device.recv_errs),
            dropped: total(|device| device.recv_drop),
        }),
        sent: Some(wire::PacketCounters {
            packets: total(|device| device.sent_packets),
            errors: total(|device| device.sent_errs),
            dropped: total(|device| device.sent_drop),
        }),
    }
}
