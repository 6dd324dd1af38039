//! Benchmarks the data plane: an overlay against a VXLAN made with `ip`, a VIP against a task's address, and the resolver
//! against dnsmasq. Debian's programs send and receive all traffic, inside the network namespaces of the containers.

use anyhow::Context;
use skep_harness::cluster::Cluster;
use skep_harness::packages;

use crate::report::Line;

const PACKAGES: [&str; 8] = [
    "iperf3",
    "sockperf",
    "wrk",
    "nginx",
    "dnsperf",
    "dnsmasq-base",
    "iproute2",
    "wireguard-tools",
];
/// Runs of one second on each side. Many short runs in turn see the same noise.
const ROUNDS: usize = 9;
/// sockperf needs 2 s more for each run, and its result is a median already.
const ROUND_TRIP_ROUNDS: usize = 5;

/// One port for the VIP and one for direct connections: on a shared port, NAT would have to avoid the conntrack
/// entries that direct connections leave.
const NGINX: &str = "user root; pid /tmp/nginx.pid; events {}
http {
  access_log off;
  client_body_temp_path /tmp; proxy_temp_path /tmp; fastcgi_temp_path /tmp; uwsgi_temp_path /tmp; scgi_temp_path /tmp;
  server { listen 80; listen 81; return 204; }
}";

/// A network namespace on a node, with its address on an overlay.
struct Endpoint<'a> {
    cluster: &'a Cluster,
    node: &'static str,
    namespace: String,
    address: String,
}

/// Runs a script on a node with the packages in its paths, and returns its output.
fn shell(cluster: &Cluster, node: &str, script: &str) -> String {
    shell_with(&PACKAGES, cluster, node, script)
}

/// Like [`shell`], with other packages.
pub fn shell_with(packages: &[&str], cluster: &Cluster, node: &str, script: &str) -> String {
    let tree = packages::tools(packages);
    let (tree, machine) = (tree.display(), std::env::consts::ARCH);
    let paths = format!(
        "export PATH='{tree}/usr/bin:{tree}/usr/sbin:{tree}/bin':$PATH \
         LD_LIBRARY_PATH='{tree}/lib/{machine}-linux-gnu:{tree}/usr/lib/{machine}-linux-gnu'"
    );
    cluster.shell(node, &format!("{paths}\n{script}"))
}

impl<'a> Endpoint<'a> {
    /// Starts a service with one idle task on a node.
    fn of_task(cluster: &'a Cluster, node: &'static str, service: &str) -> anyhow::Result<Self> {
        let create = format!(
            "service create --name {service} --network data --constraint node.hostname=={node} skep/hello sleep 3600"
        );
        cluster.skep_ok("node-1", &create);
        let task = cluster.running("node-1", service).pop();
        let task = task.with_context(|| format!("no task of {service} runs"))?;
        let address = task["addresses"][0].as_str().context("no task address")?;
        Ok(Self {
            cluster,
            node,
            namespace: format!("/proc/{}/ns/net", task["pid"]),
            address: address.to_owned(),
        })
    }

    /// Connects a namespace through a veth pair and a bridge to a tunnel to `peer`. Neither node is in a cluster, so they
    /// have no nftables rules and no conntrack.
    fn by_hand(cluster: &'a Cluster, node: &'static str, peer: &str) -> anyhow::Result<Self> {
        let (local, remote) = (cluster.lab.address(node)?, cluster.lab.address(peer)?);
        let address = format!("10.99.0.{}", local.octets()[3]);
        let script = format!(
            "ip netns add plain
             ip link add br0 up type bridge
             ip link add vxlan0 mtu 1450 master br0 up type vxlan id 99 local {local} remote {remote} dstport 4789
             ip link add port0 mtu 1450 master br0 up type veth peer name eth0 mtu 1450 netns plain
             ip -n plain address add {address}/24 dev eth0
             ip -n plain link set eth0 up"
        );
        shell(cluster, node, &script);
        Ok(Self {
            cluster,
            node,
            namespace: "/run/netns/plain".to_owned(),
            address,
        })
    }

    /// Connects the node itself to `peer` through a WireGuard device, as `wg-quick` would. Both have a key already.
    fn by_wireguard(cluster: &'a Cluster, node: &'static str, peer: &str) -> anyhow::Result<Self> {
        let (local, remote) = (cluster.lab.address(node)?, cluster.lab.address(peer)?);
        let address = format!("10.98.0.{}", local.octets()[3]);
        let key = shell(cluster, peer, "wg pubkey </tmp/key");
        let script = format!(
            "ip link add wg0 mtu 1420 type wireguard
             wg set wg0 private-key /tmp/key listen-port 51820 peer {} endpoint {remote}:51820 allowed-ips 10.98.0.0/24
             ip address add {address}/24 dev wg0
             ip link set wg0 up",
            key.trim()
        );
        shell(cluster, node, &script);
        Ok(Self {
            cluster,
            node,
            namespace: "/proc/self/ns/net".to_owned(),
            address,
        })
    }

