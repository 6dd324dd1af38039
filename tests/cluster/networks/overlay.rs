//! One service name for three containers on three machines, over an overlay network.

use std::collections::BTreeSet;
use std::io::ErrorKind;
use std::net::{Ipv4Addr, SocketAddr, TcpStream};

use serde_json::Value;
use skep_cli::demo::client;
use skep_harness::cluster::Cluster;
use skep_harness::skip;

use crate::SKEP;

/// Runs `work` in the network of a task's container.
pub(crate) fn inside<T: Send>(
    cluster: &Cluster,
    task: &Value,
    work: impl FnOnce() -> T + Send,
) -> T {
    let node = task["node"].as_str().unwrap_or_default();
    let pid = u32::try_from(task["pid"].as_u64().unwrap_or_default()).unwrap_or_default();
    cluster
        .lab
        .in_network_of(node, pid, work)
        .unwrap_or_else(|error| panic!("{error}"))
}

/// Who answered, as a container of the built-in image says.
pub(crate) fn hostname(body: &str) -> String {
    let line = body
        .lines()
        .find_map(|line| line.strip_prefix("hostname: "));
    line.unwrap_or_default().to_owned()
}

fn web_and_client(cluster: &Cluster) -> Value {
    cluster.skep("node-1", &["network", "create", "front"]);
    let web = [
        "service",
        "create",
        "--name",
        "web",
        "--replicas",
        "3",
        "--network",
        "front",
    ];
    cluster.skep("node-1", &[&web[..], &["skep/hello"]].concat());
    let client = [
        "service",
        "create",
        "--name",
        "client",
        "--network",
        "front",
        "skep/hello",
    ];
    cluster.skep("node-1", &client);
    cluster.running("node-1", "client").remove(0)
}

fn ask_often(cluster: &Cluster, client: &Value, name: &str) -> BTreeSet<String> {
    let answers = inside(cluster, client, || {
        let address = client::resolve(name).map_err(|error| format!("{name}: {error:#}"))?;
        let at = SocketAddr::from((address, 80));
        let responses =
            (0..30).map(|_| client::get(at).map_err(|error| format!("{at}: {error:#}")));
        responses.collect::<Result<Vec<_>, String>>()
    });
    let answers = answers.unwrap_or_else(|error| panic!("{error}\n{}", cluster.logs()));
    answers.iter().map(|body| hostname(body)).collect()
}

#[test]
fn one_name_resolves_to_three_containers_on_three_nodes() {
    let cluster = Cluster::up(SKEP, 3, 0);
    let client = web_and_client(&cluster);
    // Every request must succeed. But a node avoids a peer for 2 s once its replies are 200 ms late, as on a stalled machine.
    cluster.until("all three tasks respond", || {
        ask_often(&cluster, &client, "web").len() == 3
    });
    let all = inside(&cluster, &client, || client::resolve("tasks.web"));
    let addresses: BTreeSet<String> = cluster
        .running("node-1", "web")
        .iter()
        .filter_map(|task| task["addresses"][0].as_str().map(str::to_owned))
        .collect();
    assert!(
        addresses.contains(&all.unwrap().to_string()),
        "one of {addresses:?}"
    );
    assert!(inside(&cluster, &client, || client::resolve("no-such-name")).is_err());

    cluster.skep_ok("node-1", "service scale web=0");
    let vip = inside(&cluster, &client, || client::resolve("web")).unwrap();
    cluster.until("a VIP without tasks refuses", || {
        let connected = inside(&cluster, &client, || TcpStream::connect((vip, 80)));
        connected.is_err_and(|error| error.kind() == ErrorKind::ConnectionRefused)
    });
    cluster.skep_ok("node-1", "service scale web=1");
    cluster.until("it serves again", || {
        inside(&cluster, &client, || client::get((vip, 80).into())).is_ok()
    });
}

