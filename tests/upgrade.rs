//! Upgrades a cluster from the last release to this one, node by node, and checks that it works at every step.

use std::collections::BTreeSet;
use std::io::{Read, Write};
use std::net::{SocketAddr, TcpStream};
use std::path::Path;

use skep_harness::cluster::{Cluster, node};
use skep_harness::load::{Load, Stop};
use skep_harness::{ipv6, releases};
use skep_proto::level::KNOWN;

const SKEP: &str = env!("CARGO_BIN_EXE_skep-tested");
/// Daemon and command line of a node.
const INSTALLED: &str = "/run/lab/bin/skep-tested";
const NODES: usize = 4;
/// The published port of the service that is under load.
const PORT: u16 = 8080;
const REQUESTS_PER_SECOND: u32 = 40;

/// As a package does it. Only the lists that the harness reads are always made by the command line of this release.
fn install(cluster: &Cluster, on: &str, program: &Path) {
    cluster.lab.stop_daemon(on).unwrap();
    let script = format!(
        "#!/bin/sh\ncase \"$*\" in *--format?array) exec '{SKEP}' \"$@\";; esac\nexec '{}' \"$@\"",
        program.display()
    );
    let put = format!(
        "new=$(mktemp); cat >$new <<'END'\n{script}\nEND\nchmod +x $new; mount --bind $new {INSTALLED}"
    );
    cluster.shell(on, &put);
    cluster.start(on);
}

fn lead(cluster: &Cluster, wanted: &str) {
    cluster.until("it leads", || match cluster.leader(wanted) {
        Some(leader) if leader != wanted => {
            // One that hands over would choose the same one each time.
            cluster.lab.kill_daemon(&leader).unwrap();
            // One that returns before the election may simply lead again.
            cluster.until("another one leads", || {
                cluster.leader(wanted).is_some_and(|it| it != leader)
            });
            cluster.start(&leader);
            false
        }
        leader => leader.is_some(),
    });
    cluster.until("all are ready", || cluster.ready() == NODES);
}

/// Each manager is asked for a change that every node has to follow.
fn works(cluster: &Cluster) {
    for on in (1..=3).map(node) {
        let count = cluster.list(&on, &["secret", "ls"]).len();
        cluster.shell(
            &on,
            &format!("echo sesame | {INSTALLED} secret create key-{count} -"),
        );
        cluster.skep_ok(
            &on,
            &format!("service update --secret-add key-{count} changes"),
        );
        assert_eq!(cluster.running(&on, "changes").len(), NODES);
        cluster.skep_ok(&on, "service logs stays");
    }
    // Each tells them from its own state.
    let view =
        |on: usize| cluster.skep_ok(&node(on), "events --since rev:0 --until 0s -f type=service");
    assert_eq!([view(2), view(3)], [view(1), view(1)]);
}

/// Requests the service `site` through the proxy of each node.
fn routes_are_served(cluster: &Cluster) {
    for on in (1..=NODES).map(node) {
        let address = cluster.lab.address(&on).unwrap();
        let get = || {
            let (mut stream, mut response) =
                (TcpStream::connect((address, 80)).ok()?, String::new());
            stream
                .write_all(b"GET / HTTP/1.0\r\nhost: site.test\r\n\r\n")
                .ok()?;
            stream.read_to_string(&mut response).ok()?;
            Some(response)
        };
        let response = cluster.lab.in_network("outside", get).unwrap();
        assert!(
            response.as_ref().is_some_and(|text| text.contains(" 200 ")),
            "{on}: {response:?}"
        );
    }
}

/// Returns a cluster of the last release, with tasks and a standalone container on each node.
fn released_cluster(released: &Path) -> Cluster {
    let cluster = Cluster::bare(SKEP, NODES);
    for on in (1..=NODES).map(node) {
        install(&cluster, &on, released);
    }
    let cluster = cluster.founded(3, 1);

    cluster.skep_ok("node-1", "network create --attachable front");
    let global =
        "--mode global --network front --update-parallelism 2 --update-monitor 100ms skep/hello";
    let mount =
        "--mount type=volume,src=disk,dst=/disk,volume-opt=type=tmpfs,volume-opt=device=tmpfs";
    let site = "--replicas 2 --update-monitor 100ms --route http://site.test,port=80 skep/hello";
    let route = "--route http://test,port=80";
    for service in [
        format!("--name stays --publish {PORT}:80 {route} {mount} {global}"),
        format!("--name changes {global}"),
        format!("--name site {site}"),
    ] {
        cluster.skep_ok("node-1", &format!("service create {service}"));
    }

    for on in (1..=NODES).map(node) {
        let run = format!("run -d --name solo-{on} --network front skep/hello");
        cluster.skep_ok(&on, &run);
    }
    cluster
}

/// Returns the IDs and processes of the containers that must outlive the upgrade.
fn lasting_containers(cluster: &Cluster) -> BTreeSet<String> {
    let tasks = cluster.running("node-1", "stays").into_iter();
    let tasks = tasks.map(|task| format!("{} {}", task["id"], task["pid"]));
    let standalone = (1..=NODES).map(node).map(|on| {
        let inspect = "container inspect -f {{.Id}},{{.State.Pid}},{{.State.Status}}";
        let found = cluster.skep_ok(&on, &format!("{inspect} solo-{on}"));
        assert!(found.trim().ends_with(",running"), "{on}: {found}");
        found
    });
    tasks.chain(standalone).collect()
}

fn has_risen(cluster: &Cluster) -> bool {
    let events = cluster.skep_ok("node-1", "events --since rev:0 --until 0s -f type=cluster");
    events.contains(&format!("featurelevel.new={KNOWN}"))
}