    fn run(&self, command: &str) -> String {
        let script = format!("nsenter --net={} {command}", self.namespace);
        shell(self.cluster, self.node, &script)
    }

    /// Starts a server, which ends with the lab, and waits until it listens on a TCP port.
    fn serve(&self, port: u16, command: &str) {
        self.run(&format!("{command} >>/run/lab/store/daemon.log 2>&1 &"));
        let listens = || !self.run(&format!("ss -Hltn sport = {port}")).is_empty();
        self.cluster.until(command, listens);
    }

    /// Returns the TCP throughput to a server in Gbit/s.
    fn throughput(&self, server: &Self) -> anyhow::Result<f64> {
        let output = self.run(&format!("iperf3 -c {} -t 1 --json", server.address));
        let report: serde_json::Value = serde_json::from_str(&output)?;
        let rate = report["end"]["sum_received"]["bits_per_second"].as_f64();
        Ok(rate.with_context(|| format!("iperf3: {output}"))? / 1e9)
    }

    /// Returns the median round trip to a server in microseconds. Both ends share a core, because the time to wake
    /// another core would hide that of the path.
    fn round_trip(&self, server: &Self) -> anyhow::Result<f64> {
        let output = self.run(&format!(
            "taskset -c 0 sockperf ping-pong --tcp --full-rtt -t 1 -i {}",
            server.address
        ));
        number_after("percentile 50.000 =", &output)
    }

    /// Returns connections per second, each with one HTTP request.
    fn connections(&self, address: &str, port: u16) -> anyhow::Result<f64> {
        let output = self.run(&format!(
            "wrk -t 1 -c 16 -d 1 -H 'Connection: close' http://{address}:{port}/"
        ));
        anyhow::ensure!(!output.contains("Socket errors"), "wrk: {output}");
        number_after("Requests/sec:", &output)
    }

    /// Returns the queries per second that a DNS server answers without an error.
    fn queries(&self, server: &str) -> anyhow::Result<f64> {
        let output = self.run(&format!("dnsperf -s {server} -d /tmp/queries -l 1 -t 0.2"));
        Ok(number_after("NOERROR", &output)? / number_after("Run time (s):", &output)?)
    }
}

fn number_after(label: &str, output: &str) -> anyhow::Result<f64> {
    let rest = output.split_once(label).map(|(_, rest)| rest);
    let number = rest.and_then(|rest| rest.split_whitespace().next()?.parse().ok());
    number.with_context(|| format!("no number after \"{label}\" in: {output}"))
}

/// A row of the table, before it is measured.
struct Comparison {
    what: &'static str,
    unit: Unit,
    baseline: &'static str,
    goal: &'static str,
}

#[derive(Clone, Copy, PartialEq)]
enum Unit {
    Gigabits,
    Megabits,
    Microseconds,
    PerSecond,
}

impl Comparison {
    /// Measures both sides in turn, in alternating order. The ratio is the median over the rounds of skep's speed by the
    /// baseline's.
    fn run(
        self,
        rounds: usize,
        sides: [&dyn Fn() -> anyhow::Result<f64>; 2],
    ) -> anyhow::Result<Line> {
        eprintln!("{} …", self.what);
        let mut results = [Vec::new(), Vec::new()];
        for round in 0..rounds {
            for side in [round % 2, 1 - round % 2] {
                results[side].push(sides[side]()?);
            }
        }
        let [ours, theirs] = results;
        let speed = |(ours, theirs): (&f64, &f64)| match self.unit {
            Unit::Microseconds => theirs / ours,
            Unit::Gigabits | Unit::Megabits | Unit::PerSecond => ours / theirs,
        };
        let [_, ratio, _] = spread(ours.iter().zip(&theirs).map(speed).collect());
        let shown = |values| {
            let [least, median, most] = spread(values);
            let (unit, digits) = match self.unit {
                Unit::Gigabits => (" Gbit/s", 2),
                Unit::Megabits => (" Mbit/s", 0),
                Unit::Microseconds => (" µs", 1),
                Unit::PerSecond => ("/s", 0),
            };
            format!("{median:.digits$}{unit} ({least:.digits$} to {most:.digits$}, {rounds} times)")
        };
        Ok(Line {
            what: self.what.to_owned(),
            measured: shown(ours),
            floor: format!("{} {}", shown(theirs), self.baseline),
            ratio,
            goal: self.goal,
        })
    }
}

/// Returns the minimum, the median and the maximum.
fn spread(mut values: Vec<f64>) -> [f64; 3] {
    values.sort_by(f64::total_cmp);
    [0, values.len() / 2, values.len() - 1].map(|index| values[index])
}

pub fn measure() -> anyhow::Result<Vec<Line>> {
    eprintln!("an overlay between two nodes, and a plain VXLAN between two others …");
    let cluster = Cluster::bare(&crate::cluster::program()?, 4).founded(1, 1);
    cluster.skep_ok("node-1", "network create data");
    let client = Endpoint::of_task(&cluster, "node-1", "client")?;
    let server = Endpoint::of_task(&cluster, "node-2", "server")?;
    let mut lines = overlay(&client, &server)?;
    lines.extend(discovery(&client, &server)?);
    Ok(lines)
}