#[test]
#[ignore = "slow tier"]
fn a_service_name_survives_node_loss() {
    let cluster = Cluster::up(SKEP, 3, 0);
    let client = web_and_client(&cluster);
    let home = client["node"].as_str().unwrap().to_owned();
    let on = if home == "node-1" { "node-2" } else { "node-1" };
    let victim = ["node-3", "node-2"]
        .into_iter()
        .find(|node| *node != home && *node != on)
        .unwrap();
    cluster.lab.kill(victim).unwrap();
    cluster.until("three run without the dead node", || {
        let tasks = cluster.running(on, "web");
        tasks.len() == 3 && tasks.iter().all(|task| task["node"] != victim)
    });
    cluster.until("the name resolves to the three live tasks only", || {
        let output = inside(&cluster, &client, || {
            let address = client::resolve("web")?;
            let at = SocketAddr::from((address, 80));
            (0..30)
                .map(|_| client::get(at))
                .collect::<anyhow::Result<Vec<_>>>()
        });
        output.is_ok_and(|bodies| {
            bodies
                .iter()
                .map(|body| hostname(body))
                .collect::<BTreeSet<_>>()
                .len()
                == 3
        })
    });
}

#[test]
#[ignore = "slow tier"]
fn a_network_in_use_is_not_removed_and_an_unused_one_is() {
    let cluster = Cluster::up(SKEP, 1, 0);
    cluster.skep(
        "node-1",
        &["network", "create", "--subnet", "10.77.0.0/24", "front"],
    );
    let service = [
        "service",
        "create",
        "--name",
        "web",
        "--network",
        "front",
        "skep/hello",
    ];
    cluster.skep("node-1", &service);
    let output = cluster.attempt("node-1", &["network", "rm", "front"]);
    assert!(
        output.code != 0 && output.err.contains("web"),
        "{}",
        output.err
    );
    let overlapping = ["network", "create", "--subnet", "10.77.0.128/25", "other"];
    let output = cluster.attempt("node-1", &overlapping);
    assert!(
        output.code != 0 && output.err.contains("front"),
        "{}",
        output.err
    );
    let task = &cluster.running("node-1", "web")[0];
    let address: Ipv4Addr = task["addresses"][0].as_str().unwrap().parse().unwrap();
    assert_eq!(address.octets()[..3], [10, 77, 0]);
    cluster.skep("node-1", &["network", "create", "unused"]);
    let pruned = cluster.skep("node-1", &["network", "prune", "--force"]);
    assert_eq!(pruned, "unused\n");
    cluster.skep("node-1", &["service", "rm", "web"]);
    // Its task ends meanwhile.
    cluster.skep("node-1", &["network", "rm", "front"]);
    let left = cluster.list("node-1", &["network", "ls"]);
    assert!(left.iter().all(|network| network["name"] != "front"));
}

#[test]
#[ignore = "slow tier"]
fn a_network_has_the_requested_mtu() {
    let cluster = Cluster::up(SKEP, 1, 0);
    let create = |options: &[&str]| {
        let create = ["network", "create", "-d", "overlay"];
        cluster.attempt("node-1", &[&create[..], options, &["small"]].concat())
    };
    let ingress = create(&["--opt", "encrypted", "--ingress"]);
    assert!(
        ingress.err.contains("cannot be encrypted"),
        "{}",
        ingress.err
    );
    for option in ["--ipv6", "--subnet=fd00:1::/64", "--gateway=fd00:1::1"] {
        let six = create(&[option]);
        assert!(six.err.contains("are IPv4 only"), "{}", six.err);
    }
    let mtu = "com.docker.network.driver.mtu";
    let made = create(&["--opt", &format!("{mtu}=1400")]);
    assert_eq!(made.code, 0, "{}", made.err);
    let form = format!("{{{{index .Options \"{mtu}\"}}}}");
    let shown = cluster.skep("node-1", &["network", "inspect", "-f", &form, "small"]);
    assert_eq!(shown, "1400\n");
    let gone = ["network", "rm", "--force", "none-such", "small"];
    assert_eq!(cluster.skep("node-1", &gone), "small\n");
}

#[test]
#[ignore = "slow tier"]
fn an_encrypted_network_is_created_with_wireguard() {
    if !skip::has_wireguard() {
        return skip::because("the kernel lacks WireGuard");
    }
    let cluster = Cluster::up(SKEP, 1, 0);

    cluster.skep_ok("node-1", "network create --opt encrypted back");

    let options = cluster.skep_ok("node-1", "network inspect -f {{.Options}} back");
    assert!(options.contains("encrypted"), "{options}");
}

