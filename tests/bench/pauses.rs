//! Pauses a whole node for up to 30 s, which must restart nothing there, and daemons for two seconds, which must not cause
//! any reaction.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;
use std::time::{Duration, Instant};

use anyhow::{Context, ensure};
use rand::rngs::SmallRng;
use rand::{RngExt, SeedableRng};
use skep_deploy::drill::Report;
use skep_harness::cluster::Cluster;
use skep_proto::ids::TaskId;
use skep_proto::task::Task;
use skep_proto::wire;

use crate::cluster::{User, creation, daemon, network, persist, stat, until_running, user};
use crate::loss::{NodeInfo, nodes, until_whole};
use crate::report::{Line, shown};
use crate::start::NODE;

const MANAGERS: usize = 3;
const WORKERS: usize = 3;
const SERVICE: &str = "undisturbed";
const REPLICAS: u32 = 12;
/// Lets it end earlier or later.
const MINUTES_VAR: &str = "SKEP_BENCH_MINUTES";
const MINUTES: u64 = 60;
/// Managers keep events for a day, and all of them are looked at.
const MAX_MINUTES: u64 = 12 * 60;
/// No answer is waited for longer.
const TIMEOUT: Duration = Duration::from_secs(180);
const PAUSE: Duration = Duration::from_secs(2);
/// Milliseconds from one pause to the next: longer than the silence that managers bear, so that what comes of a pause
/// comes before the next; and never the same, so that pauses begin anywhere between two beats.
const BETWEEN: Range<u64> = 3_500..6_500;
/// Stops the process `$0` for `$1` seconds. This program may be interrupted or killed meanwhile: that ends the shell
/// that waits, and not the one that lets the process go on.
const PAUSE_SCRIPT: &str =
    "(trap '' HUP INT TERM; kill -STOP $0 && { sleep $1; kill -CONT $0; }) & wait $!";
/// When a process began, in `/proc/PID/stat`.
const START_TIME_FIELD: usize = 22;

/// Seconds for which a whole node is paused.
const NODE_PAUSES: [u32; 4] = [2, 5, 10, 30];

/// Each task with its node, its first process and when that began, in the kernel's ticks.
type Containers = BTreeMap<TaskId, (String, i32, u64)>;

/// What was done so far.
#[derive(Default)]
struct Pauses {
    count: u32,
    of_leader: u32,
    longest: Duration,
}

/// Pauses a worker that has a pinned task, a stateful task and replicas of a published service, while the other nodes get
/// requests for that service.
pub fn of_a_node() -> anyhow::Result<Vec<Line>> {
    let cluster = crate::cluster::up(1, 2)?;
    let run = |line: &str| {
        let output = cluster.skep_output(NODE, line);
        ensure!(
            output.code == 0,
            "skep {line}: {}{}",
            output.out,
            output.err
        );
        Ok(output.out)
    };
    let create = "service create --update-monitor 1s --label drill.minimum=0 --name";
    run("node update --label-add disk=yes node-3")?;
    run(&format!(
        "{create} pinned --constraint node.hostname==node-3 skep/hello"
    ))?;
    run(&format!(
        "{create} stateful --constraint node.labels.disk==yes --mount source=rows,target=/data skep/hello"
    ))?;
    run("node update --label-add disk=yes node-2")?;
    run(&format!(
        "{create} web --replicas 6 --publish 8080:80 skep/hello"
    ))?;
    let kept = || {
        ["pinned", "stateful"].map(|name| {
            cluster
                .running(NODE, name)
                .first()
                .map(|task| task["id"].clone())
        })
    };

    let mut lines = Vec::new();
    for seconds in NODE_PAUSES {
        // The last pause has moved the replicas away.
        run("service rebalance web")?;
        let before = kept();
        let drill = format!(
            "drill pause node-3 --for {seconds}s --max-recovery 60s --probe http://:8080/ --output json"
        );
        let report: Report =
            serde_json::from_str(&cluster.skep_output(NODE, &drill).out).context(drill)?;
        let restarted = before
            .iter()
            .zip(kept())
            .filter(|(before, after)| *before != after)
            .count();

        let requests = &report.requests;
        let longest_gap = requests
            .endpoints
            .iter()
            .map(|endpoint| endpoint.longest_gap_ms)
            .max();
        lines.push(Line {
            what: format!("a worker is paused for {seconds} s"),
            measured: format!(
                "{restarted} of 2 pinned and stateful tasks restarted; {} of {} requests lost, for at most {} ms in a row; {}",
                requests.lost,
                requests.sent,
                longest_gap.unwrap_or_default(),
                report.reasons.first().map_or("the drill passed", String::as_str),
            ),
            floor: "none".into(),
            ratio: restarted as f64,
            goal: "no restart; only requests in flight are lost",
        });
    }
    Ok(lines)
}

