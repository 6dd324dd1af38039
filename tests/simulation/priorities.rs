//! Priorities, preemption, `binpack`, and the prediction of a node's loss.

use std::collections::BTreeSet;

use skep_harness::builders::MIB;
use skep_manager::plan::drain::unschedulable_after_drain;
use skep_manager::plan::{SessionState, predict_loss};
use skep_manager::testing::why;
use skep_proto::drill::MINIMUM;
use skep_proto::ids::NodeId;
use skep_proto::node::Availability;
use skep_proto::spec::{RestartCondition, ServiceSpec, UpdateOrder};
use skep_proto::task::TaskState;

use crate::affinity::option;
use crate::fixture::{only_on, plain, running};
use crate::stateful::with_volume;

/// Each node has 1024 MiB.
fn reserves(mebibytes: u64) -> impl Fn(&mut ServiceSpec) {
    move |spec| spec.task.reservations.memory = mebibytes * MIB
}

fn important(spec: &mut ServiceSpec) {
    reserves(500)(spec);
    option("priority", "10")(spec);
    option("preempt", "lower")(spec);
}

#[test]
fn the_fewest_tasks_are_displaced_and_none_takes_the_freed_place() {
    let mut bench = running(2, 8, reserves(250));
    bench.other(1, important);
    let stopping = bench.tasks(|it| it.desired > TaskState::Running);
    assert_eq!(stopping.len(), 2);
    let reason = why(&bench.state, &bench.others()[0], bench.state.time()).reason;
    assert_eq!(reason, "it is taking the place of web.5, web.7 on node-1");
    for (task, place) in stopping.iter().zip([0, 1]) {
        bench.see(task, TaskState::Shutdown);
        bench.settle();
        assert_eq!(bench.places(), [0, 0, 1, 1, 2, 2, 2, 2]);
        assert_eq!(bench.follower_nodes(), [place]);
    }
    bench.remove(crate::fixture::OTHER);
    bench.converge_all();
    assert_eq!(bench.running(1), 8);
}

#[test]
fn nothing_is_displaced_in_vain_or_at_a_loss() {
    let cases: [[fn(&mut ServiceSpec); 2]; 6] = [
        [|it| with_volume(it, "rows"), plain],
        [
            |it| it.task.restart.condition = RestartCondition::None,
            plain,
        ],
        [|it| option("priority", "10")(it), plain],
        [plain, |it| option("preempt", "never")(it)],
        [plain, |it| reserves(2000)(it)],
        [plain, |it| only_on("node.hostname==none")(it)],
    ];
    for (case, [low, high]) in cases.into_iter().enumerate() {
        let mut bench = running(1, 1, |spec| {
            reserves(900)(spec);
            low(spec);
        });
        bench.other(1, |spec| {
            important(spec);
            high(spec);
        });
        assert_eq!(
            (bench.running(1), bench.follower_nodes()),
            (1, vec![0]),
            "{case}"
        );
    }
}

#[test]
fn the_prediction_of_a_loss_comes_true() {
    // Without preemption, the higher priority still gets the one free place.
    for (replicas, preempt, unplaced, displaced) in [
        (1, "never", 0, 0),
        (2, "never", 1, 0),
        (3, "never", 2, 0),
        (3, "lower", 1, 1),
    ] {
        let mut bench = running(2, replicas, reserves(500));
        bench.other(1, |spec| {
            important(spec);
            option("preempt", preempt)(spec);
        });
        bench.converge_all();
        let (lost, before) = (bench.follower_nodes()[0], bench.wanted());
        let nodes = BTreeSet::from([NodeId::new(lost)]);
        let found = predict_loss(&bench.state, &bench.seen, bench.state.time(), &nodes);
        assert_eq!(
            (found.unplaced.len(), found.displaced.len()),
            (unplaced, displaced),
            "{found:?}"
        );
        bench.session(lost, SessionState::Silent);
        bench.converge_all();
        let pending = bench.state.pending().map(|it| {
            format!(
                "{}.{}",
                bench.state.service(it.service).unwrap().spec.name,
                it.slot
            )
        });
        assert_eq!(
            BTreeSet::from_iter(pending),
            found.unplaced.into_keys().chain(found.displaced).collect()
        );
        assert_eq!(
            bench.follower_nodes() == [0],
            (before.len(), preempt) == (3, "never")
        );
    }
}

#[test]
fn binpack_fills_one_node_after_another() {
    let bench = running(3, 4, |spec| {
        reserves(300)(spec);
        option("placement-strategy", "binpack")(spec);
    });
    assert_eq!(bench.places(), [1, 1, 1, 2]);
}

#[test]
fn a_drain_may_displace_and_task_why_names_the_cause() {
    let mut bench = running(2, 1, |spec| {
        reserves(900)(spec);
        spec.labels.insert(MINIMUM.to_owned(), "0".to_owned());
    });
    bench.other(1, important);
    bench.converge_all();
    let now = bench.state.time();
    assert_eq!(
        unschedulable_after_drain(&bench.state, &bench.seen, now, NodeId::new(2)),
        []
    );
    bench.set(2, Availability::Surge);
    bench.converge_all();
    assert_eq!(bench.follower_nodes(), [1]);
    let by = why(&bench.state, &bench.only(), now).nodes.remove(0).by;
    assert!(by[1].starts_with("other.1 has a higher priority"), "{by:?}");
}

#[test]
fn an_update_loses_no_place_to_a_higher_priority() {
    let mut bench = running(1, 1, reserves(900));
    bench.other(1, |spec| {
        important(spec);
        option("preempt", "never")(spec);
    });
    bench.new_version();
    bench.converge_all();
    assert_eq!((bench.running(2), bench.follower_nodes()), (1, vec![0]));
}

#[test]
fn a_drain_displaces_no_more_than_an_update_would_stop() {
    for (order, needed, left) in [
        (UpdateOrder::StopFirst, 300, 2),
        (UpdateOrder::StopFirst, 600, 3),
        (UpdateOrder::StartFirst, 300, 3),
    ] {
        let mut bench = running(2, 3, |spec| {
            reserves(300)(spec);
            only_on("node.hostname==node-1")(spec);
            spec.update.order = order;
        });
        bench.other(1, |spec| {
            important(spec);
            reserves(needed)(spec);
        });
        bench.converge_all();
        bench.set(2, Availability::Surge);
        bench.converge_all();
        assert_eq!(bench.running(1), left, "{order:?} {needed}");
    }
}

#[test]
fn an_update_displaces_only_what_its_order_needs() {
    // The other service has four tasks of 150 MiB, and the old task has 300 of the remaining 424.
    for (order, needed, left) in [
        (UpdateOrder::StopFirst, 400, 4),
        (UpdateOrder::StopFirst, 700, 2),
        (UpdateOrder::StartFirst, 400, 2),
        (UpdateOrder::StartFirst, 900, 0),
    ] {
        let mut bench = running(1, 1, |spec| {
            important(spec);
            reserves(300)(spec);
            spec.update.order = order;
        });
        bench.other(4, reserves(150));
        bench.converge_all();
        let others = bench.others();

        bench.change(reserves(needed));
        let is_kept = order == UpdateOrder::StartFirst && needed == 400;
        assert!(!is_kept || bench.running(1) == 1);
        bench.converge_all();
        assert_eq!(bench.running(2), 1, "{order:?} {needed}");
        let kept = bench.others().into_iter().filter(|it| others.contains(it));
        assert_eq!(kept.count(), left, "{order:?} {needed}");
    }
}
