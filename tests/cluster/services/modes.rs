//! Services of every mode on real daemons, reasons for pending tasks, and a surge drain.

use std::collections::BTreeSet;

use serde_json::Value;
use skep_harness::cluster::Cluster;

use crate::SKEP;

fn places(cluster: &Cluster, service: &str) -> Vec<String> {
    let tasks = cluster.running("node-1", service);
    let nodes = tasks.iter().filter_map(|task| task["node"].as_str());
    nodes.map(str::to_owned).collect()
}

fn create(cluster: &Cluster, name: &str, more: &[&str]) {
    let words = [
        &["service", "create", "--name", name],
        more,
        &["skep/hello"],
    ];
    cluster.skep("node-1", &words.concat());
}

#[test]
#[ignore = "slow tier"]
fn a_global_service_has_one_task_on_each_node_that_meets_its_constraints() {
    let cluster = Cluster::up(SKEP, 1, 2);
    create(&cluster, "all", &["--mode", "global"]);
    let nodes: BTreeSet<String> = places(&cluster, "all").into_iter().collect();
    assert_eq!(nodes.len(), 3);
    assert_eq!(places(&cluster, "all").len(), 3);
    let restrict = [
        "service",
        "update",
        "--constraint-add",
        "node.role==worker",
        "all",
    ];
    cluster.skep("node-1", &restrict);
    cluster.until("it runs on the workers only", || {
        let nodes = places(&cluster, "all");
        nodes.len() == 2 && !nodes.contains(&"node-1".to_owned())
    });
    let refused = cluster.attempt("node-1", &["service", "scale", "all=2"]);
    assert_ne!(refused.code, 0);
    let message = format!("{refused:?}");
    assert!(message.contains("it is global"), "{message}");
}

#[test]
fn a_pending_task_suggests_a_fix_that_works() {
    let cluster = Cluster::up(SKEP, 1, 1);
    let ssd = ["-d", "--constraint", "node.labels.disk==ssd"];
    create(&cluster, "fast", &ssd);
    let id = || -> Option<String> {
        let tasks = cluster.try_list("node-1", &["service", "ps", "fast"])?;
        let waits = |task: &&Value| task["state"] == "pending";
        Some(tasks.iter().find(waits)?["id"].as_str()?.to_owned())
    };
    cluster.until("it waits", || id().is_some());
    let why = cluster.skep("node-1", &["task", "why", &id().unwrap()]);
    assert!(why.contains("node.labels.disk==ssd not met"), "{why}");
    assert!(
        why.contains("skep node update --label-add disk=ssd"),
        "{why}"
    );
    cluster.skep(
        "node-1",
        &["node", "update", "--label-add", "disk=ssd", "node-2"],
    );
    cluster.until("it is placed", || places(&cluster, "fast") == ["node-2"]);
}

#[test]
fn a_drain_waits_for_replacements_and_is_refused_without_capacity() {
    let cluster = Cluster::up(SKEP, 1, 2);
    create(&cluster, "web", &["--replicas", "3"]);
    cluster.skep(
        "node-1",
        &["node", "drain", "--wait", "--timeout", "60s", "node-2"],
    );
    let nodes = places(&cluster, "web");
    assert!(
        nodes.len() == 3 && !nodes.contains(&"node-2".to_owned()),
        "{nodes:?}"
    );
    create(&cluster, "one", &["--constraint", "node.hostname==node-3"]);
    let refused = cluster.attempt("node-1", &["node", "drain", "node-3"]);
    assert_ne!(refused.code, 0);
    let message = format!("{refused:?}");
    assert!(message.contains("one.1"), "{message}");
    assert!(
        places(&cluster, "one") == ["node-3"],
        "the drain has not begun"
    );
}

/// Nodes of the tasks of a service that are in this state, ascending.
fn nodes_in(cluster: &Cluster, service: &str, state: &str) -> Vec<String> {
    let tasks = cluster.try_list("node-1", &["service", "ps", service]);
    let tasks = tasks.unwrap_or_default().into_iter();
    let there = tasks.filter(|task| task["state"] == state);
    let mut nodes: Vec<String> = there
        .filter_map(|task| task["node"].as_str().map(str::to_owned))
        .collect();
    nodes.sort();
    nodes
}

fn job(cluster: &Cluster, name: &str, more: &[&str], code: &str) {
    let words = ["service", "create", "-d", "--name", name];
    let program = ["skep/hello", "exit", code];
    cluster.skep("node-1", &[&words[..], more, &program].concat());
}

