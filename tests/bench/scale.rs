//! Benchmarks three managers with thousands of fake workers, which use real streams but run no containers.

use std::net::SocketAddr;
use std::time::{Duration, Instant};

use anyhow::{Context, ensure};
use futures_util::{StreamExt, stream};
use skep_harness::builders;
use skep_harness::cluster::Cluster;
use skep_harness::in_process::{FakeWorker, request};
use skep_proto::channel::JoinToken;
use skep_proto::constraint::{Constraint, Key};
use skep_proto::wire;

use crate::cluster::{User, persist, size, until_running, user};
use crate::loss::nodes;
use crate::report::{Line, Times, shown};
use crate::start::{NODE, daemon_holds};

const WORKERS: usize = 1_000;
const REPLICAS: u32 = 10_000;
const TIMES: u32 = 3;
/// Memory is also looked at after so many services: what connections and events take counts less then.
const SERVICES: u32 = 10;
/// As workers do by default.
const HEARTBEAT: Duration = Duration::from_millis(500);
/// Workers that join side by side.
const JOINING: usize = 16;
/// The largest run has 100 tasks for each.
const MAX_WORKERS: u32 = 5_000;
/// Swarm's default. At skep's, that run would send 10,000 heartbeats a second on one machine.
const SLOW_HEARTBEAT: Duration = Duration::from_secs(5);
const PORT: u16 = 2377;
/// What Nomad placed a second through Raft on five servers, taken elsewhere (its C1M run).
const PEER: f64 = 3_750.0;

/// From the call until all tasks run, through Raft of three with fsync and TLS; and what a manager holds for each.
pub async fn measure() -> anyhow::Result<Vec<Line>> {
    on_three_managers(with_workers).await
}

/// The leader's memory in the largest run, and how long it takes to replace it.
pub async fn measure_max() -> anyhow::Result<Vec<Line>> {
    on_three_managers(largest).await
}

async fn on_three_managers(
    run: impl AsyncFnOnce(&Cluster, SocketAddr, JoinToken) -> anyhow::Result<Vec<Line>> + Send,
) -> anyhow::Result<Vec<Line>> {
    let cluster = crate::cluster::up(3, 0)?;
    let token = cluster.skep(NODE, &["swarm", "join-token", "-q", "worker"]);
    let token: JoinToken = token.trim().parse().context("a token")?;
    let found = nodes(&mut user(&cluster, NODE).await?).await?;
    let leads = found.iter().any(|node| node.leader && node.name == NODE);
    ensure!(leads, "{NODE} does not lead");
    let at = SocketAddr::from((cluster.lab.address(NODE)?, PORT));
    // One thread for all workers: two cores are to be left to three managers.
    cluster.lab.in_network("outside", || {
        let runtime = tokio::runtime::Builder::new_current_thread()
            .enable_all()
            .build()?;
        runtime.block_on(run(&cluster, at, token))
    })?
}

async fn with_workers(
    cluster: &Cluster,
    at: SocketAddr,
    token: JoinToken,
) -> anyhow::Result<Vec<Line>> {
    let begin = Instant::now();
    let workers = joined(at, token, WORKERS, HEARTBEAT).await;
    eprintln!(
        "{} workers joined in {}",
        workers.len(),
        shown(begin.elapsed())
    );
    let mut user = user(cluster, NODE).await?;
    let before = daemon_holds(cluster)?;
    let (mut taken, mut lines) = (Vec::new(), Vec::new());
    for number in 1..=SERVICES {
        let name = format!("placed-{number}");
        let begin = Instant::now();
        user.create_service(creation(&name)).await?;
        until_running(&mut user, &name, REPLICAS, Duration::from_millis(20)).await?;
        taken.push(begin.elapsed());
        if [TIMES, SERVICES].contains(&number) {
            lines.push(rate(&Times::new(taken.clone())));
            lines.push(memory(daemon_holds(cluster)? - before, REPLICAS * number));
        }
    }
    Ok(lines)
}

