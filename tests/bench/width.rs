//! Times features through each interface, at a usual size and at ten times that, to find costs that grow faster than their work.
//!
//! The clients run on the manager's node, so the CPU time of the two nodes covers both ends.

mod groups;

use std::time::{Duration, Instant};

use anyhow::{Context, ensure};
use skep_harness::cluster::Cluster;
use skep_harness::packages;

use crate::cluster::program;
use crate::idle::cpu_time;
use crate::report::{Line, shown};
use groups::{GROUPS, Group};

const NODES: [&str; 2] = ["node-1", "node-2"];
const FACTOR: u32 = 10;
/// On the disk that the images are on too.
const WORK: &str = "/run/lab/store/work";
/// A shorter time is mostly noise.
const MIN_CPU: Duration = Duration::from_millis(5);

/// What the steps of a group can use, besides `skep` and the size `N`.
const FUNCTIONS: &str = r#"BOX=localhost/box:1
docker() { command docker -H unix:///run/skep/docker.sock "$@"; }
engine() { path=$1; shift; curl -fsS --unix-socket /run/skep/docker.sock -H 'Content-Type: application/json' "$@" "http://localhost$path"; }
dashboard() { curl -fsS --noproxy '*' "$(grep -om1 'http://[^ ]*/' dashboard.log)api/$1"; }
metrics() { curl -fsS --noproxy '*' http://127.0.0.1:9323/metrics; }
forwarded() { curl -fsS --noproxy '*' "http://127.0.0.1:8099/$1"; }
each() { for n in $(seq "$1"); do eval "$2"; done; }
services() {
  quick='update_config: {monitor: 1ms}, rollback_config: {monitor: 1ms}'
  echo services:
  for n in $(seq "$1"); do echo "  s$n: {image: '$BOX', stop_signal: KILL, deploy: {replicas: $2, $quick}, $3}" | sed "s/%n/$n/g"; done
}
wide() { echo 'networks: {default: {ipam: {config: [{subnet: 10.200.0.0/20}]}}}'; }
start() { skep service create -q --update-monitor 1ms --stop-signal KILL --name "$@"; }
tree() { mkdir -p "$1"; head -c "${N}000" /dev/urandom | split -a 5 -b 1000 - "$1/"; }
"#;

#[derive(Clone, Copy)]
struct Cost {
    wall: Duration,
    cpu: Duration,
}

/// A line of a group: how often it is timed, `=` if its work is the same at both sizes, and a shell command.
struct Step {
    repeats: u32,
    is_constant: bool,
    command: &'static str,
}

impl Step {
    fn parse(line: &'static str) -> anyhow::Result<Self> {
        let (head, command) = line.split_once(' ').context(line)?;
        Ok(Self {
            repeats: head.trim_end_matches('=').parse().context(line)?,
            is_constant: head.ends_with('='),
            command,
        })
    }
}

struct Bench {
    cluster: Cluster,
    prelude: String,
}

impl Bench {
    fn new(size: u32) -> anyhow::Result<Self> {
        let program = program()?;
        let cluster = Cluster::up_with(&program, 1, 1, &["--metrics-addr", "127.0.0.1:9323"]);
        let name = program.rsplit('/').next().unwrap_or_default();
        let prelude = format!(
            "set -e; mkdir -p {WORK}; cd {WORK}; N={size}; SKEP={name}\nskep() {{ command $SKEP \"$@\"; }}\n{FUNCTIONS}"
        );
        let bench = Self { cluster, prelude };

        let busybox = packages::tree(&["busybox-static"]).join("bin/busybox");
        let restic = packages::conda("restic", "restic").join("restic");
        bench.run(&format!("ln -s {} /run/lab/bin/restic", restic.display()))?;
        bench.run(&format!(
            "mkdir -p root/bin root/tmp; cp {} root/bin; root/bin/busybox --list | grep -vx busybox | xargs -I% ln -s busybox root/bin/%
            tar -C root -cf root.tar .; skep image import root.tar $BOX
            skep service create -q --name warm --mode global-job $BOX true; skep service rm warm
            (exec $SKEP dashboard -p 0) >dashboard.log 2>&1 </dev/null &
            until grep -q http dashboard.log; do sleep 0.1; done",
            busybox.display()
        ))?;
        Ok(bench)
    }

    fn cpu(&self) -> anyhow::Result<Duration> {
        NODES.iter().map(|node| cpu_time(&self.cluster, node)).sum()
    }

    fn run(&self, command: &str) -> anyhow::Result<Cost> {
        let script = format!("{}{{ {command}\n}} >/dev/null", self.prelude);
        let before = self.cpu()?;
        let started = Instant::now();
        let output = self.cluster.lab.exec(NODES[0], &["sh", "-c", &script])?;
        let wall = started.elapsed();
        let error = String::from_utf8_lossy(&output.stderr);
        ensure!(output.status.success(), "{command}: {error}");
        let cpu = self.cpu()?.saturating_sub(before);
        Ok(Cost { wall, cpu })
    }

    /// Returns the cheapest of several runs.
    fn least(&self, command: &str, repeats: u32) -> anyhow::Result<Cost> {
        let costs: anyhow::Result<Vec<_>> =
            (0..repeats.max(1)).map(|_| self.run(command)).collect();
        costs?
            .into_iter()
            .min_by_key(|cost| cost.cpu)
            .context(command.to_owned())
    }
}

/// Returns the cost of each step, without that of entering the node.
fn costs(steps: &[Step], size: u32) -> anyhow::Result<Vec<Cost>> {
    let bench = Bench::new(size)?;
    let entry = bench.least("true", 5)?;
    let cost = |step: &Step| {
        let cost = bench.least(step.command, step.repeats)?;
        Ok(Cost {
            wall: cost.wall.saturating_sub(entry.wall),
            cpu: cost.cpu.saturating_sub(entry.cpu).max(MIN_CPU),
        })
    };
    steps.iter().map(cost).collect()
}

fn measure_group(group: &Group) -> anyhow::Result<Vec<Line>> {
    let steps: anyhow::Result<Vec<_>> = group.steps.lines().map(Step::parse).collect();
    let steps = steps?;
    let sizes = [group.usual, group.usual * FACTOR];
    let usual = costs(&steps, sizes[0])?;
    let large = costs(&steps, sizes[1])?;

    let text = |cost: Cost| format!("{} of CPU in {}", shown(cost.cpu), shown(cost.wall));
    let rows = steps.iter().zip(usual).zip(large);
    let timed = rows.filter(|((step, _), _)| step.repeats > 0);
    let lines = timed.map(|((step, usual), large)| Line {
        what: format!(
            "{} {}: `{}`",
            sizes[1],
            group.unit,
            step.command.replace('|', "\\|")
        ),
        measured: text(large),
        floor: format!("{} with {}", text(usual), sizes[0]),
        ratio: large.cpu.div_duration_f64(usual.cpu),
        goal: if step.is_constant {
            "at most 1.5"
        } else {
            "at most 12"
        },
    });
    Ok(lines.collect())
}

/// `SKEP_BENCH_GROUPS` names some groups, separated by commas.
pub fn measure() -> anyhow::Result<Vec<Line>> {
    let named = std::env::var("SKEP_BENCH_GROUPS").unwrap_or_default();
    let mut groups = Vec::new();
    for name in named.split_terminator(',') {
        let group = GROUPS.iter().find(|group| group.name == name);
        groups.push(group.with_context(|| format!("there is no group {name}"))?);
    }
    if groups.is_empty() {
        groups.extend(GROUPS);
    }

    let mut lines = Vec::new();
    for group in groups {
        eprintln!("{} …", group.name);
        lines.extend(measure_group(group).context(group.name)?);
    }
    Ok(lines)
}
