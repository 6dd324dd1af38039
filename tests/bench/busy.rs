//! Benchmarks a node with many containers on one overlay, beside the same work on an empty node.

use std::time::{Duration, Instant};

use anyhow::{Context, ensure};
use skep_harness::builders;
use skep_harness::cluster::Cluster;
use skep_harness::in_process::request;
use skep_proto::ids::NetworkId;
use skep_proto::wire::{self, v1};

use crate::cluster::{self, User, creation, daemon, remove, until_running, user};
use crate::report::{Line, Times, shown};
use crate::start::{NODE, in_node};

const SERVICES: u32 = 100;
/// Names another number of replicas for the large service.
const REPLICAS: &str = "SKEP_BENCH_REPLICAS";
const UPDATES: usize = 7;
const POLL_INTERVAL: Duration = Duration::from_millis(50);

pub async fn measure() -> anyhow::Result<Vec<Line>> {
    let cluster = cluster::up(1, 0)?;
    let mut user = user(&cluster, NODE).await?;
    let mut spec = builders::network_spec("busy");
    spec.subnet = Some("10.200.0.0/16".parse()?);
    let message = v1::CreateNetworkRequest {
        request: request(),
        spec: Some((&spec).into()),
    };
    let network = wire::id(&user.create_network(message).await?.into_inner().id, "id")?;
    let mut lines = many_services(&cluster, &mut user, network).await?;
    lines.extend(large_service(&cluster, &mut user, network).await?);
    Ok(lines)
}

fn line(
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

async fn many_services(
    cluster: &Cluster,
    user: &mut User,
    network: NetworkId,
) -> anyhow::Result<Vec<Line>> {
    let update = || {
        let once = |_| {
            let begin = Instant::now();
            cluster.typed(NODE, "service update -q --force --update-monitor 1ms small");
            begin.elapsed()
        };
        Times::new((0..UPDATES).map(once).collect()).median()
    };
    let one = start(user, &["one".to_owned()], 2 * SERVICES, network).await?;
    remove(user, "one").await?;
    start(user, &["small".to_owned()], 2, network).await?;
    let alone = update();
    let names: Vec<String> = (0..SERVICES)
        .map(|number| format!("many-{number}"))
        .collect();
    let many = start(user, &names, 2, network).await?;
    let beside = update();
    for name in names.iter().map(String::as_str).chain(["small"]) {
        remove(user, name).await?;
    }
    Ok(vec![
        line(
            "forced update of 2 replicas beside 100 services of 2",
            (beside, alone),
            "alone",
            "≤ 1.5 ×",
        ),
        line(
            "start of 100 services of 2",
            (many, one),
            "one service of 200",
            "≤ 1.25 ×",
        ),
    ])
}

async fn large_service(
    cluster: &Cluster,
    user: &mut User,
    network: NetworkId,
) -> anyhow::Result<Vec<Line>> {
    let replicas: u32 = std::env::var(REPLICAS)
        .map_or(Ok(1000), |it| it.parse())
        .context(REPLICAS)?;
    let status = in_node(
        cluster,
        NODE,
        &format!("proc/{}/status", daemon(cluster, NODE)?),
    )?;
    let field = |name: &str| {
        let text = std::fs::read_to_string(&status).ok()?;
        text.lines()
            .find_map(|line| line.strip_prefix(name))?
            .split_whitespace()
            .next()?
            .parse::<u32>()
            .ok()
    };
    let idle = field("Threads:").context("no thread count")?;
    let mut threads = idle;
    let watch = async {
        loop {
            threads = threads.max(field("Threads:").unwrap_or(0));
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    };
    let work = async {
        let (begin, mut reached) = (Instant::now(), Vec::new());
        user.create_service(creation("large", replicas, Some(network)))
            .await?;
        for count in [1, replicas / 10, replicas - replicas / 10, replicas] {
            let get = v1::GetRequest {
                reference: "large".into(),
                read: None,
            };
            while user.get_service(get.clone()).await?.into_inner().running < count {
                ensure!(
                    begin.elapsed() < Duration::from_secs(900),
                    "fewer than {count} tasks run"
                );
                tokio::time::sleep(POLL_INTERVAL).await;
            }
            reached.push(begin.elapsed());
        }
        remove(user, "large").await?;
        Ok((reached, begin.elapsed()))
    };
    let (reached, removed) = tokio::select! {
        done = work => done?,
        never = watch => never,
    };
    let peak = f64::from(field("VmHWM:").context("no peak memory")?) / 1024.0;
    let tenths = (reached[3] - reached[2], reached[1] - reached[0]);
    Ok(vec![
        line(
            &format!("start of the last tenth of {replicas} replicas"),
            tenths,
            "the first tenth",
            "≤ 1.25 ×",
        ),
        line(
            "their removal",
            (removed - reached[3], reached[3]),
            "their start",
            "≤ 1 ×",
        ),
        Line {
            what: "the daemon at its peak".to_owned(),
            measured: format!("{peak:.0} MiB, {threads} threads"),
            floor: format!("{idle} threads before"),
            ratio: f64::from(threads) / f64::from(idle),
            goal: "≤ 100 MiB, 32 threads",
        },
    ])
}
