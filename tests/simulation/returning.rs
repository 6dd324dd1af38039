//! Tasks whose node falls silent and returns.

use std::sync::Arc;
use std::time::Duration;

use skep_manager::dispatch::assign::view;
use skep_manager::plan::SessionState;
use skep_manager::record::{decode_entry, encode_entry};
use skep_manager::state::{Change, Entry};
use skep_proto::ids::NodeId;
use skep_proto::node::Availability;
use skep_proto::option::VOLUME_WRITERS;
use skep_proto::spec::{Mount, MountSource, ServiceSpec, VolumeUse};
use skep_proto::task::{Task, TaskState};
use skep_proto::time::ClusterTime;
use skep_proto::view::EndpointState;

use crate::fixture::{Bench, NET, attached, plain, running};

fn pinned(spec: &mut ServiceSpec) {
    spec.task.constraints = vec!["node.hostname==node-1".parse().unwrap()];
}

fn on_share(spec: &mut ServiceSpec) {
    let options = [("type", "nfs"), ("device", ":/export")];
    spec.task.container.mounts = vec![Mount {
        source: MountSource::Volume(VolumeUse {
            name: Some("share".into()),
            options: options
                .map(|(key, value)| (key.into(), value.into()))
                .into(),
            ..VolumeUse::default()
        }),
        target: "/data".into(),
        read_only: false,
    }];
}

/// The only task was lost with the first node, and has a replacement that has not run.
fn lost(how: impl FnOnce(&mut ServiceSpec)) -> (Bench, Arc<Task>) {
    let mut bench = running(2, 1, how);
    let old = bench.only();
    bench.session(1, SessionState::Silent);
    bench.at(1000);
    assert_ne!(bench.only().id, old.id);
    (bench, old)
}

fn keeps_its_slot(bench: &mut Bench, old: &Task) -> bool {
    bench.session(1, SessionState::Open);
    bench.at(600_000);
    bench.wanted().iter().map(|task| task.id).eq([old.id])
}

#[test]
fn a_task_keeps_its_slot_if_its_node_returns_before_a_replacement_runs() {
    let pinned_writer = |spec: &mut ServiceSpec| {
        pinned(spec);
        on_share(spec);
    };
    for how in [plain, attached, pinned, pinned_writer] {
        let (mut bench, old) = lost(how);
        assert!(keeps_its_slot(&mut bench, &old));

        let times = bench.state.times(old.id);
        assert_eq!(
            (times.lost, times.drained, times.stopping),
            (false, false, None)
        );
        let endpoint = bench.state.endpoint(&bench.task(&old));
        assert!(endpoint.is_none_or(|state| state == EndpointState::Live));
    }
}

#[test]
fn a_task_keeps_its_slot_after_its_replacement_was_rejected() {
    let (mut bench, old) = lost(plain);
    bench.see(&bench.only(), TaskState::Rejected);
    bench.settle();
    assert!(keeps_its_slot(&mut bench, &old));
}

#[test]
fn a_task_is_not_taken_back_once_it_is_replaced_or_unwanted() {
    let changes: [fn(&mut Bench); 5] = [
        Bench::run,
        |bench| bench.new_version(),
        |bench| bench.scale(0),
        |bench| bench.set(1, Availability::Drain),
        |bench| {
            let [old] = bench
                .tasks(|task| task.status.state == TaskState::Running)
                .try_into()
                .unwrap();
            bench.see(&old, TaskState::Failed);
        },
    ];
    for (number, change) in changes.into_iter().enumerate() {
        let (mut bench, old) = lost(plain);
        change(&mut bench);
        assert!(!keeps_its_slot(&mut bench, &old), "change {number}");
    }
}

#[test]
fn a_writer_is_not_taken_back_once_its_replacement_has_a_node() {
    let (mut bench, old) = lost(on_share);
    assert_eq!(bench.places(), [2]);
    assert!(!keeps_its_slot(&mut bench, &old));
}

#[test]
fn only_a_lost_task_without_a_successor_is_desired_to_run_again() {
    let run_again = |task: &Task| Change::SetDesired {
        task: task.id,
        desired: TaskState::Running,
    };
    let (mut bench, old) = lost(plain);
    bench.refuses(run_again(&old), "slot");

    let mut bench = running(2, 1, plain);
    let task = bench.only();
    bench.put(Change::SetDesired {
        task: task.id,
        desired: TaskState::Shutdown,
    });
    bench.refuses(run_again(&task), "would go back");
}

#[test]
fn a_single_writer_waits_for_its_node_as_a_stateful_task_does() {
    let allows_many = |spec: &mut ServiceSpec| {
        on_share(spec);
        spec.labels
            .insert(VOLUME_WRITERS.label.into(), "many".into());
    };
    for (replicas, how, waits) in [
        (1, on_share as fn(&mut ServiceSpec), true),
        (2, on_share, false),
        (1, allows_many, false),
        (1, plain, false),
    ] {
        let mut bench = running(2, replicas, how);
        bench.edit_cluster(|cluster| {
            cluster.spec.stateful_lost_after = Some(Duration::from_secs(60))
        });
        bench.session(1, SessionState::Silent);
        bench.at(1000);
        bench.at(50_000);
        assert_eq!(bench.places().contains(&1), waits);
        bench.at(60_000);
        assert!(!bench.places().contains(&1));
    }
}

