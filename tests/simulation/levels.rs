//! Clusters of several releases: when the feature level rises, and what an outdated node gets.

use skep_harness::builders;
use skep_manager::plan::level::{
    UpgradePending, check, too_old_to_join, too_old_to_manage, upgrade,
};
use skep_manager::testing::drills::{DrillOptions, Target, Voters, assess_drill};
use skep_manager::testing::why;
use skep_proto::cluster::Cluster;
use skep_proto::drill::{DrillKind, Fill};
use skep_proto::ids::{NodeId, RaftId};
use skep_proto::level::{KNOWN, MINIMUM};
use skep_proto::node::{ManagerStatus, Node, Role};
use skep_proto::spec::Mode;
use skep_proto::time::ClusterTime;

use crate::fixture::{Bench, plain, running};

const OUTDATED: &str = "no suitable node (upgrade to skep 0.4.0 or later needed on 1 node)";

fn node_at(number: u8, level: u32) -> Node {
    let mut node = builders::up_node(number);
    node.description.level = level;
    node.description.engine = format!("release-{level}");
    node
}

fn manager(mut node: Node) -> Node {
    node.spec.role = Role::Manager;
    let raft = RaftId(u64::try_from(node.id.bits()).unwrap());
    let address = std::net::SocketAddr::new(node.address, 2377);
    node.manager = Some(ManagerStatus { raft, address });
    node
}

fn cluster_at(level: u32, nodes: Vec<Node>) -> Bench {
    let mut bench = Bench::new(nodes);
    bench.edit_cluster(|cluster| cluster.feature_level = level);
    bench
}

fn level(bench: &Bench) -> u32 {
    bench.state.cluster().unwrap().feature_level
}

#[test]
fn the_level_rises_when_all_managers_support_it_and_never_falls() {
    let nodes = vec![
        manager(node_at(1, KNOWN)),
        manager(node_at(2, MINIMUM)),
        manager(node_at(3, MINIMUM)),
        node_at(4, MINIMUM),
    ];
    let mut bench = cluster_at(MINIMUM, nodes);
    bench.settle();
    assert_eq!(level(&bench), MINIMUM);

    bench.edit_node(2, |node| node.description.level = KNOWN);
    // A manager that is to be a worker applies the log until it is out.
    bench.edit_node(3, |node| node.spec.role = Role::Worker);
    bench.settle();
    assert_eq!(level(&bench), MINIMUM);

    bench.edit_node(3, |node| node.manager = None);
    bench.settle();
    assert_eq!(level(&bench), KNOWN);

    bench.edit_node(2, |node| node.description.level = MINIMUM);
    bench.settle();
    assert_eq!(level(&bench), KNOWN, "it is never lowered");
}

#[test]
fn a_level_unknown_to_this_release_is_not_activated() {
    let mut bench = cluster_at(MINIMUM, vec![manager(node_at(1, KNOWN + 1))]);
    bench.settle();
    assert_eq!(level(&bench), KNOWN);
}

#[test]
fn an_old_state_waits_for_its_managers_and_not_for_its_workers() {
    let nodes = vec![
        manager(node_at(1, KNOWN)),
        manager(node_at(2, 7)),
        manager(node_at(3, 8)),
        node_at(4, 7),
    ];
    let mut bench = Bench::without_records(nodes);
    bench.edit_cluster(|cluster| cluster.feature_level = 6);
    let old = ["node-2 (release-7)", "node-3 (release-8)"].map(str::to_owned);
    assert_eq!(
        check(&bench.state),
        Err(UpgradePending::Managers(old.into()))
    );
    assert_eq!(upgrade(&bench.state), None);

    for number in [2, 3] {
        bench.edit_node(number, |node| node.description.level = MINIMUM);
    }
    assert_eq!(check(&bench.state), Err(UpgradePending::Soon));

    let (index, entry) = (bench.state.applied() + 1, upgrade(&bench.state).unwrap());
    assert!(bench.state.apply(index, &entry).is_fully_applied());
    assert_eq!((level(&bench), check(&bench.state)), (MINIMUM, Ok(())));
}