#[test]
fn jobs_run_to_completion_including_on_new_nodes() {
    let cluster = Cluster::bare(SKEP, 3);
    cluster.skep("node-1", &["swarm", "init"]);
    cluster.join("node-2", "worker");
    cluster.until("both are ready", || cluster.ready() == 2);
    let some = [
        "--mode",
        "replicated-job",
        "--replicas",
        "5",
        "--max-concurrent",
        "2",
    ];
    job(&cluster, "some", &some, "0");
    job(&cluster, "each", &["--mode", "global-job"], "0");
    cluster.until("five tasks have succeeded", || {
        nodes_in(&cluster, "some", "complete").len() == 5
    });
    cluster.until("one has succeeded on each node", || {
        nodes_in(&cluster, "each", "complete") == ["node-1", "node-2"]
    });
    cluster.join("node-3", "worker");
    cluster.until("one has succeeded on the new node", || {
        nodes_in(&cluster, "each", "complete") == ["node-1", "node-2", "node-3"]
    });
    assert_eq!(
        nodes_in(&cluster, "some", "complete").len(),
        5,
        "and no more"
    );
    // What fails is tried again, as often as it may be.
    let twice = [
        "--mode",
        "replicated-job",
        "--restart-delay",
        "0s",
        "--restart-max-attempts",
        "1",
    ];
    job(&cluster, "bad", &twice, "3");
    cluster.until("both attempts have failed", || {
        nodes_in(&cluster, "bad", "failed").len() == 2
    });
    let words = [
        "service",
        "create",
        "--mode",
        "global-job",
        "--update-parallelism",
        "2",
    ];
    let refused = cluster.attempt("node-1", &[&words[..], &["skep/hello"]].concat());
    assert_ne!(refused.code, 0);
    let why = "a job is not updated task by task";
    assert!(refused.err.contains(why), "{}", refused.err);
}

#[test]
#[ignore = "slow tier"]
fn a_service_with_a_long_lost_after_waits_for_a_down_node() {
    let cluster = Cluster::up(SKEP, 1, 2);
    let workers = ["--replicas", "2", "--constraint", "node.role==worker"];
    create(&cluster, "hasty", &workers);
    create(
        &cluster,
        "patient",
        &[&workers[..], &["--lost-after", "10m"]].concat(),
    );
    cluster.lab.kill("node-3").unwrap();
    let elsewhere = |service: &str| places(&cluster, service) == ["node-2", "node-2"];
    cluster.until("one of them is replaced", || elsewhere("hasty"));
    let tasks = cluster.list("node-1", &["service", "ps", "patient"]);
    assert_eq!(tasks.len(), 2, "{tasks:?}");
    assert!(
        tasks.iter().all(|task| task["desired"] == "running"),
        "{tasks:?}"
    );
    let sooner = ["service", "update", "-d", "--lost-after", "5s", "patient"];
    cluster.skep("node-1", &sooner);
    cluster.until("the other is replaced", || elsewhere("patient"));
}

#[test]
#[ignore = "slow tier"]
fn a_drain_timeout_sets_the_exit_code_and_the_drain_continues() {
    let cluster = crate::security::secrets::cluster(1, 1);
    let options = [
        "--constraint",
        "node.hostname==node-2",
        "--stop-grace-period",
        "10m",
    ];
    let deaf = "trap '' TERM; while :; do sleep 0.1; done";
    crate::security::secrets::run(&cluster, "deaf", &options, deaf);
    cluster.until("it runs", || places(&cluster, "deaf") == ["node-2"]);
    let drain = [
        "node",
        "drain",
        "--force",
        "--wait",
        "--timeout",
        "1s",
        "node-2",
    ];
    let late = cluster.attempt("node-1", &drain);
    assert_eq!(late.code, 124, "{}", late.err);
    assert!(late.err.contains("the drain continues"), "{}", late.err);
}

#[test]
#[ignore = "slow tier"]
fn a_drain_ends_while_an_update_waits_for_its_image() {
    let cluster = Cluster::up(crate::SKEP, 1, 1);
    for line in [
        "node update --availability pause node-1",
        "service create --name web --update-monitor 1s skep/hello",
        "node update --availability active node-1",
        "service update --detach --no-resolve-image --image localhost:5001/web:2 web",
    ] {
        cluster.skep_ok("node-1", line);
    }
    cluster.until("the update waits", || {
        let tasks = cluster.skep_ok("node-1", "service ps --no-trunc web");
        tasks.contains("cannot get image")
    });

    cluster.skep_ok("node-1", "node drain --wait --timeout 50s node-2");
    assert_eq!(places(&cluster, "web"), ["node-1"]);
}

