//! Samples the resources that the daemon of a node uses.

use std::fs;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

use skep_harness::cluster::Cluster;
use skep_lab::DaemonStatus;

use crate::growth::median;
use crate::heap::READINGS;

pub const DATA_ROOT: &str = "/run/lab/store/data";
/// The directory of the data root with the logs of removed tasks. They differ in size, so only their number is sampled.
pub const KEPT_LOGS: &str = "task-logs";

/// The name of each value of a sample, and the growth that still counts as flat.
pub const TOLERANCES: [(&str, u64); 7] = [
    // Buffers and tables that grow in steps.
    ("memory in KiB", 2048),
    // The blocking pool grows in steps with the load.
    ("threads", 8),
    // A sample may find one or two more containers of the service that keeps restarting. A leak of one descriptor or
    // file in each round exceeds these in a run of the full length.
    ("descriptors", 16),
    ("files", 56),
    ("disk use in KiB, without Raft", 256),
    // One segment, and the variation of the snapshot.
    ("Raft's disk use in KiB", 9 * 1024),
    // Those that arrive between two trims.
    ("logs of removed tasks", 16),
];

/// The values in the order of [`TOLERANCES`].
pub type Sample = [u64; TOLERANCES.len()];

/// Returns the process ID of a node's daemon.
pub fn daemon(cluster: &Cluster, node: &str) -> u32 {
    let mut nodes = cluster.lab.nodes().unwrap().into_iter();
    match nodes.find(|it| it.name == node).unwrap().daemon {
        DaemonStatus::Running(pid) => Some(pid),
        _ => None,
    }
    .unwrap_or_else(|| panic!("the daemon of {node} has exited\n{}", cluster.logs()))
}

/// The measure of a daemon's memory.
#[derive(Clone, Copy)]
pub enum Memory {
    /// The median since the previous sample, because a manager's heap swings with its snapshots.
    HeapInUse,
    Resident,
}

/// Takes effect when the daemon of the node starts again.
pub fn ask_for_readings(cluster: &Cluster, node: &str) {
    fs::write(readings_file(cluster, node), "").unwrap();
}

fn readings_file(cluster: &Cluster, node: &str) -> PathBuf {
    cluster.lab.file(node, Path::new(READINGS)).unwrap()
}

/// Returns the readings since the last call.
fn take_readings(cluster: &Cluster, node: &str) -> Vec<u64> {
    let file = readings_file(cluster, node);
    let text = fs::read_to_string(&file).unwrap();
    fs::write(file, "").unwrap();
    text.lines().map(|line| line.parse().unwrap()).collect()
}

fn process_directory(cluster: &Cluster, node: &str) -> PathBuf {
    let path = format!("/proc/{}", daemon(cluster, node));
    cluster.lab.file(node, Path::new(&path)).unwrap()
}

fn status_field(cluster: &Cluster, node: &str, name: &str) -> u64 {
    let status = fs::read_to_string(process_directory(cluster, node).join("status")).unwrap();
    let (_, rest) = status.split_once(name).unwrap();
    rest.split_whitespace().next().unwrap().parse().unwrap()
}

/// Without the pages of the program, which the kernel loads and drops as it likes.
pub fn resident_kib(cluster: &Cluster, node: &str) -> u64 {
    status_field(cluster, node, "RssAnon:") + status_field(cluster, node, "VmSwap:")
}

pub fn sample(cluster: &Cluster, node: &str, memory: Memory) -> Sample {
    let file = |path: &str| cluster.lab.file(node, Path::new(path)).unwrap();
    let memory_kib = match memory {
        Memory::HeapInUse => median(&take_readings(cluster, node))
            .unwrap_or_else(|| panic!("the daemon of {node} does not report its heap")),
        Memory::Resident => resident_kib(cluster, node),
    };
    let process = process_directory(cluster, node);
    let descriptors = fs::read_dir(process.join("fd")).unwrap().count();
    let (mut other, mut raft) = (DiskUse::default(), DiskUse::default());
    other.add(&file("/run/skep"));
    let mut kept_logs = 0;
    for entry in fs::read_dir(file(DATA_ROOT)).unwrap().flatten() {
        match entry.file_name().to_str() {
            Some("manager") => raft.add(&entry.path()),
            Some(KEPT_LOGS) => kept_logs = fs::read_dir(entry.path()).unwrap().count(),
            // It grows until its limit, which the rounds would take weeks to reach.
            Some("audit") => {}
            _ => other.add(&entry.path()),
        }
    }
    [
        memory_kib,
        status_field(cluster, node, "Threads:"),
        descriptors as u64,
        other.files + raft.files,
        other.bytes / 1024,
        raft.bytes / 1024,
        kept_logs as u64,
    ]
}

#[derive(Default)]
struct DiskUse {
    files: u64,
    bytes: u64,
}

impl DiskUse {
    /// Adds a file, or a directory tree without the file systems that are mounted in it. Files may vanish meanwhile.
    fn add(&mut self, path: &Path) {
        let Ok(metadata) = fs::symlink_metadata(path) else {
            return;
        };
        self.files += 1;
        self.bytes += metadata.blocks() * 512;
        if !metadata.is_dir() {
            return;
        }
        for entry in fs::read_dir(path).into_iter().flatten().flatten() {
            match entry.metadata() {
                Ok(inner) if inner.dev() == metadata.dev() => self.add(&entry.path()),
                _ => self.files += 1,
            }
        }
    }
}
