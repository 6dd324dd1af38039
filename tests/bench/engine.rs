//! Benchmarks the lists of the Docker Engine API, with the same requests to skep and to Debian's dockerd.

use std::io::{Read, Write};
use std::os::unix::net::UnixStream;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use anyhow::{Context, ensure};
use serde_json::{Value, json};
use skep_harness::cluster::Cluster;
use skep_harness::docker::Docker;

use crate::report::{Line, Times, shown};

const SERVICES: usize = 100;
const REPLICAS: usize = 10;
const TIMES: usize = 51;
/// Between two requests, so that neither daemon is timed while the other collects its garbage.
const PAUSE: Duration = Duration::from_millis(20);

/// The socket of a daemon.
struct Api(PathBuf);

impl Api {
    /// Sends a request on a new connection. Returns the body of the response, and the time until its last byte.
    fn request(&self, method: &str, path: &str, body: &str) -> anyhow::Result<(String, Duration)> {
        // The newest version of Debian's dockerd.
        let request = format!(
            "{method} /v1.41{path} HTTP/1.0\r\nContent-Type: application/json\r\nContent-Length: {}\r\n\r\n{body}",
            body.len()
        );
        let mut response = Vec::with_capacity(4 << 20);
        let begin = Instant::now();
        let mut stream = UnixStream::connect(&self.0)?;
        stream.write_all(request.as_bytes())?;
        stream.read_to_end(&mut response)?;
        let taken = begin.elapsed();
        let response = String::from_utf8(response)?;
        let (head, body) = response.split_once("\r\n\r\n").context("no response")?;
        ensure!(head.get(9..10) == Some("2"), "{method} {path}: {response}");
        Ok((body.to_owned(), taken))
    }

    fn post(&self, path: &str, body: &Value) -> anyhow::Result<()> {
        self.request("POST", path, &body.to_string()).map(drop)
    }

    fn list(&self, path: &str) -> anyhow::Result<(Vec<Value>, Duration)> {
        let (body, taken) = self.request("GET", path, "")?;
        Ok((serde_json::from_str(&body)?, taken))
    }

    /// Times a list that must have `length` items.
    fn time(&self, path: &str, length: usize) -> anyhow::Result<Duration> {
        skep_harness::cluster::pause(PAUSE);
        let (body, taken) = self.request("GET", path, "")?;
        let items: Vec<serde::de::IgnoredAny> = serde_json::from_str(&body)?;
        ensure!(items.len() == length, "{path} has {} items", items.len());
        Ok(taken)
    }

    /// Creates a cluster of one node with the services. No node meets their constraint, so nothing is pulled or started.
    fn populate(&self, address: &str) -> anyhow::Result<()> {
        self.post(
            "/swarm/init",
            &json!({ "AdvertiseAddr": address, "ListenAddr": "0.0.0.0:2377" }),
        )?;
        let ipam = json!({ "Config": [{ "Subnet": "10.200.0.0/16" }] });
        self.post(
            "/networks/create",
            &json!({ "Name": "back", "Driver": "overlay", "IPAM": ipam }),
        )?;
        for number in 0..SERVICES {
            let service = json!({
                "Name": format!("web-{number}"),
                "Labels": { "traefik.enable": "true", "traefik.http.routers.web.rule": format!("Path(`/{number}`)") },
                "Mode": { "Replicated": { "Replicas": REPLICAS } },
                "TaskTemplate": {
                    "ContainerSpec": { "Image": "localhost:1/web:1", "Env": ["MODE=production", format!("SHARD={number}")] },
                    "Placement": { "Constraints": ["node.labels.absent==true"] },
                    "Networks": [{ "Target": "back" }],
                },
            });
            self.post("/services/create", &service)?;
        }
        Ok(())
    }

    fn is_settled(&self) -> bool {
        let is_pending = |task: &&Value| task["Status"]["State"] == "pending";
        self.list("/tasks")
            .is_ok_and(|(tasks, _)| tasks.iter().filter(is_pending).count() == SERVICES * REPLICAS)
    }
}

/// `GET /services` and `GET /tasks`.
pub fn measure() -> anyhow::Result<Vec<Line>> {
    eprintln!("{SERVICES} services in skep and in Docker …");
    let cluster = Cluster::bare(&crate::cluster::program()?, 2);
    let _docker = Docker::newest(&cluster, "node-2", &[])?;
    let api = |node, path| cluster.lab.file(node, Path::new(path)).map(Api);
    let (ours, theirs) = (
        api("node-1", "/run/skep/docker.sock")?,
        api("node-2", "/run/docker.sock")?,
    );
    ours.populate(&cluster.lab.address("node-1")?.to_string())?;
    theirs.populate(&cluster.lab.address("node-2")?.to_string())?;
    // The read-only socket has its own cache, so the first requests below find none.
    for api in [&api("node-1", "/run/skep/docker-ro.sock")?, &theirs] {
        cluster.until("all tasks are pending", || api.is_settled());
    }
    let mut lines = Vec::new();
    for (path, length) in [("/services", SERVICES), ("/tasks", SERVICES * REPLICAS)] {
        let first = ours.time(path, length)?;
        let (mut skep, mut docker) = (Vec::new(), Vec::new());
        for _ in 0..TIMES {
            docker.push(theirs.time(path, length)?);
            skep.push(ours.time(path, length)?);
        }
        let (skep, docker) = (Times::new(skep), Times::new(docker));
        let line = |what, measured, time: Duration, goal| Line {
            what,
            measured,
            floor: format!("{} Docker", docker.shown()),
            ratio: time.as_secs_f64() / docker.median().as_secs_f64(),
            goal,
        };
        let what = format!("GET {path}, {length} of them");
        lines.push(line(what, skep.shown(), skep.median(), "≤ 0.5 × Docker"));
        lines.push(line(
            "the same with an empty cache".to_owned(),
            shown(first),
            first,
            "",
        ));
    }
    Ok(lines)
}
