//! The metrics of running containers, under cAdvisor's names and labels.

use std::collections::BTreeMap;
use std::fmt::{self, Display};
use std::time::Duration;

use skep_proto::time::WallTime;
use skep_proto::wire::{self, containers_server::Containers};
use skep_runtime::procfs;
use skep_runtime::runtime::Container;
use tonic::{Request, Status};

use super::{StreamServer, stats};

/// The container labels that are exported. Others may hold password hashes, and metrics need no authentication.
const LABELS: [&str; 8] = [
    "com.docker.compose.project",
    "com.docker.compose.service",
    "com.docker.stack.namespace",
    "com.docker.swarm.node.id",
    "com.docker.swarm.service.id",
    "com.docker.swarm.service.name",
    "com.docker.swarm.task.id",
    "com.docker.swarm.task.name",
];

impl StreamServer {
    /// Returns the metrics of the running containers as OpenMetrics text, without the final `# EOF`.
    ///
    /// # Errors
    /// Fails if the daemon is shutting down.
    pub async fn container_metrics(&self) -> Result<String, Status> {
        let listed = self
            .list(Request::new(wire::ListContainersRequest {}))
            .await?;
        let runs = self.containers.runs();
        let read = skep_runtime::blocking::spawn(move || {
            let runs = BTreeMap::from_iter(runs.iter().map(|it| (it.id(), it)));
            let (mut families, memory) = (Families::default(), procfs::total_memory());
            let cores = std::thread::available_parallelism().map_or(1, usize::from);
            families.add("machine_cpu_cores", "", cores);
            families.add("machine_memory_bytes", "", memory);
            for entry in &listed.get_ref().containers {
                if let Some(run) = runs.get(entry.id.as_str())
                    && matches!(
                        entry.state(),
                        wire::ContainerState::Running | wire::ContainerState::Paused
                    )
                {
                    families.add_container(entry, run, memory);
                }
            }
            families.to_string()
        });
        read.await
            .map_err(|error| Status::unavailable(error.to_string()))
    }
}

/// The sample lines of each metric. One whose name ends in `_total` is a counter.
#[derive(Default)]
struct Families(BTreeMap<String, String>);

impl Families {
    fn add(&mut self, name: &str, labels: &str, value: impl Display) {
        let line = match labels {
            "" => format!("{name} {value}\n"),
            _ => format!("{name}{{{labels}}} {value}\n"),
        };
        self.0.entry(name.to_owned()).or_default().push_str(&line);
    }

    fn add_container(
        &mut self,
        entry: &wire::ContainerEntry,
        run: &Container,
        machine_memory: u64,
    ) {
        let (labels, group) = (labels(entry), run.group());
        let (totals, usage, details) = (group.stats(), group.usage(), group.usage_details());
        let limit = usage.memory_limit.filter(|it| *it < machine_memory);
        let all_cpus = format!("{labels},cpu=\"total\"");
        self.add(
            "container_cpu_usage_seconds_total",
            &all_cpus,
            usage.cpu.as_secs_f64(),
        );
        for (name, time) in [
            ("container_cpu_user_seconds_total", details.user),
            ("container_cpu_system_seconds_total", details.system),
            (
                "container_cpu_cfs_throttled_seconds_total",
                details.throttled,
            ),
            (
                "container_start_time_seconds",
                Duration::from_millis(entry.started_ms),
            ),
        ] {
            self.add(name, &labels, time.as_secs_f64());
        }
        for (name, value) in [
            ("container_cpu_cfs_periods_total", details.periods),
            (
                "container_cpu_cfs_throttled_periods_total",
                details.throttled_periods,
            ),
            ("container_memory_usage_bytes", totals.memory_bytes),
            ("container_memory_working_set_bytes", usage.memory_bytes),
            ("container_memory_rss", details.rss),
            ("container_memory_cache", details.cache),
            ("container_memory_swap", details.swap),
            ("container_spec_memory_limit_bytes", limit.unwrap_or(0)),
            ("container_oom_events_total", totals.oom_kills),
            ("container_fs_reads_bytes_total", usage.block_read),
            ("container_fs_writes_bytes_total", usage.block_written),
            ("container_threads", usage.pids),
            ("container_last_seen", WallTime::now().unix_millis() / 1000),
        ] {
            self.add(name, &labels, value);
        }
        for device in stats::interfaces(run) {
            let labels = format!("{labels},{}", label("interface", &device.name));
            for (name, value) in [
                ("receive_bytes", device.recv_bytes),
                ("receive_packets", device.recv_packets),
                ("receive_errors", device.recv_errs),
                ("receive_packets_dropped", device.recv_drop),
                ("transmit_bytes", device.sent_bytes),
                ("transmit_packets", device.sent_packets),
                ("transmit_errors", device.sent_errs),
                ("transmit_packets_dropped", device.sent_drop),
            ] {
                self.add(&format!("container_network_{name}_total"), &labels, value);
            }
        }
    }
}

impl Display for Families {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0
            .iter()
            .try_for_each(|(name, lines)| match name.strip_suffix("_total") {
                Some(name) => write!(f, "# TYPE {name} counter\n{lines}"),
                None => write!(f, "# TYPE {name} gauge\n{lines}"),
            })
    }
}

fn labels(entry: &wire::ContainerEntry) -> String {
    let mut all = Vec::from_iter(LABELS.iter().filter_map(|key| {
        let name = format!("container_label_{}", key.replace('.', "_"));
        Some(label(&name, entry.labels.get(*key)?))
    }));
    // Dashboards select containers with `id=~"/docker/.*"`.
    all.push(label("id", &format!("/docker/{}", entry.id)));
    all.extend([label("image", &entry.image), label("name", &entry.name)]);
    all.join(",")
}

fn label(name: &str, value: &str) -> String {
    let value = value
        .replace('\\', r"\\")
        .replace('"', "\\\"")
        .replace('\n', r"\n");
    format!("{name}=\"{value}\"")
}
