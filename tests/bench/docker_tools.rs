//! Benchmarks `run`, `build` and `push`, with the same commands for skep on one node and for Debian's Docker on another.
//! Neither node is in a cluster.

use std::path::Path;
use std::time::Duration;

use anyhow::{Context, ensure};
use skep_harness::cluster::Cluster;
use skep_harness::docker::Docker;
use skep_harness::packages;
use skep_harness::registry::{Kind, Registry};

use crate::memory::Peak;
use crate::report::{Line, Times};

/// The names of its benchmarks.
pub const FIGURES: [&str; 4] = ["run-rm", "builds", "pushes", "big-context"];

const NODES: [&str; 2] = ["node-1", "node-2"];
/// On the disk that the images are on too.
const WORK: &str = "/run/lab/store/work";
const RUNS: usize = 21;
const BUILDS: usize = 3;
const PUSHES: usize = 3;
const PUSHED_LAYERS: usize = 3;
const LAYER_BYTES: u64 = 40_000_000;
/// Between two commands, so that neither is timed while the other daemon cleans up.
const PAUSE: Duration = Duration::from_millis(100);

#[derive(Clone, Copy)]
enum Tool {
    Skep,
    Docker,
    BuildKit,
}

struct Rig {
    docker: Docker,
    cluster: Cluster,
    skep: String,
}

impl Rig {
    fn new() -> anyhow::Result<Self> {
        let program = crate::cluster::program()?;
        let cluster = Cluster::bare(&program, 2);
        let name = Path::new(&program)
            .file_name()
            .context("the program has no name")?;
        let rig = Self {
            docker: Docker::newest(&cluster, NODES[1], &[])?,
            skep: name.to_string_lossy().into_owned(),
            cluster,
        };
        let busybox = packages::tree(&["busybox-static"]).join("bin/busybox");
        rig.prepare(&format!(
            "mkdir -p root/bin && cp {} root/bin && for name in sh true cat mkdir; do ln -s busybox root/bin/$name; done \
             && tar -C root -cf root.tar .",
            busybox.display()
        ));
        for tool in [Tool::Skep, Tool::Docker] {
            rig.time(tool, "image import root.tar box:1")?;
        }
        Ok(rig)
    }

    /// Runs a script on both nodes.
    fn prepare(&self, script: &str) {
        for node in NODES {
            self.cluster
                .shell(node, &format!("mkdir -p {WORK} && cd {WORK} && {script}"));
        }
    }

    /// Times a command inside its node, so that entering the node does not count.
    fn time(&self, tool: Tool, arguments: &str) -> anyhow::Result<Duration> {
        skep_harness::cluster::pause(PAUSE);
        let program = match tool {
            Tool::Skep => &self.skep,
            Tool::Docker => "DOCKER_BUILDKIT=0 docker",
            Tool::BuildKit => "DOCKER_BUILDKIT=1 docker",
        };
        let script = format!(
            "cd {WORK} && LC_ALL=C bash -ec 'a=$EPOCHREALTIME; {program} {arguments} >&2; echo $a $EPOCHREALTIME'"
        );
        let output = match tool {
            Tool::Skep => self.cluster.shell(NODES[0], &script),
            Tool::Docker | Tool::BuildKit => self.docker.shell(&self.cluster, &script)?,
        };
        let (start, end) = output.trim().split_once(' ').context("no times")?;
        Ok(Duration::try_from_secs_f64(
            end.parse::<f64>()? - start.parse::<f64>()?,
        )?)
    }

    /// Times a command of each tool in turn.
    fn in_turn(&self, tools: &[Tool], times: usize, arguments: &str) -> anyhow::Result<Vec<Times>> {
        let mut all = vec![Vec::new(); tools.len()];
        for _ in 0..times {
            for (tool, taken) in tools.iter().zip(&mut all) {
                taken.push(self.time(*tool, arguments)?);
            }
        }
        Ok(all.into_iter().map(Times::new).collect())
    }

    fn run(&self) -> anyhow::Result<Vec<Line>> {
        let (tools, command) = ([Tool::Skep, Tool::Docker], "run --rm box:1 true");
        // The first container creates the bridge.
        self.in_turn(&tools, 1, command)?;
        let times = self.in_turn(&tools, RUNS, command)?;
        Ok(compared("run --rm IMAGE true", &times, "≤ 0.1 × Docker"))
    }

