//! Benchmarks the leader's load from clients that watch a service, as `service update` and `rollout status` do.

use std::time::Duration;

use anyhow::{Context, ensure};
use skep_harness::cluster::Cluster;
use skep_proto::wire;
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep_until};

use crate::changes::ServiceUpdater;
use crate::cluster::{creation, daemon, stat, until_running, user};
use crate::loss::nodes;
use crate::report::{Line, Times};
use crate::start::NODE;

const WATCHERS: usize = 20;
const SERVICE: &str = "watched";
const REPLICAS: u32 = 20;
/// Processor time is taken over so long, with watchers and without them in turn.
const SPAN: Duration = Duration::from_secs(20);
const SPANS: usize = 5;
/// Changes of another service in each second of the busy spans: every one wakes all watchers.
const CHANGES: u32 = 5;
/// Processor time in `/proc/PID/stat`: the program's own, and the kernel's for it.
const USED: [usize; 2] = [14, 15];
/// The unit of these (USER_HZ), on every machine we run on.
const TICK: Duration = Duration::from_millis(10);

/// Processor time of the leader of three managers while nothing happens, then while another service is changed.
pub async fn measure() -> anyhow::Result<Vec<Line>> {
    let cluster = crate::cluster::up(3, 0)?;
    let leader = leader(&cluster).await?;
    let mut user = user(&cluster, &leader).await?;
    user.create_service(creation(SERVICE, REPLICAS, None))
        .await?;
    until_running(&mut user, SERVICE, REPLICAS, Duration::from_millis(20)).await?;
    let mut changing = ServiceUpdater::new(user, 0).await?;
    let mut lines = Vec::new();
    for changes in [0, CHANGES] {
        let (mut alone, mut watched) = (Vec::new(), Vec::new());
        for _ in 0..SPANS {
            alone.push(used(&cluster, &leader, &mut changing, changes).await?);
            let mut watchers = watchers(&cluster, &leader).await?;
            watched.push(used(&cluster, &leader, &mut changing, changes).await?);
            ensure!(watchers.try_join_next().is_none(), "a watch has ended");
            watchers.shutdown().await;
        }
        lines.push(line(changes, &Times::new(alone), &Times::new(watched)));
    }
    let now = self::leader(&cluster).await?;
    ensure!(now == leader, "{now} leads in place of {leader}");
    Ok(lines)
}

async fn leader(cluster: &Cluster) -> anyhow::Result<String> {
    let found = nodes(&mut user(cluster, NODE).await?).await?;
    let leader = found.into_iter().find(|node| node.leader);
    Ok(leader.context("no leader")?.name)
}

/// Users that watch until this goes, each on a connection of its own. All have seen the present.
async fn watchers(cluster: &Cluster, leader: &str) -> anyhow::Result<JoinSet<()>> {
    let mut watchers = JoinSet::new();
    for _ in 0..WATCHERS {
        let mut user = user(cluster, leader).await?;
        let message = wire::WatchServiceRequest {
            rollout: None,
            reference: SERVICE.into(),
        };
        let mut snapshots = user.watch_service(message).await?.into_inner();
        snapshots.message().await?.context("no snapshot")?;
        watchers.spawn(async move {
            while let Ok(Some(_)) = snapshots.message().await {}
            drop(user);
        });
    }
    Ok(watchers)
}

/// Processor time that the leader's daemon uses in a [`SPAN`] with so many changes a second.
async fn used(
    cluster: &Cluster,
    leader: &str,
    changing: &mut ServiceUpdater,
    changes: u32,
) -> anyhow::Result<Duration> {
    let pid = daemon(cluster, leader)?;
    let until_now = || -> anyhow::Result<Duration> {
        let ticks = USED.map(|field| stat(cluster, leader, pid, field));
        let ticks = ticks.into_iter().sum::<anyhow::Result<u64>>()?;
        Ok(TICK * u32::try_from(ticks)?)
    };
    let (begin, before) = (Instant::now(), until_now()?);
    let mut next = begin;
    while changes > 0 && next < begin + SPAN {
        sleep_until(next).await;
        changing.change().await?;
        next += Duration::from_secs(1) / changes;
    }
    sleep_until(begin + SPAN).await;
    Ok(until_now()?.saturating_sub(before))
}

fn line(changes: u32, alone: &Times, watched: &Times) -> Line {
    let meanwhile = match changes {
        0 => "nothing happens".to_owned(),
        _ => format!("another is changed {changes} times a second"),
    };
    let share = |times: &Times| 100.0 * times.median().as_secs_f64() / SPAN.as_secs_f64();
    let more = share(watched) - share(alone);
    eprintln!("{WATCHERS} watchers while {meanwhile}: {more:.2} % of a core");
    Line {
        what: format!(
            "the leader's processor for {WATCHERS} watchers of a service while {meanwhile}"
        ),
        measured: format!(
            "{more:.2} % of a core; {} in {} s with them",
            watched.shown(),
            SPAN.as_secs()
        ),
        floor: format!("{} without them", alone.shown()),
        ratio: share(watched) / share(alone),
        goal: "≤ 1 % of a core",
    }
}