fn site_works(cluster: &Cluster) {
    routes_are_served(cluster);
    cluster.skep_ok("node-1", "service update --force site");
    routes_are_served(cluster);
}

fn refuses_new_features(cluster: &Cluster) {
    let database = "--name db --mount type=volume,src=rows,dst=/rows skep/hello";
    for line in [
        "swarm update --host-firewall",
        "service update -d --standby on site",
        &format!("service create -d --standby on {database}"),
    ] {
        let output = cluster.skep_output("node-2", line);
        let is_refused = output.code != 0 && output.err.contains("on all managers");
        assert!(is_refused, "{line}: {output:?}");
    }
}

fn upgrade_each_node(cluster: &Cluster, released: &Path) {
    let current = Path::new(SKEP);

    // Who gets which release, and who leads then. Until the level has risen there is a way back.
    for (on, program, leader) in [
        ("node-2", current, "node-1"),
        ("node-3", current, "node-3"),
        ("node-3", released, "node-2"),
        ("node-1", current, "node-3"),
    ] {
        install(cluster, on, program);
        lead(cluster, leader);
        works(cluster);
        site_works(cluster);
        assert!(!has_risen(cluster));
        refuses_new_features(cluster);
    }

    // The worker comes last, so it runs the last release at the new level.
    for on in ["node-3", "node-4"] {
        install(cluster, on, current);
        cluster.until("the level is that of this release", || has_risen(cluster));
        works(cluster);
        site_works(cluster);
    }
}

#[test]
fn a_loaded_cluster_is_upgraded_and_loses_no_container_and_no_request() {
    let released = releases::binary();
    let cluster = released_cluster(&released);
    let before = lasting_containers(&cluster);
    assert_eq!(before.len(), 2 * NODES);

    let at = |number, port| SocketAddr::from((cluster.lab.address(&node(number)).unwrap(), port));
    let ports = (1..=NODES).map(|number| at(number, PORT));
    // The third node goes back to the last release, whose proxy does not take over the ports of another.
    let proxies = [1, 2, 4].map(|number| at(number, 80));
    let load = Load::new(ports.chain(proxies).collect(), REQUESTS_PER_SECOND);
    cluster.until("each node serves the port", || {
        let is_answered = cluster.lab.in_network("outside", || load.is_answered());
        is_answered.unwrap()
    });

    std::thread::scope(|scope| {
        let _stop = Stop(&load);
        scope.spawn(|| cluster.lab.in_network("outside", || load.run()).unwrap());
        upgrade_each_node(&cluster, &released);
    });

    load.was_real();
    assert_eq!(load.seen().lost, [""; 0]);
    assert_eq!(lasting_containers(&cluster), before);
    standalone_container_works(&cluster, "node-4");
    stops_cleanly(&cluster, "node-4");
}

/// A standalone container that the earlier release started resolves names, and can be stopped.
fn standalone_container_works(cluster: &Cluster, on: &str) {
    let found = cluster.skep_ok(on, &format!("exec solo-{on} /hello resolve solo-node-1"));
    assert_eq!(found.lines().count(), 1, "{found}");

    cluster.skep_ok(on, &format!("stop solo-{on}"));
    assert_eq!(cluster.skep_ok(on, &format!("wait solo-{on}")).trim(), "0");
}

/// A container that the earlier release started gets its stop signal, and its volume is unmounted when it has stopped.
fn stops_cleanly(cluster: &Cluster, on: &str) {
    let mounted = || {
        cluster
            .shell(on, "cat /proc/mounts")
            .contains("/store/data/volumes/disk/")
    };
    let running = cluster.running("node-1", "stays");
    let id = &running.iter().find(|it| it["node"] == on).unwrap()["id"];
    assert!(mounted());
    cluster.skep_ok("node-1", &format!("node update --availability drain {on}"));
    let task = || {
        let tasks = cluster.list("node-1", &["service", "ps", "stays"]);
        tasks.into_iter().find(|it| it["id"] == *id).unwrap()
    };
    cluster.until("the task has stopped", || task()["state"] == "shutdown");
    assert_eq!(task()["exit_code"], 0);
    assert!(!mounted());
}

#[test]
fn running_tasks_get_ipv6_with_the_upgrade_of_their_node() {
    let on = "node-1";
    let released = releases::binary();
    let cluster = Cluster::bare(SKEP, 1);
    install(&cluster, on, &released);
    let cluster = cluster.founded(1, 0);
    let address = format!("{}\n", ipv6::advertise(&cluster, 1)[0]);
    for options in ["--name plain", "--name published --publish 8080:80"] {
        let create = format!("service create --update-monitor 100ms {options} skep/hello");
        cluster.skep_ok(on, &create);
    }
    cluster.skep_ok(on, "run -d --name standalone skep/hello");
    let get = |exec: &str| cluster.skep_output(on, &format!("{exec} /hello get {}", ipv6::URL));
    let pids = || ["plain", "published"].map(|name| cluster.running(on, name)[0]["pid"].clone());
    assert_ne!(get("task exec plain").code, 0);
    let before = pids();

    install(&cluster, on, Path::new(SKEP));
    for exec in ["task exec plain", "task exec published"] {
        cluster.until(exec, || get(exec).out == address);
    }
    assert_eq!(pids(), before);

    // It may have set up a VPN or a firewall for IPv4 only.
    assert!(get("exec standalone").err.contains("failed"));
    cluster.skep_ok(on, "restart standalone");
    assert_eq!(get("exec standalone").out, address);
}
