//! A published port: every node accepts connections, any task responds, and the task sees the client's address.

use std::collections::BTreeSet;
use std::net::SocketAddr;

use skep_cli::demo::client;
use skep_harness::cluster::{Cluster, node};

use crate::SKEP;

fn field(body: &str, name: &str) -> String {
    let prefix = format!("{name}: ");
    let line = body
        .lines()
        .find_map(|line| line.strip_prefix(prefix.as_str()));
    line.unwrap_or_default().to_owned()
}

/// Asks a node's published port as somebody outside.
fn ask_from(cluster: &Cluster, machine: &str, of: &str, port: u16) -> anyhow::Result<String> {
    let at = SocketAddr::from((cluster.lab.address(of).unwrap(), port));
    cluster.lab.in_network(machine, || client::get(at)).unwrap()
}

fn publish(cluster: &Cluster, replicas: &str) {
    let args = ["service", "create", "--name", "web", "--replicas", replicas];
    cluster.skep(
        "node-1",
        &[&args[..], &["--publish", "8080:80", "skep/hello"]].concat(),
    );
}

#[test]
fn every_node_accepts_and_the_task_sees_the_client() {
    let cluster = Cluster::up(SKEP, 3, 0);
    publish(&cluster, "2");
    let outside = cluster.lab.address("outside").unwrap().to_string();
    let mut answered = BTreeSet::new();
    for number in 1..=3 {
        cluster.until("the node accepts", || {
            ask_from(&cluster, "outside", &node(number), 8080).is_ok()
        });
        for _ in 0..10 {
            let body = ask_from(&cluster, "outside", &node(number), 8080).unwrap();
            assert_eq!(field(&body, "client"), outside, "through {}", node(number));
            answered.insert(field(&body, "hostname"));
        }
    }
    assert_eq!(answered.len(), 2, "both tasks answer");
}

#[test]
#[ignore = "slow tier"]
fn a_port_follows_its_tasks_when_a_node_dies() {
    let cluster = Cluster::up(SKEP, 3, 0);
    publish(&cluster, "3");
    cluster.lab.kill("node-3").unwrap();
    cluster.until("three run on two nodes", || {
        let tasks = cluster.running("node-1", "web");
        tasks.len() == 3 && tasks.iter().all(|task| task["node"] != "node-3")
    });
    cluster.until("both nodes answer only through tasks that live", || {
        (0..20).all(|round| ask_from(&cluster, "outside", &node(1 + round % 2), 8080).is_ok())
    });
}

#[test]
#[ignore = "slow tier"]
fn a_port_conflict_is_reported_with_its_node() {
    let cluster = Cluster::up(SKEP, 1, 0);
    let held = cluster
        .lab
        .in_network("node-1", || std::net::TcpListener::bind("0.0.0.0:8080"));
    let held = held.unwrap().unwrap();
    let args = [
        "service",
        "create",
        "--name",
        "web",
        "--update-monitor",
        "0s",
        "--publish",
        "8080:80",
        "skep/hello",
    ];
    let output = cluster.attempt("node-1", &args);
    assert!(
        output.code != 0 && output.err.contains("8080/tcp is taken"),
        "{}",
        output.err
    );
    assert!(output.err.contains("node-1"), "{}", output.err);
    drop(held);
    cluster.until("the port opens once it is free", || {
        ask_from(&cluster, "outside", "node-1", 8080).is_ok()
    });
}

#[test]
#[ignore = "slow tier"]
fn a_port_that_is_taken_is_refused() {
    let cluster = Cluster::up(SKEP, 1, 0);
    publish(&cluster, "1");
    let again = [
        "service",
        "create",
        "--name",
        "other",
        "--publish",
        "8080:80",
        "skep/hello",
    ];
    let output = cluster.attempt("node-1", &again);
    assert!(
        output.code != 0 && output.err.contains("8080") && output.err.contains("web"),
        "{}",
        output.err
    );
    assert_eq!(cluster.list("node-1", &["service", "ls"]).len(), 1);
}

#[test]
#[ignore = "slow tier"]
fn the_input_rules_of_a_firewall_decide_who_reaches_a_port() {
    let cluster = Cluster::up(SKEP, 1, 1);
    let nft =
        |rules: &str| super::addresses::configure(&cluster, "node-1", &format!("nft '{rules}'"));
    let worker = cluster.lab.address("node-2").unwrap();
    nft(&format!(
        "table inet fw {{ chain input {{ type filter hook input priority 0; policy drop; iif lo accept; \
         ct state established accept; tcp dport {{ 2377, 8080 }} accept; udp dport 4789 accept; \
         ip saddr {worker} tcp dport 8081 accept; }}; }}"
    ));
    let create = "service create --name web --constraint node.role==manager -p 8080:80 -p 8081:80 \
                  -p mode=host,published=8082,target=80 skep/hello";
    cluster.skep_ok("node-1", create);

    let command = "nft insert rule inet fw input tcp dport 8082 accept";
    cluster.until("status names the blocked port", || {
        cluster
            .skep_output("node-1", "status")
            .out
            .contains(command)
    });
    let updated = cluster.skep_output("node-1", "service update -d --label-add a=b web");
    assert!(updated.err.contains(command), "{updated:?}");

    let reaches = |machine: &str, port: u16| {
        let at = SocketAddr::from((cluster.lab.address("node-1").unwrap(), port));
        let connect =
            || std::net::TcpStream::connect_timeout(&at, std::time::Duration::from_secs(1));
        cluster.lab.in_network(machine, connect).unwrap().is_ok()
    };
    cluster.until("the allowed clients are served", || {
        reaches("outside", 8080) && reaches("node-2", 8081)
    });
    let body = ask_from(&cluster, "outside", "node-1", 8080).unwrap();
    let outside = cluster.lab.address("outside").unwrap();
    assert_eq!(field(&body, "client"), outside.to_string());
    assert!(!reaches("outside", 8081) && !reaches("outside", 8082) && !reaches("node-2", 8082));

    super::addresses::configure(&cluster, "node-1", command);
    cluster.until("the opened port is served", || reaches("outside", 8082));

    nft("delete table inet fw");
    cluster.until("nothing is left without a firewall", || {
        !super::addresses::configure(&cluster, "node-1", "ip link").contains("skep-fw")
            && reaches("outside", 8081)
    });
}
