//! Runs each kind of drill on five nodes, a configurable number of times, and compares its report with an external
//! observer. Also kills each drill's driver midway and checks that the fault is reverted.

use skep_harness::cluster::{Cluster, node};

use super::disks::apart;
use super::observer::{
    ProbeFn, ProbeResult, closed, gone, looked_at, new_leader_known, open, page, port_probe, space,
    there, written,
};
use super::{
    asked_on, at, event, killed, may_begin, millis, passes, pids, service, start_drill_as, whole,
};
use crate::SKEP;

/// The first three are managers.
const NODES: usize = 5;
/// A worker whose data has a file system of its own.
const OWN_DISK: &str = "node-5";
/// Where the service `only` is published.
const ONLY_SERVICE_PORT: u16 = 8081;
/// A node is down after 3 s of silence, the leader once the next has listened for so long. What it had is to run
/// elsewhere while it is cut off still, also on a busy machine.
const CUT: &str = "8s";

/// A node confirms a backend once it has gone through the connections that it knows. A build that is not optimised gets so
/// many milliseconds for that.
fn report_delay() -> i64 {
    if SKEP.contains("/debug/") { 1_000 } else { 0 }
}

/// Each manager has a task of `web`, and one of the workers has all there is of `only`.
fn five(cluster: Cluster) -> Cluster {
    apart(&cluster, OWN_DISK);
    let web = "--replicas 3 --constraint node.role==manager --publish 8080:80";
    // It stays away for long enough to be missed by who looks, and who kills a driver.
    let only = "--constraint node.role==worker --publish 8081:80 --label drill.minimum=0 --restart-delay 2s";
    for (name, args) in [("web", web), ("only", only)] {
        service(&cluster, name, &args.split(' ').collect::<Vec<_>>());
    }
    cluster
}

/// Every node but this one leads to the only task.
fn only(cluster: &Cluster, away: &str) -> ProbeFn {
    let nodes = (1..=NODES).map(node).filter(|node| node != away);
    let mut pages: Vec<ProbeFn> = nodes
        .map(|node| page(cluster, &node, ONLY_SERVICE_PORT))
        .collect();
    Box::new(move || {
        let mut sights = pages.iter_mut().map(|look| look());
        let missing = sights.find(|sight| *sight != ProbeResult::There);
        missing.unwrap_or(ProbeResult::There)
    })
}

/// Waits until the cluster has fully recovered: each node accepts connections and routes through the overlay to the
/// only task, and the disk has free space. Returns the worker that runs that task.
fn settled(cluster: &Cluster) -> String {
    for node in (1..=NODES).map(node) {
        let passes = || open(cluster, &node);
        cluster.until(&format!("{node} lets everything pass"), passes);
    }
    let led = || there(cluster, only(cluster, ""));
    cluster.until("all nodes route to the only task", led);
    let on_disk = || there(cluster, space(cluster, OWN_DISK));
    cluster.until("there is space", on_disk);
    whole(cluster, "node-1", 3);
    let mut worker = None;
    cluster.until("the only task runs", || {
        let tasks = cluster.running("node-1", "only");
        let node = tasks.first().and_then(|task| task["node"].as_str());
        worker = node.map(str::to_owned);
        worker.is_some()
    });
    worker.unwrap()
}

fn containers(cluster: &Cluster) -> Vec<i64> {
    pids(cluster, "node-1", &["web", "only"], 4)
}

fn a_task(cluster: &Cluster) {
    settled(cluster);
    let hold = || passes(cluster, || "node-1".into(), &["task", "only"]);
    let (report, outside) = looked_at(cluster, vec![("only", only(cluster, ""))], hold);
    let seen = outside.of("only");
    outside.agrees("a task's end", millis(&report["failed_at_ms"]), seen.closed);
    let next = (seen.opened.0, seen.opened.1 + report_delay());
    outside.agrees("a task's next", at(&report, "recovered_ms"), next);
}

fn a_worker_cut_off(cluster: &Cluster, kind: &str) {
    let target = settled(cluster);
    let looks = vec![
        ("only", only(cluster, &target)),
        ("port", port_probe(cluster, &target)),
    ];
    let args = [kind, &target, "--for", CUT];
    let hold = || passes(cluster, || "node-1".into(), &args);
    let (report, outside) = looked_at(cluster, looks, hold);
    let (seen, only) = (outside.of("port"), outside.of("only"));
    let elsewhere = (only.opened.0, only.opened.1 + report_delay());
    let down = event(cluster, "node-1", "node", "down", &target);
    let failed = millis(&report["failed_at_ms"]);
    outside.agrees(&format!("{kind}: the failure"), failed, seen.closed);
    for (what, measured, seen) in [
        ("seen down", "detected_ms", down),
        ("its task elsewhere", "recovered_ms", elsewhere),
        ("its end", "lasted_ms", seen.opened),
    ] {
        outside.agrees(&format!("{kind}: {what}"), at(&report, measured), seen);
    }
}

