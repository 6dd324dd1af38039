//! Disaster recovery: clusters that lost their quorum or all their managers are recovered, and their containers keep
//! running.

use std::ops::RangeInclusive;
use std::sync::atomic::{AtomicBool, AtomicU32, Ordering};

use skep_harness::cluster::{Cluster, node};

use crate::SKEP;
use crate::security::roots::StopOnDrop;

/// A node's, in a lab.
const DATA_ROOT: &str = "/run/lab/store/data";

/// Made before the loss, on the worker that stays.
const WEB: [&str; 9] = [
    "service",
    "create",
    "--name",
    "web",
    "--replicas",
    "2",
    "--constraint",
    "node.role==worker",
    "skep/hello",
];

/// The container ids of the service's tasks that run, as `container ls` on the worker shows them, with the
/// process of each: what was not touched is equal.
fn processes(cluster: &Cluster, on: &str) -> Vec<(String, String)> {
    let listed = cluster.list(on, &["container", "ls"]);
    let mut seen: Vec<_> = listed
        .iter()
        .map(|it| (it["id"].to_string(), it["pid"].to_string()))
        .collect();
    seen.sort();
    seen
}

#[test]
#[ignore = "slow tier"]
fn force_new_cluster_on_the_last_manager_keeps_containers() {
    let cluster = Cluster::up(SKEP, 3, 1);
    cluster.skep("node-1", &WEB);
    let before = processes(&cluster, "node-4");
    assert_eq!(before.len(), 2);

    let refused = cluster.attempt("node-4", &["swarm", "init", "--force-new-cluster"]);
    assert!(
        refused.err.contains("this node is a worker"),
        "{}",
        refused.err
    );
    cluster.lab.kill("node-1").unwrap();
    cluster.lab.kill("node-2").unwrap();
    let out = cluster.skep("node-3", &["swarm", "init", "--force-new-cluster"]);
    assert!(out.contains("only manager"), "{out}");
    cluster.until("the worker is back and the lost are down", || {
        let nodes = cluster
            .try_list("node-3", &["node", "ls"])
            .unwrap_or_default();
        let state = |name: &str, state: &str| {
            nodes
                .iter()
                .any(|node| node["name"] == name && node["state"] == state)
        };
        state("node-4", "ready") && state("node-1", "down") && state("node-2", "down")
    });
    assert_eq!(
        processes(&cluster, "node-4"),
        before,
        "containers were touched"
    );
    assert_eq!(cluster.running("node-3", "web").len(), 2);
    // It decides again, keeps what it decided over a restart, and takes in another manager.
    cluster.skep("node-3", &["service", "scale", "web=3"]);
    cluster.lab.kill_daemon("node-3").unwrap();
    cluster.start("node-3");
    cluster.until("three run", || cluster.running("node-3", "web").len() == 3);
    assert!(
        before
            .iter()
            .all(|it| processes(&cluster, "node-4").contains(it))
    );
    cluster.start("node-2");
    cluster.skep("node-2", &["swarm", "leave", "--force"]);
    let token = cluster.skep("node-3", &["swarm", "join-token", "-q", "manager"]);
    let address = cluster.lab.address("node-3").unwrap().to_string();
    cluster.skep(
        "node-2",
        &["swarm", "join", "--token", token.trim(), &address],
    );
    cluster.until("node-2 sees the cluster", || {
        cluster.running("node-2", "web").len() == 3
    });
    // One that just comes back is a worker, and may be the only one to have what the others never got.
    cluster.start("node-1");
    cluster.until("node-1 is a worker", || {
        let output = cluster.attempt("node-1", &["node", "ls"]);
        output.err.contains("this node is a worker")
    });
    let kept = format!("{DATA_ROOT}/manager.kept-1/id");
    cluster.until("what it had is kept", || {
        cluster.run("node-1", &["test", "-f", &kept]).code == 0
    });
    cluster.skep("node-3", &["node", "promote", "node-1"]);
    cluster.until("node-1 sees the cluster", || {
        cluster.running("node-1", "web").len() == 3
    });
    assert_eq!(cluster.run("node-1", &["test", "-f", &kept]).code, 0);
}

