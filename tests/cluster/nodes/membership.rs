//! Nodes that leave, are removed and come back.

use skep_harness::cluster::{Cluster, node};

use crate::SKEP;

fn state(cluster: &Cluster, of: &str) -> Option<String> {
    let nodes = cluster.try_list("node-1", &["node", "ls"])?;
    let node = nodes.iter().find(|node| node["name"] == of)?;
    node["state"].as_str().map(str::to_owned)
}

fn hello(cluster: &Cluster, on: &str, name: &str, replicas: &str) {
    let args = ["service", "create", "--name", name, "--replicas", replicas];
    cluster.skep(
        on,
        &[&args[..], &["--network", "web", "skep/hello"]].concat(),
    );
}

/// What is left of tasks in a node: control groups, mounts, network namespaces, directories.
fn left(cluster: &Cluster, on: &str) -> String {
    let look = "grep -E 'overlay|/netns/' /proc/self/mountinfo | grep skep; \
                ls -A /run/skep/netns /run/skep/exec /run/lab/store/data/files 2>/dev/null | grep -vE '^(/|$|shim|init|total)'; \
                ls -A /var/lib/skep/containers 2>/dev/null; \
                find /sys/fs/cgroup -type d -path '*skep/*' 2>/dev/null | grep -E '[0-9a-z]{20}' | grep -v lab; true";
    cluster.run(on, &["sh", "-c", look]).out
}

#[test]
fn a_leaving_worker_stops_its_tasks_and_can_rejoin() {
    let cluster = Cluster::up(SKEP, 1, 1);
    cluster.skep("node-1", &["network", "create", "web"]);
    hello(&cluster, "node-1", "web", "4");
    assert_ne!(left(&cluster, "node-2"), "", "what is looked for is there");
    cluster.skep("node-2", &["swarm", "leave"]);
    let left = left(&cluster, "node-2");
    assert_eq!(left, "", "{left}\n{}", cluster.logs());
    // It does not count as down yet.
    cluster.skep("node-1", &["node", "rm", "node-2"]);
    assert_eq!(state(&cluster, "node-2"), None);
    cluster.until("the other has its tasks", || {
        let tasks = cluster.running("node-1", "web");
        tasks.len() == 4 && tasks.iter().all(|task| task["node"] == "node-1")
    });
    cluster.join("node-2", "worker");
    cluster.until("it is back as a new node", || {
        state(&cluster, "node-2").as_deref() == Some("ready")
    });
    cluster.skep("node-1", &["service", "scale", "web=8"]);
    let tasks = cluster.running("node-1", "web");
    assert!(tasks.iter().any(|task| task["node"] == "node-2"));
}

#[test]
#[ignore = "slow tier"]
fn a_node_removed_during_a_partition_stops_its_containers_on_reconnect() {
    let cluster = Cluster::up(SKEP, 1, 2);
    let create = ["service", "create", "--name", "web", "--replicas", "3"];
    let mount = "type=volume,source=rows,target=/rows";
    let with = ["--mount", mount, "skep/hello"];
    cluster.skep("node-1", &[&create[..], &with].concat());
    let containers = || cluster.list("node-3", &["container", "ls"]).len();
    assert_eq!(containers(), 1);
    cluster.lab.cut("node-3").expect("a cut");
    cluster.until("another has its task", || {
        let tasks = cluster.running("node-1", "web");
        tasks.len() == 3 && tasks.iter().all(|task| task["node"] != "node-3")
    });
    cluster.skep("node-1", &["node", "rm", "--force", "node-3"]);
    assert_eq!(containers(), 1, "it has not been notified");
    cluster.lab.heal("node-3").expect("a link");
    cluster.until("its container stops", || containers() == 0);
    assert_eq!(cluster.running("node-1", "web").len(), 3);
    let volumes = cluster.skep("node-3", &["volume", "ls"]);
    assert!(volumes.contains("rows"), "{volumes}");

    let output = cluster.attempt("node-3", &["node", "ls"]);
    assert!(output.err.contains("was removed"), "{}", output.err);
    assert!(output.err.contains("skep swarm join"), "{}", output.err);
    let about = cluster.skep("node-3", &["system", "info"]);
    assert!(about.contains("Swarm: error\n Error: this node was removed"));
    cluster.skep("node-3", &["swarm", "leave", "--force"]);
    cluster.join("node-3", "worker");
    cluster.until("it is back as a new node", || cluster.ready() == 3);
}

#[test]
#[ignore = "slow tier"]
fn a_worker_learns_of_managers_that_joined_later() {
    let cluster = Cluster::up(SKEP, 1, 3);
    for joiner in ["node-3", "node-4"] {
        cluster.skep(joiner, &["swarm", "leave"]);
        cluster.skep("node-1", &["node", "rm", "--force", joiner]);
        cluster.join(joiner, "manager");
    }
    cluster.until("three managers", || {
        let nodes = cluster.try_list("node-1", &["node", "ls"]);
        let there = nodes.unwrap_or_default();
        let reached = there
            .iter()
            .filter(|node| node["manager"] == "leader" || node["manager"] == "reachable");
        reached.count() == 3
    });
    cluster.lab.kill("node-1").expect("a kill");
    cluster.until("the worker found the new leader", || {
        let nodes = cluster.try_list("node-3", &["node", "ls"]);
        let there = nodes.unwrap_or_default();
        let state = |of: &str| there.iter().find(|node| node["name"] == of);
        let is = |of: &str, wanted: &str| state(of).is_some_and(|node| node["state"] == wanted);
        is("node-1", "down") && is("node-2", "ready")
    });
}

