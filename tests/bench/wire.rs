//! Benchmarks receiving and verifying image content between two nodes, against a plain connection that carries as many
//! bytes. Neither stores the data.

use std::io::{Read, Write};
use std::net::{SocketAddr, TcpListener, TcpStream};
use std::path::Path;
use std::time::{Duration, Instant};

use anyhow::{Context, ensure};
use aws_lc_rs::digest;
use skep_harness::cluster::Cluster;
use skep_image::{ContentRef, Source};
use skep_proto::channel::Identity;
use skep_proto::image::Digest;
use skep_worker::dial;
use skep_worker::identity::IdentityStore;
use skep_worker::testing::Peers;
use tokio::sync::watch;
use tokio::task::JoinSet;
use tokio_stream::StreamExt;

use crate::report::{Line, Times};
use crate::start::in_node;

const TIMES: usize = 9;
/// Speeds of links, as tc(8) writes them. The lab's own is a copy in memory.
const LINKS: [&str; 3] = ["10gbit", "2500mbit", "1gbit"];
/// For a plain stream between two nodes.
const CHUNK: usize = 256 << 10;
/// Layers that a worker fetches side by side.
const SIDE_BY_SIDE: usize = 3;
/// Where nodes hear each other.
const PORT: u16 = 2377;

/// A line for each kind of link. Node-1 holds the image and leads; node-2 takes its layers as a worker does.
pub fn measure(cluster: &Cluster, image: Digest, layers: &[Digest]) -> anyhow::Result<Vec<Line>> {
    let mut lines = vec![over(cluster, "memory", image, layers)?];
    for rate in LINKS {
        shape(
            cluster,
            &format!("add dev eth0 root tbf rate {rate} burst 1mb latency 20ms"),
        )?;
        lines.push(over(cluster, rate, image, layers)?);
        shape(cluster, "del dev eth0 root")?;
    }
    Ok(lines)
}

/// Tells the kernel how fast node-1 sends.
fn shape(cluster: &Cluster, how: &str) -> anyhow::Result<()> {
    let output = cluster.run("node-1", &["sh", "-c", &format!("tc qdisc {how}")]);
    ensure!(output.code == 0, "tc, of Debian's iproute2: {}", output.err);
    Ok(())
}

fn over(cluster: &Cluster, link: &str, image: Digest, layers: &[Digest]) -> anyhow::Result<Line> {
    let addr = SocketAddr::from((cluster.lab.address("node-1")?, PORT));
    let home = in_node(cluster, "node-2", "run/lab/store/data")?;
    let credentials = IdentityStore::new(Path::new(&home)).load()?;
    let identity = Identity::new(&credentials.context("node-2 has no identity")?)?;
    let (mut ours, mut floor, mut bytes) = (Vec::new(), Vec::new(), 0);
    for _ in 0..TIMES {
        let (_sender, leader) = watch::channel(Some(addr));
        let peers = Peers::new(dial::by_identity(identity.clone()), leader);
        // Threads that a thread begins are in its network.
        let taken = cluster.lab.in_network("node-2", || {
            let runtime = tokio::runtime::Builder::new_multi_thread()
                .worker_threads(2)
                .enable_all()
                .build()?;
            runtime.block_on(take(&peers, image, layers))
        })??;
        ours.push(taken.0);
        bytes = taken.1;
        floor.push(plain(cluster, bytes)?);
    }
    let (ours, floor) = (Times::new(ours), Times::new(floor));
    eprintln!("wire: {}; plain {}", ours.shown(), floor.shown());
    let speed = floor.median().as_secs_f64() / ours.median().as_secs_f64();
    Ok(Line {
        what: format!(
            "{} MB of layers from node to node by {link}, received and checked: {speed:.2} × the speed of plain TCP",
            bytes / 1_000_000
        ),
        measured: ours.shown(),
        floor: format!("{} plain TCP, not encrypted and not checked", floor.shown()),
        ratio: ours.median().as_secs_f64() / floor.median().as_secs_f64(),
        goal: "≥ 0.8 × plain TCP",
    })
}

/// Takes layers side by side; how long that took, and their bytes.
async fn take(
    peers: &Peers,
    image: Digest,
    layers: &[Digest],
) -> anyhow::Result<(Duration, usize)> {
    let begin = Instant::now();
    let (mut waiting, mut bytes) = (layers.iter().copied(), 0);
    let mut taking = JoinSet::new();
    loop {
        while taking.len() < SIDE_BY_SIDE
            && let Some(layer) = waiting.next()
        {
            taking.spawn(take_one(peers.clone(), image, layer));
        }
        let Some(taken) = taking.join_next().await else {
            return Ok((begin.elapsed(), bytes));
        };
        bytes += taken??;
    }
}

async fn take_one(peers: Peers, image: Digest, layer: Digest) -> anyhow::Result<usize> {
    let mut stream = peers.blob(image, ContentRef::Blob(layer), 0).await?;
    let (mut hasher, mut bytes) = (digest::Context::new(&digest::SHA256), 0);
    while let Some(chunk) = stream.next().await {
        let chunk = chunk?;
        hasher.update(&chunk);
        bytes += chunk.len();
    }
    ensure!(hasher.finish().as_ref() == layer.0, "wrong content");
    Ok(bytes)
}

/// So many bytes from node-1 to node-2 over one connection.
fn plain(cluster: &Cluster, bytes: usize) -> anyhow::Result<Duration> {
    let address = cluster.lab.address("node-1")?;
    let listen = || TcpListener::bind((address, 0));
    let listener = cluster.lab.in_network("node-1", listen)??;
    let to = listener.local_addr()?;
    std::thread::scope(|scope| {
        let sender = scope.spawn(move || -> anyhow::Result<()> {
            let (mut stream, _) = listener.accept()?;
            let chunk = vec![7; CHUNK];
            let mut left = bytes;
            while left > 0 {
                let now = left.min(CHUNK);
                stream.write_all(chunk.get(..now).unwrap_or_default())?;
                left -= now;
            }
            Ok(())
        });
        let begin = Instant::now();
        let mut stream = cluster
            .lab
            .in_network("node-2", || TcpStream::connect(to))??;
        let mut chunk = vec![0; CHUNK];
        let mut got = 0;
        loop {
            match stream.read(&mut chunk)? {
                0 => break,
                length => got += length,
            }
        }
        let taken = begin.elapsed();
        let sent = sender.join();
        ensure!(
            matches!(sent, Ok(Ok(()))) && got == bytes,
            "{got} of {bytes} bytes came"
        );
        Ok(taken)
    })
}
