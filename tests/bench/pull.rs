//! Benchmarks pulling a five-layer image from a local registry with skep, with Docker and with separate tools in
//! sequence; then from the first node to the second.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::time::{Duration, Instant};

use anyhow::{Context, ensure};
use serde_json::json;
use skep_harness::cluster::Cluster;
use skep_harness::docker::Docker;
use skep_harness::images::{OciImage, hex};
use skep_harness::packages;
use skep_harness::registry::{Kind, Registry};

use crate::memory::Peak;
use crate::report::{Line, Times, shown};
use crate::start::in_node;
use crate::{skopeo, wire};

const NAME: &str = "outside:5000/big:1";
const PORT: u16 = 5000;
const LAYERS: usize = 5;
/// Bytes of the image's files, of all layers.
const SIZE: u64 = 343_000_000;
const TIMES: usize = 5;

/// Layers on disk, compressed as registries have them.
struct Layers {
    directory: tempfile::TempDir,
    image: OciImage,
}

impl Layers {
    /// Of this machine's own files: they are as compressible as those of other images.
    fn make() -> anyhow::Result<Self> {
        let directory = tempfile::tempdir_in(packages::cache())?;
        let mut files = Vec::new();
        collect(Path::new("/usr"), &mut files)?;
        let (mut layers, mut ids, mut files) = (Vec::new(), Vec::new(), files.into_iter());
        for number in 0..LAYERS {
            let (mut list, mut size) = (Vec::new(), 0);
            while size < SIZE / LAYERS as u64 {
                let (path, length) = files
                    .next()
                    .context("/usr holds less than 343 MB of files")?;
                size += length;
                list.extend_from_slice(path.as_os_str().as_encoded_bytes());
                list.push(0);
            }
            let plain = directory.path().join(format!("{number}.tar"));
            fs::write(directory.path().join("list"), list)?;
            let list = format!("--files-from={}", directory.path().join("list").display());
            let to = plain.display().to_string();
            run(
                "tar",
                &["--null", "-P", "--no-recursion", &list, "-cf", &to],
            )?;
            ids.push(hex(&fs::read(&plain)?));
            run("gzip", &["-n", &to])?;
            layers.push(fs::read(plain.with_extension("tar.gz"))?);
        }
        let image = OciImage::compressed(layers, ids, "+gzip", json!({"Cmd": ["/bin/true"]}));
        Ok(Self { directory, image })
    }

    /// One tool after another, and one layer after another, on the disk of the lab's nodes.
    fn by_hand(&self, below: &Path) -> anyhow::Result<Duration> {
        let dir = tempfile::tempdir_in(below)?;
        let (from, to) = (self.directory.path(), dir.path());
        let begin = Instant::now();
        for number in 0..LAYERS {
            let script = format!(
                "gzip -dc {0}/{number}.tar.gz > {1}/tar && sha256sum {1}/tar > {1}/sum && tar -xf {1}/tar -C {1} && rm {1}/tar",
                from.display(),
                to.display()
            );
            run("sh", &["-c", &script])?;
        }
        Ok(begin.elapsed())
    }
}

/// Files and their lengths, in the order of their names.
fn collect(directory: &Path, found: &mut Vec<(PathBuf, u64)>) -> anyhow::Result<()> {
    let entries = fs::read_dir(directory)?.collect::<Result<Vec<_>, _>>()?;
    let mut paths: Vec<PathBuf> = entries.iter().map(fs::DirEntry::path).collect();
    paths.sort();
    for path in paths {
        let about = fs::symlink_metadata(&path)?;
        if about.is_dir() {
            collect(&path, found)?;
        } else if about.is_file() {
            found.push((path, about.len()));
        }
    }
    Ok(())
}

fn run(program: &str, args: &[&str]) -> anyhow::Result<()> {
    let output = Command::new(program)
        .args(args)
        .stdin(Stdio::null())
        .output();
    let output = output.with_context(|| format!("start {program}"))?;
    let text = String::from_utf8_lossy(&output.stderr);
    ensure!(output.status.success(), "{program} {args:?}: {text}");
    Ok(())
}

/// A pull from the registry, its memory, and the way from the first node to the second.
pub fn measure() -> anyhow::Result<Vec<Line>> {
    eprintln!("an image of {SIZE} bytes …");
    let layers = Layers::make()?;
    let program = crate::cluster::program()?;
    let plain = format!("--insecure-registry=outside:{PORT}");
    let cluster = Cluster::up_with(&program, 1, 1, &[&plain]);
    let mut registry = Registry::new(PORT, Kind::Plain);
    layers.image.put(&registry.store(), "big", "1");
    registry.start(&cluster);
    let (mut lines, pull) = pulls(&cluster, &layers)?;
    let image = layers.image.digest().parse()?;
    let blobs = layers.image.layers.iter();
    let blobs: Result<Vec<_>, _> = blobs
        .map(|blob| format!("sha256:{}", hex(blob)).parse())
        .collect();
    lines.extend(wire::measure(&cluster, image, &blobs?)?);
    lines.push(second(&cluster, &layers, pull)?);
    Ok(lines)
}

