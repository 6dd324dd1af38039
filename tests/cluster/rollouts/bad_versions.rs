//! Updates to unavailable or broken images from a registry: the running tasks keep serving, and the reason is reported.

use std::collections::BTreeSet;

use serde_json::{Value, json};
use skep_harness::cluster::{Cluster, CommandOutput};
use skep_harness::images::OciImage;
use skep_harness::registry::{Kind, Registry};

use crate::SKEP;
use crate::support::archive::{PROGRAM, shell_root};

/// Exit codes of a rollout.
const ROLLED_BACK: i32 = 10;
const PAUSED: i32 = 11;
const NO_NODE: i32 = 13;
const REFUSED: i32 = 15;

fn image(mark: &str) -> OciImage {
    OciImage::new(vec![shell_root(mark)], json!({"Cmd": [PROGRAM, "100000"]}))
}

fn update(cluster: &Cluster, image: &str, more: &[&str]) -> CommandOutput {
    let update = ["service", "update", "--image", image];
    cluster.attempt("node-1", &[&update[..], more, &["app"]].concat())
}

fn undo(cluster: &Cluster) {
    let undone = cluster.attempt("node-1", &["rollout", "undo", "app"]);
    assert_eq!(undone.code, 0, "{undone:?}");
}

fn serving(cluster: &Cluster) -> BTreeSet<String> {
    let tasks = cluster.running("node-1", "app");
    tasks.iter().map(|task| task["id"].to_string()).collect()
}

/// Some task of the service has ended like this, and says why.
fn says(cluster: &Cluster, state: &str, words: &str) {
    let tasks = cluster.list("node-1", &["service", "ps", "app"]);
    let says = |task: &Value| task["state"] == state && task.to_string().contains(words);
    assert!(tasks.iter().any(says), "{state}: {words}: {tasks:?}");
}

#[test]
#[ignore = "slow tier"]
fn a_broken_version_replaces_no_task_and_reports_why() {
    let plain = "--insecure-registry=outside:5000";
    let cluster = Cluster::up_with(SKEP, 1, 1, &[plain]);
    let mut registry = Registry::new(5000, Kind::Plain);
    let store = registry.store();
    image("1").put(&store, "app", "1");
    image("sick").put(&store, "app", "sick");
    image("other")
        .built_for("s390x")
        .put(&store, "app", "other");
    registry.start(&cluster);
    // The program takes no signal.
    let create = "service create -d --name app --replicas 2 --restart-delay 0s --stop-grace-period 100ms \
                  --update-order start-first --update-failure-action pause --update-monitor 1s --rollback-monitor 1s outside:5000/app:1";
    cluster.skep("node-1", &create.split_whitespace().collect::<Vec<_>>());
    cluster.until("two run", || serving(&cluster).len() == 2);
    let old = serving(&cluster);

    for (image, words) in [
        ("outside:5998/app:1", "cannot be reached"),
        ("outside:5000/app:none", "app has 1, other, sick"),
        ("outside:5000/none:1", "no repository none"),
    ] {
        let refused = update(&cluster, image, &[]);
        assert_eq!(refused.code, REFUSED, "{refused:?}");
        assert!(refused.err.contains(words), "{}", refused.err);
    }
    let history = cluster.list("node-1", &["rollout", "history", "app"]);
    assert_eq!(history.len(), 1, "nothing happened: {history:?}");

    let nowhere = update(&cluster, "outside:5000/app:other", &[]);
    assert_eq!(nowhere.code, NO_NODE, "{nowhere:?}");
    assert!(nowhere.err.contains("linux/s390x"), "{}", nowhere.err);
    undo(&cluster);

    let check = [
        "--health-cmd",
        "echo it hurts; exit 1",
        "--health-interval",
        "100ms",
        "--health-retries",
        "1",
    ];
    let sick = update(&cluster, "outside:5000/app:sick", &check);
    assert_eq!(sick.code, PAUSED, "{sick:?}");
    assert!(sick.err.contains("it hurts"), "{}", sick.err);
    says(&cluster, "failed", "it hurts");
    let status = [
        "service",
        "inspect",
        "--format",
        "{{.UpdateStatus.Message}}",
        "app",
    ];
    let status = cluster.skep("node-1", &status);
    assert!(status.contains("it hurts"), "{status}");
    undo(&cluster);

    // What a tag means is left to the nodes, who find none.
    let back = ["--no-resolve-image", "--update-failure-action", "rollback"];
    let missing = update(&cluster, "outside:5000/app:none", &back);
    assert_eq!(missing.code, ROLLED_BACK, "{missing:?}");
    says(&cluster, "rejected", "app has 1, other, sick");
    assert_eq!(serving(&cluster), old, "the same two serve all the time");

    for node in ["node-1", "node-2"] {
        let images = "/run/lab/store/data/images";
        let halves = format!("ls -A {images}/partial {images}/tmp {images}/leases");
        let left = cluster.run(node, &["sh", "-c", &halves]).out;
        let mut files = left
            .lines()
            .filter(|it| !it.is_empty() && !it.ends_with(':'));
        assert_eq!(files.next(), None, "{node}: {left}");
    }
}
