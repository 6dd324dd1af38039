//! Guards that look at containers in every state, the second check before the fault, and kills that do not count.

use skep_manager::state::VolumeOperation;
use skep_manager::testing::drills::recheck;
use skep_proto::assignment::TaskData;
use skep_proto::task::{LEASE, Task};

use super::*;

fn drill(bench: &Bench, kind: DrillKind, node: u128, task: Option<&Task>) -> Drill {
    Drill {
        id: DrillId::new(u128::from(bench.now) + 1),
        version: 0,
        kind,
        node: NodeId::new(node),
        task: task.map(|it| it.id),
        fill: None,
        target: String::new(),
        by: String::new(),
        begun: WallTime::default(),
        begun_at: ClusterTime::from_millis(bench.now),
        fuse: START_DELAY,
        lasts: Duration::ZERO,
        lease: Duration::from_secs(1),
        services: vec![WEB],
        obeyed: None,
        end: None,
    }
}

#[test]
fn starting_and_stopping_containers_are_guarded() {
    let mut bench = world(1, 2);
    bench.other(3, |spec| {
        spec.labels.insert("drill".into(), "never".into());
    });
    let all = |bench: &Bench| look(bench, DrillKind::Node, of_node(3)).refusals.concat();
    assert!(all(&bench).contains("\"other\" has the label drill=never"));

    let mut bench = world(1, 2);
    bench.remove(WEB);
    bench.settle();
    assert!(all(&bench).contains("is stopping"), "{}", all(&bench));
}

#[test]
fn the_guards_are_checked_again_without_counting_the_fault_itself() {
    let mut bench = world(3, 0);
    let cut = drill(&bench, DrillKind::Node, 2, None);
    let again = |bench: &Bench, reachable: &[u128]| {
        recheck(&bench.state, &voters(3, reachable), &cut).concat()
    };
    label(&mut bench, "drill.minimum", "2");
    assert_eq!(again(&bench, &[1, 2, 3]), "");
    assert!(again(&bench, &[1, 2]).contains("1 of 3"));

    let fail_on = |bench: &Bench, node| {
        let mut bench = bench.clone();
        let task = bench.tasks(|it| it.node == Some(NodeId::new(node)));
        bench.see(&task[0], TaskState::Failed);
        bench
    };
    assert_eq!(again(&fail_on(&bench, 2), &[1, 3]), "");
    assert!(again(&fail_on(&bench, 3), &[1, 2, 3]).contains("its minimum is 2"));

    bench.other(3, crate::fixture::plain);
    assert!(again(&bench, &[1, 2, 3]).contains("\"other\" got a task on node-2"));
}

/// Kills the only task every ten seconds; gives the longest restart delay, or `None` once it stays away.
fn longest_delay(drilled: bool, max_attempts: Option<u32>) -> Option<Duration> {
    let mut bench = Bench::new(vec![builders::up_node(1)]);
    let mut task = builders::task_spec();
    task.restart.delay = Duration::from_secs(1);
    task.restart.max_attempts = max_attempts;
    bench.create(1, task);
    bench.settle();
    let mut longest = Duration::ZERO;
    for _ in 0..6 {
        bench.run();
        let task = bench.only();
        if drilled {
            let kill = drill(&bench, DrillKind::Task, 1, Some(&task));
            bench.put(Change::PutDrill(Arc::new(kill)));
        }
        bench.complains(&task, TaskState::Failed, "killed", Some(137));
        bench.settle();
        let next = bench.wanted().into_iter().find(|it| it.id != task.id)?;
        longest = longest.max(next.start_at?.since(ClusterTime::from_millis(bench.now)));
        bench.at(bench.now + 10_000);
    }
    Some(longest)
}

#[test]
fn kills_by_drills_do_not_slow_down_or_use_up_restarts() {
    let second = Duration::from_secs(1);
    assert_eq!(longest_delay(true, Some(2)), Some(second));
    assert_eq!(longest_delay(false, Some(2)), None);
    assert!(longest_delay(false, None) > Some(second));
}

#[test]
fn a_task_without_attempts_left_is_not_killed() {
    let mut task = builders::task_spec();
    task.restart.max_attempts = Some(0);
    let mut bench = Bench::new((1..=3).map(builders::up_node).collect());
    bench.create(3, task);
    bench.settle();
    bench.run();
    refused(&bench, DrillKind::Task, None, "no restart attempts left");
}

#[test]
fn a_drill_respects_the_labels_of_a_service_that_it_would_displace() {
    let full = |it: &mut ServiceSpec| it.task.reservations.memory = 900 * MIB;
    let mut bench = crate::fixture::running(2, 1, full);
    bench.other(1, |spec| {
        full(spec);
        let labels = [
            ("skep.priority", "9"),
            ("skep.preempt", "lower"),
            ("drill.minimum", "0"),
        ];
        spec.labels
            .extend(labels.map(|(key, value)| (key.into(), value.into())));
    });
    bench.converge_all();
    refused(
        &bench,
        DrillKind::Node,
        of_node(2),
        "web.1 would be displaced",
    );
    label(&mut bench, "drill.minimum", "0");
    assert_eq!(look(&bench, DrillKind::Node, of_node(2)).refusals, [""; 0]);
}

#[test]
fn a_cut_that_may_outlast_a_lease_counts_as_a_kill() {
    let mut task = builders::task_spec();
    task.restart.max_attempts = Some(0);
    let mut bench = Bench::new((1..=3).map(manager).chain([builders::up_node(4)]).collect());
    bench.create(4, task);
    bench.settle();
    bench.run();
    bench.operate(VolumeOperation::SetOnLoss(None));
    spec(&mut bench, |spec| {
        spec.lost_after = Some(Duration::from_secs(600));
    });
    let refusals = |bench: &Bench, lasts| {
        let options = DrillOptions {
            voters: voters(3, &[1, 2, 3]),
            lasts,
            ..drill_options(DrillKind::Link, of_node(4))
        };
        let now = ClusterTime::from_millis(bench.now);
        let impact = assess_drill(&bench.state, &bench.seen, now, &options).unwrap();
        impact.refusals.concat()
    };
    assert_eq!(refusals(&bench, LEASE), "");

    let task = bench.tasks(|it| it.node == Some(NodeId::new(4)))[0].id;
    let data = TaskData {
        lease: Some(bench.state.witnesses().map(|node| node.id).collect()),
        ..TaskData::default()
    };
    bench.operate(VolumeOperation::TaskData(task, data));
    assert_eq!(refusals(&bench, LEASE / 3), "");
    assert!(refusals(&bench, LEASE).contains("no restart attempts left"));
}