#[test]
#[ignore = "slow tier"]
fn an_encrypted_network_is_refused_without_wireguard() {
    if skip::has_wireguard() {
        return skip::because("the kernel has WireGuard");
    }
    let cluster = Cluster::up(SKEP, 1, 0);

    let refused = cluster.skep_output("node-1", "network create --opt encrypted back");

    let reason = "no node can run an encrypted network: node-1 (kernel lacks WireGuard";
    assert!(refused.err.contains(reason), "{}", refused.err);
}

#[test]
#[ignore = "slow tier"]
fn a_network_recreated_at_once_accepts_tasks() {
    let cluster = Cluster::up(SKEP, 1, 0);
    cluster.skep("node-1", &["network", "create", "front"]);
    for round in 0..12 {
        let name = format!("web-{round}");
        let args = [
            "service",
            "create",
            "--name",
            &name,
            "--network",
            "front",
            "skep/hello",
        ];
        cluster.skep("node-1", &args);
        let tasks = cluster.list("node-1", &["service", "ps", &name]);
        assert_eq!(tasks.len(), 1, "the first attempt runs: {tasks:?}");
        cluster.skep("node-1", &["service", "rm", &name]);
    }
}

#[test]
#[ignore = "slow tier"]
fn a_container_has_egress_through_its_host() {
    let cluster = Cluster::up(SKEP, 1, 0);
    let client = web_and_client(&cluster);
    let listener = cluster
        .lab
        .in_network("outside", || std::net::TcpListener::bind("0.0.0.0:7777"))
        .unwrap()
        .unwrap();
    let outside = cluster.lab.address("outside").unwrap();
    let connected = inside(&cluster, &client, || {
        let at = SocketAddr::from((outside, 7777));
        std::net::TcpStream::connect_timeout(&at, std::time::Duration::from_secs(5))
    });
    assert!(connected.is_ok(), "{connected:?}");
    let (_, from) = listener.accept().unwrap();
    assert_eq!(
        from.ip().to_string(),
        cluster.lab.address("node-1").unwrap().to_string()
    );
}

/// One cluster for what an administrator does to the network: options, a firewall reload, and the doctor.
#[test]
fn networks_are_configured_repaired_and_diagnosed() {
    let cluster = Cluster::up(SKEP, 1, 1);
    the_ingress_network_is_replaced(&cluster);
    predefined_networks_share_or_lack_interfaces(&cluster);
    a_flushed_firewall_is_repaired_and_a_fault_is_shown(&cluster);
    the_doctor_names_each_cause(&cluster);
    let checked = cluster.skep_output("node-1", "check").out;
    assert!(!checked.contains("Address already in use"), "{checked}");
}

fn answers(cluster: &Cluster, from: &str, at: SocketAddr) -> bool {
    cluster
        .lab
        .in_network(from, || client::get(at).is_ok())
        .unwrap_or_default()
}

pub(crate) fn port_of(cluster: &Cluster, node: &str, port: u16) -> SocketAddr {
    let address = cluster.lab.address(node);
    (address.unwrap_or_else(|error| panic!("{error}")), port).into()
}

fn refused(cluster: &Cluster, line: &str, words: &str) {
    let output = cluster.skep_output("node-1", line);
    assert!(
        output.code != 0 && output.err.contains(words),
        "{line}: {}",
        output.err
    );
}

fn the_ingress_network_is_replaced(cluster: &Cluster) {
    let web = "service create --name web --update-monitor 1ms --constraint node.hostname==node-1 -p 8080:80 \
               -p 127.0.0.1:8081:80 skep/hello";
    cluster.skep_ok("node-1", "network rm ingress");
    refused(cluster, web, "no ingress network");
    cluster.skep_ok(
        "node-1",
        "swarm update --default-addr-pool-add 172.28.0.0/16",
    );
    cluster.skep_ok(
        "node-1",
        "network create --ingress --subnet 10.11.0.0/16 --ip-range 10.11.7.0/24 edge",
    );
    cluster.skep_ok("node-1", web);
    cluster.until("the port answers", || {
        answers(cluster, "node-1", port_of(cluster, "node-2", 8080))
    });
    cluster.until("the local port answers", || {
        answers(cluster, "node-2", ([127, 0, 0, 1], 8081).into())
    });
    assert!(!answers(
        cluster,
        "node-1",
        port_of(cluster, "node-2", 8081)
    ));
    let shown = cluster.skep_ok("node-1", "network inspect -v edge");
    assert!(
        shown.contains("\"EndpointIP\": \"10.11.7.") && shown.contains("\"Name\": \"node-1\""),
        "{shown}"
    );
    refused(cluster, "network rm edge", "in use by service \"web\"");
}

