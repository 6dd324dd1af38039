//! A service keeps its local volume through updates, a redeploy, the loss of its node and a restore of the managers.

use serde_json::Value;
use skep_harness::cluster::Cluster;

use crate::secrets::{cluster, inside_each};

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

fn refused(cluster: &Cluster, line: &str, words: &str) {
    let output = cluster.tried("node-1", line);
    assert!(
        output.code != 0 && output.err.contains(words),
        "{line}: {output:?}"
    );
}

fn copies(cluster: &Cluster) -> String {
    cluster.typed(
        "node-1",
        "volume ls --cluster --format {{.Name}}@{{.Node}}={{.Status}}",
    )
}

fn planned_changes_keep_the_data(cluster: &Cluster, home: &str, other: &str) {
    let task = runs_on(cluster, home);
    refused(cluster, &format!("node drain {home}"), "--move-volumes");
    refused(
        cluster,
        &format!("service update --constraint-add node.hostname=={other} db"),
        "volume move rows",
    );
    refused(
        cluster,
        &format!("volume rm rows --node {home}"),
        "current copy of db.1",
    );
    refused(
        cluster,
        "service update --label-add skep.on-volume-loss=never db",
        "expected wait or empty",
    );
    assert_eq!(runs_on(cluster, home)["id"], task["id"]);
    cluster.typed(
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
    cluster.typed("node-1", "service scale db=0");
    cluster.until("no task holds the volume", || {
        !cluster.typed(home, "volume inspect rows").contains("db.1")
    });
    assert_eq!(cluster.typed(home, "volume prune --all --force"), "");
    cluster.typed("node-1", "service rm db");
    cluster.typed("node-1", CREATE);
    cluster.typed(
        "node-1",
        &format!("node update --availability active {home}"),
    );
    assert_eq!(sh(cluster, "cat /rows/log"), "first\nmigrated\n");
}

fn the_user_decides_after_a_loss(cluster: &Cluster, home: &str, other: &str) {
    cluster.lab.kill(home).unwrap();
    cluster.until("the task says for what it waits", || {
        let tasks = cluster.typed("node-1", "service ps --no-trunc db");
        tasks.contains(&format!("waiting for {home}"))
            && tasks.contains("skep volume use rows --empty")
    });
    cluster.typed("node-1", "volume use rows --empty");
    let message = runs_on(cluster, other)["message"].to_string();
    assert!(
        message.contains(&format!("earlier data of volume rows is on {home}")),
        "{message}"
    );
    assert_eq!(
        sh(cluster, "echo second >>/rows/log; cat /rows/log"),
        "second\n"
    );
    cluster.start(home);
    cluster.until("the node is back", || cluster.ready() == 3);
    assert!(copies(cluster).contains(&format!("rows@{home}=outdated")));
}

/// The backup says that the data is on `other`.
fn nodes_correct_restored_managers(cluster: &Cluster, home: &str) {
    cluster.typed("node-1", "swarm backup -o /tmp/backup");
    cluster.typed("node-1", &format!("volume use rows --node {home}"));
    runs_on(cluster, home);
    sh(cluster, "echo third >>/rows/log");
    cluster.typed("node-1", "swarm leave --force");
    cluster.typed("node-1", "swarm restore /tmp/backup");
    runs_on(cluster, home);
    assert_eq!(sh(cluster, "cat /rows/log"), "first\nmigrated\nthird\n");
}

fn an_outdated_copy_is_set_aside(cluster: &Cluster, home: &str, other: &str) {
    cluster.typed("node-1", "service update --on-volume-loss empty db");
    let drained = cluster.tried("node-1", &format!("node drain --wait {home}"));
    assert!(
        drained.code == 0
            && drained
                .err
                .contains(&format!("volume rows stays on {home}")),
        "{drained:?}"
    );
    runs_on(cluster, other);
    assert_eq!(sh(cluster, "echo /rows/*"), "/rows/*\n");
    cluster.typed(other, "volume prune --all --force");
    let names = cluster.typed(other, "volume ls -q");
    let aside = names.lines().find(|it| it.starts_with("rows.outdated-"));
    let format = "--format={{.Mountpoint}}";
    let path = cluster.skep(other, &["volume", "inspect", format, aside.unwrap()]);
    let log = cluster.shell(other, &format!("cat {}/log", path.trim()));
    assert_eq!(log, "second\n");
    cluster.typed("node-1", &format!("volume rm rows --node {home}"));
    cluster.until("the copy is gone", || !copies(cluster).contains(home));
}

#[test]
fn a_volume_moves_with_its_data_and_its_task() {
    let cluster = cluster(1, 2);
    cluster.typed("node-1", CREATE);
    sh(&cluster, "echo first >/rows/log");
    let (home, other) = workers(&cluster);
    refused(&cluster, &format!("node drain {home}"), "--move-volumes");

    cluster.typed("node-1", &format!("volume move rows --to {other}"));

    runs_on(&cluster, other);
    assert_eq!(sh(&cluster, "cat /rows/log"), "first\n");
}

#[test]
#[ignore = "slow tier"]
fn a_service_never_loses_sight_of_its_volume() {
    let cluster = cluster(1, 2);
    cluster.typed("node-1", CREATE);
    sh(&cluster, "echo first >/rows/log");
    let (home, other) = workers(&cluster);
    planned_changes_keep_the_data(&cluster, home, other);
    the_user_decides_after_a_loss(&cluster, home, other);
    nodes_correct_restored_managers(&cluster, home);
    an_outdated_copy_is_set_aside(&cluster, home, other);
}
