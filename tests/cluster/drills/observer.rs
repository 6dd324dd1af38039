//! An external observer that polls a cluster, and a monitor of the test machine's own scheduling delay.

use std::fs::File;
use std::io::{ErrorKind, Read, Seek, SeekFrom, Write};
use std::net::{SocketAddr, TcpStream};
use std::path::Path;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

use skep_harness::cluster::{Cluster, DEADLINE};
use skep_proto::channel;
use skep_proto::wire::{StatusRequest, local_client::LocalClient};

use super::disks::STORE;

/// The port on which a node listens for other nodes.
const CLUSTER_PORT: u16 = 2377;
/// The maximum difference between a report and an observation, in milliseconds. It holds on a quiet machine, so a test that
/// compares them uses [`Cluster::alone`].
const TOLERANCE: i64 = 200;
/// A port that says nothing within this time is silent.
const CONNECT_TIMEOUT: Duration = Duration::from_millis(200);
/// So many silent looks in a row are a failure and not a busy machine.
const MAX_SILENT_PROBES: u32 = 5;
/// With fewer bytes than this a file system is full.
const MIN_FREE_BYTES: u64 = 1 << 20;
/// The interval between attempts.
const POLL_INTERVAL: Duration = Duration::from_millis(5);

/// Between which moments something happened, in milliseconds since 1970.
pub type TimeRange = (i64, i64);

/// What one look shows.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum ProbeResult {
    /// It is there.
    There,
    /// It is not.
    Gone,
    /// No response: the target is down, or the machine is busy.
    Silent,
}

/// Looks once at something that may be there, go and come again.
pub type ProbeFn = Box<dyn FnMut() -> ProbeResult + Send>;

/// An observed outage of a port or another target: when it went down and came back.
#[derive(Clone, Copy, Debug)]
pub struct Outage {
    /// When it closed.
    pub closed: TimeRange,
    /// When it opened again.
    pub opened: TimeRange,
}

/// What was seen from outside while something was done.
#[derive(Debug)]
pub struct Observations {
    looks: Vec<(String, Option<Outage>)>,
    /// The observer's longest wait for a processor, in milliseconds. It helps to explain a failure, and excuses none.
    late: i64,
}

impl Observations {
    /// Returns the observed outage of the node or probe with this name.
    pub fn of(&self, name: &str) -> Outage {
        let found = self.looks.iter().find(|(it, _)| it == name);
        let seen = found.and_then(|(_, seen)| *seen);
        seen.unwrap_or_else(|| panic!("{name} was not seen to close and open: {self:?}"))
    }

    /// Checks a reported time against the observed one.
    pub fn agrees(&self, what: &str, reported: i64, (from, to): TimeRange) {
        let off = reported - reported.clamp(from, to.max(from));
        println!(
            "{what}: off by {off} ms; the machine was late by {} ms",
            self.late
        );
        assert!(
            off.abs() <= TOLERANCE,
            "{what}: said {reported}, seen between {from} and {to}, late by {} ms",
            self.late
        );
    }
}

fn now() -> i64 {
    let since = SystemTime::now().duration_since(UNIX_EPOCH).unwrap();
    i64::try_from(since.as_millis()).unwrap()
}

fn sight(found: std::io::Result<bool>) -> ProbeResult {
    use ErrorKind::{BrokenPipe, ConnectionRefused, ConnectionReset};
    match found.map_err(|error| error.kind()) {
        Ok(true) => ProbeResult::There,
        Ok(false) | Err(BrokenPipe | ConnectionRefused | ConnectionReset) => ProbeResult::Gone,
        Err(_) => ProbeResult::Silent,
    }
}

/// Returns a probe of whether a node's cluster port accepts connections.
pub fn port_probe(cluster: &Cluster, node: &str) -> ProbeFn {
    let at = SocketAddr::from((cluster.lab.address(node).unwrap(), CLUSTER_PORT));
    Box::new(move || sight(TcpStream::connect_timeout(&at, CONNECT_TIMEOUT).map(|_| true)))
}

/// A node's published port has an answer.
pub fn page(cluster: &Cluster, node: &str, port: u16) -> ProbeFn {
    let at = SocketAddr::from((cluster.lab.address(node).unwrap(), port));
    Box::new(move || {
        let ask = || {
            let mut stream = TcpStream::connect_timeout(&at, CONNECT_TIMEOUT)?;
            stream.set_read_timeout(Some(CONNECT_TIMEOUT))?;
            stream.write_all(b"GET / HTTP/1.0\r\n\r\n")?;
            Ok(stream.read(&mut [0])? > 0)
        };
        sight(ask())
    })
}

/// There is space where a node has its data. Looking takes none of it.
pub fn space(cluster: &Cluster, node: &str) -> ProbeFn {
    let store = cluster.lab.file(node, Path::new(STORE)).unwrap();
    Box::new(move || {
        let found = rustix::fs::statvfs(&store).unwrap();
        match found.f_bavail * found.f_frsize >= MIN_FREE_BYTES {
            true => ProbeResult::There,
            false => ProbeResult::Gone,
        }
    })
}

/// One of these nodes' daemons has written these words since now.
pub fn written(cluster: &Cluster, nodes: &[&str], words: &'static str) -> ProbeFn {
    let open = |node: &&str| {
        let mut log = File::open(cluster.lab.log_path(node).unwrap()).unwrap();
        log.seek(SeekFrom::End(0)).unwrap();
        (log, Vec::new())
    };
    let mut logs: Vec<(File, Vec<u8>)> = nodes.iter().map(open).collect();
    Box::new(move || {
        let has = |(log, text): &mut (File, Vec<u8>)| {
            log.read_to_end(text).unwrap();
            String::from_utf8_lossy(text).contains(words)
        };
        match logs.iter_mut().any(has) {
            true => ProbeResult::There,
            false => ProbeResult::Gone,
        }
    })
}