fn the_leader(cluster: &Cluster) {
    settled(cluster);
    let managers = ["node-1", "node-2", "node-3"];
    let addrs = managers
        .iter()
        .map(|node| (*node, port_probe(cluster, node)));
    // The report has the time at which the drill's own node knows the new leader, which is after the election.
    let on = asked_on(cluster, "");
    let next = ("next", new_leader_known(cluster, &managers, &on));
    let looks = addrs.chain([next]).collect();
    let hold = || passes(cluster, || on.clone(), &["leader", "--for", CUT]);
    let (report, outside) = looked_at(cluster, looks, hold);
    let target = report["drill"]["target"].as_str().unwrap();
    let (seen, next) = (outside.of(target), outside.of("next"));
    let down = event(cluster, "node-1", "node", "down", target);
    let failed = millis(&report["failed_at_ms"]);
    outside.agrees("leader: the failure", failed, seen.closed);
    outside.agrees("leader: the next", at(&report, "leader_ms"), next.opened);
    outside.agrees("leader: seen down", at(&report, "detected_ms"), down);
    outside.agrees("leader: its end", at(&report, "lasted_ms"), seen.opened);
}

fn a_disk(cluster: &Cluster) {
    settled(cluster);
    let before = containers(cluster);
    let looks = vec![("disk", space(cluster, OWN_DISK))];
    let args = ["disk", OWN_DISK, "--for", "1s"];
    let hold = || passes(cluster, || "node-1".into(), &args);
    let (report, outside) = looked_at(cluster, looks, hold);
    let seen = outside.of("disk");
    let failed = millis(&report["failed_at_ms"]);
    outside.agrees("a disk is full", failed, seen.closed);
    outside.agrees("it has space", at(&report, "lasted_ms"), seen.opened);
    assert_eq!(containers(cluster), before, "containers stay");
}

fn a_daemon(cluster: &Cluster) {
    let target = settled(cluster);
    let before = containers(cluster);
    let says = |words| written(cluster, &[&target], words);
    let looks = vec![
        ("port", port_probe(cluster, &target)),
        ("ready", says("the daemon is ready")),
        ("session", says("session opened")),
    ];
    let args = ["restart-daemon", &target, "--max-lost", "0"];
    let hold = || passes(cluster, || "node-1".into(), &args);
    let (report, outside) = looked_at(cluster, looks, hold);
    let (seen, ready) = (outside.of("port"), outside.of("ready"));
    let failed = millis(&report["failed_at_ms"]);
    outside.agrees("a daemon's end", failed, seen.closed);
    // It listens before it takes up what the last one left, and is ready after that.
    let next = (seen.opened.0, ready.opened.1);
    outside.agrees("a daemon's next", at(&report, "lasted_ms"), next);
    let session = outside.of("session").opened;
    outside.agrees("it is heard", at(&report, "replaced_ms"), session);
    assert_eq!(containers(cluster), before, "containers stay");
}

/// How often each kind is held.
fn rounds() -> usize {
    std::env::var("SKEP_DRILLS").map_or(1, |text| text.parse().unwrap())
}

#[test]
#[ignore = "slow tier"]
fn repeated_drills_of_each_kind_match_an_external_observer() {
    let cluster = five(Cluster::alone(SKEP, 3, NODES - 3));
    for _ in 0..rounds() {
        a_task(&cluster);
        a_worker_cut_off(&cluster, "link");
        a_worker_cut_off(&cluster, "node");
        the_leader(&cluster);
        a_disk(&cluster);
        a_daemon(&cluster);
    }
}

/// Kills the driver of a drill once its fault is in effect.
fn abandoned(cluster: &Cluster, on: &str, drill: &str, failed: impl FnMut() -> bool) {
    let mut driver = start_drill_as(cluster, on, drill, failed);
    let ended = driver.try_wait().unwrap();
    assert!(ended.is_none(), "{drill}: it was over before: {ended:?}");
    killed(cluster, on, driver);
}

/// Waits until nothing of an abandoned drill is left, and another may begin.
fn put_back(cluster: &Cluster, on: &str) {
    settled(cluster);
    // Its lease is still valid, so it has to be stopped explicitly.
    cluster.skep(on, &["drill", "stop"]);
    cluster.until("another drill may start", || {
        may_begin(cluster, on, "task only")
    });
}

#[test]
#[ignore = "slow tier"]
fn each_kind_is_undone_when_its_client_is_killed() {
    let cluster = five(Cluster::up(SKEP, 3, NODES - 3));
    let first = "node-1";
    settled(&cluster);
    abandoned(&cluster, first, "task only", || {
        gone(&cluster, only(&cluster, ""))
    });
    put_back(&cluster, first);
    for kind in ["link", "node"] {
        let target = settled(&cluster);
        let drill = format!("{kind} {target} --for 6s");
        abandoned(&cluster, first, &drill, || closed(&cluster, &target));
        put_back(&cluster, first);
    }
    let leader = cluster.leader(first).unwrap();
    let on = asked_on(&cluster, &leader);
    abandoned(&cluster, &on, "leader --for 6s", || {
        closed(&cluster, &leader)
    });
    put_back(&cluster, &on);

    let target = settled(&cluster);
    let before = containers(&cluster);
    let drill = format!("disk {OWN_DISK} --for 3s");
    let full = || gone(&cluster, space(&cluster, OWN_DISK));
    abandoned(&cluster, first, &drill, full);
    put_back(&cluster, first);
    // A daemon is away for less time than it takes to kill somebody: its driver dies while the fuse burns.
    let mut accepted = written(&cluster, &[&target], "a drill begins");
    let mut ready = written(&cluster, &[&target], "the daemon is ready");
    let drill = format!("restart-daemon {target}");
    cluster.keeping_up(&target, || {
        abandoned(&cluster, first, &drill, || accepted() == ProbeResult::There);
        cluster.until("the daemon is back", || ready() == ProbeResult::There);
        put_back(&cluster, first);
    });
    assert_eq!(containers(&cluster), before, "containers stay");
}
