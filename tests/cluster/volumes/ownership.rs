//! A service keeps its local volume through updates, a redeploy, the loss of its node and a restore of the managers.

use serde_json::Value;
use skep_harness::cluster::Cluster;

use crate::security::secrets::{cluster, inside_each};

const CREATE: &str = "service create --name db --init --constraint node.role==worker --restart-delay 0s --update-monitor 200ms \
                      --lost-after 3s --on-volume-loss wait --mount source=rows,target=/rows box:1 sleep 600";

fn sh(cluster: &Cluster, script: &str) -> String {
    inside_each(cluster, "db", 1, script).remove(0)
}

/// Waits until the only task runs on a node, and returns it.
fn runs_on(cluster: &Cluster, node: &str) -> Value {
    let mut tasks = Vec::new();
    cluster.until(&format!("db runs on {node}"), || {
        tasks = cluster.running("node-1", "db");
        tasks.iter().map(|it| &it["node"]).eq([node])
    });
    tasks.remove(0)
}

/// The worker that runs the task, and the other worker.
fn workers(cluster: &Cluster) -> (&'static str, &'static str) {
    if cluster.running("node-1", "db")[0]["node"] == "node-2" {
        ("node-2", "node-3")
    } else {
        ("node-3", "node-2")
    }
}

/// Starts a cluster in which `db` has written one line. Returns it with the two workers, as [`workers`] does.
fn cluster_with_data() -> (Cluster, &'static str, &'static str) {
    let cluster = cluster(1, 2);
    cluster.skep_ok("node-1", CREATE);
    sh(&cluster, "echo first >/rows/log");
    let (home, other) = workers(&cluster);
    (cluster, home, other)
}

/// Continues on `other` with an empty volume while `home` is off, writes a line, and starts `home` again.
fn replace_the_copy(cluster: &Cluster, home: &str, other: &str) {
    cluster.lab.kill(home).unwrap();
    cluster.until("the node is down", || cluster.ready() == 2);
    cluster.skep_ok("node-1", "volume use rows --empty");
    runs_on(cluster, other);
    sh(cluster, "echo second >>/rows/log");
    cluster.start(home);
    cluster.until("the node is back", || cluster.ready() == 3);
}

fn refused(cluster: &Cluster, line: &str, words: &str) {
    let output = cluster.skep_output("node-1", line);
    assert!(
        output.code != 0 && output.err.contains(words),
        "{line}: {output:?}"
    );
}

fn copies(cluster: &Cluster) -> String {
    cluster.skep_ok(
        "node-1",
        "volume ls --cluster --format {{.Name}}@{{.Node}}={{.Status}}",
    )
}

#[test]
#[ignore = "slow tier"]
fn a_volume_survives_updates_scaling_and_a_redeploy() {
    let (cluster, home, other) = cluster_with_data();
    let task = runs_on(&cluster, home);
    refused(&cluster, &format!("node drain {home}"), "--move-volumes");
    cluster.skep_ok(
        "node-1",
        &format!("node drain --plan --move-volumes {home}"),
    );
    refused(
        &cluster,
        &format!("service update --constraint-add node.hostname=={other} db"),
        "volume move rows",
    );
    refused(
        &cluster,
        &format!("volume rm rows --node {home}"),
        "current copy of db.1",
    );
    refused(
        &cluster,
        "service update --label-add skep.on-volume-loss=never db",
        "expected wait or empty",
    );
    assert_eq!(runs_on(&cluster, home)["id"], task["id"]);
    cluster.skep_ok(
        "node-1",
        &format!("node update --availability pause {home}"),
    );
    let migration = [
        "--before-update",
        "box:1",
        "sh -c 'echo migrated >>/rows/log'",
    ];
    cluster.skep(
        "node-1",
        &[&["service", "update", "--force"], &migration[..], &["db"]].concat(),
    );
    cluster.skep_ok("node-1", "service scale db=0");
    cluster.until("no task holds the volume", || {
        !cluster
            .skep_ok(home, "volume inspect rows")
            .contains("db.1")
    });
    assert_eq!(cluster.skep_ok(home, "volume prune --all --force"), "");
    cluster.skep_ok("node-1", "service rm db");
    cluster.skep_ok("node-1", CREATE);
    cluster.skep_ok(
        "node-1",
        &format!("node update --availability active {home}"),
    );
    assert_eq!(sh(&cluster, "cat /rows/log"), "first\nmigrated\n");
}

