//! Benchmarks of the figures that skep promises, each next to a baseline for the same work. It only prints: a missed
//! target is a table row, never a failed test.
//!
//! The lab nodes run this binary too: if any argument is not a benchmark name, it acts as `skep`.

mod backups;
mod busy;
mod changes;
mod cluster;
mod docker_tools;
mod engine;
mod etcd;
mod floor;
mod forward;
mod idle;
mod images;
mod logs;
mod loss;
mod memory;
mod objects;
mod pauses;
mod plan;
mod proposals;
mod pull;
mod report;
mod routes;
mod scale;
mod service;
mod skopeo;
mod stack;
mod standby;
mod start;
mod swarm;
mod traffic;
mod watchers;
mod width;
mod wire;

use std::process::ExitCode;
use std::time::{Duration, Instant};

use anyhow::Context;

use report::Line;

/// What can be asked for; without a word, all of it but [`LONG`].
const FIGURES: &[&str] = &[
    "start",
    "rate",
    "memory",
    "leader",
    "worker",
    "proposals",
    "plan",
    "plan-volumes",
    "plan-options",
    "stack",
    "logs",
    "images",
    "update",
    "rm",
    "pull",
    "changes",
    "handover",
    "scale",
    "scale-max",
    "watchers",
    "engine",
    "busy",
    "objects",
    "width",
    "swarm",
    "large",
    "traffic",
    "encryption",
    "routes",
    "port-forward",
    "idle",
    "idle-swarm",
    "beside",
    "run-rm",
    "builds",
    "pushes",
    "big-context",
    "backups",
    "backup-pause",
    "backup-unchanged",
    "standby-ext4",
    "standby-xfs",
    LONG,
];
/// Takes an hour.
const LONG: &str = "pauses";
/// How long a daemon is left alone before its memory is read.
const IDLE: Duration = Duration::from_secs(10);

fn main() -> ExitCode {
    let words: Vec<String> = std::env::args().skip(1).collect();
    match words.split_first() {
        Some((word, rest)) if word == floor::SUBCOMMAND => return ended(floor::main(rest)),
        _ if !words.iter().all(|it| FIGURES.contains(&it.as_str())) => return skep_cli::run(),
        _ => {}
    }
    ended(run(&words))
}

fn ended(result: anyhow::Result<()>) -> ExitCode {
    match result {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            eprintln!("Error: {error:#}");
            ExitCode::FAILURE
        }
    }
}

fn run(words: &[String]) -> anyhow::Result<()> {
    let runtime = tokio::runtime::Builder::new_multi_thread()
        .worker_threads(2)
        .enable_all()
        .build()?;
    let named = |figure: &str| words.iter().any(|word| word == figure);
    let selected = |figure: &str| named(figure) || (words.is_empty() && figure != LONG);
    let began = Instant::now();
    let mut lines: Vec<Line> = Vec::new();
    let whole = runtime.block_on(async {
        if selected("plan") {
            lines.extend(plan::measure().context("plan")?);
        }
        if selected("plan-volumes") {
            lines.extend(plan::measure_volumes().context("plan-volumes")?);
        }
        if selected("plan-options") {
            lines.extend(plan::measure_options().context("plan-options")?);
        }
        if selected("proposals") {
            lines.extend(proposals::measure().await.context("proposals")?);
        }
        if selected("logs") {
            lines.extend(logs::measure().await.context("logs")?);
        }
        if selected("images") {
            lines.push(images::measure().context("images")?);
        }
        let of_one = ["start", "rate", "memory", "stack", "update", "rm"];
        if of_one.into_iter().any(selected) {
            lines.extend(one_node(&selected).await?);
        }
        if selected("busy") {
            lines.extend(busy::measure().await.context("busy")?);
        }
        if selected("objects") {
            lines.extend(objects::measure().await.context("objects")?);
        }
        if selected("swarm") {
            lines.extend(swarm::measure().await.context("swarm")?);
        }
        if selected("large") {
            lines.extend(swarm::measure_large().context("large")?);
        }
        if selected("traffic") {
            lines.extend(traffic::measure().context("traffic")?);
        }
        if selected("encryption") {
            lines.extend(traffic::measure_encryption().context("encryption")?);
        }
        if selected("routes") {
            lines.extend(routes::measure().context("routes")?);
        }
        if selected("port-forward") {
            lines.extend(forward::measure().context("port-forward")?);
        }
        several_nodes(&selected, &mut lines).await?;
        if selected("pull") {
            lines.extend(pull::measure().context("pull")?);
        }
        if selected("engine") {
            lines.extend(engine::measure().context("engine")?);
        }
        docker_tools::measure(&selected, &mut lines)
    });
    println!("\n{}", report::table(&lines));
    println!("\ntook {:.0} s", began.elapsed().as_secs_f64());
    whole
}

/// Figures of a cluster of one.
async fn one_node(selected: &impl Fn(&str) -> bool) -> anyhow::Result<Vec<Line>> {
    let cluster = cluster::up(1, 0)?;
    let mut lines = Vec::new();
    if selected("memory") {
        // Nothing tells that a daemon has come to rest.
        skep_harness::cluster::pause(IDLE);
        lines.push(start::memory(&cluster).context("memory")?);
    }
    if selected("start") {
        lines.extend(start::one(&cluster).await.context("one replica")?);
    }
    if selected("rate") {
        lines.extend(start::many(&cluster).await.context("many replicas")?);
    }
    if selected("update") || selected("rm") {
        lines.extend(
            service::measure(&cluster, selected)
                .await
                .context("update and rm")?,
        );
    }
    if selected("stack") {
        lines.extend(stack::measure(&cluster).await.context("stack")?);
    }
    Ok(lines)
}

/// Figures of clusters of several, each on one of its own.
async fn several_nodes(
    selected: &impl Fn(&str) -> bool,
    lines: &mut Vec<Line>,
) -> anyhow::Result<()> {
    if selected("width") {
        lines.extend(width::measure().context("width")?);
    }
    if selected("beside") {
        lines.push(swarm::update_beside().context("beside")?);
    }
    if selected("idle-swarm") {
        lines.extend(idle::compare_with_swarm().context("idle-swarm")?);
    }
    if selected("idle") {
        lines.extend(idle::measure().context("idle")?);
    }
    if selected("leader") {
        lines.extend(loss::leader().await.context("leader killed")?);
    }
    if selected("worker") {
        lines.extend(loss::worker().await.context("worker killed")?);
    }
    if selected("changes") {
        lines.extend(changes::measure().await.context("changes")?);
    }
    if selected("handover") {
        lines.push(changes::hand_over().await.context("hand-over")?);
    }
    if selected("scale") {
        lines.extend(scale::measure().await.context("scale")?);
    }
    if selected("scale-max") {
        lines.extend(scale::measure_max().await.context("scale-max")?);
    }
    if selected("watchers") {
        lines.extend(watchers::measure().await.context("watchers")?);
    }
    if selected("backups") {
        lines.extend(backups::measure().context("backups")?);
    }
    if selected("backup-pause") {
        lines.extend(backups::measure_pause().context("backup-pause")?);
    }
    if selected("backup-unchanged") {
        lines.extend(backups::measure_unchanged().context("backup-unchanged")?);
    }
    for file_system in ["ext4", "xfs"] {
        if selected(&format!("standby-{file_system}")) {
            standby::measure(file_system, lines).context("standby")?;
        }
    }
    if selected(LONG) {
        lines.extend(pauses::of_a_node().context("pauses of a node")?);
        lines.push(pauses::measure().await.context("pauses")?);
    }
    Ok(())
}
