//! New connections avoid a node that is cut off or dead, and a container that has exited, without a manager.

use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::time::Duration;

use serde_json::Value;
use skep_cli::demo::client;
use skep_harness::cluster::{Cluster, pause};
use skep_harness::load::{Load, Stop};

use crate::SKEP;
use crate::monitoring::metrics::scrape;
use crate::networks::overlay::{hostname, inside, port_of};

/// Sends a second's requests to the published port of node-2, and from `client` to the VIP. None may be lost. Returns
/// how many tasks answered.
fn answering(cluster: &Cluster, client: &Value, vip: SocketAddr) -> usize {
    let loads = [port_of(cluster, "node-2", 8080), vip].map(|to| Load::new(vec![to], 25));
    std::thread::scope(|scope| {
        let _stop = loads.each_ref().map(Stop);
        scope.spawn(|| {
            cluster
                .lab
                .in_network("outside", || loads[0].run())
                .unwrap()
        });
        scope.spawn(|| inside(cluster, client, || loads[1].run()));
        cluster.until("the requests are answered", || {
            loads
                .iter()
                .all(|load| load.seen().answers.values().sum::<u64>() >= 25)
        });
    });
    let mut tasks = BTreeSet::new();
    for seen in loads.iter().map(Load::seen) {
        assert_eq!(seen.lost, [""; 0], "{}", cluster.logs());
        tasks.extend(seen.answers.keys().map(|body| hostname(body)));
    }
    tasks.len()
}

fn the_pair_is_named(cluster: &Cluster) {
    let events = || cluster.skep_ok("node-1", "events --since 1h --until 0s --filter type=node");
    cluster.until("the cut is an event", || {
        let named =
            |line: &str| line.contains("node-2") && line.contains("network.unreachable=node-3");
        events().lines().any(named)
    });
    assert!(!events().contains("network.repaired"), "{}", events());
    let series = format!("address=\"{}\"}} 1", cluster.lab.address("node-3").unwrap());
    let metrics = scrape(cluster, "node-2");
    assert!(metrics.contains(&series), "{metrics}");
    let doctor = cluster.skep_output("node-1", "network doctor").out;
    let named = |line: &str| {
        line.starts_with("node-2") && line.contains("cannot reach the tasks on node-3")
    };
    assert!(doctor.lines().any(named), "{doctor}");
}

#[test]
#[ignore = "slow tier"]
fn new_connections_avoid_unreachable_and_exited_tasks() {
    let cluster = Cluster::up_with(SKEP, 1, 2, &["--metrics-addr", "{address}:9323"]);
    // A busy machine must not move a task.
    cluster.skep_ok("node-1", "swarm update --down-after 1h");
    cluster.skep_ok("node-1", "network create front");
    let create = "service create --network front --update-monitor 1ms";
    cluster.skep_ok(
        "node-1",
        &format!("{create} --name web --mode global -p 8080:80 skep/hello"),
    );
    cluster.skep_ok(
        "node-1",
        &format!("{create} --name client --constraint node.hostname==node-2 skep/hello"),
    );
    let client = cluster.running("node-1", "client").remove(0);
    let web = cluster.running("node-1", "web");
    let own = web.iter().find(|task| task["node"] == "node-2").unwrap();
    let vip = SocketAddr::from((
        inside(&cluster, &client, || client::resolve("web")).unwrap(),
        80,
    ));
    let answering = || answering(&cluster, &client, vip);
    cluster.until("all tasks answer", || answering() == 3);

    let peer = cluster.lab.address("node-3").unwrap();
    let chain = "add table ip cut; add chain ip cut in { type filter hook input priority 0; }";
    cluster.shell(
        "node-2",
        &format!("nft '{chain}; add rule ip cut in ip saddr {peer} drop'"),
    );
    assert!(answering() <= 2);
    the_pair_is_named(&cluster);
    cluster.shell("node-2", "nft delete table ip cut");
    cluster.until("all tasks answer again", || answering() == 3);

    cluster.lab.kill("node-1").unwrap();
    assert!(answering() <= 2);
    cluster.skep_ok(
        "node-2",
        &format!("container kill {}", own["id"].as_str().unwrap()),
    );
    let addresses = own["addresses"].as_array().unwrap();
    let list = format!(
        "nsenter -t {} -n nft list map ip skep targets",
        client["pid"]
    );
    cluster.until("the exited task is no backend", || {
        let targets = cluster.shell("node-2", &list);
        let mut words = targets.split([' ', ',', '\n']);
        words.all(|word| addresses.iter().all(|it| it != word))
    });
    assert_eq!(answering(), 1);
}

#[test]
#[ignore = "slow tier"]
fn status_names_a_blocked_tunnel_whose_tasks_have_never_answered() {
    let cluster = Cluster::up(SKEP, 1, 1);
    let chain = "add table ip cut; add chain ip cut in { type filter hook input priority 0; }";
    cluster.shell(
        "node-2",
        &format!("nft '{chain}; add rule ip cut in udp dport 4789 drop'"),
    );
    cluster.skep_ok(
        "node-1",
        "service create --update-monitor 1ms --name web --constraint node.hostname==node-2 -p 8080:80 skep/hello",
    );

    let is_named = || {
        let status = cluster.skep_output("node-1", "status").out;
        status.contains("cannot reach those on node-2")
    };
    cluster.until("the problem is listed", is_named);
    cluster.shell("node-2", "nft delete table ip cut");
    cluster.until("the problem has ended", || !is_named());
}

#[test]
#[ignore = "slow tier"]
fn a_task_stays_while_all_tunnels_are_blocked_and_moves_once_others_work() {
    let cluster = Cluster::up(SKEP, 1, 2);
    cluster.skep_ok(
        "node-1",
        "service create --update-monitor 1ms --name web -p 8080:80 skep/hello",
    );
    let hosts = || cluster.skep_ok("node-1", "service ps --format {{.Node}} web");
    let first = hosts();
    let nodes = ["node-1", "node-2", "node-3"];
    let chain = "add table ip cut; add chain ip cut in { type filter hook input priority 0; }";
    for node in nodes {
        cluster.shell(
            node,
            &format!("nft '{chain}; add rule ip cut in udp dport 4789 drop'"),
        );
    }

    cluster.until("the problem is listed", || {
        let status = cluster.skep_output("node-1", "status").out;
        status.contains("cannot reach")
    });
    pause(Duration::from_secs(15));
    assert_eq!(hosts(), first);

    for node in nodes.into_iter().filter(|node| *node != first.trim()) {
        cluster.shell(node, "nft delete table ip cut");
    }
    cluster.until("the task moves", || hosts() != first);
}
