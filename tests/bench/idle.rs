//! Benchmarks the CPU time of an idle worker, with a global service that publishes a port.

use std::fs;
use std::path::Path;
use std::time::{Duration, Instant};

use anyhow::Context;
use skep_harness::cluster::{Cluster, pause};

use crate::cluster;
use crate::report::Line;

/// Names the `skep` of an earlier release to compare with.
const BASELINE: &str = "SKEP_BENCH_BASELINE";
/// Overrides the size of the large cluster.
const NODES: &str = "SKEP_BENCH_NODES";
const FEW: usize = 5;
const MANAGERS: usize = 3;
/// Probes and network checks have slowed down by then.
const SETTLE: Duration = Duration::from_secs(40);
/// Covers the slowest periodic work.
const SPAN: Duration = Duration::from_secs(60);

/// The CPU time of all processes of a node, including the kernel's work for them.
fn cpu_time(cluster: &Cluster, node: &str) -> anyhow::Result<Duration> {
    let read = |path: &str| {
        anyhow::Ok(fs::read_to_string(
            cluster.lab.file(node, Path::new(path))?,
        )?)
    };
    if let Ok(nanos) = read("/sys/fs/cgroup/cpuacct/cpuacct.usage") {
        return Ok(Duration::from_nanos(nanos.trim().parse()?));
    }

    let stat = read("/sys/fs/cgroup/cpu.stat")?;
    let micros = stat
        .lines()
        .find_map(|line| line.strip_prefix("usage_usec "));
    Ok(Duration::from_micros(
        micros.context("cpu.stat has no usage")?.parse()?,
    ))
}

/// Returns the milliseconds of CPU time that a worker uses in a second.
fn idle_worker(program: &str, nodes: usize) -> anyhow::Result<f64> {
    let cluster = Cluster::up(program, MANAGERS, nodes.saturating_sub(MANAGERS));
    cluster.skep_ok("node-1", "network create app");
    cluster.skep_ok(
        "node-1",
        "service create --name web --mode global --network app -p 8080:80 skep/hello",
    );
    pause(SETTLE);

    let node = format!("node-{nodes}");
    let before = cpu_time(&cluster, &node)?;
    let started = Instant::now();
    pause(SPAN);
    let used = cpu_time(&cluster, &node)?.saturating_sub(before);
    Ok(1000.0 * used.div_duration_f64(started.elapsed()))
}

pub fn measure() -> anyhow::Result<Vec<Line>> {
    let line = |nodes: usize, used: f64, floor: f64, of: &str, goal| Line {
        what: format!("CPU of an idle worker among {nodes} nodes"),
        measured: format!("{used:.2} ms/s"),
        floor: format!("{floor:.2} ms/s {of}"),
        ratio: used / floor,
        goal,
    };
    let program = cluster::program()?;
    let among_few = idle_worker(&program, FEW)?;

    let mut lines = Vec::new();
    if let Ok(baseline) = std::env::var(BASELINE) {
        let before = idle_worker(&baseline, FEW)?;
        lines.push(line(FEW, among_few, before, "in the baseline", "0.4 x"));
    }
    let many = cluster::size(NODES)?.unwrap_or(100).try_into()?;
    let among_many = idle_worker(&program, many)?;
    lines.push(line(many, among_many, among_few, "among 5", "1.5 x"));
    Ok(lines)
}
