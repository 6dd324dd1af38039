//! Nodes that shut down, and nodes whose daemons hang while their kernels and containers keep running.

use skep_harness::cluster::{Cluster, node};
use skep_harness::load::Stop;
use skep_lab::DaemonStatus;

use crate::SKEP;
use crate::rollouts::ci_job::{REQUESTS_A_SECOND, web};
use crate::services::programs::addresses;

const PAGE: &str = "page 1\n";

/// Answers that are waited for where only time is to pass, a few seconds' worth beyond what managers bear.
const MIN_RESPONSES: u64 = 6 * REQUESTS_A_SECOND as u64;

/// Runs `act` on a service of six replicas while all nodes receive requests for it; no request may fail.
fn unnoticed(act: impl FnOnce(&Cluster, &dyn Fn(u64))) {
    let cluster = Cluster::alone(SKEP, 3, 0);
    web(&cluster);
    let load = cluster.load(addresses(&cluster), REQUESTS_A_SECOND);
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

/// Restarts a node's daemon under a stand-in for systemd, stops it for a shutdown of the machine, and starts it again.
fn shut_down(cluster: &Cluster, node: &str) {
    let mut nodes = cluster.lab.nodes().unwrap().into_iter();
    let DaemonStatus::Running(pid) = nodes.find(|it| it.name == node).unwrap().daemon else {
        panic!("the daemon of {node} does not run");
    };
    cluster.shell(node, &format!("cat /proc/{pid}/cmdline >/tmp/cmdline"));
    cluster.lab.stop_daemon(node).unwrap();
    let script = r#"
        mkdir /tmp/bin; printf '#!/bin/sh\necho stopping\n' >/tmp/bin/systemctl; chmod +x /tmp/bin/systemctl
        PATH=/tmp/bin:$PATH NOTIFY_SOCKET=/tmp/notify xargs -0 -a /tmp/cmdline \
            sh -c 'echo $$ >/tmp/pid; exec "$@"' sh >/tmp/log 2>&1 &
        until skep-tested system info 2>&1 | grep -q 'Connected: true'; do sleep 0.05; done
        skep-tested ps -q | wc -l; kill $(cat /tmp/pid); wait; cat /tmp/log"#;
    let output = cluster.shell(node, script);
    assert!(!output.starts_with('0'), "it had no task: {output}");
    assert!(!output.contains("has not withdrawn"), "{output}");
    cluster.start(node);
    cluster.until("all nodes are ready", || cluster.ready() == 3);
    let tasks = cluster.running(node, "web");
    assert!(tasks.iter().all(|task| task["node"] != node), "{tasks:?}");
}

#[test]
fn a_node_gives_up_its_tasks_when_its_machine_shuts_down() {
    let cluster = Cluster::up(SKEP, 3, 0);
    // The daemon restarts first, and must keep its task until the shutdown.
    cluster.skep_ok("node-1", "swarm update --down-after 2m");
    cluster.skep_ok(
        "node-1",
        "service create --name web --replicas 3 skep/hello",
    );

    shut_down(&cluster, "node-3");

    cluster.until("all replicas run again", || {
        cluster.running("node-1", "web").len() == 3
    });
}

#[test]
#[ignore = "slow tier"]
fn a_node_that_hangs_or_shuts_down_is_replaced_and_rejoins_without_losing_requests() {
    unnoticed(|cluster, more| {
        let leader = cluster.leader("node-1").unwrap();
        let followers = [1, 2, 3].map(node).into_iter();
        let silent = followers.rev().find(|node| *node != leader).unwrap();
        // Its containers answer, so its tasks would otherwise stay for a minute.
        cluster.skep_ok(&leader, "service update --detach --lost-after 3s web");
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
        cluster.until("all nodes are ready", || cluster.ready() == 3);
        shut_down(cluster, &leader);
    });
}

#[test]
#[ignore = "slow tier"]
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

#[test]
#[ignore = "slow tier"]
fn a_task_keeps_its_traffic_and_its_slot_while_only_its_daemon_is_frozen() {
    let cluster = Cluster::alone(SKEP, 1, 1);
    cluster.skep_ok(
        "node-1",
        "service create --name web --update-monitor 1ms --constraint node.hostname==node-2 -p 8080:80 skep/hello",
    );
    let before = cluster.running("node-1", "web").remove(0);
    let address = (cluster.lab.address("node-1").unwrap(), 8080).into();
    let load = cluster.load([address], 50);
    let answers = || load.seen().answers.values().sum::<u64>();
    let more = || {
        let seen = answers();
        cluster.until("it keeps responding", || answers() > seen + 150);
    };

    std::thread::scope(|scope| {
        scope.spawn(|| cluster.lab.in_network("outside", || load.run()));
        let _stop = Stop(&load);
        more();
        cluster.signal("node-2", "STOP");
        cluster.until("the node is down", || cluster.ready() == 1);
        more();
        cluster.signal("node-2", "CONT");
        cluster.until("the node is back", || cluster.ready() == 2);
        more();
    });

    assert_eq!(load.seen().lost, [""; 0], "{}", cluster.logs());
    let tasks = cluster.list("node-1", &["service", "ps", "web"]);
    assert_eq!(
        Vec::from_iter(tasks.iter().map(|task| &task["id"])),
        [&before["id"]]
    );
}

#[test]
#[ignore = "slow tier"]
fn the_tasks_of_a_silent_daemon_resolve_names_and_are_replaced_once_one_exits() {
    let cluster = Cluster::alone(SKEP, 1, 1);
    cluster.skep_ok("node-1", "network create back");
    cluster.skep_ok(
        "node-1",
        "service create --name web --update-monitor 1ms --replicas 2 --network back -p 8080:80 skep/hello",
    );
    let on_worker = || {
        let mut tasks = cluster.running("node-1", "web").into_iter();
        tasks.find(|task| task["node"] == "node-2")
    };
    let pid = on_worker().unwrap()["pid"].clone();
    let busybox = skep_harness::packages::tree(&["busybox-static"]).join("bin/busybox");
    let look_up = format!(
        "nsenter -t {pid} -n {} nslookup -type=a web. 127.0.0.11",
        busybox.display()
    );
    cluster.until("the standby process runs", || has_standby(&cluster));
    let expected = cluster.shell("node-2", &look_up);
    assert!(expected.contains("Name:"), "{expected}");

    // The standby process sends beacons only once it has a view with the backends, which can take until the next heartbeat.
    cluster.until("the daemon knows both backends", || {
        let lookup = look_up.replace(" web.", " tasks.web.");
        let response = cluster.run("node-2", &["sh", "-c", &lookup]).out;
        response.matches("Name:").count() == 2
    });
    skep_harness::cluster::pause(2 * skep_netd::standby::HEARTBEAT);

    cluster.signal("node-2", "STOP");
    assert_eq!(cluster.shell("node-2", &look_up), expected);
    cluster.lab.kill_daemon("node-2").unwrap();
    assert_eq!(cluster.shell("node-2", &look_up), expected);

    // Without the standby process's beacons, the task would be replaced within this time.
    cluster.until("the node is down", || cluster.ready() == 1);
    skep_harness::cluster::pause(std::time::Duration::from_secs(8));
    assert_eq!(on_worker().unwrap()["pid"], pid);

    // The grace would last for 60 s, and the replacement must come long before.
    cluster.shell("node-2", &format!("kill -9 {pid}"));
    skep_harness::cluster::pause(std::time::Duration::from_secs(15));
    let tasks = cluster.list("node-1", &["service", "ps", "web"]);
    let wanted = tasks.iter().filter(|task| task["desired"] == "running");
    assert_eq!(
        Vec::from_iter(wanted.map(|task| &task["node"])),
        ["node-1"; 2]
    );
    cluster.until("the standby process has exited", || !has_standby(&cluster));
}

fn has_standby(cluster: &Cluster) -> bool {
    let names = cluster.shell("node-2", "cat /proc/[0-9]*/comm 2>/dev/null || true");
    names.lines().any(|name| name == "skep-standby")
}

#[test]
#[ignore = "slow tier"]
fn a_task_on_a_node_that_gets_no_views_replies_to_new_tasks() {
    let cluster = Cluster::alone(SKEP, 1, 1);
    cluster.skep_ok("node-1", "network create back");
    for (name, host) in [("db", "node-2"), ("web", "node-1")] {
        let options =
            format!("--update-monitor 1ms --lost-after 10m --constraint node.hostname=={host}");
        cluster.skep_ok(
            "node-1",
            &format!("service create --name {name} {options} --network back skep/hello"),
        );
    }
    let busybox = skep_harness::packages::tree(&["busybox-static"]).join("bin/busybox");
    let new_task_is_served = || {
        cluster.skep_ok(
            "node-1",
            "service update --force --update-order start-first web",
        );
        let pid = cluster.running("node-1", "web").remove(0)["pid"].clone();
        let inside = format!("nsenter -t {pid} -n timeout 5 {}", busybox.display());
        let address = format!(
            "{inside} nslookup -type=a db. 127.0.0.11 | awk '/^Address: 10/ {{ print $2 }}'"
        );
        cluster.shell("node-1", &format!("{inside} wget -qO- http://$({address})"));
    };
    let entries = || {
        let count = "for ns in $(awk '/netns.net-/ { print $2 }' /proc/mounts | sort -u); do nsenter --net=$ns cat /proc/net/arp; done | grep -c vxlan";
        cluster.shell("node-2", count).trim().to_owned()
    };
    new_task_is_served();

    cluster.signal("node-2", "STOP");
    cluster.until("the node is down", || cluster.ready() == 1);
    new_task_is_served();

    cluster.shell(
        "node-2",
        "nft 'add table inet fault; add chain inet fault wall { type filter hook output priority -400; }; \
         add rule inet fault wall tcp dport 2377 drop'",
    );
    cluster.signal("node-2", "CONT");
    new_task_is_served();

    cluster.lab.kill_daemon("node-2").unwrap();
    new_task_is_served();
    let learned = entries();
    cluster.start("node-2");
    skep_harness::cluster::pause(std::time::Duration::from_secs(3));
    assert_eq!(entries(), learned);
    new_task_is_served();

    cluster.shell("node-2", "nft delete table inet fault");
    cluster.until("the ended tasks are forgotten", || entries() == "1");
}