/// Makes a backup while networks are made, one after another; gives how many of them it has to hold at least and at most.
fn backed_up_under_writes(cluster: &Cluster, file: &str) -> RangeInclusive<u32> {
    let (stop, made) = (AtomicBool::new(false), AtomicU32::new(0));
    std::thread::scope(|scope| {
        let ends = StopOnDrop(&stop);
        scope.spawn(|| {
            for number in 1.. {
                if stop.load(Ordering::Relaxed) {
                    break;
                }
                cluster.skep("node-1", &["network", "create", &format!("n-{number}")]);
                made.store(number, Ordering::Relaxed);
            }
        });
        let some = |more| {
            let so_far = made.load(Ordering::Relaxed);
            cluster.until("networks are created", || {
                made.load(Ordering::Relaxed) >= so_far + more
            });
        };
        some(2);
        let least = made.load(Ordering::Relaxed);
        let output = cluster.skep("node-1", &["swarm", "backup", "-o", file]);
        let max = made.load(Ordering::Relaxed) + 1;
        assert!(output.contains("2 nodes, 1 services"), "{output}");
        some(1);
        drop(ends);
        least..=max
    })
}

#[test]
#[ignore = "slow tier"]
fn a_backup_restores_a_cluster_that_lost_all_managers() {
    let cluster = Cluster::up(SKEP, 1, 1);
    cluster.skep("node-1", &WEB);
    let before = processes(&cluster, "node-2");
    // Nodes have a /tmp of their own.
    let directory = tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR")).unwrap();
    let file = directory.path().join("cluster.backup");
    let file = file.to_str().unwrap();
    let refused = cluster.attempt("node-2", &["swarm", "backup", "-o", file]);
    assert!(refused.err.contains("is a worker"), "{}", refused.err);
    let networks = backed_up_under_writes(&cluster, file);
    let again = cluster.attempt("node-1", &["swarm", "backup", "-o", file]);
    assert!(again.err.contains("already exists"), "{}", again.err);

    // What is made after the backup is not in it.
    cluster.skep(
        "node-1",
        &["service", "create", "-d", "--name", "late", "skep/hello"],
    );
    let refused = cluster.attempt("node-1", &["swarm", "restore", file]);
    assert!(refused.err.contains("is in cluster"), "{}", refused.err);
    cluster.skep("node-1", &["swarm", "leave", "--force"]);

    let whole = std::fs::read(file).unwrap();
    let damaged = directory.path().join("damaged.backup");
    std::fs::write(&damaged, whole.get(..whole.len() - 40).unwrap()).unwrap();
    let refused = cluster.attempt("node-1", &["swarm", "restore", damaged.to_str().unwrap()]);
    assert!(refused.err.contains("damaged"), "{}", refused.err);

    let ended = cluster.attempt("node-1", &["swarm", "restore", file]);
    assert!(
        ended.code == 0 && ended.out.contains("only manager"),
        "{ended:?}"
    );
    assert!(
        ended
            .err
            .contains("2 nodes of the backup are members again")
    );
    cluster.until("the worker is back", || {
        let nodes = cluster
            .try_list("node-1", &["node", "ls"])
            .unwrap_or_default();
        let up = nodes.iter().filter(|node| node["state"] == "ready");
        up.count() == 2
    });
    assert_eq!(
        processes(&cluster, "node-2"),
        before,
        "containers were touched"
    );
    let services = cluster.list("node-1", &["service", "ls"]);
    assert_eq!(services.len(), 1, "{services:?}");
    let kept = cluster.list("node-1", &["network", "ls"]);
    let kept = kept
        .iter()
        .filter_map(|it| it["name"].as_str()?.strip_prefix("n-"));
    let mut kept: Vec<u32> = kept.map(|number| number.parse().unwrap()).collect();
    kept.sort_unstable();
    let last = kept.last().copied().unwrap_or_default();
    assert!(
        kept.iter().copied().eq(1..=last),
        "one is missing: {kept:?}"
    );
    assert!(networks.contains(&last), "{last} of {networks:?}");
    cluster.skep("node-1", &["service", "scale", "web=3"]);
    assert_eq!(cluster.running("node-1", "web").len(), 3);
    cluster.lab.kill_daemon(&node(1)).unwrap();
    cluster.start("node-1");
    cluster.until("it is there after a restart", || {
        cluster.running("node-1", "web").len() == 3
    });
}