async fn largest(cluster: &Cluster, at: SocketAddr, token: JoinToken) -> anyhow::Result<Vec<Line>> {
    let count = size("SKEP_BENCH_WORKERS")?.unwrap_or(MAX_WORKERS);
    let services = (100 * count).div_ceil(REPLICAS);
    cluster.skep_ok(
        NODE,
        "swarm update --dispatcher-heartbeat 5s --down-after 60s",
    );
    let mut workers = joined(at, token, count as usize, SLOW_HEARTBEAT).await;
    let mut user = user(cluster, "node-2").await?;
    let (empty, begin) = (daemon_holds(cluster)?, Instant::now());
    for number in 1..=services {
        let name = format!("placed-{number}");
        user.create_service(creation(&name)).await?;
        run_with(&mut workers, at, &mut user, &name).await?;
        eprintln!(
            "{} tasks run after {}",
            number * REPLICAS,
            shown(begin.elapsed())
        );
    }
    let (full, tasks) = (daemon_holds(cluster)?, services * REPLICAS);
    let mut lines = vec![Line {
        what: format!("the leader's memory with {tasks} tasks on {count} workers"),
        measured: format!("{full:.0} MiB"),
        floor: format!("{empty:.0} MiB without tasks"),
        ratio: full / empty,
        goal: "",
    }];
    let begin = Instant::now();
    let mut reached = |what: &str| {
        eprintln!("{what}: {}", shown(begin.elapsed()));
        lines.push(Line {
            what: format!("that leader killed, to {what}"),
            measured: shown(begin.elapsed()),
            floor: "60 s, after which a node counts as down".into(),
            ratio: begin.elapsed().as_secs_f64() / 60.0,
            goal: "",
        });
    };
    cluster.lab.kill(NODE)?;
    let message = creation("after");
    persist(async || user.create_service(message.clone()).await).await?;
    reached("the next write");
    let leader = cluster.leader("node-2").context("no leader")?;
    let at = SocketAddr::from((cluster.lab.address(&leader)?, PORT));
    reconnect(&mut workers, at, |_| true).await;
    run_with(&mut workers, at, &mut user, "after").await?;
    reached("all workers reconnected and 10,000 new tasks running");
    Ok(lines)
}

/// Waits until a service runs. Meanwhile, workers that lose their session open another, as real ones do.
async fn run_with(
    workers: &mut [FakeWorker],
    at: SocketAddr,
    user: &mut User,
    service: &str,
) -> anyhow::Result<()> {
    let interval = Duration::from_millis(100);
    let keep_connected = async {
        loop {
            reconnect(workers, at, |it| !it.is_connected()).await;
            tokio::time::sleep(interval).await;
        }
    };
    tokio::select! {
        running = until_running(user, service, REPLICAS, interval) => running,
        never = keep_connected => never,
    }
}

async fn reconnect(workers: &mut [FakeWorker], at: SocketAddr, is_due: fn(&FakeWorker) -> bool) {
    let due = Vec::from_iter(workers.iter_mut().enumerate().filter(|(_, it)| is_due(it)));
    if !due.is_empty() {
        eprintln!("{} workers reconnect", due.len());
    }
    let restart = async |(number, old): (usize, &mut FakeWorker)| {
        *old = FakeWorker::start(
            at,
            old.identity.clone(),
            (old.node, &name(number)),
            SLOW_HEARTBEAT,
        )
        .await;
    };
    stream::iter(due)
        .for_each_concurrent(JOINING, restart)
        .await;
}

fn name(number: usize) -> String {
    format!("worker-{number}")
}

fn rate(taken: &Times) -> Line {
    let rate = f64::from(REPLICAS) / taken.median().as_secs_f64();
    Line {
        what: format!(
            "{REPLICAS} tasks on {WORKERS} workers, from the call until all are reported running, three managers"
        ),
        measured: format!("{rate:.0} a second; {}", taken.shown()),
        floor: format!("Nomad, elsewhere: {PEER:.0} placements a second"),
        ratio: PEER / rate,
        goal: "≥ 10,000/s",
    }
}

fn memory(mebibytes: f64, tasks: u32) -> Line {
    let each = mebibytes * 1024.0 / f64::from(tasks);
    Line {
        what: format!(
            "what the leader holds more for each of {tasks} running tasks, log and events included"
        ),
        measured: format!("{each:.2} KiB"),
        floor: "2 KiB".into(),
        ratio: each / 2.0,
        goal: "≤ 2 KiB",
    }
}

/// Workers with their sessions open, as many joining at once as the machine has some use for.
async fn joined(
    at: SocketAddr,
    token: JoinToken,
    count: usize,
    heartbeat: Duration,
) -> Vec<FakeWorker> {
    let join = |number| async move { FakeWorker::join(at, &token, &name(number), heartbeat).await };
    stream::iter(0..count)
        .map(join)
        .buffered(JOINING)
        .collect()
        .await
}

/// Managers are nodes as well, and would run real containers.
fn creation(name: &str) -> wire::CreateServiceRequest {
    let mut task = builders::task_spec();
    task.constraints = vec![Constraint::equal(Key::Role, "worker")];
    let spec = builders::service_spec(name, REPLICAS, task);
    wire::CreateServiceRequest {
        request: request(),
        spec: Some(wire::ServiceSpec::from(&spec)),
        ..Default::default()
    }
}