fn predefined_networks_share_or_lack_interfaces(cluster: &Cluster) {
    for network in ["host", "none"] {
        let create = "service create --update-monitor 1ms --constraint node.hostname==node-2";
        cluster.skep_ok(
            "node-1",
            &format!("{create} --name {network} --network {network} skep/hello"),
        );
    }
    cluster.until("the task listens on its node", || {
        answers(cluster, "node-1", port_of(cluster, "node-2", 80))
    });
    let pid = &cluster.running("node-1", "host")[0]["pid"];
    assert_eq!(
        cluster.shell("node-2", &format!("cat /proc/{pid}/root/etc/hostname")),
        "node-2\n"
    );
    let pid = &cluster.running("node-1", "none")[0]["pid"];
    let devices = cluster.shell("node-2", &format!("cat /proc/{pid}/net/dev"));
    assert!(
        devices.contains("lo:") && !devices.contains("eth"),
        "{devices}"
    );
    refused(
        cluster,
        "service update --publish-add 9090:80 host",
        "listens on its node directly",
    );
    cluster.skep_ok("node-1", "service rm host none");
}

fn a_flushed_firewall_is_repaired_and_a_fault_is_shown(cluster: &Cluster) {
    cluster.shell("node-2", "nft flush ruleset");
    cluster.until("the port answers again", || {
        answers(cluster, "node-1", port_of(cluster, "node-2", 8080))
    });
    cluster.until("the repair is an event", || {
        let events = cluster.skep_ok("node-1", "events --since 1h --until 0s --filter type=node");
        events.contains("network.repaired") && events.contains("nftables")
    });
    // A table with an owner cannot be replaced while that process lives.
    let hold = "(echo 'delete table ip skep; add table ip skep { flags owner; }'; \
                while [ ! -e /run/release ]; do sleep 0.1; done) | nft -i >/dev/null 2>&1 &";
    cluster.shell("node-2", &format!("exec >/dev/null 2>&1; {hold}"));
    let has_fault = || {
        cluster
            .skep_ok("node-1", "node ls")
            .contains("network fault")
    };
    cluster.until("the node shows a fault", has_fault);
    cluster.skep_ok(
        "node-1",
        "service create -d --name late --constraint node.hostname==node-2 skep/hello",
    );
    cluster.until("the task waits", || {
        cluster
            .skep_ok("node-1", "service ps --no-trunc late")
            .contains("network fault")
    });
    cluster.shell("node-2", "touch /run/release");
    cluster.until("the task runs", || {
        !has_fault() && cluster.running("node-1", "late").len() == 1
    });
}

fn the_doctor_names_each_cause(cluster: &Cluster) {
    let healthy = cluster.skep_ok("node-1", "network doctor");
    assert_eq!(
        healthy.matches("1450 bytes arrive from 1 of 1").count(),
        2,
        "{healthy}"
    );
    let firewall = "nft 'add table inet fw; add chain inet fw in { type filter hook input priority 0; }; \
                    add rule inet fw in udp dport 4789 drop; \
                    add chain inet fw pass { type filter hook forward priority 0; policy drop; }'";
    cluster.shell("node-2", firewall);
    let output = cluster.skep_output("node-1", "network doctor");
    assert_eq!(output.code, 1, "{}", output.out);
    for cause in [
        "4789/udp is blocked: no tunnel packet arrives from node-1",
        "chain pass of table inet fw drops",
    ] {
        assert!(output.out.contains(cause), "{}", output.out);
    }
    cluster.shell(
        "node-2",
        "nft delete table inet fw; ip link set eth0 mtu 1400",
    );
    cluster.until("the other node follows the MTU", || {
        cluster
            .shell("node-1", "ip link show skep-in0")
            .contains("mtu 1350")
    });
}
