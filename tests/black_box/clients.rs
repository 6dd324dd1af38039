//! The clients: short requests, subscribers that only wait, and an operator who repeats `skep status`.

use std::io::{self, ErrorKind, Read, Write};
use std::net::{Ipv4Addr, SocketAddr, TcpStream};
use std::thread::{self, Scope};
use std::time::Duration;

use serde::Deserialize;
use skep_harness::cluster::{DEADLINE, pause};

use crate::invariants::DETECTION;
use crate::site::{AGENT_PORT, CACHE_PORT, HOST, MANAGER, Site, WEB_PORT};
use crate::timeline::{Problem, Recorder, Request, Status};
use crate::webhook;

const REQUEST_INTERVAL: Duration = Duration::from_millis(400);
const STATUS_INTERVAL: Duration = Duration::from_secs(1);
/// Long enough for two repeated SYNs.
const TIMEOUT: Duration = Duration::from_secs(4);

/// One kind of request.
#[derive(Debug, PartialEq, Eq)]
pub struct Client {
    pub name: &'static str,
    pub service: &'static str,
    /// Another service whose outage fails these requests.
    pub needs: Option<&'static str>,
    port: u16,
    /// `None` for Redis.
    path: Option<&'static str>,
}

pub static CLIENTS: [Client; 5] = [
    Client {
        name: "route",
        service: "web",
        needs: Some("cache"),
        port: 80,
        path: Some("/"),
    },
    Client {
        name: "port",
        service: "web",
        needs: Some("cache"),
        port: WEB_PORT,
        path: Some("/"),
    },
    Client {
        name: "writer",
        service: "db",
        needs: Some("web"),
        port: WEB_PORT,
        path: Some("/write"),
    },
    Client {
        name: "redis",
        service: "cache",
        needs: None,
        port: CACHE_PORT,
        path: None,
    },
    Client {
        name: "global",
        service: "agent",
        needs: None,
        port: AGENT_PORT,
        path: Some("/"),
    },
];

/// The Redis channels of the subscribers, which are named after how they connect.
const BY_PORT: &str = "published-port";
const BY_VIP: &str = "vip";

/// Stops the clients on drop.
pub struct Running<'a>(&'a Recorder);

impl Drop for Running<'_> {
    fn drop(&mut self) {
        self.0.stop();
    }
}

pub fn start<'scope>(
    scope: &'scope Scope<'scope, '_>,
    site: &'scope Site,
    nodes: &'static [&'static str],
    recorder: &'scope Recorder,
) -> Running<'scope> {
    let running = Running(recorder);
    site.cluster
        .until("the table exists", || fetch(site, "/schema").is_ok());
    let vip: Ipv4Addr = fetch(site, "/vip").unwrap().parse().unwrap();
    let container = site.pid("agent", MANAGER);

    scope.spawn(move || outside(site, || send_requests(site, nodes, recorder)));
    scope.spawn(|| {
        outside(site, || {
            subscribe(site.address(MANAGER, CACHE_PORT), BY_PORT, recorder)
        })
    });
    scope.spawn(move || {
        let subscriber = || subscribe((vip, CACHE_PORT).into(), BY_VIP, recorder);
        site.cluster
            .lab
            .in_network_of(MANAGER, container, subscriber)
            .unwrap();
    });
    scope.spawn(|| watch_status(site, recorder));
    let receiver = webhook::add(site);
    scope.spawn(move || webhook::receive(&receiver, recorder));
    running
}

fn outside<T: Send>(site: &Site, work: impl FnOnce() -> T + Send) -> T {
    site.cluster.lab.in_network("outside", work).unwrap()
}

fn fetch(site: &Site, path: &str) -> io::Result<String> {
    outside(site, || get(site.address(MANAGER, WEB_PORT), path))
}

fn send(to: SocketAddr, request: &str) -> io::Result<TcpStream> {
    let mut stream = TcpStream::connect_timeout(&to, TIMEOUT)?;
    stream.set_read_timeout(Some(TIMEOUT))?;
    stream.write_all(request.as_bytes())?;
    Ok(stream)
}

