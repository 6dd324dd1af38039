//! Stateful and fenced tasks on real daemons, through cuts, a frozen daemon, an election and a restart.

use std::collections::BTreeSet;
use std::path::Path;

use serde_json::Value;
use skep_harness::cluster::Cluster;

use crate::security::secrets::{cluster, run};

fn only(cluster: &Cluster, on: &str, service: &str) -> (String, String) {
    let mut tasks: Vec<Value> = Vec::new();
    cluster.until("one task runs", || {
        tasks = cluster.running(on, service);
        tasks.len() == 1
    });
    let text = |key: &str| tasks[0][key].as_str().unwrap().to_owned();
    (text("id"), text("node"))
}

fn is_down(cluster: &Cluster, node: &str) -> bool {
    let nodes = cluster
        .try_list("node-1", &["node", "ls"])
        .unwrap_or_default();
    nodes
        .iter()
        .any(|it| it["name"] == node && it["state"] == "down")
}

#[test]
fn a_task_with_a_volume_rides_out_a_cut_and_stays_with_its_data() {
    let cluster = cluster(1, 2);
    let create = "service create -d --name db --constraint node.role==worker --restart-delay 0s --stop-grace-period 1s \
                  --update-monitor 500ms --mount source=rows,target=/rows box:1 sleep 600";
    cluster.skep_ok("node-1", create);
    let (task, home) = only(&cluster, "node-1", "db");
    cluster.skep(
        "node-1",
        &["task", "exec", &task, "sh", "-c", "echo kept >/rows/file"],
    );
    // The other worker is the emptier one from here on.
    cluster.skep_ok(
        "node-1",
        &format!(
            "service create --name load --replicas 2 --constraint node.hostname=={home} skep/hello"
        ),
    );
    cluster.lab.cut(&home).unwrap();
    cluster.until("the node is down", || is_down(&cluster, &home));
    cluster.lab.heal(&home).unwrap();
    cluster.until("it is back", || {
        cluster.ready() == 3 && cluster.running("node-1", "load").len() == 2
    });
    assert_eq!(cluster.list("node-1", &["service", "ps", "db"]).len(), 1);
    cluster.skep_ok("node-1", "service update --force db");
    let (next, node) = only(&cluster, "node-1", "db");
    assert!(next != task && node == home, "{next} on {node}");
    assert_eq!(
        cluster.skep_ok("node-1", &format!("task exec {next} cat /rows/file")),
        "kept\n"
    );
    let plan = cluster
        .skep_output("node-1", &format!("drill plan node {home}"))
        .out;
    assert!(plan.contains("db waits 60s for this node"), "{plan}");
    cluster.skep_ok(
        "node-1",
        "swarm update --stateful-lost-after 0s --on-volume-loss empty",
    );
    cluster.lab.kill(&home).unwrap();
    cluster.until("it is replaced", || {
        only(&cluster, "node-1", "db").1 != home
    });
}

/// The writers of the shared file, in order, each once for each uninterrupted run of its lines.
fn writers(file: &Path) -> Vec<String> {
    let text = std::fs::read_to_string(file).unwrap_or_default();
    let mut writers: Vec<String> = text.lines().map(str::to_owned).collect();
    writers.dedup();
    writers
}

#[test]
fn fenced_tasks_never_write_at_the_same_time() {
    let cluster = cluster(3, 2);
    let shared = tempfile::tempdir_in("/var/tmp").unwrap();
    let (file, mount) = (
        shared.path().join("log"),
        format!("type=bind,source={},target=/out", shared.path().display()),
    );
    let options = [
        "--on-partition",
        "stop",
        "--on-volume-loss=empty",
        "--constraint",
        "node.role==worker",
        "--mount",
        &mount,
        "--env",
        "ME={{.Task.ID}}",
    ];
    run(
        &cluster,
        "writer",
        &options,
        "while :; do echo $ME >>/out/log; sleep 0.05; done",
    );
    let refused = cluster.skep_output("node-1", "service update --update-order start-first writer");
    assert!(
        refused.code != 0 && refused.err.contains("stop-first"),
        "{}",
        refused.err
    );
    let (first, node) = only(&cluster, "node-1", "writer");
    // The task outlives its first lease through an election and a restart of its daemon.
    let leased = std::time::Instant::now();
    let leader = cluster.leader("node-1").unwrap();
    cluster.lab.kill_daemon(&leader).unwrap();
    cluster.until("the daemon is gone", || !cluster.listens(&leader));
    cluster.start(&leader);
    // A new task shows that the node has a session again. On a slow machine, both outages together would outlast a lease.
    let create =
        format!("service create -d --name new --constraint node.hostname=={node} skep/hello");
    cluster.until("there is a leader", || cluster.ready() == 5);
    cluster.skep_ok("node-1", &create);
    only(&cluster, "node-1", "new");
    cluster.lab.stop_daemon(&node).unwrap();
    cluster.start(&node);
    cluster.until("the first lease is over", || {
        leased.elapsed() > skep_proto::task::LEASE && cluster.ready() == 5
    });
    assert_eq!(only(&cluster, "node-1", "writer").0, first);

    cluster.signal(&node, "STOP");
    cluster.until("a second task writes", || writers(&file).len() > 1);
    cluster.signal(&node, "CONT");
    cluster.until("all nodes are ready", || cluster.ready() == 5);
    let (second, node) = only(&cluster, "node-1", "writer");
    cluster.lab.cut(&node).unwrap();
    cluster.until("a third task writes", || writers(&file).len() > 2);
    let ended = cluster.skep_ok(&node, &format!("container inspect {second}"));
    assert!(ended.contains("its lease expired"), "{ended}");
    let writers = writers(&file);
    assert_eq!(writers[..2], [first, second]);
    assert_eq!(
        (writers.len(), writers.iter().collect::<BTreeSet<_>>().len()),
        (3, 3),
        "{writers:?}"
    );
}

#[test]
#[ignore = "slow tier"]
fn the_writer_of_a_share_outlasts_its_manager_and_stops_before_it_is_replaced() {
    let cluster = cluster(1, 3);
    let shared = tempfile::tempdir_in("/var/tmp").unwrap();
    let file = shared.path().join("log");
    // The lab has no file server. With this option, skep takes a directory for a share.
    let mount = format!(
        "--mount=type=bind,source={},target=/out",
        shared.path().display()
    );
    let options = [
        "--on-volume-loss=empty",
        "--constraint=node.role==worker",
        &mount,
        "--env=ME={{.Task.ID}}",
    ];
    run(
        &cluster,
        "writer",
        &options,
        "while :; do echo $ME >>/out/log; sleep 0.05; done",
    );
    let (first, node) = only(&cluster, "node-1", "writer");
    let size = || std::fs::metadata(&file).map_or(0, |about| about.len());
    let started = std::time::Instant::now();
    cluster.until("it has a lease", || started.elapsed().as_secs() > 8);

    cluster.lab.kill("node-1").unwrap();
    let lost = std::time::Instant::now();
    cluster.until("two leases are over", || {
        lost.elapsed() > 2 * skep_proto::task::LEASE
    });
    let before = size();
    cluster.until("it still writes", || size() > before);
    cluster.start("node-1");
    cluster.until("all nodes are ready", || cluster.ready() == 4);
    assert_eq!(writers(&file), [first.as_str()]);

    cluster.lab.cut(&node).unwrap();
    cluster.until("a second task writes", || writers(&file).len() > 1);
    let ended = cluster.skep_ok(&node, &format!("container inspect {first}"));
    assert!(ended.contains("its lease expired"), "{ended}");
    assert_eq!(writers(&file).len(), 2);
}
