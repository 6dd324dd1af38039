//! PostgreSQL under writes on a local volume that moves between nodes, while those nodes and the leader are killed.

use std::path::Path;

use skep_harness::cluster::{Cluster, CommandOutput};
use skep_harness::programs;

use crate::SKEP;
use crate::services::programs::load_image;
use crate::volumes::shared_disk::{DATABASE, has_every_commit, lines, reporting, reports};

/// Waits until the database commits on this node.
fn commits_on(cluster: &Cluster, node: &str, out: &Path) {
    cluster.until(&format!("it runs on {node}"), || {
        cluster
            .running("node-1", "db")
            .iter()
            .map(|it| &it["node"])
            .eq([node])
    });
    let before = lines(&out.join("committed")).len();
    cluster.until("it commits", || {
        lines(&out.join("committed")).len() > before + 10
    });
}

/// Moves the volume to node 3, and runs `fault` once the tasks are being stopped.
fn move_with(cluster: &Cluster, fault: impl FnOnce()) -> CommandOutput {
    std::thread::scope(|scope| {
        let moving = scope.spawn(|| cluster.skep_output("node-1", "volume move rows --to node-3"));
        cluster.until("the tasks are being stopped", || {
            let tasks = cluster
                .try_list("node-1", &["service", "ps", "db"])
                .unwrap_or_default();
            tasks
                .iter()
                .any(|it| it["state"] == "pending" && it.to_string().contains("is being moved"))
        });
        fault();
        moving.join().unwrap()
    })
}

fn deploy(cluster: &Cluster, out: &Path) {
    load_image(cluster, &programs::postgres());
    cluster.skep_ok("node-1", "node update --availability pause node-3");
    let create = format!(
        "service create -d --name db --constraint node.role==worker --restart-delay 100ms --mount source=rows,target=/rows \
         {} postgres:15 sh -c",
        reporting(out)
    );
    cluster.skep(
        "node-1",
        &create
            .split_whitespace()
            .chain([DATABASE])
            .collect::<Vec<_>>(),
    );
    commits_on(cluster, "node-2", out);
    // It ignores its stop signal, so each move stays in one phase until the test has caused its fault.
    cluster.skep_ok(
        "node-1",
        "service create -d --name reader --constraint node.role==worker --restart-delay 100ms --stop-grace-period 10m \
         --mount source=rows,target=/rows,readonly postgres:15 sleep 3600",
    );
    cluster.until("the reader runs", || {
        cluster.running("node-1", "reader").len() == 1
    });
    let refused = cluster.skep_output("node-1", "volume move rows --to node-3");
    assert!(
        refused.code == 1 && refused.err.contains("paused or drained"),
        "{refused:?}"
    );
    cluster.skep_ok("node-1", "node update --availability active node-3");
}

#[test]
#[ignore = "slow tier"]
fn postgres_keeps_every_commit_through_moves_and_kills() {
    let directory = reports();
    let out = directory.path();
    let cluster = Cluster::up(SKEP, 1, 2);
    deploy(&cluster, out);
    let end_reader = |node| {
        let readers = cluster.skep_ok(node, "container ls --format {{.Names}}");
        let reader = readers.lines().find(|it| it.starts_with("reader")).unwrap();
        cluster.skep_ok(node, &format!("container kill {reader}"));
    };
    for victim in ["node-3", "node-2"] {
        let ended = move_with(&cluster, || cluster.lab.kill(victim).unwrap());
        assert!(
            ended.code == 1 && ended.err.contains("rows stays on node-2"),
            "{ended:?}"
        );
        if victim == "node-3" {
            end_reader("node-2");
        }
        cluster.start(victim);
        cluster.until("all nodes are up", || cluster.ready() == 3);
        commits_on(&cluster, "node-2", out);
        cluster.until("the reader runs", || {
            cluster.running("node-1", "reader").len() == 1
        });
    }
    let ended = move_with(&cluster, || {
        cluster.lab.kill_daemon("node-1").unwrap();
        cluster.start("node-1");
        cluster.until("the manager is back", || cluster.ready() == 3);
        end_reader("node-2");
    });
    // The client may have lost its connection; a repeated command waits for the same move.
    let again = cluster.skep_output("node-1", "volume move rows --to node-3");
    assert_eq!(again.code, 0, "{ended:?} {again:?}");
    commits_on(&cluster, "node-3", out);
    cluster.until("the reader has followed", || {
        cluster
            .running("node-1", "reader")
            .iter()
            .any(|it| it["node"] == "node-3")
    });
    cluster.skep_ok("node-1", "service rm reader");
    end_reader("node-3");

    cluster.until("the old copy is marked", || {
        cluster
            .skep_ok("node-2", "volume ls")
            .contains("moved to node-3")
    });
    let inode = || {
        let path = cluster.skep_ok("node-2", "volume inspect --format {{.Mountpoint}} rows");
        let path = path.trim();
        cluster.shell(
            "node-2",
            &format!("find {path} -name pg_control -printf '%i %B@'"),
        )
    };
    let before = inode();
    cluster.until("the drain moves it back", || {
        cluster
            .skep_output("node-1", "node drain --wait --move-volumes node-3")
            .code
            == 0
    });
    commits_on(&cluster, "node-2", out);
    assert_eq!(inode(), before, "the old copy is patched");
    has_every_commit(&cluster, "node-2", out);
}
