//! Nodes behind NAT, with a separate data path, and with addresses that change.

use std::collections::BTreeSet;
use std::net::{Ipv4Addr, SocketAddr};

use skep_cli::demo::client;
use skep_harness::cluster::{Cluster, node};
use skep_harness::packages;

use crate::SKEP;

/// The address of node-1 outside its NAT.
const PUBLIC: &str = "203.0.113.1";

/// Runs a script with `ip` and `nft` in a node.
pub fn configure(cluster: &Cluster, node: &str, script: &str) -> String {
    let tools = packages::tools(&["iproute2", "nftables"]);
    let script = format!(
        "cd '{}'; export LD_LIBRARY_PATH=$(echo $PWD/usr/lib/*-linux-* $PWD/lib/*-linux-* | tr ' ' :) \
         PATH=$PWD/bin:$PWD/usr/bin:$PWD/usr/sbin:$PATH; {script}",
        tools.display()
    );
    cluster.shell(node, &script)
}

/// Another address in the lab's subnet.
fn spare(cluster: &Cluster, last: u8) -> Ipv4Addr {
    let [a, b, c, _] = cluster.lab.address("node-1").unwrap().octets();
    Ipv4Addr::new(a, b, c, last)
}

/// Whether the published port of node-2 reaches all three tasks, and loses no request.
fn all_answer(cluster: &Cluster) -> bool {
    let port = SocketAddr::from((cluster.lab.address("node-2").unwrap(), 8080));
    let ask = || (0..40).map(|_| client::get(port)).collect();
    let bodies: anyhow::Result<Vec<String>> = cluster.lab.in_network("outside", ask).unwrap();
    let hosts = |bodies: Vec<String>| {
        let lines = bodies.iter().flat_map(|body| body.lines());
        let names = lines.filter(|line| line.starts_with("hostname: "));
        names.collect::<BTreeSet<_>>().len()
    };
    bodies.is_ok_and(|bodies| hosts(bodies) == 3)
}

/// Replaces the address of node-3.
fn readdress(cluster: &Cluster, new: Ipv4Addr, more: &str) {
    let first = cluster.lab.address("node-1").unwrap();
    let script = format!(
        "ip address flush dev eth0 scope global; {more} ip address add {new}/24 dev eth0; \
         ip route replace {PUBLIC} via {first}"
    );
    configure(cluster, "node-3", &script);
}

fn manages_at(cluster: &Cluster, address: Ipv4Addr) -> bool {
    let format = "{{.ManagerStatus.Addr}}/{{.ManagerStatus.Reachability}}";
    let shown = cluster.skep_output("node-2", &format!("node inspect node-3 --format {format}"));
    shown.out.trim() == format!("{address}:2377/reachable")
}

/// Three managers: node-1 behind NAT without hairpinning, and node-2 with a data path of its own.
fn formed() -> Cluster {
    let cluster = Cluster::bare(SKEP, 3);
    let (first, data_path) = (cluster.lab.address("node-1").unwrap(), spare(&cluster, 200));
    let nat = format!(
        "nft 'add table ip gateway; \
         add chain ip gateway in {{ type filter hook prerouting priority -450; }}; \
         add rule ip gateway in iifname eth0 ip daddr {PUBLIC} ip daddr set {first}; \
         add chain ip gateway out {{ type filter hook postrouting priority 450; }}; \
         add rule ip gateway out oifname eth0 ip saddr {first} ip saddr set {PUBLIC}'"
    );
    configure(&cluster, "node-1", &nat);
    let init = cluster.skep_output("node-1", &format!("swarm init --advertise-addr {PUBLIC}"));
    assert!(init.code == 0 && init.err.contains("NAT"), "{init:?}");
    cluster.skep_ok("node-1", "swarm update --encrypt=false");
    let token = cluster.skep_ok("node-1", "swarm join-token -q manager");
    let own = cluster.lab.address("node-2").unwrap();
    let only_data_path = format!(
        "ip address add {data_path}/24 dev eth0; nft 'add table ip strict; \
         add chain ip strict in {{ type filter hook input priority 0; }}; \
         add rule ip strict in ip daddr {own} udp dport 4789 drop'"
    );
    configure(&cluster, "node-2", &only_data_path);
    for (node, more) in [
        ("node-2", format!(" --data-path-addr {data_path}")),
        ("node-3", String::new()),
    ] {
        configure(
            &cluster,
            node,
            &format!("ip route add {PUBLIC} via {first}"),
        );
        let join = format!("swarm join --token {} {PUBLIC}{more}", token.trim());
        cluster.skep_ok(node, &join);
    }
    cluster.until("all are ready", || cluster.ready() == 3);
    cluster
}

