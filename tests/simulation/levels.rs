//! Mixed-release clusters: when the feature level rises, and what is withheld from older nodes.

use std::collections::BTreeMap;
use std::sync::Arc;

use skep_harness::builders;
use skep_manager::plan::drill::{DrillOptions, Target, Voters, assess_drill};
use skep_manager::plan::level::{FeatureUnavailable, reached};
use skep_manager::plan::why::why;
use skep_manager::state::Change;
use skep_proto::cluster::Cluster;
use skep_proto::drill::{DrillKind, Fill};
use skep_proto::file::{Content, File, FileRevision, FileSpec, Rotation};
use skep_proto::ids::{NodeId, RaftId, SecretId};
use skep_proto::level::{FIRST, Feature, KNOWN};
use skep_proto::node::{ManagerStatus, Node, Role};
use skep_proto::spec::{FileUse, TaskSpec};
use skep_proto::task::TaskState;
use skep_proto::time::{ClusterTime, WallTime};

use crate::fixture::Bench;

/// A node of a release that says no level.
fn of_old(number: u8) -> Node {
    let mut node = builders::up_node(number);
    node.description.level = 0;
    node.description.engine = "0.0.9".into();
    node
}

fn manager(mut node: Node) -> Node {
    node.spec.role = Role::Manager;
    let raft = RaftId(u64::try_from(node.id.bits()).unwrap());
    let address = std::net::SocketAddr::new(node.address, 2377);
    node.manager = Some(ManagerStatus { raft, address });
    node
}

/// A cluster of before, at the first level.
fn of_before(nodes: Vec<Node>) -> Bench {
    let mut bench = Bench::new(nodes);
    let cluster = Cluster::clone(bench.state.cluster().unwrap());
    bench.put(Change::PutCluster(Arc::new(Cluster {
        feature_level: FIRST,
        ..cluster
    })));
    bench
}

fn level(bench: &Bench) -> u32 {
    bench.state.cluster().unwrap().feature_level
}

fn with_secret() -> TaskSpec {
    let mut task = builders::task_spec();
    task.container.secrets = vec![FileUse {
        id: SecretId::new(1),
        name: "key".into(),
        target: "/run/secrets/key".into(),
        uid: 0,
        gid: 0,
        mode: 0o444,
        revision: Some(1),
    }];
    task
}

/// Makes the secret that [`with_secret`] names.
fn put_secret(bench: &mut Bench) {
    let first = FileRevision {
        number: 1,
        at: WallTime::default(),
        by: String::new(),
        size: 3,
        rotation: Rotation::InPlace { signal: None },
        keeps_previous: false,
    };
    bench.put(Change::PutFile {
        file: Arc::new(File {
            id: SecretId::new(1).into(),
            version: 0,
            created: WallTime::default(),
            updated: WallTime::default(),
            spec: FileSpec {
                name: "key".into(),
                labels: BTreeMap::new(),
                template: false,
            },
            revisions: vec![first],
        }),
        content: Some(Content::new(b"key".to_vec())),
    });
}

#[test]
fn the_level_rises_when_all_managers_support_it_and_never_falls() {
    let new = |number| manager(builders::up_node(number));
    let mut bench = of_before(vec![
        new(1),
        manager(of_old(2)),
        manager(of_old(3)),
        of_old(4),
    ]);
    bench.settle();
    assert_eq!(level(&bench), FIRST);
    for feature in [Feature::Files, Feature::Tokens, Feature::Drills] {
        let refused = reached(&bench.state, feature).unwrap_err().to_string();
        assert!(
            refused.contains("node-2 (0.0.9), node-3 (0.0.9)"),
            "{refused}"
        );
        assert!(
            refused.contains("level 2, and the cluster is at 1"),
            "{refused}"
        );
    }
    bench.edit_node(2, |node| node.description.level = KNOWN);
    // A manager that is to be a worker applies the log until it is out.
    bench.edit_node(3, |node| node.spec.role = Role::Worker);
    bench.settle();
    assert_eq!(level(&bench), FIRST);
    bench.edit_node(3, |node| node.manager = None);
    let soon = Err(FeatureUnavailable::Soon(Feature::Files));
    assert_eq!(reached(&bench.state, Feature::Files), soon);
    bench.settle();
    assert_eq!(level(&bench), KNOWN);
    assert_eq!(reached(&bench.state, Feature::Files), Ok(()));
    bench.edit_node(2, |node| node.description.level = FIRST);
    bench.settle();
    assert_eq!(level(&bench), KNOWN, "it is never lowered");
}

#[test]
fn a_level_unknown_to_this_release_is_not_activated() {
    let mut later = manager(builders::up_node(1));
    later.description.level = KNOWN + 1;
    let mut bench = of_before(vec![later]);
    bench.settle();
    assert_eq!(level(&bench), KNOWN);
}

