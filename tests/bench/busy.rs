//! Benchmarks a node with many containers on one overlay, beside the same work on an empty node.

use std::cell::Cell;
use std::time::{Duration, Instant};

use anyhow::{Context, bail, ensure};
use skep_harness::builders;
use skep_harness::cluster::Cluster;
use skep_harness::in_process::request;
use skep_proto::ids::NetworkId;
use skep_proto::task::{Task, TaskState};
use skep_proto::wire;

use crate::cluster::{self, User, creation, daemon, remove, until_running, user};
use crate::report::{Line, Times, shown};
use crate::start::{NODE, in_node};

/// Names another number of replicas for the large service. Below 1,000, the number of small services shrinks with it.
pub const REPLICAS: &str = "SKEP_BENCH_REPLICAS";
const MAX_SERVICES: u32 = 100;
const UPDATES: usize = 7;
const POLL_INTERVAL: Duration = Duration::from_millis(20);
/// The large service counts as stuck when no further task has started for this long.
const STALL: Duration = Duration::from_secs(30);
/// The time from the removal to the last look at the daemon.
const REST: Duration = Duration::from_secs(20);

pub async fn measure() -> anyhow::Result<Vec<Line>> {
    let replicas = cluster::size(REPLICAS)?.unwrap_or(1000);
    ensure!(replicas >= 20, "{REPLICAS} must be at least 20");
    let cluster = cluster::up(1, 0)?;
    let mut user = user(&cluster, NODE).await?;
    let mut spec = builders::network_spec("busy");
    spec.subnet = Some("10.200.0.0/16".parse()?);
    let message = wire::CreateNetworkRequest {
        request: request(),
        spec: Some((&spec).into()),
    };
    let network = wire::id(&user.create_network(message).await?.into_inner().id, "id")?;
    let pid = daemon(&cluster, NODE)?;
    let status = in_node(&cluster, NODE, &format!("proc/{pid}/status"))?;
    let idle = Usage::read(&status, "VmRSS:")?;
    let services = MAX_SERVICES.min(replicas / 10);
    let mut lines = many_services(&cluster, &mut user, network, services).await?;
    let threads = Cell::new(0);
    let peak = || {
        let now = Usage::read(&status, "VmHWM:")?;
        threads.set(threads.get().max(now.threads));
        let threads = threads.get();
        anyhow::Ok(Usage { threads, ..now })
    };
    let watch = async {
        while peak().is_ok() {
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    };
    let work = async {
        let (times, full) = large_service(&mut user, network, replicas, &status).await?;
        lines.extend(times);
        tokio::time::sleep(REST).await;
        anyhow::Ok(full)
    };
    let full = tokio::select! {
        full = work => full?,
        () = watch => bail!("the daemon has exited"),
    };
    let after = Usage::read(&status, "VmRSS:")?;
    for (when, usage, goal) in [
        ("while they run", full, ""),
        ("at its peak", peak()?, "≤ 100 MiB, 32 threads"),
        ("20 s after their removal", after, ""),
    ] {
        lines.push(Line {
            what: format!("the daemon {when}"),
            measured: usage.to_string(),
            floor: format!("{idle} on the empty node"),
            ratio: f64::from(usage.kib) / f64::from(idle.kib),
            goal,
        });
    }
    Ok(lines)
}

/// The daemon's resident memory and threads.
#[derive(Clone, Copy)]
struct Usage {
    kib: u32,
    threads: u32,
}

impl Usage {
    /// Reads a process's `status` file, with the given field for memory.
    fn read(status: &str, memory: &str) -> anyhow::Result<Self> {
        let text = std::fs::read_to_string(status).with_context(|| format!("read {status}"))?;
        let field = |name: &str| {
            let (_, rest) = text.split_once(name)?;
            rest.split_whitespace().next()?.parse().ok()
        };
        Ok(Self {
            kib: field(memory).with_context(|| format!("no {memory}"))?,
            threads: field("Threads:").context("no thread count")?,
        })
    }
}

impl std::fmt::Display for Usage {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let mib = f64::from(self.kib) / 1024.0;
        write!(f, "{mib:.0} MiB, {} threads", self.threads)
    }
}

pub fn line(
    what: &str,
    (measured, floor): (Duration, Duration),
    beside: &str,
    goal: &'static str,
) -> Line {
    Line {
        what: what.to_owned(),
        measured: shown(measured),
        floor: format!("{} {beside}", shown(floor)),
        ratio: measured.as_secs_f64() / floor.as_secs_f64(),
        goal,
    }
}

