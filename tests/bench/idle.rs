//! Benchmarks the CPU time of an idle worker, with a global service that publishes a port. The large cluster must then
//! update that service and survive the loss of a tenth of its nodes.

use std::fs;
use std::path::Path;
use std::time::{Duration, Instant};

use anyhow::{Context, ensure};
use skep_harness::cluster::{Cluster, node, pause};
use skep_harness::docker::Docker;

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
const SPAN: Duration = Duration::from_secs(180);

/// The CPU time of all processes of a node, including the kernel's work for them.
pub fn cpu_time(cluster: &Cluster, node: &str) -> anyhow::Result<Duration> {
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

fn with_service(program: &str, nodes: usize) -> Cluster {
    let cluster = Cluster::alone(program, MANAGERS, nodes.saturating_sub(MANAGERS));
    cluster.skep_ok("node-1", "network create app");
    cluster.skep_ok(
        "node-1",
        "service create --name web --mode global --network app -p 8080:80 --update-monitor 1s --update-parallelism 5 skep/hello",
    );
    cluster
}

/// Returns the milliseconds of CPU time that the last worker uses in a second.
fn idle_worker(cluster: &Cluster, nodes: usize) -> anyhow::Result<f64> {
    let worker = node(nodes);
    pause(SETTLE);

    let before = cpu_time(cluster, &worker)?;
    let started = Instant::now();
    pause(SPAN);
    let used = cpu_time(cluster, &worker)?.saturating_sub(before);
    Ok(1000.0 * used.div_duration_f64(started.elapsed()))
}

fn update_and_lose_nodes(cluster: &Cluster, nodes: usize) -> anyhow::Result<()> {
    // It takes longer than the harness waits for a command.
    let update = [
        "skep",
        "service",
        "update",
        "--force",
        "--timeout=10m",
        "web",
    ];
    let started = Instant::now();
    let updated = cluster.lab.exec("node-1", &update)?;
    ensure!(
        updated.status.success(),
        "the update has failed: {}",
        String::from_utf8_lossy(&updated.stderr)
    );
    eprintln!("updated in {} s", started.elapsed().as_secs());

    let lost = nodes / 10;
    let left = nodes - lost;
    for number in left + 1..=nodes {
        cluster.lab.kill(&node(number))?;
    }
    pause(SETTLE);
    let addresses =
        (1..=left).map(|number| anyhow::Ok((cluster.lab.address(&node(number))?, 8080).into()));
    // Waits for a response through each of them.
    cluster.load(addresses.collect::<anyhow::Result<Vec<_>>>()?, 1);

    let downs = cluster.skep_ok(
        "node-1",
        "events --since 1h --until 0s -f type=node -f event=down",
    );
    ensure!(
        downs.lines().count() == lost && cluster.ready() == left,
        "{lost} nodes were killed, but these were marked down:\n{downs}"
    );
    Ok(())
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
    let among_few = idle_worker(&with_service(&program, FEW), FEW)?;

    let mut lines = Vec::new();
    if let Ok(baseline) = std::env::var(BASELINE) {
        let before = idle_worker(&with_service(&baseline, FEW), FEW)?;
        lines.push(line(FEW, among_few, before, "in the baseline", "0.4 x"));
    }
    let many = cluster::size(NODES)?.unwrap_or(100).try_into()?;
    let large = with_service(&program, many);
    let among_many = idle_worker(&large, many)?;
    eprintln!("idle: {among_few:.2} and {among_many:.2} ms/s; updating the service …");
    update_and_lose_nodes(&large, many)?;
    lines.push(line(many, among_many, among_few, "among 5", "1.5 x"));
    Ok(lines)
}

/// Returns the CPU time of the last of a few workers, and the anonymous memory of its processes in MiB.
fn cost(cluster: &Cluster) -> anyhow::Result<[f64; 2]> {
    let cpu = idle_worker(cluster, FEW)?;
    let sum = "cat /proc/[0-9]*/status | awk '/^RssAnon/ { sum += $2 } END { print sum / 1024 }'";
    Ok([cpu, cluster.shell(&node(FEW), sum).trim().parse()?])
}

fn cost_in_swarm(program: &str) -> anyhow::Result<[f64; 2]> {
    const NAMES: [&str; FEW] = ["node-1", "node-2", "node-3", "node-4", "node-5"];
    let cluster = Cluster::bare(program, FEW);
    let layer = tempfile::NamedTempFile::new_in(skep_harness::packages::cache())?;
    fs::write(&layer, crate::swarm::busybox_layer()?)?;
    let address = cluster.lab.address(NAMES[0])?;

    let mut engines: Vec<Docker> = Vec::new();
    for name in NAMES {
        cluster.lab.stop_daemon(name)?;
        let engine = Docker::newest(&cluster, name, &[])?;
        let role = if engines.len() < MANAGERS {
            "manager"
        } else {
            "worker"
        };
        let join = match engines.first() {
            Some(first) => {
                let token = first.call(&cluster, &["swarm", "join-token", "-q", role])?;
                format!("join --token {} {address}", token.trim())
            }
            None => format!("init --advertise-addr {address}"),
        };
        let layer = layer.path().display();
        engine.shell(
            &cluster,
            &format!("docker import {layer} localhost:1/box && docker swarm {join}"),
        )?;
        engines.push(engine);
    }
    engines[0].shell(
        &cluster,
        "docker network create -d overlay app && docker service create -q --no-resolve-image --name web --mode global \
         --network app -p 8080:80 localhost:1/box /busybox httpd -f",
    )?;
    cost(&cluster)
}

pub fn compare_with_swarm() -> anyhow::Result<Vec<Line>> {
    let program = cluster::program()?;
    let theirs = cost_in_swarm(&program)?;
    let ours = cost(&with_service(&program, FEW))?;
    let lines = [("CPU", "ms/s"), ("Memory", "MiB")].into_iter().enumerate();
    let lines = lines.map(|(index, (what, unit))| Line {
        what: format!("{what} of an idle worker among {FEW} nodes"),
        measured: format!("{:.1} {unit}", ours[index]),
        floor: format!("{:.1} {unit} Swarm", theirs[index]),
        ratio: ours[index] / theirs[index],
        goal: "1 x",
    });
    Ok(lines.collect())
}
