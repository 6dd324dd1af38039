//! Measures the peak memory of a daemon and its children during an operation.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::thread::JoinHandle;
use std::time::Duration;

use anyhow::Context;
use skep_harness::cluster::Cluster;

use crate::cluster::daemon;
use crate::start::in_node;

/// The interval between attempts.
const POLL_INTERVAL: Duration = Duration::from_millis(5);

/// A look at the daemon of node-1 again and again.
pub struct Peak {
    stop: Arc<AtomicBool>,
    max: Arc<AtomicU64>,
    thread: JoinHandle<()>,
}

impl Peak {
    /// Begins to look.
    pub fn of_daemon(cluster: &Cluster) -> anyhow::Result<Self> {
        let pid = daemon(cluster, "node-1")?;
        let (proc, pid) = (in_node(cluster, "node-1", "proc")?, pid.to_string());
        let (stop, max) = (
            Arc::new(AtomicBool::new(false)),
            Arc::new(AtomicU64::new(0)),
        );
        max.store(held(&proc, &pid), Ordering::Relaxed);
        let (ended, peak) = (Arc::clone(&stop), Arc::clone(&max));
        let thread = std::thread::spawn(move || {
            while !ended.load(Ordering::Relaxed) {
                peak.fetch_max(held(&proc, &pid), Ordering::Relaxed);
                std::thread::park_timeout(POLL_INTERVAL);
            }
        });
        Ok(Self { stop, max, thread })
    }

    /// The most that was seen, in KiB.
    pub fn ended(self) -> u64 {
        self.stop.store(true, Ordering::Relaxed);
        drop(self.thread.join());
        self.max.load(Ordering::Relaxed)
    }
}

/// Returns the memory of a process and its descendants in KiB, counting the binary's pages once.
///
/// The process counts with its whole RSS. Its children run the same binary, so only their private, written pages count.
/// Pages shared among children but not with the daemon are slightly undercounted.
fn held(proc: &str, pid: &str) -> u64 {
    let own = field(proc, pid, "Rss:").unwrap_or_default();
    let tasks = std::fs::read_dir(format!("{proc}/{pid}/task"));
    let tasks = tasks.into_iter().flatten().filter_map(Result::ok);
    let lists = tasks.filter_map(|task| std::fs::read_to_string(task.path().join("children")).ok());
    let children: Vec<String> = lists
        .flat_map(|list| {
            list.split_whitespace()
                .map(str::to_owned)
                .collect::<Vec<_>>()
        })
        .collect();
    let program = words(proc, pid);
    // Until it has become its own program a child has all of the daemon's memory, which would count twice.
    let below = children
        .iter()
        .filter(|child| words(proc, child) != program);
    let alone = |child: &String| {
        let kinds = ["Private_Clean:", "Private_Dirty:"].into_iter();
        kinds
            .filter_map(|name| field(proc, child, name).ok())
            .sum::<u64>()
    };
    own + below.map(alone).sum::<u64>()
}

/// What a process was started with.
fn words(proc: &str, pid: &str) -> Vec<u8> {
    std::fs::read(format!("{proc}/{pid}/cmdline")).unwrap_or_default()
}

/// A line of a process's sums over all its mappings, in KiB.
fn field(proc: &str, pid: &str, name: &str) -> anyhow::Result<u64> {
    let text = std::fs::read_to_string(format!("{proc}/{pid}/smaps_rollup"))?;
    let line = text.lines().find_map(|line| line.strip_prefix(name));
    let kib = line.and_then(|line| line.split_whitespace().next());
    Ok(kib.with_context(|| format!("no {name}"))?.parse()?)
}