/// Starts services of equal size, and returns how long it takes until all their tasks run.
async fn start(
    user: &mut User,
    names: &[String],
    replicas: u32,
    network: NetworkId,
) -> anyhow::Result<Duration> {
    let begin = Instant::now();
    for name in names {
        user.create_service(creation(name, replicas, Some(network)))
            .await?;
    }
    for name in names {
        until_running(user, name, replicas, POLL_INTERVAL).await?;
    }
    Ok(begin.elapsed())
}

/// The median time of a forced update of the service `small`.
pub fn time_update(cluster: &Cluster) -> Duration {
    let once = |_| {
        let begin = Instant::now();
        cluster.skep_ok(NODE, "service update -q --force --update-monitor 1ms small");
        begin.elapsed()
    };
    Times::new((0..UPDATES).map(once).collect()).median()
}

async fn many_services(
    cluster: &Cluster,
    user: &mut User,
    network: NetworkId,
    services: u32,
) -> anyhow::Result<Vec<Line>> {
    let one = start(user, &["one".to_owned()], 2 * services, network).await?;
    remove(user, "one").await?;
    start(user, &["small".to_owned()], 2, network).await?;
    let alone = time_update(cluster);
    let names: Vec<String> = (0..services)
        .map(|number| format!("many-{number}"))
        .collect();
    let many = start(user, &names, 2, network).await?;
    let beside = time_update(cluster);
    for name in names.iter().map(String::as_str).chain(["small"]) {
        remove(user, name).await?;
    }
    Ok(vec![
        line(
            &format!("forced update of 2 replicas beside {services} services of 2"),
            (beside, alone),
            "alone",
            "≤ 1.5 ×",
        ),
        line(
            &format!("start of {services} services of 2"),
            (many, one),
            &format!("one service of {}", 2 * services),
            "≤ 1.25 × (0.8 × the rate)",
        ),
    ])
}

/// Starts and removes one service. Also returns the daemon's usage while all its tasks run.
async fn large_service(
    user: &mut User,
    network: NetworkId,
    replicas: u32,
    status: &str,
) -> anyhow::Result<(Vec<Line>, Usage)> {
    let get = wire::GetRequest {
        reference: "large".into(),
        read: None,
    };
    // The time at which each task was first counted as running.
    let (begin, mut started) = (Instant::now(), Vec::new());
    user.create_service(creation("large", replicas, Some(network)))
        .await?;
    let mut running = 0;
    while running < replicas && begin.elapsed() < *started.last().unwrap_or(&STALL) + STALL {
        tokio::time::sleep(POLL_INTERVAL).await;
        running = running.max(user.get_service(get.clone()).await?.into_inner().running);
        started.resize(running as usize, begin.elapsed());
    }
    let (full, waiting) = (Usage::read(status, "VmRSS:")?, first_waiting(user).await?);
    let (tenth, last) = (started.len() / 10, started.len().saturating_sub(1));
    ensure!(tenth > 0, "only {running} tasks run{waiting}");
    let begin = Instant::now();
    remove(user, "large").await?;
    let rate = f64::from(running) / started[last].as_secs_f64();
    let lines = vec![
        Line {
            what: format!("start of {replicas} replicas"),
            measured: format!(
                "{running} run after {}, {rate:.1}/s{waiting}",
                shown(started[last])
            ),
            floor: format!("{replicas} requested"),
            ratio: f64::from(running) / f64::from(replicas),
            goal: "all run, up to 2,000",
        },
        line(
            "start of their last tenth",
            (
                started[last] - started[last - tenth],
                started[tenth] - started[0],
            ),
            "the first tenth",
            "≤ 1.25 × (0.8 × the rate)",
        ),
        line(
            "their removal",
            (begin.elapsed(), started[last]),
            "their start",
            "≤ 1 ×",
        ),
    ];
    Ok((lines, full))
}

/// Describes a task that does not run, preferably one with an error. Empty if all run.
async fn first_waiting(user: &mut User) -> anyhow::Result<String> {
    let mut waiting = Vec::new();
    let mut request = wire::ListTasksRequest {
        page_size: 500,
        ..Default::default()
    };
    loop {
        let page = user.list_tasks(request.clone()).await?.into_inner();
        for entry in page.tasks {
            waiting.push(Task::try_from(entry.task.context("a task")?)?.status);
        }
        request.page_token = page.next_page_token;
        if request.page_token.is_empty() {
            break;
        }
    }
    waiting.retain(|status| status.state != TaskState::Running);
    let status = waiting.iter().min_by_key(|status| status.error.is_empty());
    Ok(status.map_or_else(String::new, |status| {
        format!(
            "; another is {:?} with the error {:?}",
            status.state, status.error
        )
    }))
}