#[test]
#[ignore = "slow tier"]
fn a_manager_unreachable_from_the_leader_still_records_its_join() {
    let cluster = Cluster::bare(SKEP, 2);
    cluster.skep("node-1", &["swarm", "init"]);
    let token = cluster.skep("node-1", &["swarm", "join-token", "-q", "manager"]);
    let manager = cluster.lab.address("node-1").expect("an address");
    let manager = manager.to_string();
    // Who calls there finds itself.
    let join = ["swarm", "join", "--advertise-addr", "127.0.0.1"];
    let join = [&join[..], &["--token", token.trim(), &manager]].concat();
    let late = cluster.attempt("node-2", &join);
    assert!(late.err.contains("does not reach it"), "{}", late.err);
    // As soon as it were reached it would have a vote, which the others could not do without.
    let again = cluster.attempt("node-2", &join);
    assert!(again.err.contains("is in cluster"), "{}", again.err);
    cluster.lab.kill_daemon("node-2").expect("a kill");
    cluster.start("node-2");
    let again = cluster.attempt("node-2", &join);
    assert!(again.err.contains("is in cluster"), "{}", again.err);
}

#[test]
#[ignore = "slow tier"]
fn nodes_can_join_with_availability_drain() {
    let cluster = Cluster::bare(SKEP, 2);
    let small = ["swarm", "init", "--default-addr-pool-mask-length", "30"];
    let refused = cluster.attempt("node-1", &small);
    assert!(refused.err.contains("at most /29"), "{}", refused.err);
    let init = ["swarm", "init", "--availability", "drain"];
    let usual = [
        "--dispatcher-heartbeat",
        "5s",
        "--task-history-limit",
        "2",
        "--listen-addr",
        "0.0.0.0:2377",
    ];
    cluster.skep("node-1", &[&init[..], &usual].concat());
    let token = cluster.skep("node-1", &["swarm", "join-token", "-q", "worker"]);
    let manager = cluster.lab.address("node-1").expect("an address");
    let manager = manager.to_string();
    let join = ["swarm", "join", "--availability", "pause", "--token"];
    cluster.skep("node-2", &[&join[..], &[token.trim(), &manager]].concat());
    let nodes = cluster.list("node-1", &["node", "ls"]);
    let mut found: Vec<&str> = nodes
        .iter()
        .filter_map(|node| node["availability"].as_str())
        .collect();
    found.sort_unstable();
    assert_eq!(found, ["drain", "pause"]);
}

#[test]
#[ignore = "slow tier"]
fn all_managers_but_the_last_can_leave() {
    let cluster = Cluster::up(SKEP, 3, 0);
    let first = cluster.leader("node-1").expect("a leader");
    cluster.skep(&first, &["swarm", "leave"]);
    let others: Vec<String> = (1..=3).map(node).filter(|name| *name != first).collect();
    cluster.until("two managers continue", || {
        let nodes = cluster.try_list(&others[0], &["node", "ls"]);
        let there = nodes.unwrap_or_default();
        let managers = there.iter().filter(|node| node["role"] == "manager");
        managers.count() == 2 && cluster.leader(&others[0]).is_some()
    });
    let create = ["service", "create", "--name", "web", "skep/hello"];
    cluster.skep(&others[1], &create);
    let follower = others
        .iter()
        .find(|name| cluster.leader(name).as_ref() != Some(*name))
        .expect("a follower");
    cluster.skep(follower, &["swarm", "leave"]);
    let last = others
        .iter()
        .find(|name| *name != follower)
        .expect("a manager");
    cluster.until("the service runs on the last", || {
        cluster.running(last, "web").len() == 1
    });
    let refused = cluster.attempt(last, &["swarm", "leave"]);
    assert_ne!(refused.code, 0);
    assert!(refused.err.contains("--force"), "{}", refused.err);
    assert_eq!(cluster.running(last, "web").len(), 1);
    cluster.skep(last, &["swarm", "leave", "--force"]);
    cluster.skep(last, &["swarm", "init"]);
    assert_eq!(cluster.list(last, &["service", "ls"]).len(), 0);
}

#[test]
#[ignore = "slow tier"]
fn force_new_cluster_completes_after_the_client_disconnects() {
    let cluster = Cluster::up(SKEP, 1, 0);
    cluster.skep("node-1", &["network", "create", "kept"]);
    let skep = std::path::Path::new(SKEP).file_name();
    let skep = skep.and_then(|name| name.to_str()).expect("a name");
    // Before it is asked, while the manager stops, while it starts again: where exactly is the machine's to say.
    for after in ["0.05", "0.2", "0.4", "0.8"] {
        let cut = ["timeout", "--signal=KILL", after, skep];
        let force = ["swarm", "init", "--force-new-cluster"];
        cluster.run("node-1", &[&cut[..], &force].concat());
        cluster.until("it has what it had", || {
            let networks = cluster.try_list("node-1", &["network", "ls"]);
            networks.is_some_and(|all| all.iter().any(|it| it["name"] == "kept"))
        });
    }
}