/// Runs `web` on node-2, and wherever else it is placed later; a task is healthy on a node that has `/run/well`.
fn well_on_node_2(cluster: &Cluster, more: &[&str]) {
    cluster.shell("node-2", "touch /run/well");
    cluster.skep_ok("node-1", "node update --availability pause node-1");
    let options = [
        "--mount=type=bind,src=/run,dst=/node,readonly",
        "--health-cmd=cat /node/well",
        "--health-start-period=10m",
        "--health-start-interval=100ms",
        "--stop-signal=KILL",
    ];
    crate::security::secrets::run(
        cluster,
        "web",
        &[&options, more].concat(),
        "exec sleep 100000",
    );
    cluster.until("it runs", || places(cluster, "web") == ["node-2"]);
    cluster.skep_ok("node-1", "node update --availability active node-1");
}

#[test]
#[ignore = "slow tier"]
fn a_drain_stops_a_task_only_when_its_replacement_is_healthy() {
    let cluster = crate::security::secrets::cluster(1, 1);
    well_on_node_2(&cluster, &[]);
    std::thread::scope(|scope| {
        let waits = scope.spawn(|| cluster.skep_output("node-1", "node drain --wait node-2"));
        cluster.until("the next one starts", || {
            nodes_in(&cluster, "web", "starting") == ["node-1"]
        });
        assert_eq!(places(&cluster, "web"), ["node-2"]);
        cluster.skep_ok("node-1", "node update --availability active node-2");
        let result = waits.join().unwrap();
        assert!(
            result.code == 1 && result.err.contains("was cancelled"),
            "{result:?}"
        );
    });
    cluster.shell("node-1", "touch /run/well");
    cluster.skep_ok("node-1", "node drain --wait node-2");
    assert_eq!(places(&cluster, "web"), ["node-1"]);
}

#[test]
#[ignore = "slow tier"]
fn a_drain_waits_for_stop_first_replacements_to_run() {
    let cluster = crate::security::secrets::cluster(1, 1);
    well_on_node_2(
        &cluster,
        &[
            "--mount=type=volume,src=files,dst=/files",
            "--on-volume-loss=empty",
            "--restart-max-attempts=1",
        ],
    );
    let late = cluster.skep_output("node-1", "node drain --wait --timeout 4s node-2");
    assert_eq!(late.code, 124, "{late:?}");
    let mut killed = None;
    for _ in 0..2 {
        let pid = || {
            let tasks = cluster.list("node-1", &["service", "ps", "web"]);
            let there = tasks.iter().filter(|it| it["node"] == "node-1");
            let mut pids = there.filter_map(|it| it["pid"].as_u64());
            pids.find(|pid| *pid > 1 && Some(*pid) != killed)
        };
        cluster.until("the next one has started", || pid().is_some());
        killed = pid();
        cluster.shell("node-1", &format!("kill -9 {}", killed.unwrap()));
    }
    let failed = cluster.skep_output("node-1", "node drain --wait node-2");
    assert!(
        failed.code == 1 && failed.err.contains("not tried again"),
        "{failed:?}"
    );
}

#[test]
#[ignore = "slow tier"]
fn a_drain_does_not_wait_for_a_dead_node() {
    let cluster = Cluster::up(SKEP, 1, 1);
    create(&cluster, "web", &["--replicas", "2"]);
    cluster.lab.kill("node-2").unwrap();
    cluster.skep_ok("node-1", "node drain --wait node-2");
    assert_eq!(places(&cluster, "web"), ["node-1", "node-1"]);
}

#[test]
fn a_global_update_pauses_without_capacity_and_can_be_resumed() {
    let cluster = Cluster::up_with(SKEP, 1, 1, &["--node-generic-resource=gpu=1"]);
    create(&cluster, "hog", &["--generic-resource=gpu=1"]);
    create(
        &cluster,
        "all",
        &[
            "--mode=global",
            "--update-monitor=100ms",
            "--update-failure-action=pause",
        ],
    );
    let slip = cluster.skep_output(
        "node-1",
        "service update --constraint-add node.labels.slip==1 all",
    );
    assert!(
        slip.code != 0 && slip.err.contains("would end on all nodes"),
        "{slip:?}"
    );
    cluster.skep_ok(
        "node-1",
        "service update -d --generic-resource-add gpu=1 --update-progress-deadline 8s all",
    );
    let shown = |words: &str| {
        cluster
            .skep_ok("node-1", "service inspect all")
            .contains(words)
    };
    cluster.until("it is paused, with the reason", || {
        shown("insufficient gpu")
    });
    assert_eq!(places(&cluster, "all").len(), 2, "no task was given up");
    cluster.skep_ok("node-1", "service rm hog");
    cluster.skep_ok("node-1", "rollout resume -d all");
    cluster.until("it has completed", || shown("update completed"));
    assert_eq!(places(&cluster, "all").len(), 2);
}
