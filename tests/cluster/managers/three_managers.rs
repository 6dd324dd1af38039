//! Three managers, and the loss of some of them.

use std::collections::BTreeSet;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicBool, AtomicUsize};
use std::time::Duration;

use serde_json::Value;
use skep_harness::cluster::{Cluster, node, pause};
use skep_proto::channel;
use skep_proto::cluster::ClusterSpec;
use skep_proto::wire::ListTasksRequest;
use skep_proto::wire::control_client::ControlClient;

use crate::SKEP;

/// A partition of this length must not mark a node down at the default settings.
const BRIEF_PARTITION: Duration = Duration::from_secs(2);

fn spread(cluster: &Cluster, on: &str, service: &str) -> BTreeSet<String> {
    let tasks = cluster.running(on, service);
    tasks
        .iter()
        .filter_map(|task| task["node"].as_str().map(str::to_owned))
        .collect()
}

fn three_replicas(cluster: &Cluster) {
    cluster.skep(
        "node-1",
        &[
            "service",
            "create",
            "--name",
            "web",
            "--replicas",
            "3",
            "skep/hello",
        ],
    );
}

/// The id and the process of each running task of `web`.
fn containers(cluster: &Cluster) -> BTreeSet<String> {
    let tasks = cluster.running("node-1", "web");
    tasks
        .iter()
        .map(|task| format!("{} {}", task["id"], task["pid"]))
        .collect()
}

#[track_caller]
fn assert_no_node_was_down(cluster: &Cluster) {
    let events = cluster.skep_ok("node-1", "events --since rev:0 --until 0s -f event=down");
    assert_eq!(events, "", "{}", cluster.logs());
}

#[test]
#[ignore = "slow tier"]
fn three_replicas_run_on_three_nodes_through_any_manager() {
    let cluster = Cluster::up(SKEP, 3, 0);
    three_replicas(&cluster);
    for number in 1..=3 {
        assert_eq!(spread(&cluster, &node(number), "web").len(), 3);
    }
}

/// The CLI would hide a broken connection to the leader by trying again.
#[test]
#[ignore = "slow tier"]
fn a_follower_forwards_many_calls_without_an_error() {
    let cluster = Cluster::up(SKEP, 2, 0);
    let leader = cluster.leader("node-1").expect("a leader");
    let follower = node(if leader == "node-1" { 2 } else { 1 });
    let socket = cluster.lab.socket(&follower).unwrap();

    tokio::runtime::Runtime::new().unwrap().block_on(async {
        let mut control = ControlClient::new(channel::connect_unix(&socket).await.unwrap());
        for call in 0..250 {
            let listed = control.list_tasks(ListTasksRequest::default()).await;
            assert!(listed.is_ok(), "call {call}: {listed:?}");
        }
    });
}

#[test]
#[ignore = "slow tier"]
fn tasks_of_a_killed_worker_are_rescheduled() {
    let cluster = Cluster::up(SKEP, 1, 2);
    three_replicas(&cluster);
    assert_eq!(spread(&cluster, "node-1", "web").len(), 3);
    cluster.lab.kill("node-3").unwrap();
    cluster.until("three run without node-3", || {
        let nodes = spread(&cluster, "node-1", "web");
        cluster.running("node-1", "web").len() == 3 && !nodes.contains("node-3")
    });
    cluster.start("node-3");
    cluster.until("node-3 is back", || cluster.ready() == 3);
    assert_eq!(cluster.running("node-1", "web").len(), 3);
}

#[test]
fn a_killed_leader_is_replaced_and_nothing_acknowledged_is_lost() {
    let cluster = Cluster::up(SKEP, 3, 0);
    three_replicas(&cluster);
    let old = cluster.leader("node-1").expect("a leader");
    let other = if old == "node-1" { "node-2" } else { "node-1" };
    cluster.lab.kill(&old).unwrap();
    cluster.skep(
        other,
        &["service", "create", "-d", "--name", "next", "skep/hello"],
    );
    cluster.until("all run without the old leader", || {
        let nodes = spread(&cluster, other, "web");
        cluster.running(other, "web").len() == 3
            && !nodes.contains(&old)
            && cluster.running(other, "next").len() == 1
    });
}

#[test]
#[ignore = "slow tier"]
fn a_stopping_leader_hands_over_without_disturbing_clients() {
    let cluster = Cluster::up(SKEP, 3, 0);
    for round in 0..3 {
        let old = cluster.leader("node-1").expect("a leader");
        let other = [1, 2, 3].map(node).into_iter().find(|it| *it != old);
        let other = other.expect("another manager");
        let (count, ends) = (AtomicUsize::new(0), AtomicBool::new(false));
        std::thread::scope(|scope| {
            let changes = scope.spawn(|| {
                while !ends.load(Relaxed) {
                    let number = count.fetch_add(1, Relaxed);
                    let name = format!("{round}-{number}");
                    cluster.skep(&other, &["config", "create", &name, "/etc/hostname"]);
                }
            });
            let more = || {
                let before = count.load(Relaxed);
                cluster.until("changes are accepted", || {
                    changes.is_finished() || count.load(Relaxed) > before + 3
                });
            };
            more();
            cluster.lab.stop_daemon(&old).unwrap();
            // Leadership was transferred before the daemon exited, so no election timeout had to pass.
            let new = cluster.leader(&other);
            more();
            ends.store(true, Relaxed);
            changes.join().expect("no change is refused");
            assert!(new.is_some_and(|new| new != old), "{}", cluster.logs());
        });
        cluster.start(&old);
        cluster.until("all nodes are ready", || cluster.ready() == 3);
    }
}

