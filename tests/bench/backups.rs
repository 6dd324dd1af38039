//! Benchmarks a backup of files that a task holds open, as a database does, against restic alone, and the pause for many idle files.

use std::time::{Duration, Instant};

use anyhow::{Context, ensure};
use serde_json::json;
use skep_harness::cluster::Cluster;
use skep_harness::packages;

use crate::cluster;
use crate::report::{Line, Times};

const NODE: &str = "node-1";
const VOLUMES: &str = "/run/lab/store/data/volumes";
const IMAGE: &str = "localhost/holder:1";
const HOLD: &str = "cd /rows; exec sleep 100000 3<>1 4<>2 5<>3 6<>4 7<>5";

/// The medians for one size on one file system.
struct Figures {
    backup: Times,
    restic: Times,
    pause: Times,
}

/// Runs a script for as long as it takes. Returns its output and its time.
fn run(cluster: &Cluster, script: &str) -> anyhow::Result<(String, Duration)> {
    let started = Instant::now();
    let output = cluster.lab.exec(NODE, &["sh", "-ec", script])?;
    ensure!(
        output.status.success(),
        "{script}: {}",
        String::from_utf8_lossy(&output.stderr)
    );
    Ok((String::from_utf8(output.stdout)?, started.elapsed()))
}

/// Starts a node with its volumes on a loop device, a repository in `files`, and a service on five files of this size.
fn set_up(files: &str, file_system: &str, file_mib: u32) -> anyhow::Result<Cluster> {
    let cluster = cluster::up(1, 0)?;
    let restic = packages::conda("restic", "restic").join("restic");
    cluster.lab.stop_daemon(NODE)?;
    let script = format!(
        "ln -s {} /run/lab/bin/restic; echo sesame >{files}/key
         truncate -s 16G {files}/disk; mkfs.{file_system} -q {files}/disk; mkdir -p {VOLUMES}; mount -o loop {files}/disk {VOLUMES}",
        restic.display()
    );
    run(&cluster, &script)?;
    cluster.start(NODE);

    let config = json!({"Cmd": ["/bin/busybox", "sh", "-c", HOLD]});
    std::fs::write(
        format!("{files}/image"),
        packages::image(IMAGE, &packages::tree(&["busybox-static"]), config),
    )?;
    for line in [
        format!("image load -i {files}/image"),
        format!("secret create key {files}/key"),
        format!(
            "backup config --repository {files}/repository --password-secret key --limit-io 100g"
        ),
        format!(
            "service create -q --name db --mount source=rows,target=/rows --backup @yearly --backup-max-pause 1m {IMAGE}"
        ),
    ] {
        cluster.skep_ok(NODE, &line);
    }
    let fill = format!(
        "for file in 1 2 3 4 5; do head -c {file_mib}M /dev/urandom >{VOLUMES}/rows/_data/$file; done; sync"
    );
    run(&cluster, &fill)?;
    Ok(cluster)
}

fn figures(file_system: &str, file_mib: u32) -> anyhow::Result<Figures> {
    let directory = tempfile::tempdir_in(packages::cache())?;
    let files = directory.path().display().to_string();
    let cluster = set_up(&files, file_system, file_mib)?;
    let back_up = format!("{} backup now db", cluster.lab.program()?.display());
    run(&cluster, &back_up)?;

    // A hundredth of each file, so that restic has to read them all.
    let change = |place: u32| {
        let block = u64::from(file_mib) * (1 << 20) / 100;
        let write = format!(
            "dd if=/dev/urandom of=$file bs={block} count=1 seek={place} iflag=fullblock conv=notrunc,fsync"
        );
        run(
            &cluster,
            &format!("for file in {VOLUMES}/rows/_data/*; do {write}; done"),
        )?;
        cluster::until_idle()
    };
    let alone = format!(
        "restic -q -r {files}/repository -p {files}/key --cache-dir {files}/cache backup {VOLUMES}/rows/_data"
    );
    let (mut backup, mut restic, mut pause) = (Vec::new(), Vec::new(), Vec::new());
    for round in 0..cluster::size("SKEP_BENCH_ROUNDS")?.unwrap_or(3) {
        change(2 * round)?;
        let (said, time) = run(&cluster, &back_up)?;
        pause.push(pause_in(&said)?);
        backup.push(time);

        change(2 * round + 1)?;
        restic.push(run(&cluster, &alone)?.1);
    }
    Ok(Figures {
        backup: Times::new(backup),
        restic: Times::new(restic),
        pause: Times::new(pause),
    })
}

