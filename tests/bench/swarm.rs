//! Benchmarks starting a service with skep and with the Swarm of Debian's dockerd, each on one node of the same lab.
//!
//! Both are timed from outside: from the start of their own CLI until each container has appended one byte to a
//! bind-mounted file.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::time::{Duration, Instant};

use anyhow::{Context, ensure};
use serde_json::json;
use skep_harness::cluster::Cluster;
use skep_harness::docker::{self, Docker};
use skep_harness::{ended, images, packages};

use crate::report::{Line, Times, shown};
use crate::start::{NODE, hello};
use crate::{cluster, floor};

const DOCKER_NODE: &str = "node-2";
const ROUNDS: usize = 5;
const MANY: u32 = 100;
/// For skep. Swarm runs once, because that takes most of a minute.
const ROUNDS_OF_MANY: usize = 3;
/// A directory of each node, which its containers mount.
const SHARED: &str = "/run/lab/store/started";
const IMAGE: &str = "localhost:1/busybox:1";
const SCRIPT: &str = "echo >>/shared/count; exec /busybox sleep 9999";
/// Holds a connection to the service's own VIP, and counts once that is open.
const CONNECTING_SCRIPT: &str = "/busybox nc -ll -p 80 -e /busybox cat & \
    until /busybox nc timed 80 -e /busybox sh -c 'echo >>/shared/count; exec /busybox sleep 9999'; \
    do /busybox sleep 0.1; done";
/// For the start or removal of 2,000 replicas.
const DEADLINE: Duration = Duration::from_secs(600);

/// A cluster of one node, and its CLI on this machine.
struct Engine {
    program: PathBuf,
    host: String,
    image: String,
    script: &'static str,
    /// Flags of `service create` that only this engine has.
    flags: &'static str,
    /// The file to which its containers append.
    count: PathBuf,
    /// The node's `/proc`.
    processes: PathBuf,
}

impl Engine {
    fn new(cluster: &Cluster, node: &str, program: PathBuf, socket: &str) -> anyhow::Result<Self> {
        let file = |path: &str| cluster.lab.file(node, Path::new(path));
        fs::create_dir(file(SHARED)?)?;
        Ok(Self {
            program,
            host: format!("unix://{}", file(socket)?.display()),
            image: IMAGE.to_owned(),
            script: SCRIPT,
            flags: "",
            count: file(SHARED)?.join("count"),
            processes: file("/proc")?,
        })
    }

    fn command(&self, line: &str) -> Command {
        let mut command = Command::new(&self.program);
        command
            .args(["-H", &self.host])
            .args(line.split_whitespace());
        command
    }

    fn run(&self, line: &str) -> anyhow::Result<String> {
        let (Ok(output) | Err(output)) = ended::ended(&mut self.command(line));
        ensure!(output.code == 0, "{line}: {}", output.err);
        Ok(output.out)
    }

    /// Creates a service and returns the time until all its containers run. Removes it again.
    fn time(&self, replicas: u32, on_overlay: bool) -> anyhow::Result<Duration> {
        let taken = self.start(replicas, on_overlay)?;
        let begin = Instant::now();
        self.remove()?;
        if replicas > MANY {
            eprintln!("{replicas} replicas removed in {}", shown(begin.elapsed()));
        }
        Ok(taken)
    }

    fn start(&self, replicas: u32, on_overlay: bool) -> anyhow::Result<Duration> {
        cluster::until_idle()?;
        fs::write(&self.count, "")?;
        let network = if on_overlay { "--network bench" } else { "" };
        let mut create = self.command(&format!(
            "service create -d --no-resolve-image --name timed --replicas {replicas} --stop-signal KILL \
             --mount type=bind,src={SHARED},dst=/shared {network} {} {} /busybox sh -c",
            self.flags, self.image
        ));
        create.arg(self.script).stdout(Stdio::null());
        // At most half a percent of the shortest time.
        let interval = Duration::from_micros(100) * replicas.min(20);
        let begin = Instant::now();
        let mut client = create.spawn().context("start the CLI")?;
        while fs::metadata(&self.count)?.len() < u64::from(replicas) {
            let failed = client.try_wait()?.is_some_and(|status| !status.success());
            ensure!(
                !failed && begin.elapsed() < DEADLINE,
                "the service does not start: {}",
                self.run("service ps --no-trunc timed")?
            );
            std::thread::park_timeout(interval);
        }
        let taken = begin.elapsed();
        client.wait()?;
        Ok(taken)
    }

