//! Machines cloned from a node, and managers that have lost durable Raft state.

use std::collections::BTreeSet;

use skep_harness::cluster::Cluster;

use crate::SKEP;

const DATA_ROOT: &str = "/run/lab/store/data";

fn run(cluster: &Cluster, on: &str, argv: &[&str]) {
    let output = cluster.run(on, argv);
    assert_eq!(output.code, 0, "{argv:?} on {on}: {}", output.err);
}

fn logs(cluster: &Cluster, on: &str) -> String {
    String::from_utf8_lossy(&cluster.lab.logs(on).unwrap()).into_owned()
}

fn global(cluster: &Cluster, tasks: usize) -> BTreeSet<String> {
    let create = ["service", "create", "-q", "--name", "web"];
    let how = ["--mode", "global", "skep/hello"];
    cluster.skep("node-1", &[&create[..], &how[..]].concat());
    cluster.until("it runs on all", || processes(cluster).len() == tasks);
    processes(cluster)
}

fn processes(cluster: &Cluster) -> BTreeSet<String> {
    let tasks = cluster.running("node-1", "web");
    let named = tasks.iter();
    named
        .map(|task| format!("{} {} {}", task["node"], task["id"], task["pid"]))
        .collect()
}

fn managers(cluster: &Cluster) -> String {
    let format = "{{.Hostname}} {{.ManagerStatus}}";
    cluster.skep("node-1", &["node", "ls", "--format", format])
}

fn takes_changes(cluster: &Cluster, name: &str) {
    cluster.until("a change is accepted", || {
        let made = cluster.attempt("node-1", &["network", "create", name]);
        made.code == 0
    });
}

#[test]
#[ignore = "slow tier"]
fn a_manager_with_a_wiped_log_stays_out_until_promoted_again() {
    let cluster = Cluster::up(SKEP, 3, 0);
    let before = global(&cluster, 3);
    cluster.lab.kill_daemon("node-3").unwrap();
    let manager = format!("{DATA_ROOT}/manager");
    run(&cluster, "node-3", &["rm", "-r", &manager]);
    cluster.start("node-3");
    cluster.until("its log says what to do", || {
        logs(&cluster, "node-3").contains("this manager's log is gone")
    });
    cluster.until("its worker is there", || cluster.ready() == 3);
    assert_eq!(processes(&cluster), before);
    takes_changes(&cluster, "during");
    cluster.until("it counts as unreachable", || {
        managers(&cluster).contains("node-3 Unreachable")
    });

    cluster.skep("node-1", &["node", "demote", "node-3"]);
    cluster.skep("node-1", &["node", "promote", "node-3"]);
    cluster.until("it is a manager again", || {
        managers(&cluster).contains("node-3 Reachable")
    });
    // It counts: two of three are enough, and it is one of them.
    cluster.lab.kill_daemon("node-2").unwrap();
    takes_changes(&cluster, "after");
    assert_eq!(processes(&cluster), before);
}

/// How often node-5 logged that it is a copy.
fn stops(cluster: &Cluster) -> usize {
    let output = logs(cluster, "node-5");
    output.matches("this machine stops taking part").count()
}

/// Gives another machine all that `origin` has on its disk, as a copied virtual machine has. Both daemons are off then.
fn clone(cluster: &Cluster, origin: &str, other: &str) {
    // Nodes have a /tmp of their own.
    let scratch = tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR")).unwrap();
    let copy = scratch.path().join("data");
    let copy = copy.to_str().unwrap();
    cluster.lab.kill_daemon(other).unwrap();
    cluster.lab.kill_daemon(origin).unwrap();
    run(cluster, origin, &["cp", "-a", DATA_ROOT, copy]);
    run(cluster, other, &["rm", "-r", DATA_ROOT]);
    run(cluster, other, &["cp", "-a", copy, DATA_ROOT]);
}

#[test]
#[ignore = "slow tier"]
fn a_cloned_node_is_refused_without_harm() {
    let cluster = Cluster::bare(SKEP, 5);
    cluster.skep("node-1", &["swarm", "init"]);
    for (node, role) in [
        ("node-2", "manager"),
        ("node-3", "manager"),
        ("node-4", "worker"),
    ] {
        cluster.join(node, role);
    }
    cluster.until("all are ready", || cluster.ready() == 4);
    // Beats that take longer than a worker waits for its answer.
    let slow = ["--heartbeat-period", "1500ms", "--down-after", "6s"];
    cluster.skep("node-1", &[&["swarm", "update"], &slow[..]].concat());
    let before = global(&cluster, 4);
    for origin in ["node-4", "node-3"] {
        let stops_before = stops(&cluster);
        clone(&cluster, origin, "node-5");
        // The node still counts as ready, so only a new session shows that it is back before its copy starts.
        let sessions = || cluster.logged(origin, "session opened manager");
        let sessions_before = sessions();
        cluster.start(origin);
        cluster.until("the original is back", || sessions() > sessions_before);
        cluster.until("all are ready", || cluster.ready() == 4);
        cluster.start("node-5");
        cluster.until("the copy is refused", || {
            let address = cluster.lab.address(origin).unwrap();
            let says = format!("the machine at {address} is node");
            logs(&cluster, "node-5").contains(&says)
        });
        takes_changes(&cluster, &format!("beside-{origin}"));
        cluster.until("the copy takes no part", || {
            stops(&cluster) == stops_before + 1
        });
        assert_eq!(processes(&cluster), before, "nothing was started anew");
        // The place of a node that is off for a while stays its own, also when both start again.
        cluster.lab.kill_daemon(origin).unwrap();
        cluster.lab.kill_daemon("node-5").unwrap();
        cluster.until("the node is down", || cluster.ready() == 3);
        cluster.start("node-5");
        cluster.until("the copy knows that it is one", || {
            stops(&cluster) == stops_before + 2
        });
        cluster.start(origin);
        cluster.until("the node is back", || cluster.ready() == 4);
        assert!(!logs(&cluster, origin).contains("too, and is up"));
        cluster.until("nothing was restarted", || processes(&cluster) == before);
        // The fix that the error message suggests.
        cluster.until("the copy leaves", || {
            cluster
                .attempt("node-5", &["swarm", "leave", "--force"])
                .code
                == 0
        });
        cluster.until("all are ready", || cluster.ready() == 4);
        assert_eq!(processes(&cluster), before);
    }
    cluster.join("node-5", "worker");
    cluster.until("it is a node of its own", || cluster.ready() == 5);
}

#[test]
#[ignore = "slow tier"]
fn a_cloned_manager_that_starts_first_neither_leads_nor_replaces_the_original() {
    let cluster = Cluster::bare(SKEP, 3).founded(2, 0);
    let both = || managers(&cluster).matches("Reachable").count() == 1;
    cluster.until("both vote", both);
    clone(&cluster, "node-2", "node-3");
    cluster.start("node-3");
    // With the vote of node-1 it would have a majority.
    let made = cluster.skep_output("node-3", "network create by-the-copy");
    assert_ne!(made.code, 0);
    assert_eq!(cluster.logged("node-3", "this manager leads"), 0);
    let refused = cluster.skep_output("node-3", "swarm leave");
    assert!(refused.err.contains("may be a copy"), "{refused:?}");
    cluster.start("node-2");
    cluster.until("the copy takes no part", || {
        cluster.logged("node-3", "stops taking part") > 0
    });
    cluster.skep_ok("node-3", "swarm leave --force");
    takes_changes(&cluster, "after");
    cluster.until("both vote", both);
}
