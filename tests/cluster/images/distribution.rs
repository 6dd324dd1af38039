//! Images loaded on one node are known and can be fetched in the whole cluster.

use std::collections::BTreeSet;
use std::io::{Seek, Write};

use serde_json::Value;
use skep_harness::cluster::{Cluster, CommandOutput};

use crate::SKEP;
use crate::support::archive::{PROGRAM, docker_save, oci_layout, root};

/// Runs `skep ARGS` in a node with these bytes as its standard input.
pub(crate) fn given(cluster: &Cluster, on: &str, args: &[&str], bytes: &[u8]) -> CommandOutput {
    let mut input = tempfile::tempfile().unwrap();
    input.write_all(bytes).unwrap();
    input.rewind().unwrap();
    let name = std::path::Path::new(SKEP).file_name().unwrap();
    let argv = [&[name.to_str().unwrap()], args].concat();
    let mut command = cluster.lab.command(on, &argv).unwrap();
    let output = command.stdin(input).output().unwrap();
    CommandOutput {
        code: output.status.code().unwrap_or(-1),
        out: String::from_utf8_lossy(&output.stdout).into_owned(),
        err: String::from_utf8_lossy(&output.stderr).into_owned(),
    }
}

fn import(cluster: &Cluster, on: &str, name: &str) {
    let output = given(cluster, on, &["image", "import", "-", name], &root(name));
    assert_eq!(output.code, 0, "{}{}", output.err, cluster.logs());
}

fn create(cluster: &Cluster, name: &str, replicas: &str, image: &str) {
    let before = [
        "service",
        "create",
        "-d",
        "--name",
        name,
        "--replicas",
        replicas,
    ];
    let after = [image, PROGRAM, "100000"];
    cluster.skep("node-1", &[&before[..], &after[..]].concat());
}

fn nodes(tasks: &[Value]) -> BTreeSet<String> {
    let names = tasks.iter().filter_map(|task| task["node"].as_str());
    names.map(str::to_owned).collect()
}

/// How many nodes hold an image.
fn holding(cluster: &Cluster, name: &str) -> Option<u64> {
    let images = cluster.try_list("node-1", &["image", "ls"])?;
    let image = images.iter().find(|image| image["name"] == name)?;
    image["nodes"].as_u64()
}

#[test]
#[ignore = "slow tier"]
fn an_image_loaded_on_one_worker_runs_everywhere_and_outlives_that_worker() {
    let cluster = Cluster::up(SKEP, 1, 2);
    import(&cluster, "node-3", "app:1");
    assert_eq!(holding(&cluster, "app:1"), Some(1));
    create(&cluster, "app", "3", "app:1");
    cluster.until("three nodes run it", || {
        nodes(&cluster.running("node-1", "app")).len() == 3
    });
    cluster.until("three nodes hold it", || {
        holding(&cluster, "app:1") == Some(3)
    });
    runs_only_where_it_was_built(&cluster);
    cluster.lab.kill("node-3").unwrap();
    for (service, replicas) in [("app", 3), ("solo", 1)] {
        cluster.until("the others run it", || {
            let tasks = cluster.running("node-1", service);
            tasks.len() == replicas && !nodes(&tasks).contains("node-3")
        });
    }
    cluster.until("two nodes have the image again", || {
        ["node-1", "node-2"]
            .iter()
            .all(|node| has(&cluster, node, "solo:1"))
    });
}

fn has(cluster: &Cluster, node: &str, name: &str) -> bool {
    let images = cluster.list("node-1", &["image", "ls", name]);
    let digest = images[0]["digest"].as_str().unwrap();
    cluster.attempt(node, &["image", "inspect", digest]).code == 0
}

/// Node 3 builds an image and runs its only task. Another node gets a copy, which it does not prune.
fn runs_only_where_it_was_built(cluster: &Cluster) {
    let built = given(
        cluster,
        "node-3",
        &["build", "-t", "solo:1", "-"],
        b"FROM app:1\nWORKDIR /solo",
    );
    assert_eq!(built.code, 0, "{built:?}");
    let others = ["node-1", "node-2"];
    let set = |availability: &str| {
        for node in others {
            cluster.skep_ok(
                "node-1",
                &format!("node update --availability {availability} {node}"),
            );
        }
    };
    set("pause");
    create(cluster, "solo", "1", "solo:1");
    cluster.until("one task runs, and two nodes have its image", || {
        cluster.running("node-1", "solo").len() == 1 && holding(cluster, "solo:1") == Some(2)
    });
    set("active");
    let spare = others
        .into_iter()
        .find(|it| has(cluster, it, "solo:1"))
        .unwrap();
    assert!(
        !cluster
            .skep_ok(spare, "image prune -af")
            .contains("Deleted")
    );
    let digest = &cluster.list("node-1", &["image", "ls", "solo:1"])[0]["digest"];
    let refused = cluster.attempt(spare, &["image", "rm", digest.as_str().unwrap()]);
    assert!(refused.err.contains("service solo uses"), "{refused:?}");
}