/// Returns a probe of whether one of `managers` has become the leader since now, and `node` knows of it.
pub fn new_leader_known(cluster: &Cluster, managers: &[&str], node: &str) -> ProbeFn {
    let socket = cluster.lab.socket(node).unwrap();
    let mut builder = tokio::runtime::Builder::new_current_thread();
    let runtime = builder.enable_all().build().unwrap();
    let known_leader = move || {
        runtime.block_on(async {
            let mut client = LocalClient::new(channel::connect_unix(&socket).await.unwrap());
            let status = client.status(StatusRequest {}).await.unwrap();
            status.into_inner().leader
        })
    };
    let old = known_leader().unwrap();

    // The logs come first, so that no requests slow down the election.
    let mut elected = written(cluster, managers, "this manager leads");
    Box::new(move || {
        if elected() == ProbeResult::There && known_leader().is_some_and(|leader| leader != old) {
            ProbeResult::There
        } else {
            ProbeResult::Gone
        }
    })
}

/// Whether it is there now, as somebody outside sees it.
pub fn there(cluster: &Cluster, mut look: ProbeFn) -> bool {
    let there = || look() == ProbeResult::There;
    cluster.lab.in_network("outside", there).unwrap()
}

/// Whether it is gone for longer than a busy machine keeps somebody waiting.
pub fn gone(cluster: &Cluster, mut look: ProbeFn) -> bool {
    let gone = || (0..MAX_SILENT_PROBES).all(|_| look() != ProbeResult::There);
    cluster.lab.in_network("outside", gone).unwrap()
}

/// Returns whether a machine's cluster port accepts a connection.
pub fn open(cluster: &Cluster, node: &str) -> bool {
    there(cluster, port_probe(cluster, node))
}

/// Returns whether a machine's cluster port is closed.
pub fn closed(cluster: &Cluster, node: &str) -> bool {
    gone(cluster, port_probe(cluster, node))
}

/// Runs `work` while an external observer polls the cluster ports of these nodes.
pub fn observed<T>(
    cluster: &Cluster,
    nodes: &[&str],
    work: impl FnOnce() -> T,
) -> (T, Observations) {
    let addrs = nodes.iter().map(|node| (*node, port_probe(cluster, node)));
    looked_at(cluster, addrs.collect(), work)
}

/// Says that the work is over, also when it ends in a panic: who looks would never know otherwise.
struct StopOnDrop<'a>(&'a AtomicBool);

impl Drop for StopOnDrop<'_> {
    fn drop(&mut self) {
        self.0.store(true, Ordering::SeqCst);
    }
}

/// Does `work` while somebody outside looks at all of these again and again.
pub fn looked_at<T>(
    cluster: &Cluster,
    looks: Vec<(&str, ProbeFn)>,
    work: impl FnOnce() -> T,
) -> (T, Observations) {
    let over = AtomicBool::new(false);
    std::thread::scope(|scope| {
        let ends = StopOnDrop(&over);
        let late = scope.spawn(|| late(&over));
        let looking = looks.into_iter().map(|(name, look)| {
            let over = &over;
            let looking = move || cluster.lab.in_network("outside", || watch(look, over));
            (name.to_owned(), scope.spawn(looking))
        });
        let looking: Vec<_> = looking.collect();
        let done = work();
        drop(ends);
        let looking = looking.into_iter();
        let looks = looking.map(|(name, seen)| (name, seen.join().unwrap().unwrap()));
        let outside = Observations {
            looks: looks.collect(),
            late: late.join().unwrap(),
        };
        (done, outside)
    })
}

fn late(over: &AtomicBool) -> i64 {
    let mut latest = Duration::ZERO;
    while !over.load(Ordering::SeqCst) {
        let started = Instant::now();
        std::thread::park_timeout(POLL_INTERVAL);
        latest = latest.max(started.elapsed().saturating_sub(POLL_INTERVAL));
    }
    i64::try_from(latest.as_millis()).unwrap()
}

/// Looks until it was gone and there again, or, where it never was, until the work is over.
fn watch(mut look: ProbeFn, over: &AtomicBool) -> Option<Outage> {
    let mut last_there = now();
    let mut first_gone = None;
    let (mut last_gone, mut row) = (0, 0);
    let mut left = None;
    loop {
        let started = now();
        let sight = look();
        let ended = now();
        match (sight, first_gone) {
            (ProbeResult::There, Some(first)) if row >= MAX_SILENT_PROBES => {
                return Some(Outage {
                    closed: (last_there, first),
                    opened: (last_gone, ended),
                });
            }
            (ProbeResult::There, _) => {
                (last_there, first_gone, row) = (started, None, 0);
                if over.load(Ordering::SeqCst) {
                    return None;
                }
            }
            (ProbeResult::Gone | ProbeResult::Silent, first) => {
                (first_gone, last_gone) = (first.or(Some(ended)), started);
                row += if sight == ProbeResult::Gone {
                    MAX_SILENT_PROBES
                } else {
                    1
                };
                let over = over.load(Ordering::SeqCst);
                let since = *left.get_or_insert_with(Instant::now);
                if !over {
                    left = None;
                } else if since.elapsed() > DEADLINE {
                    return None;
                }
            }
        }
        std::thread::park_timeout(POLL_INTERVAL);
    }
}
