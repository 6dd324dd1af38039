//! Benchmarks how long a cluster takes to recover from the loss of a machine.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use anyhow::{Context, bail};
use skep_harness::cluster::Cluster;
use skep_proto::node::{Node, NodeState};
use skep_proto::task::{Task, TaskState};
use skep_proto::wire;

use crate::cluster::{User, creation, network, persist, until_running, user};
use crate::report::{Line, Times, shown};

const KILLS: usize = 7;
/// Lets the leader be killed more often: a quantile needs more.
const KILLS_VAR: &str = "SKEP_BENCH_KILLS";
const TIMEOUT: Duration = Duration::from_secs(120);
const POLL_INTERVAL: Duration = Duration::from_millis(10);
/// The silence after which a manager stands: the shortest election time and the lease, which is the longest.
const ELECTION_SILENCE: Duration = Duration::from_millis(400);
/// The silence after which a node counts as down.
const DOWN_AFTER: Duration = Duration::from_secs(3);
const REPLICAS: u32 = 9;

/// The leader of three managers is killed; how long until another manager accepts a service.
pub async fn leader() -> anyhow::Result<Vec<Line>> {
    let cluster = crate::cluster::up(3, 0)?;
    let kills = match std::env::var(KILLS_VAR) {
        Ok(text) => text
            .parse()
            .with_context(|| format!("{KILLS_VAR}={text}"))?,
        Err(_) => KILLS,
    };
    let mut times = Vec::new();
    for number in 0..kills {
        let mut any = user(&cluster, "node-1").await?;
        let found = nodes(&mut any).await?;
        let leader = found.iter().find(|node| node.leader).context("no leader")?;
        let other = found
            .iter()
            .find(|node| !node.leader)
            .context("no follower")?;
        let mut user = user(&cluster, &other.name).await?;
        // What a connection costs is not the cluster's.
        nodes(&mut user).await?;
        let message = creation(&format!("after-{number}"), 1, None);
        let begin = Instant::now();
        let killed = kill(&cluster, &leader.name);
        persist(async || user.create_service(message.clone()).await).await?;
        times.push(begin.elapsed());
        killed
            .join()
            .map_err(|_| anyhow::anyhow!("the killer fell"))??;
        cluster.lab.start(&leader.name)?;
        until_whole(&mut user, 3).await?;
    }
    let times = Times::new(times);
    eprintln!("leader killed: {}", times.shown());
    Ok(vec![Line {
        what: "leader killed → next create accepted".into(),
        ratio: times.median().as_secs_f64() / ELECTION_SILENCE.as_secs_f64(),
        measured: format!(
            "{}; {} at the 99th percentile",
            times.shown(),
            shown(times.of(99))
        ),
        floor: format!(
            "{}, the silence that followers bear",
            shown(ELECTION_SILENCE)
        ),
        goal: "≤ 0.6 s; ≤ 1 s at the 99th percentile of 50",
    }])
}

/// A worker with tasks is killed; how long until all of them run elsewhere.
pub async fn worker() -> anyhow::Result<Vec<Line>> {
    let cluster = crate::cluster::up(1, 3)?;
    let mut user = user(&cluster, "node-1").await?;
    until_whole(&mut user, 4).await?;
    // Placement avoids a node that keeps going down, so all tasks would end up on the manager.
    cluster.skep_ok("node-1", "node update --availability pause node-1");
    let overlay = network(&mut user, "loss").await?;
    user.create_service(creation("loss", REPLICAS, Some(overlay)))
        .await?;
    until_running(&mut user, "loss", REPLICAS, POLL_INTERVAL).await?;
    let (mut times, mut lost) = (Vec::new(), 0);
    for _ in 0..KILLS {
        let places = places(&mut user).await?;
        let victim = places.iter().filter(|(node, _)| *node != "node-1");
        let (victim, count) = victim
            .max_by_key(|(_, count)| **count)
            .context("no worker")?;
        lost += count;
        let begin = Instant::now();
        let killed = kill(&cluster, victim);
        loop {
            let now = self::places(&mut user).await?;
            let elsewhere: u32 = now
                .iter()
                .filter(|(node, _)| *node != victim)
                .map(|(_, count)| count)
                .sum();
            if elsewhere == REPLICAS {
                break;
            }
            if begin.elapsed() > TIMEOUT {
                bail!("{elsewhere} of {REPLICAS} run elsewhere after {TIMEOUT:?}");
            }
            tokio::time::sleep(POLL_INTERVAL).await;
        }
        times.push(begin.elapsed());
        killed
            .join()
            .map_err(|_| anyhow::anyhow!("the killer fell"))??;
        cluster.lab.start(victim)?;
        until_whole(&mut user, 4).await?;
    }
    let times = Times::new(times);
    eprintln!("worker killed: {} ({lost} tasks moved)", times.shown());
    Ok(vec![Line {
        what: "worker killed → all its tasks running elsewhere".into(),
        ratio: times.median().as_secs_f64() / DOWN_AFTER.as_secs_f64(),
        measured: format!("{}, {lost} tasks in all", times.shown()),
        floor: format!("{}, the silence that a manager bears", shown(DOWN_AFTER)),
        goal: "≤ 4 s",
    }])
}

/// Kills a machine while others are asked.
fn kill(cluster: &Cluster, node: &str) -> std::thread::JoinHandle<anyhow::Result<()>> {
    let (lab, node) = (cluster.lab.clone(), node.to_owned());
    std::thread::spawn(move || Ok(lab.kill(&node)?))
}

/// A node as a manager sees it.
pub struct NodeInfo {
    /// Its host's name.
    pub name: String,
    /// It leads.
    pub leader: bool,
    /// It is up, and reached where it is a manager.
    pub whole: bool,
}

/// All nodes.
pub async fn nodes(user: &mut User) -> anyhow::Result<Vec<NodeInfo>> {
    let response =
        persist(async || user.list_nodes(wire::ListNodesRequest::default()).await).await?;
    let mut seen = Vec::new();
    for entry in response.into_inner().nodes {
        let node = Node::try_from(entry.node.context("a node")?)?;
        let reached = node.manager.is_none() || entry.reachable;
        seen.push(NodeInfo {
            name: node.description.hostname,
            leader: entry.leader,
            whole: node.status.state == NodeState::Up && reached,
        });
    }
    Ok(seen)
}

/// Waits until all nodes are up and all managers are reached.
pub async fn until_whole(user: &mut User, count: usize) -> anyhow::Result<()> {
    let begin = Instant::now();
    while begin.elapsed() < TIMEOUT {
        let seen = nodes(user).await?;
        if seen.len() == count && seen.iter().all(|node| node.whole) {
            return Ok(());
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
    bail!("the cluster is not whole again after {TIMEOUT:?}")
}

/// How many tasks run on which node.
async fn places(user: &mut User) -> anyhow::Result<BTreeMap<String, u32>> {
    let message = wire::ListTasksRequest {
        only_live: true,
        ..wire::ListTasksRequest::default()
    };
    let response = persist(async || user.list_tasks(message.clone()).await).await?;
    let mut places = BTreeMap::new();
    for entry in response.into_inner().tasks {
        let task = Task::try_from(entry.task.context("a task")?)?;
        if task.status.state == TaskState::Running && task.desired == TaskState::Running {
            *places.entry(entry.node_name).or_default() += 1;
        }
    }
    Ok(places)
}