/// How long Docker takes for the image, which it has neither before nor afterwards.
fn pulled(docker: &Docker, cluster: &Cluster) -> anyhow::Result<Duration> {
    let begin = Instant::now();
    docker.call(cluster, &["pull", "-q", NAME])?;
    let taken = begin.elapsed();
    docker.call(cluster, &["rmi", "-f", NAME])?;
    Ok(taken)
}

/// The lines, and the usual time of a pull.
fn pulls(cluster: &Cluster, layers: &Layers) -> anyhow::Result<(Vec<Line>, Duration)> {
    let store = cluster.lab.log_path("node-1")?;
    let store = store.parent().context("a node's directory")?;
    let plain = format!("--insecure-registry=outside:{PORT}");
    let docker = Docker::newest(cluster, "node-2", &[&plain]);
    let docker = docker
        .inspect_err(|error| eprintln!("no Docker: {error:#}"))
        .ok();
    let (mut ours, mut theirs, mut hand) = (Vec::new(), Vec::new(), Vec::new());
    let mut copied = Vec::new();
    let mut max = 0;
    for _ in 0..TIMES {
        let peak = Peak::of_daemon(cluster)?;
        let begin = Instant::now();
        cluster.skep("node-1", &["image", "pull", "-q", NAME]);
        ours.push(begin.elapsed());
        max = max.max(peak.ended());
        cluster.skep("node-1", &["image", "rm", NAME]);
        if let Some(docker) = &docker {
            theirs.push(pulled(docker, cluster)?);
        }
        copied.push(skopeo::copy(cluster, "node-2", NAME)?);
        hand.push(layers.by_hand(store)?);
    }
    // For the second node, further on.
    cluster.skep("node-1", &["image", "pull", "-q", NAME]);
    let (ours, hand) = (Times::new(ours), Times::new(hand));
    eprintln!("pull: {}; by hand {}", ours.shown(), hand.shown());
    let what = format!(
        "pull of {} MB in {LAYERS} layers from a registry on the machine",
        SIZE / 1_000_000
    );
    let line = |floor: String, time: &Times, goal| Line {
        what: what.clone(),
        measured: ours.shown(),
        floor,
        ratio: ours.median().as_secs_f64() / time.median().as_secs_f64(),
        goal,
    };
    let mut lines = vec![line(
        format!(
            "{} gunzip, sha256 and untar one after another",
            hand.shown()
        ),
        &hand,
        "",
    )];
    if docker.is_some() {
        let theirs = Times::new(theirs);
        let words = format!("{} Docker", theirs.shown());
        lines.push(line(words, &theirs, "≤ 0.5 × Docker"));
    }
    let copied = Times::new(copied);
    let words = format!("{} skopeo, which unpacks nothing", copied.shown());
    lines.push(line(words, &copied, ""));
    lines.push(memory(max));
    Ok((lines, ours.median()))
}

fn memory(max: u64) -> Line {
    Line {
        what:
            "memory meanwhile, daemon and its unpacking children, the program counted once, at most"
                .into(),
        measured: format!("{:.1} MiB", max as f64 / 1024.0),
        floor: "64 MiB".into(),
        ratio: max as f64 / 1024.0 / 64.0,
        goal: "≤ 64 MiB",
    }
}

/// From the command to a task of node-2 that has the image of node-1, unpacked and durable.
fn second(cluster: &Cluster, layers: &Layers, pull: Duration) -> anyhow::Result<Line> {
    let mut ours = Vec::new();
    let digest = layers.image.digest();
    let hex = digest.trim_start_matches("sha256:");
    // Asking the daemon again and again would take a part of its time.
    let record = format!("run/lab/store/data/images/images/{hex}");
    let record = PathBuf::from(in_node(cluster, "node-2", &record)?);
    for _ in 0..TIMES {
        let begin = Instant::now();
        let on = [
            "--constraint",
            "node.hostname==node-2",
            "--restart-condition",
            "none",
        ];
        let create = ["service", "create", "-d", "--name", "second"];
        cluster.skep("node-1", &[&create[..], &on, &[NAME]].concat());
        cluster.until("node-2 has the image", || record.exists());
        ours.push(begin.elapsed());
        cluster.skep("node-1", &["service", "rm", "second"]);
        cluster.until("nothing of it is left", || {
            cluster.attempt("node-2", &["image", "rm", &digest]).code == 0
        });
    }
    let ours = Times::new(ours);
    eprintln!("second node: {}", ours.shown());
    Ok(Line {
        what: "the same from the first node to the second, unpacked and durable".to_owned(),
        measured: ours.shown(),
        floor: format!("{} from the registry", shown(pull)),
        ratio: ours.median().as_secs_f64() / pull.as_secs_f64(),
        goal: "",
    })
}