    fn build(&self) -> anyhow::Result<Vec<Line>> {
        let round = |it| {
            format!(
                "ENV V{it}={it}\\nCOPY src{it} /src/{it}\\nRUN cat /src/{it}/* > /out{it}\\nRUN mkdir /d{it}\\n"
            )
        };
        let steps: String = (1..=5).map(round).collect();
        self.prepare(&format!(
            "mkdir steps && cd steps && printf 'FROM box:1\\n{steps}' > Dockerfile && for d in 1 2 3 4 5; do mkdir src$d; \
             for f in $(seq 20); do head -c 10000 /dev/urandom > src$d/$f; done; done"
        ));
        let tools = [Tool::Skep, Tool::Docker, Tool::BuildKit];
        let cold = self.in_turn(&tools, BUILDS, "build --no-cache -t steps steps")?;
        let cached = self.in_turn(&tools, 3 * BUILDS, "build -t steps steps")?;
        let mut lines = compared("build of 20 steps, cold", &cold, "≤ 0.3 × Docker");
        lines.extend(compared(
            "build of 20 steps, cached",
            &cached,
            "≤ 0.3 × Docker",
        ));
        Ok(lines)
    }

    fn push(&self) -> anyhow::Result<Vec<Line>> {
        let (name, total) = ("127.0.0.1:5000/big:1", LAYER_BYTES * PUSHED_LAYERS as u64);
        // This machine's files are as compressible as those of other images.
        self.prepare(&format!(
            "mkdir big && cd big && tar --sort=name -c /usr 2>/dev/null | head -c {total} | split -b {LAYER_BYTES} \
             && for f in x*; do echo COPY $f /; done | sed '1i FROM scratch' > Dockerfile"
        ));
        let tools = [Tool::Skep, Tool::Docker];
        self.in_turn(&tools, 1, &format!("build -t {name} big"))?;
        let mut times = [Vec::new(), Vec::new()];
        for _ in 0..PUSHES {
            for ((tool, node), taken) in tools.into_iter().zip(NODES).zip(&mut times) {
                let mut empty = Registry::new(5000, Kind::Plain);
                empty.start_on(&self.cluster, node);
                taken.push(self.time(tool, &format!("push {name}"))?);
            }
        }
        let what = format!(
            "push of {} MB in {PUSHED_LAYERS} built layers",
            total / 1_000_000
        );
        Ok(compared(&what, &times.map(Times::new), "≤ 1.0 × Docker"))
    }

    fn context(&self) -> anyhow::Result<Vec<Line>> {
        let files = "for f in $(seq 20); do truncate -s 100MB $f; done";
        let script = format!(
            "mkdir {WORK}/huge && cd {WORK}/huge && {files} && printf 'FROM scratch\\nCOPY . /' > Dockerfile"
        );
        self.cluster.shell(NODES[0], &script);
        let idle = Peak::of_daemon(&self.cluster)?.ended();
        let peak = Peak::of_daemon(&self.cluster)?;
        let taken = self.time(Tool::Skep, "build huge")?;
        ensure!(idle > 0, "the daemon's memory was not read");
        let growth = peak.ended().saturating_sub(idle) as f64 / 1024.0;
        Ok(vec![Line {
            what: "memory growth of the daemon and its children, build with a context of 2 GB"
                .to_owned(),
            measured: format!("{growth:.1} MiB, in {:.1} s", taken.as_secs_f64()),
            floor: "100 MiB".to_owned(),
            ratio: growth / 100.0,
            goal: "≤ 100 MiB",
        }])
    }
}

/// Compares skep's times, which come first, with Docker's and then BuildKit's.
fn compared(what: &str, times: &[Times], goal: &'static str) -> Vec<Line> {
    let Some((ours, others)) = times.split_first() else {
        return Vec::new();
    };
    let others = others
        .iter()
        .zip([("Docker", goal), ("Docker with BuildKit", "")]);
    let lines = others.map(|(theirs, (name, goal))| Line {
        what: what.to_owned(),
        measured: ours.shown(),
        floor: format!("{} {name}", theirs.shown()),
        ratio: ours.median().as_secs_f64() / theirs.median().as_secs_f64(),
        goal,
    });
    lines.collect()
}

/// Runs those of [`FIGURES`] that are selected.
pub fn measure(selected: &dyn Fn(&str) -> bool, lines: &mut Vec<Line>) -> anyhow::Result<()> {
    if !FIGURES.into_iter().any(selected) {
        return Ok(());
    }
    let rig = Rig::new()?;
    let all = [Rig::run, Rig::build, Rig::push, Rig::context];
    for (name, measure) in FIGURES.into_iter().zip(all).filter(|it| selected(it.0)) {
        eprintln!("{name} …");
        lines.extend(measure(&rig).context(name)?);
    }
    Ok(())
}
