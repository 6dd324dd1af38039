//! PostgreSQL under writes is the only writer of its volume, and keeps its data when its node joins again.

use std::path::Path;

use skep_harness::cluster::Cluster;
use skep_harness::programs;

use crate::SKEP;
use crate::services::programs::load_image;
use crate::volumes::shared_disk::{DATABASE, has_every_commit, lines, reporting, reports};

/// PostgreSQL's smart shutdown waits for its client, so a stopping task commits until its grace period ends.
fn create(cluster: &Cluster, name: &str, out: &Path) {
    let create = format!(
        "service create -d --name {name} --constraint node.role==worker --update-order start-first --update-monitor 1s \
         --stop-signal TERM --stop-grace-period 4s --mount source=rows,target=/rows \
         {} postgres:15 sh -c",
        reporting(out)
    );
    let words: Vec<&str> = create.split_whitespace().chain([DATABASE]).collect();
    cluster.skep("node-1", &words);
}

fn keeps_every_commit(cluster: &Cluster, service: &str, out: &Path) {
    cluster.until("one task runs", || {
        cluster.running("node-1", service).len() == 1
            && cluster.skep_ok("node-2", "container ls -q").lines().count() == 1
    });
    let before = lines(&out.join("committed")).len();
    cluster.until("it commits", || {
        lines(&out.join("committed")).len() > before + 10
    });
    has_every_commit(cluster, "node-2", out);
}

#[test]
#[ignore = "slow tier"]
fn postgres_keeps_every_commit_in_a_start_first_update_a_rename_and_a_rejoin() {
    let directory = reports();
    let out = directory.path();
    let cluster = Cluster::up(SKEP, 1, 1);
    load_image(&cluster, &programs::postgres());
    create(&cluster, "db", out);
    keeps_every_commit(&cluster, "db", out);

    let updated = cluster.skep_output("node-1", "service update --force db");
    assert!(
        updated.code == 0 && updated.err.contains("stop-first instead of start-first"),
        "{updated:?}"
    );
    keeps_every_commit(&cluster, "db", out);

    cluster.skep_ok("node-1", "service rm db");
    create(&cluster, "store", out);
    keeps_every_commit(&cluster, "store", out);

    cluster.skep_ok("node-2", "swarm leave");
    cluster.skep_ok("node-1", "node rm --force node-2");
    assert_eq!(cluster.skep_ok("node-2", "volume prune --all --force"), "");
    cluster.join("node-2", "worker");
    assert_eq!(cluster.skep_ok("node-2", "volume prune --all --force"), "");
    keeps_every_commit(&cluster, "store", out);
}

#[test]
#[ignore = "slow tier"]
fn a_container_and_a_task_with_one_writer_exclude_each_other() {
    let cluster = Cluster::up(SKEP, 1, 0);
    cluster.skep_ok("node-1", "run -d --name side -v rows:/rows skep/hello");
    cluster.skep_ok(
        "node-1",
        "service create -d --name db --volume-writers one --mount source=rows,target=/rows skep/hello",
    );
    cluster.until("the task waits for the container", || {
        cluster
            .skep_ok("node-1", "service ps --no-trunc db")
            .contains("side writes to it")
    });

    cluster.skep_ok("node-1", "stop side");
    cluster.until("the task runs", || {
        cluster.running("node-1", "db").len() == 1
    });
    cluster.lab.kill_daemon("node-1").unwrap();
    cluster.start("node-1");
    cluster.until("the node is back", || cluster.ready() == 1);

    let refused = cluster.skep_output("node-1", "start side");
    assert!(
        refused.code != 0 && refused.err.contains("--volume-writers one"),
        "{refused:?}"
    );
    cluster.skep_ok("node-1", "run --rm -v rows:/rows:ro skep/hello exit 0");
}
