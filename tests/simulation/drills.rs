//! What a drill would affect, and each reason to refuse it.

use std::sync::Arc;
use std::time::Duration;

use skep_harness::builders::{self, MIB};
use skep_manager::state::Change;
use skep_manager::testing::drills::{
    DrillImpact, DrillOptions, Target, Voters, assess_drill, behind, cluster_ports, steps,
};
use skep_proto::drill::{Drill, DrillAck, DrillEnd, DrillKind, Fill, START_DELAY};
use skep_proto::ids::{DrillId, NodeId, RaftId};
use skep_proto::node::{ManagerStatus, Node, NodeState, Role};
use skep_proto::service::Service;
use skep_proto::spec::{Mode, RestartCondition, ServiceSpec};
use skep_proto::task::TaskState;
use skep_proto::time::{ClusterTime, WallTime};

use crate::fixture::{Bench, NET, OTHER, WEB};

mod guards;
mod verdicts;

const LEADER: NodeId = NodeId::new(1);

fn manager(number: u8) -> Node {
    let mut node = builders::up_node(number);
    node.spec.role = Role::Manager;
    node.manager = Some(ManagerStatus {
        raft: RaftId(u64::from(number)),
        address: (node.address, 2377).into(),
    });
    node
}

/// Managers, then workers; each has a task of `web`, which is whole.
fn world(managers: u8, workers: u8) -> Bench {
    let managing = (1..=managers).map(manager);
    let working = (managers + 1..=managers + workers).map(builders::up_node);
    let mut bench = Bench::new(managing.chain(working).collect());
    bench.create(u32::from(managers + workers), builders::task_spec());
    bench.settle();
    bench.run();
    bench
}

fn drill_options(kind: DrillKind, target: Option<Target>) -> DrillOptions {
    DrillOptions {
        kind,
        target,
        fill: Fill::default(),
        lasts: Duration::from_secs(15),
        asked_on: Some(LEADER),
        leader: LEADER,
        voters: voters(3, &[1, 2, 3]),
    }
}

fn voters(count: usize, reachable: &[u128]) -> Voters {
    let reachable = reachable.iter().copied().map(NodeId::new).collect();
    Voters { count, reachable }
}

fn of_node(number: u128) -> Option<Target> {
    Some(Target::Node(NodeId::new(number)))
}

fn look(bench: &Bench, kind: DrillKind, target: Option<Target>) -> DrillImpact {
    let now = ClusterTime::from_millis(bench.now);
    let managers: Vec<u128> = bench.state.managers().map(|it| it.id.bits()).collect();
    let options = DrillOptions {
        voters: voters(managers.len(), &managers),
        ..drill_options(kind, target)
    };
    assess_drill(&bench.state, &bench.seen, now, &options).unwrap()
}

fn refused(bench: &Bench, kind: DrillKind, target: Option<Target>, why: &str) {
    let found = look(bench, kind, target);
    let all = found.refusals.join("; ");
    assert!(all.contains(why), "{kind}: no \"{why}\" in \"{all}\"");
    assert_eq!(found.refusals.len(), 1, "{kind}: only that: {all}");
}

fn spec(bench: &mut Bench, change: impl FnOnce(&mut ServiceSpec)) {
    bench.edit(|service: &mut Service| {
        let mut spec = ServiceSpec::clone(&service.spec);
        change(&mut spec);
        service.spec = Arc::new(spec);
    });
    bench.settle();
}

fn label(bench: &mut Bench, name: &str, value: &str) {
    spec(bench, |spec| {
        spec.labels.insert(name.into(), value.into());
    });
}

