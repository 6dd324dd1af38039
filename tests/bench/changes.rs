//! Benchmarks single writes against three managers, and the interruption that clients see when the leader is stopped
//! gracefully.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use anyhow::{Context, bail};
use skep_harness::builders;
use skep_harness::in_process::request;
use skep_proto::wire;
use tokio::task::JoinSet;
use tonic::Code;

use crate::cluster::{User, creation, user};
use crate::etcd;
use crate::loss::{nodes, until_whole};
use crate::report::{Line, Times, shown};

pub const CLIENTS: u32 = 256;
const CALLS_PER_CLIENT: u32 = 100;
const SEQUENTIAL_CALLS: u32 = 1_000;
const STOPS: usize = 15;
/// Retry interval while there is no leader. Short, because it is part of the measurement.
const RETRY_INTERVAL: Duration = Duration::from_millis(1);
/// Nothing is waited for longer.
const TIMEOUT: Duration = Duration::from_secs(60);
/// Changes that are to be accepted before and after a stop.
const CHANGES_AROUND_STOP: usize = 50;

/// Somebody who makes the same call again and again.
pub trait Caller: Send + 'static {
    fn call(&mut self) -> impl Future<Output = Result<(), tonic::Status>> + Send;
}

/// One client, then many: each changes a label of a service of its own, at the leader's socket. Beside it the same for a
/// call that does nothing, and for etcd.
pub async fn measure() -> anyhow::Result<Vec<Line>> {
    let cluster = crate::cluster::up(3, 0)?;
    let leader = cluster.leader("node-1").context("no leader")?;
    let mut users = Vec::new();
    for number in 0..CLIENTS {
        users.push(ServiceUpdater::new(user(&cluster, &leader).await?, number).await?);
    }
    let idle: Vec<User> = users.iter().map(|it| it.user.clone()).collect();
    let ((alone, rate), idle) = (timed(users).await?, timed(idle).await?);
    drop(cluster);
    let mut lines = Vec::new();
    let etcd = etcd::measure()?;
    let (overhead, speed) = (idle.1 / rate, rate / etcd.1);
    for (beside, (one, many), ratio, goal) in [
        (
            "a call that is refused unread",
            idle,
            overhead,
            "≥ 20,000/s",
        ),
        ("etcd, puts of 1 KiB", etcd, speed, "≥ 1 × etcd's rate"),
    ] {
        lines.push(Line {
            what: "single change, one client, three managers".into(),
            ratio: alone.median().as_secs_f64() / one.median().as_secs_f64(),
            measured: alone.shown(),
            floor: format!("{}, {beside}", one.shown()),
            goal: "≤ 1 ms",
        });
        lines.push(Line {
            what: format!("single changes, {CLIENTS} clients, three managers"),
            measured: format!("{rate:.0} a second"),
            floor: format!("{many:.0} a second, {beside}"),
            ratio,
            goal,
        });
    }
    Ok(lines)
}

/// How long calls of the first one alone take, and how many all make in a second.
pub async fn timed(mut callers: Vec<impl Caller>) -> anyhow::Result<(Times, f64)> {
    let mut alone = Vec::new();
    for _ in 0..SEQUENTIAL_CALLS {
        let begin = Instant::now();
        callers[0].call().await?;
        alone.push(begin.elapsed());
    }
    let (begin, mut all) = (Instant::now(), JoinSet::new());
    for mut caller in callers {
        all.spawn(async move {
            for _ in 0..CALLS_PER_CLIENT {
                caller.call().await?;
            }
            anyhow::Ok(())
        });
    }
    while let Some(ended) = all.join_next().await {
        ended??;
    }
    Ok((
        Times::new(alone),
        f64::from(CLIENTS * CALLS_PER_CLIENT) / begin.elapsed().as_secs_f64(),
    ))
}

impl Caller for ServiceUpdater {
    async fn call(&mut self) -> Result<(), tonic::Status> {
        self.change().await
    }
}

