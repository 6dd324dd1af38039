//! The commands that take a node out, on real daemons.

use skep_harness::cluster::Cluster;

use crate::SKEP;

/// Runs the service `app` on node-2, from where it is free to move.
fn create_on_worker(cluster: &Cluster, flags: &str) {
    cluster.skep_ok("node-1", "node update --availability pause node-1");
    cluster.skep_ok(
        "node-1",
        &format!("service create --name app --update-monitor 1s {flags} skep/hello"),
    );
    cluster.skep_ok("node-1", "node update --availability active node-1");
}

#[test]
#[ignore = "slow tier"]
fn a_program_runs_in_a_turn_after_the_evacuation() {
    let cluster = Cluster::up(SKEP, 1, 1);
    create_on_worker(&cluster, "--replicas 1");
    let listed = cluster.skep_ok("node-1", "node maintain node-2 -- skep node ls");
    assert!(listed.contains("maintenance: in progress"), "{listed}");
    assert_eq!(cluster.running("node-1", "app")[0]["node"], "node-1");

    for (line, reason) in [
        ("--reboot --timeout 2s node-2 -- true", "has not rebooted"),
        ("--reboot node-2 -- false", "keeps its turn"),
        (
            "--timeout 2s node-1 -- true",
            "node-2 has its maintenance turn",
        ),
    ] {
        let failed = cluster.skep_output("node-1", &format!("node maintain {line}"));
        assert!(
            failed.code == 1 && failed.err.contains(reason),
            "{failed:?}"
        );
    }
    cluster.skep_ok("node-1", "node maintain --end node-2");
    assert!(!cluster.skep_ok("node-1", "node ls").contains("maintenance"));
}

#[test]
#[ignore = "slow tier"]
fn every_plan_names_a_bind_mount_and_a_drill_ignores_a_removed_service() {
    let cluster = Cluster::up(SKEP, 1, 1);
    cluster.shell("node-2", "mkdir /tmp/out");
    create_on_worker(
        &cluster,
        "--label drill.minimum=0 --mount type=bind,source=/tmp/out,target=/out --mount source=rows,target=/rows",
    );
    cluster.shell("node-2", "echo row >/tmp/out/rows");
    cluster.until("the directory counts as data", || {
        let plan = cluster.skep_output("node-1", "node reboot --plan node-2");
        plan.out.contains("/tmp/out")
    });
    for (command, code) in [
        ("node reboot", 0),
        ("node maintain", 0),
        ("drill reboot", 0),
        ("node drain", 1),
        ("node uninstall", 1),
    ] {
        let plan = cluster.skep_output("node-1", &format!("{command} --plan node-2"));
        assert!(
            plan.code == code && plan.out.contains("in the bind mount /tmp/out"),
            "{command}: {plan:?}"
        );
    }

    cluster.skep_ok("node-1", "service rm app");
    create_on_worker(&cluster, "--label drill.minimum=0");
    cluster.skep_ok("node-1", "drill node node-2 --for 6s --max-recovery 100s");
}

#[test]
#[ignore = "slow tier"]
fn commands_for_one_node_wait_for_each_other_and_ctrl_c_withdraws_a_request() {
    let cluster = Cluster::up(SKEP, 1, 1);
    let shows = |text: &str| cluster.skep_ok("node-1", "node ls").contains(text);
    std::thread::scope(|scope| {
        for _ in 0..2 {
            scope.spawn(|| cluster.skep_ok("node-1", "node maintain node-2 -- true"));
        }
    });
    let events = cluster.skep_ok("node-1", "events --since 1h --until 0s -f type=node");
    assert_eq!(
        events.matches("maintenance=succeeded").count(),
        2,
        "{events}"
    );

    cluster.skep_output("node-1", "node maintain --reboot node-2 -- false");
    cluster.shell(
        "node-1",
        "skep node maintain node-1 -- true & until skep node ls | grep queued; do sleep 0.1; done; kill -INT $!; ! wait $!",
    );
    assert!(shows("in progress") && !shows("queued"));
}

#[test]
#[ignore = "slow tier"]
fn a_plan_names_standalone_containers_and_tests_the_moves_of_volumes() {
    let cluster = Cluster::up(SKEP, 1, 1);
    create_on_worker(&cluster, "--mount source=rows,target=/rows");
    cluster.skep_ok("node-1", "run -d --name lone skep/hello");
    let plan = cluster.skep_ok("node-1", "node reboot --plan node-1");
    assert!(plan.contains("restart policy: lone"), "{plan}");

    let drain = "node drain --plan --move-volumes node-2";
    assert!(
        cluster
            .skep_ok("node-1", drain)
            .contains("moving volume rows")
    );
    cluster.skep_ok("node-1", "node update --availability pause node-1");
    let plan = cluster.skep_output("node-1", drain);
    assert!(
        plan.code == 1 && plan.out.contains("cannot move volume rows"),
        "{plan:?}"
    );

    cluster.lab.kill("node-2").unwrap();
    let plan = cluster.skep_output("node-1", "node uninstall --plan node-2");
    assert!(plan.out.contains("may run standalone"), "{plan:?}");
}