#[test]
fn a_plan_lists_the_impact_and_has_no_objections() {
    let bench = world(3, 2);
    for kind in [
        DrillKind::Node,
        DrillKind::Link,
        DrillKind::RestartDaemon,
        DrillKind::Disk,
    ] {
        let found = look(&bench, kind, of_node(4));
        assert_eq!(found.refusals, [""; 0]);
        assert_eq!((found.target.as_str(), found.tasks.len()), ("node-4", 1));
        let web = &found.services[0];
        assert_eq!((web.desired, web.running, web.touched), (5, 5, 1));
    }
    let found = look(&bench, DrillKind::Task, Some(Target::Service(WEB)));
    assert_eq!(found.refusals, [""; 0]);
    assert!(
        found.task.is_some() && found.target.starts_with("web."),
        "{found:?}"
    );
    let options = drill_options(DrillKind::Node, of_node(4));
    let text = steps(
        &bench.state,
        &options,
        &look(&bench, DrillKind::Node, of_node(4)),
    );
    let text = text.join("\n");
    assert!(
        text.contains("TCP 2377 and UDP 4789") && text.contains("after 15s"),
        "{text}"
    );
    assert_eq!(cluster_ports(&bench.state).tcp, [2377]);
    let disk = DrillOptions {
        kind: DrillKind::Disk,
        ..options
    };
    let text = steps(
        &bench.state,
        &disk,
        &look(&bench, DrillKind::Disk, of_node(4)),
    );
    let text = text.join("\n");
    assert!(
        text.contains("leaving 0 bytes")
            && text.contains("refuses the drill")
            && !text.contains("2377"),
        "{text}"
    );
}

#[test]
fn an_expendable_target_is_chosen() {
    let mut bench = world(3, 2);
    // Neither the leader, through which it is asked, nor one that is labelled.
    bench.label(4, "drill", "never");
    for kind in [DrillKind::Node, DrillKind::Link, DrillKind::RestartDaemon] {
        let found = look(&bench, kind, None);
        assert_eq!(found.refusals, [""; 0]);
        assert!(![1, 4].contains(&found.node.bits()), "{found:?}");
    }
    assert!(look(&bench, DrillKind::Task, None).task.is_some());
    // Where none can be, the first says why.
    label(&mut bench, "drill", "never");
    refused(
        &bench,
        DrillKind::Task,
        None,
        "service \"web\" has the label drill=never",
    );
}

#[test]
fn a_drill_must_preserve_quorum() {
    let mut bench = world(3, 1);
    let other = Some(NodeId::new(4));
    let ask = |bench: &Bench, number, reachable: &[u128]| {
        let options = DrillOptions {
            voters: voters(3, reachable),
            asked_on: other,
            ..drill_options(DrillKind::Link, of_node(number))
        };
        let found = assess_drill(&bench.state, &bench.seen, ClusterTime::ZERO, &options);
        found.unwrap().refusals
    };
    assert_eq!(ask(&bench, 2, &[1, 2, 3]), [""; 0]);
    // node-3 is ready as a node, and does not answer as a manager.
    assert!(ask(&bench, 2, &[1, 2]).concat().contains("1 of 3"));
    assert_eq!(ask(&bench, 3, &[1, 2]), [""; 0]);
    bench.put(Change::Turned {
        node: NodeId::new(3),
        status: skep_proto::node::NodeStatus {
            state: NodeState::Down,
            since: ClusterTime::ZERO,
            message: String::new(),
            paced: false,
        },
    });
    bench.session(3, skep_manager::plan::SessionState::Silent);
    bench.settle();
    bench.run();
    let refusals = ask(&bench, 2, &[1, 2]).join("; ");
    assert!(
        refusals.contains("node-2 is a manager: without it 1 of 3"),
        "{refusals}"
    );
    assert!(
        ask(&bench, 3, &[1, 2])
            .join("; ")
            .contains("node-3 is down")
    );
    // A task may end all the same.
    assert_eq!(look(&bench, DrillKind::Task, None).refusals, [""; 0]);
}

