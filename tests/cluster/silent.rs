//! Nodes whose daemons hang, as on an unresponsive disk, while their kernels and containers keep running.

use skep_harness::cluster::{Cluster, node};
use skep_harness::load::{Load, Stop};

use crate::SKEP;
use crate::programs::addresses;
use crate::rollouts::{REQUESTS_A_SECOND, web};

const PAGE: &str = "page 1\n";

/// Answers that are waited for where only time is to pass, a few seconds' worth beyond what managers bear.
const MIN_RESPONSES: u64 = 6 * REQUESTS_A_SECOND as u64;

/// Runs `act` on a service of six replicas while all nodes receive requests for it; no request may fail.
fn unnoticed(act: impl FnOnce(&Cluster, &dyn Fn(u64))) {
    let cluster = Cluster::alone(SKEP, 3, 0);
    web(&cluster);
    let load = Load::new(addresses(&cluster), REQUESTS_A_SECOND);
    let answers = || load.seen().answers.get(PAGE).copied().unwrap_or_default();
    let more = |count: u64| {
        let seen = answers();
        cluster.until("it keeps responding", || answers() > seen + count);
    };
    std::thread::scope(|scope| {
        let sending = scope.spawn(|| cluster.lab.in_network("outside", || load.run()));
        // Whatever fails here, the load ends with it.
        let stop = Stop(&load);
        more(500);
        act(&cluster, &more);
        cluster.until("all nodes are ready", || cluster.ready() == 3);
        cluster.until("all run and nothing blocks", || {
            let tasks = cluster.try_list("node-1", &["service", "ps", "web"]);
            let tasks = tasks.unwrap_or_default();
            let running = tasks.iter().filter(|task| task["state"] == "running");
            running.filter(|task| task["desired"] == "running").count() == 6
                && tasks
                    .iter()
                    .filter(|task| task["state"] == "running")
                    .count()
                    == 6
        });
        more(MIN_RESPONSES);
        drop(stop);
        sending.join().unwrap().unwrap();
    });
    load.was_real();
    let seen = load.seen();
    let events = || cluster.skep("node-1", &["events", "--since", "1h", "--until", "0s"]);
    let lost = seen.lost.len();
    let some: Vec<_> = seen.lost.iter().step_by(lost / 40 + 1).collect();
    assert!(lost == 0, "{lost} lost: {some:#?}\n{}", events());
}

#[test]
fn an_unresponsive_node_is_replaced_and_rejoins_without_losing_requests() {
    unnoticed(|cluster, more| {
        let leader = cluster.leader("node-1").unwrap();
        let followers = [1, 2, 3].map(node).into_iter();
        let silent = followers.rev().find(|node| *node != leader).unwrap();
        cluster.signal(&silent, "STOP");
        cluster.until("its tasks run elsewhere", || {
            let running = cluster.running(&leader, "web");
            running
                .iter()
                .filter(|task| task["node"] != silent.as_str())
                .count()
                == 6
        });
        more(500);
        cluster.signal(&silent, "CONT");
    });
}

#[test]
fn no_request_is_lost_when_all_daemons_stall() {
    unnoticed(|cluster, more| {
        for number in 1..=3 {
            cluster.signal(&node(number), "STOP");
        }
        more(MIN_RESPONSES);
        for number in 1..=3 {
            cluster.signal(&node(number), "CONT");
        }
    });
}