#[test]
#[ignore = "slow tier"]
fn a_restarting_leader_keeps_its_tasks() {
    let cluster = Cluster::up(SKEP, 3, 0);
    three_replicas(&cluster);
    let old = cluster.leader("node-1").expect("a leader");
    let other = if old == "node-1" { "node-2" } else { "node-1" };
    let ids = || -> BTreeSet<String> {
        let tasks = cluster.running(other, "web");
        tasks.iter().map(|task| task["id"].to_string()).collect()
    };
    let before = ids();
    cluster.lab.stop_daemon(&old).unwrap();
    // One DNS query for `web` with the id "OK", which is never repeated.
    let query = r"OK\1\0\0\1\0\0\0\0\0\0\3web\0\0\1\0\1";
    let client = format!(
        "exec 3<>/dev/udp/127.0.0.11/53; printf \"{query}\" >&3; head -c2 <&3 >/run/response &"
    );
    let enter = "nsenter --net=$(ls /run/skep/netns/task-* | head -1)";
    cluster.shell(&old, &format!("{enter} bash -c '{client}' >/dev/null 2>&1"));
    // A node that had not announced its restart would be down after one timeout, counted from the new leader's start.
    cluster.until("another manager leads", || {
        cluster.leader(other).is_some_and(|leader| leader != old)
    });
    pause(2 * ClusterSpec::default().down_after);
    cluster.start(&old);
    cluster.until("the query is answered", || {
        cluster.shell(&old, "cat /run/response").trim() == "OK"
    });
    cluster.until("all nodes are ready", || cluster.ready() == 3);
    assert_eq!(before, ids());
}

#[test]
#[ignore = "slow tier"]
fn a_killed_daemon_restarts_within_the_default_timeout() {
    let cluster = Cluster::alone(SKEP, 1, 1);
    three_replicas(&cluster);
    assert_eq!(spread(&cluster, "node-1", "web").len(), 2);
    let before = containers(&cluster);
    let sessions = cluster.logged("node-2", "session opened");

    cluster.lab.kill_daemon("node-2").unwrap();
    cluster.start("node-2");
    cluster.until("the node has a new session", || {
        cluster.logged("node-2", "session opened") > sessions
    });

    assert_no_node_was_down(&cluster);
    assert_eq!(containers(&cluster), before);
}

#[test]
#[ignore = "slow tier"]
fn the_cluster_recovers_when_all_nodes_restart_in_any_order() {
    let cluster = Cluster::up(SKEP, 3, 0);
    three_replicas(&cluster);
    for order in [[1, 2, 3], [3, 1, 2], [2, 3, 1]] {
        for number in 1..=3 {
            cluster.lab.kill(&node(number)).unwrap();
        }
        for number in order {
            cluster.lab.start(&node(number)).unwrap();
        }
        cluster.until("the service runs again", || {
            cluster.listens("node-1") && cluster.running("node-1", "web").len() == 3
        });
    }
}

#[test]
#[ignore = "slow tier"]
fn a_brief_partition_changes_nothing() {
    let cluster = Cluster::alone(SKEP, 1, 2);
    three_replicas(&cluster);
    let before = containers(&cluster);
    let defaults = ClusterSpec::default();
    for round in 0..3 {
        cluster.lab.cut("node-3").unwrap();
        pause(BRIEF_PARTITION);
        cluster.lab.heal("node-3").unwrap();
        // A node that does not reconnect is down after this. Each cut starts at another point between two heartbeats.
        pause(defaults.down_after + defaults.heartbeat * (round + 1) / 3);
    }
    assert_no_node_was_down(&cluster);
    assert_eq!(containers(&cluster), before);
}

#[test]
#[ignore = "slow tier"]
fn a_node_stops_replaced_tasks_after_a_long_partition() {
    let cluster = Cluster::up(SKEP, 1, 2);
    three_replicas(&cluster);
    cluster.lab.cut("node-3").unwrap();
    cluster.until("its task runs elsewhere", || {
        let nodes = spread(&cluster, "node-1", "web");
        cluster.running("node-1", "web").len() == 3 && !nodes.contains("node-3")
    });
    cluster.lab.heal("node-3").unwrap();
    cluster.until("the node is back and no duplicate is left", || {
        let tasks = cluster.list("node-1", &["service", "ps", "web"]);
        let live = |task: &&Value| task["state"] == "running";
        cluster.ready() == 3 && tasks.iter().filter(live).count() == 3
    });
}

#[test]
#[ignore = "slow tier"]
fn after_mass_node_loss_tasks_move_node_by_node_with_a_reason() {
    let cluster = Cluster::up(SKEP, 3, 3);
    cluster.skep_ok(
        "node-1",
        "service create --name web --replicas 6 skep/hello",
    );
    for number in 4..=6 {
        cluster.lab.cut(&node(number)).unwrap();
    }
    cluster.until("the reason is shown", || {
        let shown = cluster.skep_output("node-1", "service ps --no-trunc web");
        shown.out.contains("more than half of the workers")
    });
    cluster.until("all run on managers", || {
        cluster.running("node-1", "web").len() == 6
            && spread(&cluster, "node-1", "web") == (1..=3).map(node).collect()
    });
}