/// Needs `mkfs.xfs` and micromamba, and writes about 25 GB.
pub fn measure() -> anyhow::Result<Vec<Line>> {
    let mut lines = Vec::new();
    for (file_system, goal) in [("xfs", "≤ 3 ×"), ("ext4", "")] {
        let (small, large) = (figures(file_system, 100)?, figures(file_system, 1024)?);
        let what = format!("backup of 5 GiB with 1 % changed, {file_system}");
        lines.push(line(
            what,
            &large.backup,
            &large.restic,
            "restic alone",
            "≤ 1.5 ×",
        ));
        lines.push(line(
            format!("its pause, {file_system}"),
            &large.pause,
            &small.pause,
            "500 MiB",
            goal,
        ));
    }
    Ok(lines)
}

/// Times what is bound by the start of restic, in turn with restic alone. Needs micromamba.
pub fn measure_unchanged() -> anyhow::Result<Vec<Line>> {
    let directory = tempfile::tempdir_in(packages::cache())?;
    let files = directory.path().display().to_string();
    let cluster = set_up(&files, "ext4", 10)?;
    let skep = cluster.lab.program()?.display().to_string();
    let restic =
        format!("restic -q -r {files}/repository -p {files}/key --cache-dir {files}/cache");

    let mut lines = Vec::new();
    for (what, ours, theirs) in [
        (
            "backup of 50 MiB that have not changed",
            "backup now db",
            format!("backup {VOLUMES}/rows/_data"),
        ),
        ("`backup ls`", "backup ls", "snapshots --no-lock".to_owned()),
    ] {
        let round = |_| {
            let ours = run(&cluster, &format!("{skep} {ours}"))?.1;
            anyhow::Ok((ours, run(&cluster, &format!("{restic} {theirs}"))?.1))
        };
        let (ours, theirs) = (0..7).map(round).collect::<anyhow::Result<_>>()?;
        lines.push(line(
            what.to_owned(),
            &Times::new(ours),
            &Times::new(theirs),
            "restic alone",
            "≤ 1.3 ×",
        ));
    }
    Ok(lines)
}

fn line(what: String, measured: &Times, floor: &Times, name: &str, goal: &'static str) -> Line {
    Line {
        what,
        measured: measured.shown(),
        floor: format!("{name} {}", floor.shown()),
        ratio: measured.median().as_secs_f64() / floor.median().as_secs_f64(),
        goal,
    }
}

fn pause_in(said: &str) -> anyhow::Result<Duration> {
    let paused = said.split_whitespace().last().context("no output")?;
    skep_proto::unit::duration(paused).map_err(anyhow::Error::msg)
}

/// Returns the pauses for a volume with so many files, 20 in each directory, of which a task keeps changing 10.
fn pauses(file_system: &str, count: u32) -> anyhow::Result<Times> {
    let directory = tempfile::tempdir_in(packages::cache())?;
    let cluster = set_up(&directory.path().display().to_string(), file_system, 0)?;
    let fill = format!(
        "cd {VOLUMES}/rows/_data; seq -f d%g {} | xargs mkdir; for n in $(seq 20); do printf \"%s/$n\\n\" d* | xargs touch; done; sync",
        count / 20
    );
    run(&cluster, &fill)?;
    let write =
        "while usleep 20000; do for n in 1 2 3 4 5 6 7 8 9 10; do echo . >>/rows/d$n/1; done; done";
    cluster.skep(
        NODE,
        &[
            "service",
            "create",
            "-q",
            "--mount=source=rows,target=/rows",
            "--name=writer",
            IMAGE,
            "/bin/busybox",
            "sh",
            "-c",
            write,
        ],
    );

    let back_up = format!("{} backup now db", cluster.lab.program()?.display());
    run(&cluster, &back_up)?;
    let rounds = 0..cluster::size("SKEP_BENCH_ROUNDS")?.unwrap_or(3);
    let pauses = rounds.map(|_| pause_in(&run(&cluster, &back_up)?.0));
    Ok(Times::new(pauses.collect::<anyhow::Result<_>>()?))
}

/// Needs `mkfs.xfs` and micromamba.
pub fn measure_pause() -> anyhow::Result<Vec<Line>> {
    let mut lines = Vec::new();
    for file_system in ["xfs", "ext4"] {
        let few = pauses(file_system, 2_000)?;
        let many = pauses(file_system, 200_000)?;
        lines.push(line(
            format!("pause for 200,000 files with 10 changed, {file_system}"),
            &many,
            &few,
            "2,000 files",
            "≤ 3 ×",
        ));
    }
    Ok(lines)
}