/// Compares an overlay in a cluster that encrypts all traffic with WireGuard alone. Needs a kernel with WireGuard.
pub fn measure_encryption() -> anyhow::Result<Vec<Line>> {
    if !skep_netd::kernel::has_wireguard() {
        eprintln!("encryption: skipped, because this kernel lacks WireGuard");
        return Ok(Vec::new());
    }
    eprintln!("an encrypted overlay between two nodes, and plain WireGuard between two others …");
    let cluster = Cluster::bare(&crate::cluster::program()?, 4).founded(1, 1);
    cluster.skep_ok("node-1", "swarm update --encrypt");
    cluster.skep_ok("node-1", "network create data");
    let client = Endpoint::of_task(&cluster, "node-1", "client")?;
    let server = Endpoint::of_task(&cluster, "node-2", "server")?;

    for node in ["node-3", "node-4"] {
        shell(&cluster, node, "umask 077; wg genkey >/tmp/key");
    }
    let plain_client = Endpoint::by_wireguard(&cluster, "node-3", "node-4")?;
    let plain_server = Endpoint::by_wireguard(&cluster, "node-4", "node-3")?;
    for server in [&server, &plain_server] {
        server.serve(5201, "iperf3 -s --logfile /dev/null");
    }

    let throughput = Comparison {
        what: "encrypted overlay throughput, one TCP stream",
        unit: Unit::Megabits,
        baseline: "plain WireGuard",
        goal: "≥ 0.85 × its speed",
    };
    let (ours, theirs) = (
        || Ok(client.throughput(&server)? * 1e3),
        || Ok(plain_client.throughput(&plain_server)? * 1e3),
    );
    Ok(vec![throughput.run(ROUNDS, [&ours, &theirs])?])
}

fn overlay(client: &Endpoint, server: &Endpoint) -> anyhow::Result<Vec<Line>> {
    let plain_client = Endpoint::by_hand(client.cluster, "node-3", "node-4")?;
    let plain_server = Endpoint::by_hand(client.cluster, "node-4", "node-3")?;
    for server in [server, &plain_server] {
        server.serve(5201, "iperf3 -s --logfile /dev/null");
        server.serve(11111, "taskset -c 0 sockperf server --tcp");
    }
    let comparison = |what, unit| Comparison {
        what,
        unit,
        baseline: "VXLAN by hand",
        goal: "≥ 0.97 × its speed",
    };
    let throughput = comparison("overlay throughput, one TCP stream", Unit::Gigabits);
    let round_trip = comparison("overlay round trip", Unit::Microseconds);
    let (ours, theirs) = (
        || client.throughput(server),
        || plain_client.throughput(&plain_server),
    );
    let throughput = throughput.run(ROUNDS, [&ours, &theirs])?;
    let (ours, theirs) = (
        || client.round_trip(server),
        || plain_client.round_trip(&plain_server),
    );
    let round_trip = round_trip.run(ROUND_TRIP_ROUNDS, [&ours, &theirs])?;
    Ok(vec![throughput, round_trip])
}

fn discovery(client: &Endpoint, server: &Endpoint) -> anyhow::Result<Vec<Line>> {
    let cluster = client.cluster;
    let service = cluster.list("node-1", &["service", "inspect", "server"]);
    let vip = service.first().context("no service")?;
    let vip = vip["Endpoint"]["VirtualIPs"][0]["Addr"].as_str();
    let vip = vip.and_then(|vip| vip.split('/').next());
    let vip = vip.context("no VIP")?;

    cluster.shell(client.node, "echo server A >/tmp/queries");
    let dnsmasq = format!(
        "dnsmasq --keep-in-foreground --conf-file=/dev/null --pid-file --user=root --no-resolv --no-hosts \
         --log-facility=- --bind-interfaces --listen-address=127.0.0.1 --host-record=server,{vip}"
    );
    client.serve(53, &dnsmasq);
    let queries = Comparison {
        what: "DNS queries for a service",
        unit: Unit::PerSecond,
        baseline: "dnsmasq",
        goal: "≥ 1 × its rate",
    };
    let [ours, theirs] = ["127.0.0.11", "127.0.0.1"].map(|at| move || client.queries(at));
    let queries = queries.run(ROUNDS, [&ours, &theirs])?;

    // Last, because it leaves many conntrack entries.
    cluster.shell(server.node, &format!("echo '{NGINX}' >/tmp/nginx.conf"));
    server.serve(81, "nginx -e stderr -c /tmp/nginx.conf");
    let connections = Comparison {
        what: "new connections through a VIP",
        unit: Unit::PerSecond,
        baseline: "to the task's address",
        goal: "≥ 0.9 × its rate",
    };
    let [ours, theirs] = [(vip, 80), (server.address.as_str(), 81)]
        .map(|(to, port)| move || client.connections(to, port));
    Ok(vec![connections.run(ROUNDS, [&ours, &theirs])?, queries])
}