#[test]
fn a_task_with_a_secret_avoids_nodes_without_secret_support() {
    let mut bench = Bench::new(vec![of_old(1)]);
    put_secret(&mut bench);
    bench.create(1, with_secret());
    bench.settle();
    let task = bench.wanted().remove(0);
    assert_eq!(task.node, None);
    let reason = "no suitable node (release lacks secrets and configs on 1 node)";
    assert_eq!(task.status.error, reason);
    let explanation = why(&bench.state, &task, ClusterTime::ZERO);
    let by = "its release 0.0.9 does not support secrets and configs";
    assert_eq!(explanation.nodes[0].by, [by]);
    assert_eq!(
        explanation.changes,
        ["install this release of skep on node-1"]
    );
    bench.edit_node(1, |node| node.description.level = KNOWN);
    bench.settle();
    assert_eq!(bench.places(), [1]);
    bench.run();
    // Who goes back to an older release keeps what runs.
    bench.edit_node(1, |node| node.description.level = FIRST);
    bench.settle();
    let kept = bench.tasks(|task| task.desired == TaskState::Running);
    assert_eq!((kept.len(), kept[0].node), (1, Some(NodeId::new(1))));
}

#[test]
fn a_task_with_a_secret_variable_avoids_nodes_that_would_not_set_it() {
    let mut bench = Bench::new(vec![builders::up_node(1)]);
    bench.edit_node(1, |node| node.description.level = 6);
    put_secret(&mut bench);
    let mut task = with_secret();
    task.container.secrets[0].target = "/run/skep-env/KEY".into();
    bench.create(1, task);
    bench.settle();
    let reason = "no suitable node (release lacks secrets as variables on 1 node)";
    assert_eq!(bench.wanted()[0].status.error, reason);
    bench.edit_node(1, |node| node.description.level = KNOWN);
    bench.settle();
    assert_eq!(bench.places(), [1]);
}

#[test]
fn a_log_option_in_days_avoids_nodes_that_cannot_read_it() {
    for (wait, is_placed) in [("24h", true), ("1d", false)] {
        let mut bench = Bench::new(vec![builders::up_node(1)]);
        bench.edit_node(1, |node| node.description.level = 8);
        let mut task = builders::task_spec();
        task.log = Some(skep_proto::spec::LogDriver {
            name: "fluentd".into(),
            options: [("fluentd-retry-wait".into(), wait.into())].into(),
        });

        bench.create(1, task);
        bench.settle();
        assert_eq!(bench.wanted()[0].node.is_some(), is_placed, "{wait}");
    }
}

#[test]
fn a_task_with_a_newer_option_avoids_nodes_that_would_ignore_it() {
    let [mut templated, mut weighted] = [(); 2].map(|()| builders::task_spec());
    templated.container.env = vec!["SLOT={{.Task.Slot}}".into()];
    weighted.container.cgroup.cpu_shares = 512;
    for (feature, task) in [
        (Feature::Templates, templated),
        (Feature::Isolation, weighted),
    ] {
        let mut before = builders::up_node(1);
        before.description.level = feature.level() - 1;
        let mut bench = Bench::new(vec![before]);
        bench.create(1, task);
        bench.settle();
        let waits = bench.wanted().remove(0);
        assert_eq!(waits.node, None);
        let reason = format!("no suitable node (release lacks {feature} on 1 node)");
        assert_eq!(waits.status.error, reason);
        bench.edit_node(1, |node| node.description.level = KNOWN);
        bench.settle();
        assert_eq!(bench.places(), [1]);
    }
}

#[test]
fn a_task_without_secrets_goes_to_any_release() {
    let mut bench = Bench::new(vec![of_old(1), builders::up_node(2)]);
    bench.create(2, builders::task_spec());
    bench.settle();
    assert_eq!(bench.places(), [1, 2]);
}

#[test]
fn a_drill_is_refused_on_a_release_that_does_not_support_it() {
    let bench = Bench::new(vec![manager(builders::up_node(1)), of_old(2)]);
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
        refusals.contains("node-2 runs release 0.0.9, which does not support drills"),
        "{refusals}"
    );
}

#[test]
fn a_node_that_would_ignore_a_profile_gets_no_task_with_one() {
    let mut bench = Bench::new(vec![builders::up_node(1)]);
    bench.edit_node(1, |node| node.description.level = 6);
    let mut task = builders::task_spec();
    task.container.labels = [("skep.apparmor".into(), "own".into())].into();
    bench.create(1, task);
    bench.converge();
    let reason = "no suitable node (release lacks AppArmor and seccomp profiles on 1 node)";
    assert_eq!(bench.tasks(|task| task.status.error == reason).len(), 1);
    bench.edit_node(1, |node| node.description.level = 7);
    bench.converge();
    assert_eq!(bench.tasks(|task| task.node.is_some()).len(), 1);
}