#[test]
fn an_update_waits_as_long_for_a_single_writer_on_a_silent_node() {
    let mut bench = running(2, 1, on_share);
    bench.edit_cluster(|cluster| cluster.spec.stateful_lost_after = Some(Duration::from_secs(60)));
    let old = bench.only();
    let is_started = |bench: &Bench| {
        let new = bench.tasks(|task| task.id != old.id && task.desired == TaskState::Running);
        !new.is_empty()
    };
    bench.session(1, SessionState::Silent);
    bench.at(1000);
    bench.new_version();
    bench.at(50_000);
    assert!(!is_started(&bench));
    bench.at(60_000);
    assert!(is_started(&bench));
}

#[test]
fn a_rejected_task_is_tried_on_each_other_node_first() {
    let mut bench = running(3, 1, plain);
    bench.see(&bench.only(), TaskState::Failed);
    bench.settle();
    let mut tried = Vec::new();
    for attempt in 1..=4 {
        bench.at(attempt * 30_000);
        tried.extend(bench.places());
        bench.see(&bench.only(), TaskState::Rejected);
        bench.settle();
    }
    assert_eq!(tried, [1, 2, 3, 1]);
}

fn set_serving(bench: &mut Bench, serves: bool) {
    let time = ClusterTime::from_millis(bench.now);
    let header = Entry {
        time,
        ..Entry::default()
    };
    let entry = header.with(vec![Change::SetServing(
        NodeId::new(1),
        serves.then_some(time),
    )]);
    assert_eq!(decode_entry(&encode_entry(&entry)).unwrap(), entry);
    let outcome = bench.state.apply(bench.state.applied() + 1, &entry);
    assert!(outcome.is_fully_applied());
}

#[test]
fn a_single_writer_that_peers_reach_is_never_replaced() {
    let mut bench = running(2, 1, on_share);
    bench.edit_cluster(|cluster| cluster.spec.stateful_lost_after = Some(Duration::from_secs(60)));
    set_serving(&mut bench, true);
    bench.session(1, SessionState::Silent);
    bench.at(3000);
    bench.at(600_000);
    assert_eq!(bench.places(), [1]);

    set_serving(&mut bench, false);
    bench.settle();
    assert_eq!(bench.places(), [2]);
}

#[test]
fn a_drain_waits_for_a_single_writer_whose_node_falls_silent_while_it_stops() {
    let mut bench = running(2, 1, on_share);
    bench.edit_cluster(|cluster| cluster.spec.stateful_lost_after = Some(Duration::from_secs(60)));
    let old = bench.only();
    let is_started = |bench: &Bench| {
        let new = bench.tasks(|task| task.id != old.id && task.desired == TaskState::Running);
        !new.is_empty()
    };
    bench.set(1, Availability::Surge);
    bench.settle();
    assert_eq!(bench.task(&old).desired, TaskState::Shutdown);

    bench.session(1, SessionState::Silent);
    bench.at(1000);
    bench.at(50_000);
    assert!(!is_started(&bench));
    bench.at(60_000);
    assert!(is_started(&bench));
}

#[test]
fn a_drain_waits_for_a_single_writer_whose_node_falls_silent_before_it_is_told_to_stop() {
    let mut bench = running(2, 1, on_share);
    bench.edit_cluster(|cluster| cluster.spec.stateful_lost_after = Some(Duration::from_secs(60)));
    let old = bench.only();
    let is_started = |bench: &Bench| {
        let new = bench.tasks(|task| task.id != old.id && task.desired == TaskState::Running);
        !new.is_empty()
    };
    bench.set(1, Availability::Surge);
    bench.session(1, SessionState::Silent);

    bench.at(1000);
    bench.at(50_000);
    assert!(!is_started(&bench));
    bench.at(60_000);
    assert!(is_started(&bench));
}

#[test]
fn an_update_takes_no_more_slots_because_their_node_is_paused() {
    let mut bench = running(2, 3, |spec| {
        pinned(spec);
        spec.update.monitor = Duration::from_secs(40);
    });
    let old = bench.wanted();
    bench.new_version();
    bench.converge();
    assert!(
        bench
            .wanted()
            .iter()
            .all(|task| task.status.state == TaskState::Running)
    );
    bench.session(1, SessionState::Silent);
    bench.at(1000);
    bench.at(3000);
    bench.session(1, SessionState::Open);
    bench.settle();
    let kept = old
        .iter()
        .filter(|task| bench.task(task).desired == TaskState::Running);
    assert!(kept.count() >= 2);
}

#[test]
fn a_task_that_peers_reach_is_a_backend_until_its_replacement_runs() {
    let mut bench = running(2, 2, attached);
    let [old] = bench
        .tasks(|task| task.node == Some(NodeId::new(1)))
        .try_into()
        .unwrap();
    let shown = |bench: &Bench| {
        let endpoints = view(&bench.state, NodeId::new(2))
            .networks
            .remove(0)
            .endpoints;
        endpoints
            .iter()
            .find(|endpoint| endpoint.task == old.id)
            .map(|endpoint| endpoint.state)
    };
    set_serving(&mut bench, true);
    bench.session(1, SessionState::Silent);
    bench.at(3000);
    assert_eq!(shown(&bench), Some(EndpointState::Live));

    bench.at(600_000);
    assert_eq!(bench.places(), [2, 2]);
    assert_eq!(shown(&bench), Some(EndpointState::Live));

    let mut lost = bench.clone();
    set_serving(&mut lost, false);
    assert_eq!(shown(&lost), Some(EndpointState::Draining));
    assert!(lost.state.revision(NET) > bench.state.revision(NET));

    bench.run();
    assert_eq!(shown(&bench), None);
}