/// One daemon after another stands still, for an hour; how many nodes were taken for dead and how many tasks replaced.
pub async fn measure() -> anyhow::Result<Line> {
    let minutes = minutes()?;
    let cluster = crate::cluster::up(MANAGERS, WORKERS)?;
    let mut user = user(&cluster, NODE).await?;
    let overlay = network(&mut user, SERVICE).await?;
    user.create_service(creation(SERVICE, REPLICAS, Some(overlay)))
        .await?;
    until_running(&mut user, SERVICE, REPLICAS, Duration::from_millis(20)).await?;
    let before = containers(&cluster, &mut user).await?;
    let places: BTreeSet<&String> = before.values().map(|(node, ..)| node).collect();
    let all = before.len() == usize::try_from(REPLICAS)? && places.len() == MANAGERS + WORKERS;
    ensure!(all, "{} containers run, on {places:?}", before.len());
    let earlier = turns(&cluster)?.len();
    let mut recorded = Vec::new();
    let (mut pauses, mut random) = (Pauses::default(), SmallRng::seed_from_u64(1));
    let begin = Instant::now();
    while begin.elapsed() < Duration::from_secs(60 * minutes) {
        let found = nodes(&mut user).await?;
        let still = &found[random.random_range(0..found.len())];
        pauses.make(&cluster, still)?;
        let whole = tokio::time::timeout(TIMEOUT, until_whole(&mut user, found.len())).await;
        whole.with_context(|| format!("no answer after {} stood still", still.name))??;
        tokio::time::sleep(Duration::from_millis(random.random_range(BETWEEN))).await;
        let all = turns(&cluster)?;
        for turn in all.into_iter().skip(earlier + recorded.len()) {
            eprintln!("{} stood still, and then: {turn}", still.name);
            recorded.push(turn);
        }
    }
    let after = containers(&cluster, &mut user).await?;
    let same = before.iter().filter(|(id, it)| after.get(id) == Some(it));
    let others = before.len() - same.count();
    Ok(pauses.line(&recorded, others, minutes))
}

fn minutes() -> anyhow::Result<u64> {
    let Ok(text) = std::env::var(MINUTES_VAR) else {
        return Ok(MINUTES);
    };
    let minutes = text.parse();
    let minutes = minutes.with_context(|| format!("{MINUTES_VAR}={text}"))?;
    ensure!(
        (1..=MAX_MINUTES).contains(&minutes),
        "{MINUTES_VAR}={text}: expected 1 to {MAX_MINUTES}"
    );
    Ok(minutes)
}

impl Pauses {
    /// Lets a daemon stand still.
    fn make(&mut self, cluster: &Cluster, node: &NodeInfo) -> anyhow::Result<()> {
        let pid = daemon(cluster, &node.name)?.to_string();
        let seconds = PAUSE.as_secs().to_string();
        let begin = Instant::now();
        let output = cluster.run(&node.name, &["sh", "-c", PAUSE_SCRIPT, &pid, &seconds]);
        ensure!(output.code == 0, "stop {}: {}", node.name, output.err);
        self.longest = self.longest.max(begin.elapsed());
        self.count += 1;
        self.of_leader += u32::from(node.leader);
        Ok(())
    }

    fn line(&self, lines: &[String], others: usize, minutes: u64) -> Line {
        let down = lines.iter().filter(|turn| turn.contains(" node down "));
        let down = down.count();
        let wrong = u32::try_from(lines.len() + others).unwrap_or(u32::MAX);
        let measured = format!(
            "{down} false alarms, {} new tasks, {others} of {REPLICAS} containers not the same; {} pauses in {minutes} \
             minutes, {} of them of the leader, none longer than {}",
            lines.len() - down,
            self.count,
            self.of_leader,
            shown(self.longest)
        );
        eprintln!("daemons that stood still: {measured}");
        Line {
            what: format!(
                "daemons of {MANAGERS} managers and {WORKERS} workers that stand still for {}",
                shown(PAUSE)
            ),
            measured,
            floor: "none".into(),
            ratio: f64::from(wrong),
            goal: "no false alarm in an hour",
        }
    }
}

/// Every node that ever counted as down and every task that was ever made, oldest first, as `skep events` tells them.
fn turns(cluster: &Cluster) -> anyhow::Result<Vec<String>> {
    let words = "events --since rev:0 --until 0s --filter event=down --filter event=new";
    let words: Vec<&str> = words.split(' ').collect();
    let output = cluster.attempt(NODE, &words);
    ensure!(output.code == 0, "skep events: {}", output.err);
    Ok(output.out.lines().map(str::to_owned).collect())
}

/// All containers whose process is there.
async fn containers(cluster: &Cluster, user: &mut User) -> anyhow::Result<Containers> {
    let message = wire::ListTasksRequest {
        only_live: true,
        ..wire::ListTasksRequest::default()
    };
    let response = persist(async || user.list_tasks(message.clone()).await).await?;
    let mut found = Containers::new();
    for entry in response.into_inner().tasks {
        let task = Task::try_from(entry.task.context("a task")?)?;
        let Some(pid) = task.status.pid else { continue };
        if let Ok(began) = stat(cluster, &entry.node_name, pid, START_TIME_FIELD) {
            found.insert(task.id, (entry.node_name, pid, began));
        }
    }
    Ok(found)
}
