//! A single planner pass: what it examines, which changes it proposes, and where it is truncated.

use skep_harness::builders;
use skep_manager::plan::{MAX_PASS_OBJECTS, Scope};
use skep_manager::state::Change;
use skep_manager::testing::plan_within;
use skep_proto::node::Availability;
use skep_proto::service::UpdateState;
use skep_proto::spec::UpdateOrder;
use skep_proto::task::Slot;
use skep_proto::time::{ClusterTime, WallTime};

use crate::fixture::{Bench, OTHER, WEB, attached, only_on, plain, running};

/// The kinds of the next plan's changes.
fn facts(bench: &Bench) -> Vec<String> {
    let kind = |change: &Change| {
        format!("{change:?}")
            .chars()
            .take_while(char::is_ascii_alphabetic)
            .collect()
    };
    bench.pass().changes.iter().map(kind).collect()
}

#[test]
fn already_planned_objects_are_left_to_a_full_pass() {
    let mut bench = running(2, 1, plain);
    bench.set(1, Availability::Drain);
    bench.seen.looked = bench.state.applied();
    assert_eq!(facts(&bench), [""; 0]);
    let time = (ClusterTime::ZERO, WallTime::default());
    let full = plan_within(
        Scope::Full,
        &bench.state,
        &bench.seen,
        time,
        &mut bench.ids.clone(),
    );
    assert_ne!(full.changes, []);
    bench.edit_cluster(|it| it.spec.task_history += 1);
    assert_eq!(
        bench.pass().changes,
        full.changes,
        "other settings are a reason for one"
    );
    bench.seen.looked = bench.state.applied();
    assert_eq!(facts(&bench), [""; 0]);
}

#[test]
fn steady_tasks_are_in_no_per_pass_index() {
    let mut bench = running(1, 2, attached);
    let state = &bench.state;
    assert!(state.filled(WEB).eq([1, 2].map(Slot::Replica)));
    let tasks = [state.pending().count(), state.releasing().count()];
    let slots = [state.doubled(WEB).count(), state.over(WEB).count()];
    assert_eq!((tasks, slots, state.lacking().count()), ([0; 2], [0; 2], 0));
    bench.set(1, Availability::Surge);
    assert_eq!(
        [WEB, OTHER].map(|it| bench.state.giving_way(it).count()),
        [2, 0]
    );
}

#[test]
fn update_changes_apply_beside_a_concurrent_report() {
    let mut bench = running(1, 1, attached);
    let mut first = bench.clone();
    bench.revise(|it| it.task.force += 1);
    assert_eq!(facts(&bench), ["Progressed", "Replaced", "PutTask"]);
    first.change(|it| (it.task.force, it.update.order) = (1, UpdateOrder::StartFirst));
    first.step_workers();
    assert_eq!(facts(&first), ["Progressed", "Replaced"]);
}

#[test]
fn a_plan_carries_its_time() {
    let mut bench = running(1, 0, plain);
    bench.scale(1);
    bench.at(700);
    assert_eq!(bench.state.time(), ClusterTime::from_millis(700));
    assert_eq!(
        bench.state.newest_event().unwrap().at,
        WallTime::from_unix_millis(700)
    );
}

#[test]
fn a_pass_stops_at_the_object_limit_and_finishes_those_objects() {
    let mut bench = running(1, 0, plain);
    bench.scale(5000);
    let pass = bench.pass();
    assert_eq!(
        (pass.changes.len(), pass.looked, pass.wake_at),
        (MAX_PASS_OBJECTS, None, Some(ClusterTime::ZERO))
    );
    assert!(
        pass.changes
            .iter()
            .all(|it| matches!(it, Change::PutTask(task) if task.node.is_some()))
    );
}

/// `settle` holds each entry against the largest.
#[test]
fn long_reasons_and_large_services_take_several_entries() {
    let long = "x".repeat(100_000);
    let mut bench = running(
        1,
        600,
        only_on(&format!("node.hostname=={}", &long[..4000])),
    );
    bench.join(builders::up_node(2));
    assert_eq!(bench.pass().looked, None);
    bench.settle();
    assert!(
        bench
            .wanted()
            .iter()
            .all(|it| it.status.error.ends_with("on 2 nodes)"))
    );
    for number in 1..=12 {
        let mut spec = builders::service_spec(&format!("large-{number}"), 0, builders::task_spec());
        attached(&mut spec);
        spec.labels.insert("long".into(), long.clone());
        bench.put(Change::PutService(builders::service(number, spec).into()));
    }
    assert_eq!(bench.pass().looked, None);
}

#[test]
fn unreferenced_specs_are_removed_with_their_addresses() {
    let mut bench = running(1, 0, attached);
    bench.change(|it| it.task.networks.clear());
    assert!(bench.service().templates.keys().eq([&2]) && bench.service().vips.is_empty());
    assert_eq!(bench.update().state, UpdateState::Completed);
}