#[test]
#[ignore = "slow tier"]
fn nodes_are_reached_behind_nat_on_their_data_path_and_after_an_address_change() {
    let cluster = formed();
    let create = "service create -q --name web --mode global -p 8080:80 skep/hello";
    cluster.skep_ok("node-1", create);
    cluster.until("every task answers", || all_answer(&cluster));
    // A manager reads the log of its own task through its own listener.
    let logs = cluster.skep_output("node-1", "service logs web");
    assert_eq!((logs.code, &*logs.err), (0, ""));

    let moved = spare(&cluster, 201);
    readdress(&cluster, moved, "");
    cluster.until("it rejoins by itself", || manages_at(&cluster, moved));
    cluster.until("every task answers again", || all_answer(&cluster));

    // With another interface it could be a clone, so it takes the advice in its log.
    cluster.lab.kill_daemon("node-3").unwrap();
    let replaced = spare(&cluster, 202);
    readdress(
        &cluster,
        replaced,
        "ip link set eth0 address 02:00:00:00:33:33;",
    );
    cluster.start("node-3");
    cluster.until("every task answers without its manager", || {
        all_answer(&cluster) && cluster.ready() == 3
    });
    assert!(!manages_at(&cluster, replaced));
    let log = String::from_utf8(cluster.lab.logs("node-3").unwrap()).unwrap();
    let (_, advice) = log.rsplit_once("another manager: skep ").expect("advice");
    for command in advice.split(';').next().unwrap().split(", then skep ") {
        cluster.skep_ok("node-2", command);
    }
    cluster.until("it is a manager again", || manages_at(&cluster, replaced));
    // It counts towards the quorum.
    cluster.lab.kill_daemon("node-1").unwrap();
    cluster.until("a change is accepted", || {
        cluster.skep_output("node-3", "network create after").code == 0
    });
}

/// Forms a cluster of two nodes without a default route. `prepare` gives node N its address, and returns that.
fn overlay_mtu_over(prepare: fn(&Cluster, usize) -> String, expected: u32) {
    let cluster = Cluster::bare(SKEP, 2);
    let [first, second] = [1, 2].map(|number| {
        configure(&cluster, &node(number), "ip route flush default");
        prepare(&cluster, number)
    });
    cluster.skep_ok("node-1", &format!("swarm init --advertise-addr {first}"));
    let token = cluster.skep_ok("node-1", "swarm join-token -q worker");
    let join = format!(
        "swarm join --token {} --advertise-addr {second} {first}",
        token.trim()
    );
    cluster.skep_ok("node-2", &join);
    cluster.until("both are ready", || cluster.ready() == 2);

    let create = "service create -q --name web --mode global -p 8080:80 skep/hello";
    cluster.skep_ok("node-1", create);
    for name in ["node-1", "node-2"] {
        cluster.until("the ingress network follows the path", || {
            let link = configure(&cluster, name, "ip link show skep-in0");
            link.contains(&format!("mtu {expected} "))
        });
    }
    let doctor = cluster.skep_ok("node-1", "network doctor");
    let arrived = format!("{expected} bytes arrive from 1 of 1");
    assert_eq!(doctor.matches(&arrived).count(), 2, "{doctor}");
}

#[test]
#[ignore = "slow tier"]
fn the_mtu_follows_an_ipv6_tunnel_device() {
    let prepare = |cluster: &Cluster, number: usize| {
        let peer = cluster.lab.address(&node(3 - number)).unwrap();
        let script = format!(
            "ip link add tunnel0 mtu 1400 up type vxlan id 9 remote {peer} dstport 999; \
             ip address add fd00::{number}/64 dev tunnel0 nodad"
        );
        configure(cluster, &node(number), &script);
        format!("[fd00::{number}]:2377")
    };
    overlay_mtu_over(prepare, 1330);
}

#[test]
#[ignore = "slow tier"]
fn the_mtu_follows_the_route_to_a_peer() {
    let prepare = |cluster: &Cluster, number: usize| {
        let (other, limit) = (3 - number, ["mtu 1300", ""][number - 1]);
        let peer = cluster.lab.address(&node(other)).unwrap();
        let script = format!(
            "ip address add 172.29.0.{number}/32 dev lo; \
             ip route add 172.29.0.{other} via {peer} src 172.29.0.{number} {limit}"
        );
        configure(cluster, &node(number), &script);
        format!("172.29.0.{number}:2377")
    };
    overlay_mtu_over(prepare, 1250);
}

#[test]
#[ignore = "slow tier"]
fn an_only_manager_reaches_its_own_node_at_a_new_address() {
    let cluster = Cluster::up(SKEP, 1, 0);
    cluster.skep_ok(
        "node-1",
        "service create --name web --update-monitor 1s skep/hello",
    );
    let script = format!(
        "ip address flush dev eth0 scope global; ip address add {}/24 dev eth0",
        spare(&cluster, 200)
    );
    configure(&cluster, "node-1", &script);

    let logs = cluster.skep_output("node-1", "service logs web");
    assert!(
        logs.code == 0 && !logs.err.contains("node node-1"),
        "{logs:?}"
    );
}