/// Sends an empty request, which the server rejects before it reads any state, to measure only the round trip.
impl Caller for User {
    async fn call(&mut self) -> Result<(), tonic::Status> {
        match self
            .update_service(wire::UpdateServiceRequest::default())
            .await
        {
            Err(status) if status.code() == Code::InvalidArgument => Ok(()),
            other => Err(tonic::Status::unknown(format!("{other:?}"))),
        }
    }
}

/// A user and the service that it changes again and again.
pub struct ServiceUpdater {
    user: User,
    name: String,
    count: u64,
}

impl ServiceUpdater {
    /// Makes the service, without tasks; `number` is in its name.
    pub async fn new(mut user: User, number: u32) -> anyhow::Result<Self> {
        let name = format!("changed-{number}");
        user.create_service(creation(&name, 0, None)).await?;
        let count = 0;
        Ok(Self { user, name, count })
    }

    /// Changes a label.
    pub async fn change(&mut self) -> Result<(), tonic::Status> {
        self.count += 1;
        let mut spec = builders::service_spec(&self.name, 0, builders::task_spec());
        spec.labels = BTreeMap::from([("count".to_owned(), self.count.to_string())]).into();
        let message = wire::UpdateServiceRequest {
            request: request(),
            reference: self.name.clone(),
            spec: Some(wire::ServiceSpec::from(&spec)),
            ..Default::default()
        };
        self.user.update_service(message).await.map(|_| ())
    }

    /// Changes until told to stop; gives when each change was accepted.
    async fn go_on(mut self, stop: Arc<AtomicBool>) -> anyhow::Result<(Self, Vec<Instant>)> {
        let mut accepted = vec![Instant::now()];
        let mut after = usize::MAX;
        while after > 0 {
            match self.change().await {
                Ok(()) => {
                    accepted.push(Instant::now());
                    if stop.load(Ordering::Relaxed) {
                        after = after.min(CHANGES_AROUND_STOP) - 1;
                    }
                }
                Err(status) if status.code() == Code::Unavailable => {
                    let silent = accepted.last().map(Instant::elapsed);
                    if silent.is_some_and(|silent| silent > TIMEOUT) {
                        bail!("nothing is accepted: {}", status.message());
                    }
                    tokio::time::sleep(RETRY_INTERVAL).await;
                }
                Err(status) => bail!("{}", status.message()),
            }
        }
        Ok((self, accepted))
    }
}

/// The leader's daemon is stopped as a service manager does it; the longest time between two changes that a user of another
/// manager got accepted.
pub async fn hand_over() -> anyhow::Result<Line> {
    let cluster = crate::cluster::up(3, 0)?;
    let (mut gaps, mut usual) = (Vec::new(), Vec::new());
    for number in 0..STOPS {
        let mut any = user(&cluster, "node-1").await?;
        let found = nodes(&mut any).await?;
        let leader = found.iter().find(|node| node.leader);
        let other = found.iter().find(|node| !node.leader);
        let (leader, other) = (leader.context("no leader")?, other.context("no follower")?);
        let number = u32::try_from(number)?;
        let changing = ServiceUpdater::new(user(&cluster, &other.name).await?, number).await?;
        let stop = Arc::new(AtomicBool::new(false));
        let changes = tokio::spawn(changing.go_on(Arc::clone(&stop)));
        let (lab, name) = (cluster.lab.clone(), leader.name.clone());
        tokio::task::spawn_blocking(move || lab.stop_daemon(&name)).await??;
        stop.store(true, Ordering::Relaxed);
        let (mut changing, accepted) = changes.await??;
        let mut between: Vec<Duration> = accepted.windows(2).map(|two| two[1] - two[0]).collect();
        between.sort();
        gaps.extend(between.last());
        usual.extend(between.get(between.len() / 2));
        cluster.start(&leader.name);
        until_whole(&mut changing.user, 3).await?;
    }
    let (gaps, usual) = (Times::new(gaps), Times::new(usual));
    eprintln!("leader stopped: {}", gaps.shown());
    Ok(Line {
        what: "leader stopped → next change accepted at another manager".into(),
        ratio: gaps.median().as_secs_f64() / usual.median().as_secs_f64(),
        measured: gaps.shown(),
        floor: format!(
            "{} from one change to the next otherwise",
            shown(usual.median())
        ),
        goal: "≤ 50 ms",
    })
}