#[test]
fn the_leader_drill_is_refused_when_connected_through_the_leader() {
    let bench = world(3, 0);
    refused(
        &bench,
        DrillKind::Leader,
        None,
        "you are connected through node-1 itself",
    );
    let options = DrillOptions {
        asked_on: Some(NodeId::new(2)),
        ..drill_options(DrillKind::Leader, None)
    };
    let found = assess_drill(&bench.state, &bench.seen, ClusterTime::ZERO, &options).unwrap();
    assert_eq!((found.node, found.refusals.len()), (LEADER, 0));
}

#[test]
fn a_service_keeps_its_minimum_and_its_labels_count() {
    let mut bench = world(1, 2);
    let node = || of_node(3);
    label(&mut bench, "drill.minimum", "3");
    refused(
        &bench,
        DrillKind::Node,
        node(),
        "left with 2 of 3 tasks, and its minimum is 3",
    );
    assert_eq!(
        look(&bench, DrillKind::RestartDaemon, node()).refusals,
        [""; 0]
    );
    label(&mut bench, "drill.minimum", "many");
    refused(
        &bench,
        DrillKind::Link,
        node(),
        "drill.minimum=many, which is not a number",
    );
    label(&mut bench, "drill.minimum", "0");
    assert_eq!(look(&bench, DrillKind::Node, node()).refusals, [""; 0]);
    label(&mut bench, "drill", "never");
    refused(&bench, DrillKind::RestartDaemon, node(), "drill=never");
    let mut alone = world(1, 0);
    refused(&alone, DrillKind::Task, None, "left with 0 of 1 tasks");
    label(&mut alone, "drill.minimum", "0");
    assert_eq!(look(&alone, DrillKind::Task, None).refusals, [""; 0]);
}

#[test]
fn a_drill_without_recovery_is_refused() {
    let mut bench = Bench::new(vec![manager(1), builders::up_node(2), builders::up_node(3)]);
    let mut once = builders::task_spec();
    once.restart.condition = RestartCondition::None;
    bench.create(3, once);
    bench.settle();
    bench.run();
    for kind in [DrillKind::Node, DrillKind::Task] {
        let target = (kind == DrillKind::Node).then_some(Target::Node(NodeId::new(3)));
        refused(&bench, kind, target, "--restart-condition none");
    }
    // One that is cut off goes on, unless the cut outlasts the wait for its node.
    assert_eq!(look(&bench, DrillKind::Link, of_node(3)).refusals, [""; 0]);
    let long = DrillOptions {
        lasts: Duration::from_secs(60),
        ..drill_options(DrillKind::Link, of_node(3))
    };
    let found = assess_drill(&bench.state, &bench.seen, ClusterTime::ZERO, &long).unwrap();
    assert!(
        found.refusals.concat().contains("never restarted"),
        "{found:?}"
    );

    let mut job = Bench::new((1..=2).map(builders::up_node).collect());
    let mode = Mode::ReplicatedJob {
        total: 2,
        max_concurrent: 2,
    };
    job.create_as(mode, builders::task_spec());
    job.settle();
    job.run();
    refused(&job, DrillKind::Link, of_node(2), "is a job");
}

#[test]
fn a_degraded_service_is_waited_for() {
    let mut bench = world(1, 2);
    let task = bench.wanted()[0].clone();
    bench.see(&task, TaskState::Failed);
    bench.settle();
    let number = 3;
    refused(
        &bench,
        DrillKind::Link,
        of_node(number),
        "has not converged: 2 of 3 tasks are running",
    );
}

#[test]
fn replacements_need_capacity() {
    let mut bench = Bench::new((1..=2).map(builders::up_node).collect());
    let mut task = builders::task_spec();
    task.reservations.memory = 600 * MIB;
    bench.create(2, task);
    bench.settle();
    bench.run();
    refused(
        &bench,
        DrillKind::Node,
        of_node(2),
        "could not be rescheduled",
    );
    bench.join(builders::up_node(3));
    bench.settle();
    assert_eq!(look(&bench, DrillKind::Node, of_node(2)).refusals, [""; 0]);
}