    /// Times forced updates of a service of two replicas on the overlay, each of which is four backend changes.
    fn time_updates(&self) -> anyhow::Result<Times> {
        self.run(&format!(
            "service create --name small --replicas 2 --network bench --stop-signal KILL --update-monitor 1ms \
             {} /busybox sleep 9999",
            self.image
        ))?;
        let update = |_| {
            cluster::until_idle()?;
            let begin = Instant::now();
            self.run("service update --force small")?;
            Ok(begin.elapsed())
        };
        let times = (0..ROUNDS).map(update).collect::<anyhow::Result<_>>()?;
        self.run("service rm small")?;
        Ok(Times::new(times))
    }

    fn remove(&self) -> anyhow::Result<()> {
        self.run("service rm timed")?;
        let begin = Instant::now();
        while self.has_containers()? || !self.run("ps -aq")?.trim().is_empty() {
            ensure!(begin.elapsed() < DEADLINE, "containers are left");
            std::thread::park_timeout(Duration::from_millis(100));
        }
        Ok(())
    }

    fn has_containers(&self) -> anyhow::Result<bool> {
        let processes = fs::read_dir(&self.processes)?.flatten();
        let mut commands = processes.filter_map(|it| fs::read(it.path().join("cmdline")).ok());
        Ok(commands.any(|command| command.starts_with(b"/busybox\0")))
    }
}

pub fn busybox_layer() -> anyhow::Result<Vec<u8>> {
    let busybox = fs::read(packages::tree(&["busybox-static"]).join("bin/busybox"))?;
    Ok(images::tar(&[("busybox", busybox)]))
}

fn with_overlay(engine: Engine) -> anyhow::Result<Engine> {
    engine.run("network create -d overlay --subnet 10.200.0.0/16 bench")?;
    // The first start creates the egress bridge, and reads the programs from disk.
    engine.time(1, true)?;
    Ok(engine)
}

fn skep(cluster: &Cluster) -> anyhow::Result<Engine> {
    let mut skep = Engine::new(
        cluster,
        NODE,
        cluster::program()?.into(),
        "/run/skep/skep.sock",
    )?;
    skep.flags = "--volume-writers many";
    let file = tempfile::NamedTempFile::new()?;
    let image = images::OciImage::new(vec![busybox_layer()?], json!({}));
    fs::write(&file, image.archive(IMAGE))?;
    skep.run(&format!("image load -i {}", file.path().display()))?;
    with_overlay(skep)
}

fn swarm(cluster: &Cluster) -> anyhow::Result<Engine> {
    let client = docker::newest_tree().join("usr/bin/docker");
    let mut swarm = Engine::new(cluster, DOCKER_NODE, client, "/run/docker.sock")?;
    eprint!("Docker {}", swarm.run("version -f {{.Server.Version}}")?);
    let address = cluster.lab.address(DOCKER_NODE)?;
    swarm.run(&format!("swarm init --advertise-addr {address}"))?;
    let file = tempfile::NamedTempFile::new()?;
    fs::write(&file, busybox_layer()?)?;
    // Swarm tries to pull for each task unless the image is given by its ID.
    swarm.image = swarm.run(&format!("import {}", file.path().display()))?;
    with_overlay(swarm)
}