#[test]
#[ignore = "slow tier"]
fn a_node_can_be_pointed_at_its_restored_cluster() {
    let cluster = Cluster::bare(SKEP, 3).founded(1, 1);
    // A task of a global service stays with its node, however long that is away.
    let create = ["service", "create", "--name", "web", "--mode", "global"];
    let on_workers = ["--constraint", "node.role==worker", "skep/hello"];
    cluster.skep("node-1", &[&create[..], &on_workers].concat());
    let before = processes(&cluster, "node-2");
    assert_eq!(before.len(), 1);
    let directory = tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR")).unwrap();
    let file = directory.path().join("cluster.backup");
    let file = file.to_str().unwrap();
    cluster.skep("node-1", &["swarm", "backup", "-o", file]);
    cluster.lab.kill("node-1").unwrap();

    cluster.skep("node-3", &["swarm", "restore", file]);
    let token = cluster.skep("node-3", &["swarm", "join-token", "-q", "worker"]);
    let manager = cluster.lab.address("node-3").unwrap().to_string();
    let join = ["swarm", "join", "--token", token.trim(), &manager];
    // It is refused until the node has noticed that its manager is gone.
    cluster.until("it finds its cluster", || {
        cluster.attempt("node-2", &join).code == 0
    });
    cluster.until("it is back", || {
        let nodes = cluster.try_list("node-3", &["node", "ls"]);
        let mut nodes = nodes.unwrap_or_default().into_iter();
        nodes.any(|node| node["name"] == "node-2" && node["state"] == "ready")
    });
    assert_eq!(processes(&cluster, "node-2"), before);
    let refused = cluster.attempt("node-2", &join);
    assert!(refused.err.contains("is in cluster"), "{}", refused.err);
}

#[test]
#[ignore = "slow tier"]
fn a_node_that_joined_after_the_backup_is_refused_and_keeps_its_containers() {
    let cluster = Cluster::bare(SKEP, 2);
    cluster.skep("node-1", &["swarm", "init"]);
    let directory = tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR")).unwrap();
    let file = directory.path().join("cluster.backup");
    let file = file.to_str().unwrap();
    cluster.skep("node-1", &["swarm", "backup", "-o", file]);
    cluster.join("node-2", "worker");
    cluster.skep("node-1", &WEB);
    let before = processes(&cluster, "node-2");
    assert_eq!(before.len(), 2);

    cluster.skep("node-1", &["swarm", "leave", "--force"]);
    cluster.skep("node-1", &["swarm", "restore", file]);
    let token = cluster.skep("node-1", &["swarm", "join-token", "-q", "worker"]);
    let manager = cluster.lab.address("node-1").unwrap().to_string();
    let join = ["swarm", "join", "--token", token.trim(), &manager];
    // Until this gives up, the node asks for a session again and again.
    let refused = cluster.attempt("node-2", &join);
    assert!(
        refused.err.contains("does not accept its session"),
        "{}",
        refused.err
    );
    assert_eq!(
        processes(&cluster, "node-2"),
        before,
        "containers were touched"
    );
}

#[test]
#[ignore = "slow tier"]
fn a_backup_of_another_cluster_is_refused_and_changes_nothing() {
    let cluster = Cluster::bare(SKEP, 2).founded(1, 0);
    cluster.skep_ok("node-2", "swarm init");
    cluster.skep_ok("node-2", "network create own");
    let directory = tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR")).unwrap();
    let file = directory.path().join("other.backup");
    cluster.shell(
        "node-1",
        &format!("skep-tested swarm backup -o - > '{}'", file.display()),
    );
    let refused = cluster.attempt("node-2", &["swarm", "restore", file.to_str().unwrap()]);
    assert!(
        refused.code != 0 && refused.err.contains("is in cluster"),
        "{refused:?}"
    );
    cluster.skep_ok("node-2", "network inspect own");
}