#[test]
fn one_drill_at_a_time_until_its_lease_is_over() {
    let mut bench = world(1, 2);
    let drill = Drill {
        id: DrillId::new(1),
        version: 0,
        kind: DrillKind::Link,
        node: NodeId::new(2),
        task: None,
        fill: None,
        target: "node-2".into(),
        by: "anna@node-1".into(),
        begun: WallTime::default(),
        begun_at: ClusterTime::from_millis(bench.now),
        fuse: START_DELAY,
        lasts: Duration::from_secs(15),
        lease: Duration::from_secs(60),
        services: vec![WEB],
        obeyed: None,
        end: None,
    };
    bench.put(Change::PutDrill(Arc::new(drill.clone())));
    let why = "another drill is running: link of node-2, started by anna@node-1; it ends by itself within 61 s";
    refused(&bench, DrillKind::Task, None, why);
    // It is ended, and its node, which accepted it, cannot be told.
    let kept = bench.state.drill(drill.id).unwrap();
    bench.put(Change::PutDrill(Arc::new(Drill {
        version: kept.version,
        obeyed: Some(DrillAck {
            accepted: WallTime::default(),
            undone: None,
        }),
        end: Some(DrillEnd {
            at: WallTime::default(),
            verdict: "stopped".into(),
            report: String::new(),
        }),
        ..drill
    })));
    let why = "node-2 has not confirmed yet that the drill link of node-2 is over";
    refused(&bench, DrillKind::Task, None, why);
    bench.now += 60_000;
    assert_eq!(look(&bench, DrillKind::Task, None).refusals, [""; 0]);
}

#[test]
fn a_node_without_the_new_dns_records_is_named() {
    let mut bench = Bench::new((1..=3).map(builders::up_node).collect());
    bench.network();
    let mut task = builders::task_spec();
    task.networks.push(builders::on(NET));
    bench.create(3, task);
    bench.settle();
    bench.acknowledge();
    bench.run();
    let networks = [NET].into();
    let late = behind(&bench.state, &bench.seen, &networks);
    assert_eq!(late.len(), 3, "all of them run since, and nobody said so");
    bench.acknowledge();
    assert!(behind(&bench.state, &bench.seen, &networks).is_empty());
    // One that is down is not waited for.
    bench.now = 10_000;
    bench.session(3, skep_manager::plan::SessionState::Silent);
    bench.settle();
    let late = behind(&bench.state, &bench.seen, &networks);
    assert!(
        !late.contains(&NodeId::new(3)) && !late.is_empty(),
        "{late:?}"
    );
}

#[test]
fn only_running_requested_tasks_are_targeted() {
    let mut bench = world(1, 2);
    bench.other(1, crate::fixture::plain);
    let starts = bench.state.tasks_of(OTHER).next().unwrap().id;
    let found = look(&bench, DrillKind::Task, Some(Target::Task(starts)));
    assert!(
        found.refusals[0].contains("only a task that runs"),
        "{found:?}"
    );
    let of_other = drill_options(DrillKind::Task, Some(Target::Service(OTHER)));
    assert_eq!(
        assess_drill(&bench.state, &bench.seen, ClusterTime::ZERO, &of_other),
        None
    );
    let link = look(&bench, DrillKind::Link, of_node(2));
    assert!(
        !steps(&bench.state, &drill_options(DrillKind::Link, None), &link)
            .concat()
            .contains("killed")
    );
}

#[test]
fn the_leader_is_chosen_last_and_half_of_the_managers_are_no_quorum() {
    let bench = world(3, 0);
    let from_outside = DrillOptions {
        asked_on: None,
        ..drill_options(DrillKind::Link, None)
    };
    let found = assess_drill(&bench.state, &bench.seen, ClusterTime::ZERO, &from_outside);
    assert_eq!(found.unwrap().target, "node-2");
    for managers in [1, 2] {
        let found = look(&world(managers, 1), DrillKind::Leader, None);
        assert!(
            found.refusals.concat().contains("is a manager"),
            "{found:?}"
        );
    }
}