/// Compares skep's start rate for large services with that for [`MANY`] replicas.
pub fn measure_large() -> anyhow::Result<Vec<Line>> {
    let size = cluster::size(crate::busy::REPLICAS)?.unwrap_or(1_000);
    let cluster = cluster::up(1, 0)?;
    let mut skep = skep(&cluster)?;
    let mut lines = Vec::new();
    for (script, kind, sizes) in [
        (SCRIPT, "", &[size, 2 * size][..]),
        // Last, because the kernel frees their namespaces only minutes later.
        (CONNECTING_SCRIPT, " that each hold a connection", &[size]),
    ] {
        skep.script = script;
        let small = (0..ROUNDS_OF_MANY).map(|_| skep.time(MANY, true));
        let small = Times::new(small.collect::<anyhow::Result<_>>()?).median();
        let small = f64::from(MANY) / small.as_secs_f64();
        for replicas in sizes {
            let rate = f64::from(*replicas) / skep.time(*replicas, true)?.as_secs_f64();
            eprintln!("{replicas} replicas{kind}: {rate:.1}/s; {MANY}: {small:.1}/s");
            lines.push(Line {
                what: format!("{replicas} replicas on an overlay{kind}"),
                measured: format!("{rate:.1}/s"),
                floor: format!("{small:.1}/s for {MANY}"),
                ratio: rate / small,
                goal: "≥ 0.8 × the rate",
            });
        }
    }
    Ok(lines)
}

/// Compares an update of a small service beside many containers on its network with one on an empty node.
pub fn update_beside() -> anyhow::Result<Line> {
    let containers = cluster::size(crate::busy::REPLICAS)?.unwrap_or(1_000);
    let cluster = cluster::up(1, 0)?;
    let skep = skep(&cluster)?;
    let alone = skep.time_updates()?;
    skep.start(containers, true)?;
    let beside = skep.time_updates()?;
    skep.remove()?;
    Ok(Line {
        what: format!("an update of 2 replicas beside {containers} on their overlay"),
        measured: beside.shown(),
        floor: format!("{} alone", alone.shown()),
        ratio: beside.median().div_duration_f64(alone.median()),
        goal: "1.3 x",
    })
}

pub async fn measure() -> anyhow::Result<Vec<Line>> {
    eprintln!("skep and Swarm, on one node each …");
    let cluster = Cluster::bare(&cluster::program()?, 2).founded(1, 0);
    let _docker = Docker::newest(&cluster, DOCKER_NODE, &[])?;
    let program = hello(&cluster, &mut cluster::user(&cluster, NODE).await?).await?;
    let (skep, swarm) = (skep(&cluster)?, swarm(&cluster)?);
    let mut lines = Vec::new();
    for (place, on_overlay, goal) in [
        ("without a network", false, "≥ 30 × Swarm's speed"),
        ("on an overlay", true, "≥ 30 × Swarm's speed"),
    ] {
        let (mut ours, mut theirs) = (Vec::new(), Vec::new());
        for _ in 0..ROUNDS {
            ours.push(skep.time(1, on_overlay)?);
            theirs.push(swarm.time(1, on_overlay)?);
        }
        let (ours, theirs) = (Times::new(ours), Times::new(theirs));
        lines.push(Line {
            what: format!("one replica {place}, from the start of the CLI"),
            measured: ours.shown(),
            floor: format!("{} Swarm", theirs.shown()),
            ratio: theirs.median().div_duration_f64(ours.median()),
            goal,
        });
    }
    let ours = (0..ROUNDS_OF_MANY).map(|_| skep.time(MANY, true));
    let ours = Times::new(ours.collect::<anyhow::Result<_>>()?);
    let theirs = swarm.time(MANY, true)?;
    cluster::until_idle()?;
    let floor = floor::many(&cluster, &program, true)?.begun;
    let floor = Duration::from_secs_f64(f64::from(MANY) / floor);
    let rate = |time: Duration| format!("{:.1}/s", f64::from(MANY) / time.as_secs_f64());
    let line = |time: Duration, baseline: &str, ratio, goal| Line {
        what: format!("{MANY} replicas on an overlay, from the start of the CLI"),
        measured: format!("{}, {}", rate(ours.median()), ours.shown()),
        floor: format!("{}, {} {baseline}", rate(time), shown(time)),
        ratio,
        goal,
    };
    let speed = theirs.div_duration_f64(ours.median());
    lines.push(line(theirs, "Swarm", speed, "≥ 25 × Swarm's speed"));
    let overhead = ours.median().div_duration_f64(floor);
    lines.push(line(
        floor,
        "by hand",
        overhead,
        "or ≤ 1.5 × the floor's time",
    ));
    Ok(lines)
}