#[test]
fn a_worker_needs_the_minimum_level_and_a_manager_that_of_the_cluster() {
    let cluster = Cluster {
        feature_level: KNOWN,
        ..builders::cluster()
    };
    let upgrade = Some("upgrade it to skep 0.4.0 or later");
    for (level, as_worker, as_manager) in [
        (0, upgrade, upgrade),
        (MINIMUM - 1, upgrade, upgrade),
        (MINIMUM, None, Some("it can be a worker")),
        (KNOWN, None, None),
        (KNOWN + 1, None, None),
    ] {
        for (refusal, expected) in [
            (too_old_to_join(level), as_worker),
            (too_old_to_manage(&cluster, level), as_manager),
        ] {
            assert_eq!(refusal.is_some(), expected.is_some(), "{level}");
            if let Some((refusal, expected)) = refusal.zip(expected) {
                assert!(refusal.contains(expected), "{refusal}");
            }
        }
    }
}

#[test]
fn an_outdated_worker_gets_no_task_until_it_is_upgraded() {
    for (level, mode) in [
        (0, Mode::Replicated { replicas: 1 }),
        (MINIMUM - 1, Mode::Replicated { replicas: 1 }),
        (MINIMUM - 1, Mode::Global),
    ] {
        let mut bench = Bench::new(vec![node_at(1, level)]);
        bench.create_as(mode, builders::task_spec());
        bench.settle();
        let task = bench.only();
        assert_eq!((task.node, task.status.error.as_str()), (None, OUTDATED));
        let explanation = why(&bench.state, &task, ClusterTime::ZERO);
        assert_eq!(
            explanation.nodes[0].by,
            [format!("its release release-{level} is older than 0.4.0")]
        );
        assert_eq!(
            explanation.changes,
            ["upgrade node-1 to skep 0.4.0 or later"]
        );

        bench.edit_node(1, |node| node.description.level = MINIMUM);
        bench.settle();
        assert_eq!(bench.places(), [1]);
    }
}

#[test]
fn an_outdated_worker_keeps_its_tasks() {
    for is_global in [false, true] {
        let mut bench = running(2, 2, |spec| {
            if is_global {
                spec.mode = Mode::Global;
            }
        });
        let before = bench.wanted();
        bench.edit_node(1, |node| node.description.level = MINIMUM - 1);
        bench.at(3_600_000);
        assert_eq!(bench.wanted(), before);
    }
}

#[test]
fn a_node_that_has_not_reported_its_level_is_not_outdated() {
    let mut bench = running(1, 0, plain);
    bench.edit_node(1, |node| {
        node.description.level = 0;
        node.description.engine.clear();
    });
    bench.scale(1);
    bench.settle();
    assert_eq!(bench.places(), [1]);
}

#[test]
fn a_drill_is_refused_on_an_outdated_worker() {
    let bench = Bench::new(vec![manager(builders::up_node(1)), node_at(2, MINIMUM - 1)]);
    let options = DrillOptions {
        kind: DrillKind::Node,
        target: Some(Target::Node(NodeId::new(2))),
        fill: Fill::default(),
        lasts: std::time::Duration::from_secs(10),
        asked_on: None,
        leader: NodeId::new(1),
        voters: Voters {
            count: 1,
            reachable: [NodeId::new(1)].into(),
        },
    };
    let found = assess_drill(&bench.state, &bench.seen, ClusterTime::ZERO, &options).unwrap();
    let refusals = found.refusals.join("; ");
    assert!(
        refusals.contains("node-2 runs a release older than 0.4.0"),
        "{refusals}"
    );
}

#[test]
fn an_update_does_not_stop_the_global_task_of_an_outdated_worker() {
    let mut bench = running(2, 0, |spec| spec.mode = Mode::Global);
    bench.edit_node(1, |node| node.description.level = MINIMUM - 1);
    bench.new_version();
    bench.converge_past_first_batch();
    assert_eq!((bench.running(1), bench.running(2)), (1, 1));

    bench.edit_node(1, |node| node.description.level = KNOWN);
    bench.converge_past_first_batch();
    assert_eq!(bench.running(2), 2);
}
