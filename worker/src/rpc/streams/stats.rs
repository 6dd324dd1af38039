//! Streams container resource usage once per second.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use procfs_core::net::{DeviceStatus, InterfaceDeviceStatus};
use skep_proto::wire;
use tokio::sync::mpsc;
use tokio::time::MissedTickBehavior;

use super::list;
use super::lookup::Lookup;
use super::response::ResponseStream;
use skep_runtime::cgroup::Usage;
use skep_runtime::procfs;
use skep_runtime::runtime::Container;

/// Interval between responses.
const INTERVAL: Duration = Duration::from_secs(1);
/// Interval between the two samples of a one-shot request.
const ONE_SHOT_INTERVAL: Duration = Duration::from_millis(500);

/// CPU time and sample time, by container.
type CpuSamples = BTreeMap<String, (Duration, Instant)>;

/// Sends statistics once, or until the client disconnects. If `is_immediate`, the first sample is sent too, which has
/// the counters but no CPU percentage.
pub(super) fn send(
    containers: Lookup,
    request: wire::ContainerStatsRequest,
    is_immediate: bool,
) -> ResponseStream<wire::ContainerStatsAnswer> {
    let (sender, receiver) = mpsc::channel(1);
    tokio::spawn(async move {
        let mut pace = tokio::time::interval(if request.once {
            ONE_SHOT_INTERVAL
        } else {
            INTERVAL
        });
        pace.set_missed_tick_behavior(MissedTickBehavior::Delay);
        let (mut last, mut first) = (CpuSamples::new(), true);
        loop {
            pace.tick().await;
            let wanted = wanted(&containers, &request.references);
            let looked = skep_runtime::blocking::spawn(move || sample(&wanted, last)).await;
            let Ok((response, now)) = looked else { return };
            last = now;
            // CPU usage is the difference between two samples.
            let is_first = std::mem::take(&mut first);
            if is_first && !is_immediate {
                continue;
            }
            if sender.send(Ok(response)).await.is_err() || (request.once && !is_first) {
                return;
            }
        }
    });
    ResponseStream::new(receiver)
}

fn wanted(containers: &Lookup, references: &[String]) -> Vec<Container> {
    let all = if references.is_empty() {
        containers.runs()
    } else {
        let found = references.iter().map(|reference| containers.run(reference));
        found.flatten().collect()
    };
    let runs = |one: &Container| one.ended().is_none();
    all.into_iter().filter(runs).collect()
}

fn sample(containers: &[Container], last: CpuSamples) -> (wire::ContainerStatsAnswer, CpuSamples) {
    let (mut now, mut response) = (CpuSamples::new(), wire::ContainerStatsAnswer::default());
    let machine = procfs::total_memory();
    for container in containers {
        let usage = container.group().usage();
        let at = Instant::now();
        let before = last.get(container.id());
        let percent = before.map_or(0.0, |(cpu, then)| {
            let used = usage.cpu.saturating_sub(*cpu).as_secs_f64();
            used / at.duration_since(*then).as_secs_f64().max(1e-6) * 100.0
        });
        now.insert(container.id().to_owned(), (usage.cpu, at));
        response
            .containers
            .push(figures(container, &usage, percent, machine));
    }
    (response, now)
}

fn figures(
    container: &Container,
    usage: &Usage,
    percent: f64,
    machine: u64,
) -> wire::ContainerStats {
    let interfaces = interfaces(container);
    wire::ContainerStats {
        id: container.id().to_owned(),
        name: list::name(container),
        cpu_percent: percent,
        cpu_time_ns: u64::try_from(usage.cpu.as_nanos()).ok(),
        memory: usage.memory_bytes,
        memory_limit: usage
            .memory_limit
            .filter(|limit| *limit < machine)
            .unwrap_or(machine),
        net_received: total(&interfaces, |device| device.recv_bytes),
        net_sent: total(&interfaces, |device| device.sent_bytes),
        block_read: usage.block_read,
        block_written: usage.block_written,
        pids: usage.pids,
    }
}

/// Returns the counters of the interfaces in a container's network namespace by name, without loopback.
pub(super) fn interfaces(container: &Container) -> Vec<DeviceStatus> {
    let read = |pid| procfs::read(format!("/proc/{pid}/net/dev")).ok();
    let Some(InterfaceDeviceStatus(mut all)) = container.pid().and_then(read) else {
        return Vec::new();
    };
    all.remove("lo");
    let mut all = Vec::from_iter(all.into_values());
    all.sort_by(|one, other| one.name.cmp(&other.name));
    all
}

/// Adds up a counter of all interfaces.
pub(super) fn total(interfaces: &[DeviceStatus], counter: fn(&DeviceStatus) -> u64) -> u64 {
    interfaces.iter().map(counter).fold(0, u64::saturating_add)
}