#[test]
#[ignore = "slow tier"]
fn a_task_waits_for_its_lost_volume_until_the_user_decides() {
    let (cluster, home, other) = cluster_with_data();
    cluster.lab.kill(home).unwrap();
    cluster.until("the task says for what it waits", || {
        let tasks = cluster.skep_ok("node-1", "service ps --no-trunc db");
        tasks.contains(&format!("waiting for {home}"))
            && tasks.contains("skep volume use rows --empty")
    });
    cluster.skep_ok("node-1", "volume use rows --empty");
    let message = runs_on(&cluster, other)["message"].to_string();
    assert!(
        message.contains(&format!("earlier data of volume rows is on {home}")),
        "{message}"
    );
    assert_eq!(
        sh(&cluster, "echo second >>/rows/log; cat /rows/log"),
        "second\n"
    );
    cluster.start(home);
    cluster.until("the node is back", || cluster.ready() == 3);
    assert!(copies(&cluster).contains(&format!("rows@{home}=outdated")));
}

#[test]
#[ignore = "slow tier"]
fn nodes_correct_the_volume_records_of_restored_managers() {
    let (cluster, home, other) = cluster_with_data();
    replace_the_copy(&cluster, home, other);

    // The backup says that the data is on `other`.
    cluster.skep_ok("node-1", "swarm backup -o /tmp/backup");
    cluster.skep_ok("node-1", &format!("volume use rows --node {home}"));
    runs_on(&cluster, home);
    sh(&cluster, "echo third >>/rows/log");
    cluster.skep_ok("node-1", "swarm leave --force");
    cluster.skep_ok("node-1", "swarm restore /tmp/backup");
    runs_on(&cluster, home);
    assert_eq!(sh(&cluster, "cat /rows/log"), "first\nthird\n");
    cluster.until("the copy of the backup is outdated", || {
        copies(&cluster).contains(&format!("rows@{other}=outdated"))
    });
}

#[test]
#[ignore = "slow tier"]
fn an_outdated_copy_is_set_aside() {
    let (cluster, home, other) = cluster_with_data();
    replace_the_copy(&cluster, home, other);
    cluster.skep_ok("node-1", &format!("volume use rows --node {home}"));
    runs_on(&cluster, home);

    cluster.skep_ok("node-1", "service update --on-volume-loss empty db");
    let drained = cluster.skep_output("node-1", &format!("node drain --wait {home}"));
    assert!(
        drained.code == 0
            && drained
                .err
                .contains(&format!("volume rows stays on {home}")),
        "{drained:?}"
    );
    runs_on(&cluster, other);
    assert_eq!(sh(&cluster, "echo /rows/*"), "/rows/*\n");
    cluster.skep_ok(other, "volume prune --all --force");
    let names = cluster.skep_ok(other, "volume ls -q");
    let aside = names.lines().find(|it| it.starts_with("rows.outdated-"));
    let format = "--format={{.Mountpoint}}";
    let path = cluster.skep(other, &["volume", "inspect", format, aside.unwrap()]);
    let log = cluster.shell(other, &format!("cat {}/log", path.trim()));
    assert_eq!(log, "second\n");
    cluster.skep_ok("node-1", &format!("volume rm rows --node {home}"));
    cluster.until("the copy is gone", || !copies(&cluster).contains(home));
}

#[test]
fn a_volume_moves_with_its_data_and_its_task() {
    let (cluster, home, other) = cluster_with_data();
    refused(&cluster, &format!("node drain {home}"), "--move-volumes");

    cluster.skep_ok("node-1", &format!("volume move rows --to {other}"));

    runs_on(&cluster, other);
    assert_eq!(sh(&cluster, "cat /rows/log"), "first\n");
}
