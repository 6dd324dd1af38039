//! Upgrades a cluster from an earlier release to this one, node by node, and checks that it works at every step.

#![expect(
    clippy::unwrap_used,
    reason = "a test ends where an expectation is broken"
)]

use std::collections::BTreeSet;
use std::io::{Read, Write};
use std::net::TcpStream;
use std::path::Path;

use skep_harness::cluster::{Cluster, node};
use skep_harness::releases::{self, LAST};
use skep_proto::level::{ClusterFeature, KNOWN};

const SKEP: &str = env!("CARGO_BIN_EXE_skep-tested");
/// Daemon and command line of a node.
const INSTALLED: &str = "/run/lab/bin/skep-tested";
const NODES: usize = 4;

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

#[test]
fn two_releases_run_side_by_side_and_no_container_stops() {
    upgrade_from(LAST, 8);
}

#[test]
fn a_cluster_of_the_third_release_is_upgraded_directly() {
    upgrade_from("f2da1717", 7);
}

#[test]
fn a_cluster_of_the_second_release_is_upgraded_directly() {
    upgrade_from("8efa3663", 6);
}

#[test]
fn a_cluster_of_the_first_release_is_upgraded_directly() {
    upgrade_from("08d0bc4", 5);
}

/// `level` is the feature level of the release.
fn upgrade_from(release: &str, level: u32) {
    let (former, this) = (releases::binary(release), Path::new(SKEP));
    let cluster = Cluster::bare(SKEP, NODES);
    (1..=NODES).for_each(|it| install(&cluster, &node(it), &former));
    let cluster = cluster.founded(3, 1);
    cluster.skep_ok("node-1", "network create front");
    let how =
        "--mode global --network front --update-parallelism 2 --update-monitor 100ms skep/hello";
    let mount =
        "--mount type=volume,src=disk,dst=/disk,volume-opt=type=tmpfs,volume-opt=device=tmpfs";
    for own in [&format!("--name stays {mount}"), "--name changes"] {
        cluster.skep_ok("node-1", &format!("service create {own} {how}"));
    }
    let has_routes = level >= ClusterFeature::Routes.level();
    if has_routes {
        let site =
            "--name site --replicas 2 --update-monitor 100ms --route http://site.test,port=80";
        cluster.skep_ok("node-1", &format!("service create {site} skep/hello"));
    }
    let site_works = || {
        if has_routes {
            routes_are_served(&cluster);
            cluster.skep_ok("node-1", "service update --force site");
            routes_are_served(&cluster);
        }
    };
    let containers = || -> BTreeSet<String> {
        let tasks = cluster.running("node-1", "stays");
        tasks
            .iter()
            .map(|it| format!("{} {}", it["id"], it["pid"]))
            .collect()
    };
    let risen = || {
        let output = cluster.skep_ok("node-1", "events --since rev:0 --until 0s -f type=cluster");
        output.contains(&format!("featurelevel.new={KNOWN}"))
    };
    let before = containers();
    assert_eq!(before.len(), NODES);
    // Who gets which release, and who leads then. Until the level has risen there is a way back.
    for (on, program, leader) in [
        ("node-2", this, "node-1"),
        ("node-3", this, "node-3"),
        ("node-3", &former, "node-2"),
        ("node-1", this, "node-3"),
    ] {
        install(&cluster, on, program);
        lead(&cluster, leader);
        works(&cluster);
        site_works();
        assert!(!risen());
    }
    for on in ["node-3", "node-4"] {
        install(&cluster, on, this);
        cluster.until("the level is that of this release", || {
            level == KNOWN || risen()
        });
        works(&cluster);
        site_works();
    }
    assert_eq!(containers(), before);
    stops_cleanly(&cluster, "node-4");
}

/// A container that the earlier release started gets its stop signal, and its volume is unmounted when it has stopped.
fn stops_cleanly(cluster: &Cluster, on: &str) {
    let mounted = || {
        cluster
            .shell(on, "cat /proc/mounts")
            .contains("/volumes/disk/")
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