#[test]
#[ignore = "slow tier"]
fn an_image_whose_only_holder_is_down_is_waited_for() {
    let cluster = Cluster::up(SKEP, 1, 1);
    import(&cluster, "node-2", "app:1");
    cluster.until("it is known who holds it", || {
        holding(&cluster, "app:1") == Some(1)
    });
    cluster.lab.kill("node-2").unwrap();
    cluster.until("node-2 is down", || cluster.ready() == 1);
    create(&cluster, "app", "1", "app:1");
    cluster.until("the task says who holds it", || {
        let tasks = cluster.list("node-1", &["service", "ps", "app"]);
        let status_text = |task: &Value| format!("{} {}", task["message"], task["error"]);
        tasks
            .iter()
            .any(|task| status_text(task).contains("is held only by node-2, which is down"))
    });
    let table = cluster.skep("node-1", &["service", "ps", "app"]);
    assert!(
        table.contains("is held only by node-2, which is down"),
        "{table}"
    );
    let waiting = cluster.list("node-1", &["service", "ps", "app"]);
    cluster.start("node-2");
    cluster.until("it continues by itself", || {
        cluster.running("node-1", "app").len() == 1
    });
    let running = cluster.running("node-1", "app");
    assert_eq!(waiting.len(), 1);
    assert_eq!(waiting[0]["id"], running[0]["id"], "no attempt was used up");
}

#[test]
#[ignore = "slow tier"]
fn both_archive_formats_load_and_an_invalid_one_leaves_nothing() {
    let cluster = Cluster::up(SKEP, 1, 1);
    let layer = root("layout");
    let load = |on: &str, bytes: &[u8]| given(&cluster, on, &["image", "load"], bytes);
    let whole = oci_layout("layout:1", &layer, &layer);
    let mut spoilt = layer.clone();
    spoilt[600] ^= 1;
    let wrong = oci_layout("wrong:1", &layer, &spoilt);
    for bad in [&b"no archive"[..], &whole[..whole.len() / 2], &wrong] {
        let ended = load("node-2", bad);
        assert_ne!(ended.code, 0);
        assert!(ended.err.trim().len() > 20, "a sentence: {}", ended.err);
        assert_eq!(ended.err.trim().lines().count(), 1, "{}", ended.err);
    }
    assert_eq!(holding(&cluster, "layout:1"), None);
    assert_eq!(holding(&cluster, "wrong:1"), None);

    let ended = load("node-2", &whole);
    assert_eq!(ended.code, 0, "{}", ended.err);
    let ended = load("node-1", &docker_save("saved:1", &root("saved")));
    assert_eq!(ended.code, 0, "{}", ended.err);
    for name in ["layout", "saved"] {
        create(&cluster, name, "2", &format!("{name}:1"));
        cluster.until("both nodes run it", || {
            nodes(&cluster.running("node-1", name)).len() == 2
        });
    }
}

#[test]
#[ignore = "slow tier"]
fn image_names_are_stable_and_unknown_images_are_refused() {
    let cluster = Cluster::up(SKEP, 1, 1);
    import(&cluster, "node-1", "app:1");
    let args = ["image", "import", "-", "app:1"];
    let output = given(&cluster, "node-2", &args, &root("another"));
    assert_eq!(output.code, 0, "{output:?}");
    assert!(output.err.contains("use another name"), "{}", output.err);

    // The name is the worker's own, and services keep the manager's image.
    let id_on = |node| cluster.skep_ok(node, "image inspect --format {{.Id}} app:1");
    assert_ne!(id_on("node-1"), id_on("node-2"));
    let built = given(
        &cluster,
        "node-2",
        &["build", "-t", "app:1", "-"],
        b"FROM app:1\nENV A=b",
    );
    assert!(
        built.code == 0 && built.err.contains("only this node"),
        "{built:?}"
    );
    create(&cluster, "app", "0", "app:1");
    let service = cluster.list("node-1", &["service", "inspect", "app"]);
    assert_eq!(service[0]["digest"], id_on("node-1").trim());

    let output = cluster.attempt(
        "node-1",
        &["service", "create", "-d", "--name", "none", "nowhere:1"],
    );
    assert_ne!(output.code, 0);
    assert!(output.err.contains("nowhere:1"), "{}", output.err);
}

#[test]
#[ignore = "slow tier"]
fn an_image_is_removed_without_a_leader_with_a_warning() {
    let cluster = Cluster::up(SKEP, 2, 0);
    import(&cluster, "node-1", "app:1");
    cluster.lab.kill_daemon("node-2").unwrap();

    let removed = cluster.skep_output("node-1", "image rm app:1");
    assert!(
        removed.code == 0 && removed.out.contains("Deleted: "),
        "{removed:?}"
    );
    assert!(removed.err.contains("may still have app:1"), "{removed:?}");
    let again = cluster.skep_output("node-1", "image rm app:1");
    assert!(
        again.code != 0 && again.err.contains("is not on this node"),
        "{again:?}"
    );

    // What the warning advises.
    cluster.start("node-2");
    cluster.until("the name is removed", || {
        cluster.skep_output("node-1", "image rm app:1").code == 0
    });
}