fn get(to: SocketAddr, path: &str) -> io::Result<String> {
    let response = io::read_to_string(send(
        to,
        &format!("GET {path} HTTP/1.0\r\nHost: {HOST}\r\n\r\n"),
    )?)?;
    let (head, body) = response.split_once("\r\n\r\n").unwrap_or_default();
    match head.split(' ').nth(1) {
        Some("200") => Ok(body.to_owned()),
        status => Err(io::Error::other(format!("{status:?} {body:?}"))),
    }
}

fn redis(to: SocketAddr, command: &str) -> io::Result<String> {
    let response = io::read_to_string(send(to, &format!("{command}\r\nQUIT\r\n"))?)?;
    let reply = response
        .strip_suffix("+OK\r\n")
        .ok_or(ErrorKind::UnexpectedEof)?;
    Ok(reply.to_owned())
}

/// Each request has its own thread, so that one that hangs delays no other.
fn send_requests(site: &Site, nodes: &[&'static str], recorder: &Recorder) {
    thread::scope(|scope| {
        for &node in nodes.iter().cycle().take_while(|_| recorder.is_running()) {
            let address = site.cluster.lab.address(node).unwrap();
            for client in &CLIENTS {
                scope.spawn(move || {
                    let at = recorder.now();
                    let to = (address, client.port).into();
                    let response = client
                        .path
                        .map_or_else(|| redis(to, "PING"), |path| get(to, path));
                    let ended = recorder.now();
                    recorder.edit().requests.push(Request {
                        client,
                        node,
                        at,
                        ended,
                        response,
                    });
                });
            }
            pause(REQUEST_INTERVAL);
        }
    });
}

/// Once subscribed, it sends nothing. It connects again only if its connection ends.
fn subscribe(to: SocketAddr, channel: &str, recorder: &Recorder) {
    while recorder.is_running() {
        if let Ok(mut stream) = send(to, &format!("SUBSCRIBE {channel}\r\n")) {
            let mut is_open = || match stream.read(&mut [0; 256]) {
                Ok(length) => length > 0,
                Err(error) => error.kind() == ErrorKind::WouldBlock,
            };
            while recorder.is_running() && is_open() {}
        }
        pause(REQUEST_INTERVAL);
    }
}

/// Records the subscribers that the Redis which serves now does not have.
pub fn check_subscribers(site: &Site, recorder: &Recorder) {
    let deadline = recorder.now() + DETECTION;
    let to = site.address(MANAGER, CACHE_PORT);
    let mut missing = vec![BY_PORT, BY_VIP];
    let mut has_server = false;
    while !missing.is_empty() && recorder.now() < deadline {
        if let Ok(channels) = outside(site, || redis(to, "PUBSUB CHANNELS")) {
            has_server = true;
            missing.retain(|channel| !channels.contains(channel));
        }
        pause(REQUEST_INTERVAL);
    }
    if has_server {
        recorder.edit().stranded = missing;
    }
}

fn watch_status(site: &Site, recorder: &Recorder) {
    #[derive(Default, Deserialize)]
    struct Output {
        problems: Vec<Problem>,
    }

    while recorder.is_running() {
        let started = recorder.now();
        let output = site.skep("status --format json").out;
        let Output { problems } = serde_json::from_str(&output).unwrap_or_default();
        let (ended, mut timeline) = (recorder.now(), recorder.edit());
        let status = |problems| Status {
            started,
            ended,
            problems,
        };
        let alerts = timeline.open_alerts.clone();
        timeline.statuses.push(status(problems));
        timeline.alerts.push(status(alerts));
        drop(timeline);
        pause(STATUS_INTERVAL);
    }
}

/// Waits until all clients are served again, and then reads what the database has kept.
pub fn await_recovery(site: &Site, recorder: &Recorder) {
    let deadline = recorder.now() + DEADLINE;
    while recorder.now() < deadline {
        let mut acknowledged = recorder.edit().acknowledged_writes();
        if recorder.all_succeed()
            && let Ok(rows) = fetch(site, "/writes")
        {
            acknowledged.retain(|id| !rows.contains(id));
            recorder.edit().lost_writes = acknowledged.len();
            return;
        }
        pause(STATUS_INTERVAL);
    }
    recorder.edit().stays_broken = true;
}
