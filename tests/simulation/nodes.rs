//! Surge drains, nodes that stop responding alone or together, and services with a long `lost_after`.

use std::sync::Arc;
use std::time::Duration;

use skep_harness::builders::{self, MIB};
use skep_harness::check::one_task_per_slot_is_to_run;
use skep_manager::plan::drain::unschedulable_after_drain;
use skep_manager::plan::{SessionState, service_summary};
use skep_manager::state::Change;
use skep_proto::constraint::Key;
use skep_proto::ids::NodeId;
use skep_proto::node::Availability;
use skep_proto::spec::{
    Mode, Mount, MountSource, RestartCondition, ServiceSpec, TaskSpec, VolumeUse,
};
use skep_proto::task::{Task, TaskState};
use skep_proto::time::ClusterTime;
use skep_proto::view::EndpointState;

use crate::fixture::{Bench, NET, WEB, two};

const FIRST: NodeId = NodeId::new(1);

fn many(count: u8) -> Bench {
    Bench::new((1..=count).map(builders::up_node).collect())
}

fn running(bench: &Bench) -> u32 {
    service_summary(&bench.state, bench.state.service(WEB).unwrap()).running
}

/// Tasks that are to run on a node.
fn wanted_on(bench: &Bench, node: NodeId) -> Vec<Arc<Task>> {
    bench.tasks(|task| task.node == Some(node) && task.desired <= TaskState::Running)
}

fn pass_monitor_time(bench: &mut Bench) {
    bench.now += 5_000;
    bench.settle();
}

#[test]
fn a_surge_drain_stops_a_task_only_when_its_replacement_runs() {
    let mut bench = two();
    bench.create(2, builders::task_spec());
    bench.settle();
    bench.run();
    bench.set(1, Availability::Surge);
    bench.settle();
    assert_eq!(bench.places(), [1, 2, 2], "the old one and the new one");
    assert_eq!(running(&bench), 2);
    one_task_per_slot_is_to_run(&bench.state, &bench.state).unwrap();
    bench.run();
    assert_eq!(bench.places(), [1, 2, 2], "the new one may still crash");
    pass_monitor_time(&mut bench);
    assert_eq!(bench.places(), [2, 2]);
    assert_eq!(running(&bench), 2);
}

#[test]
fn a_surge_whose_replacement_fails_keeps_the_old_task_and_tries_again() {
    let mut bench = two();
    let mut task = builders::task_spec();
    task.restart.delay = Duration::ZERO;
    bench.create(1, task);
    bench.settle();
    bench.run();
    bench.set(1, Availability::Surge);
    bench.settle();
    let new = bench
        .tasks(|task| task.node == Some(NodeId::new(2)))
        .remove(0);
    bench.see(&new, TaskState::Failed);
    bench.settle();
    assert_eq!(bench.places(), [1, 2]);
    assert_eq!(running(&bench), 1);
    bench.run();
    pass_monitor_time(&mut bench);
    assert_eq!(bench.places(), [2]);
}

#[test]
fn a_surge_whose_replacement_cannot_start_backs_off() {
    // The policy says when there is one after a task that ran, and the old one does.
    for (condition, attempts) in [
        (RestartCondition::Any, None),
        (RestartCondition::OnFailure, Some(0)),
    ] {
        let mut bench = two();
        let mut task = builders::task_spec();
        (task.restart.condition, task.restart.max_attempts) = (condition, attempts);
        bench.create(1, task);
        bench.settle();
        bench.run();
        bench.set(1, Availability::Surge);
        bench.settle();
        let other = NodeId::new(2);
        let refused = wanted_on(&bench, other).remove(0);
        bench.see(&refused, TaskState::Rejected);
        bench.settle();
        let next = wanted_on(&bench, other).remove(0);
        assert_ne!(next.id, refused.id, "{condition:?}");
        assert_eq!(next.start_at, Some(ClusterTime::from_millis(5_000)));
        assert_eq!(running(&bench), 1, "the old one serves");
    }
}

#[test]
fn eviction_order_is_the_same_in_every_pass() {
    let mut bench = many(3);
    let patient = ServiceSpec {
        lost_after: Some(Duration::from_secs(10)),
        ..builders::service_spec("web", 3, builders::task_spec())
    };
    let service = builders::service(WEB.bits(), patient);
    bench.put(Change::PutService(Arc::new(service)));
    bench.settle();
    bench.run();
    bench.session(1, SessionState::Silent);
    bench.settle();
    assert_eq!(bench.places(), [1, 2, 3], "it is waited for");
    // Its time is over in the pass in which another node is drained. The bench compares both passes.
    bench.now = 7000;
    bench.set(2, Availability::Drain);
    bench.settle();
    assert_eq!(bench.places(), [3, 3, 3]);
}

#[test]
fn a_surge_works_during_a_concurrent_service_change() {
    let mut bench = two();
    bench.create(1, builders::task_spec());
    bench.settle();
    bench.run();
    bench.set(1, Availability::Surge);
    bench.scale(2);
    bench.settle();
    assert_eq!(bench.places(), [1, 2, 2]);
}

#[test]
fn a_surge_that_is_cancelled_leaves_one_task_in_a_slot() {
    let mut bench = two();
    bench.create(1, builders::task_spec());
    bench.settle();
    bench.run();
    bench.set(1, Availability::Surge);
    bench.settle();
    bench.set(1, Availability::Active);
    bench.settle();
    assert_eq!(bench.places(), [1], "the one that runs stays");
    one_task_per_slot_is_to_run(&bench.state, &bench.state).unwrap();
}

#[test]
fn a_surge_stops_non_running_and_node_bound_tasks_at_once() {
    let mut bench = two();
    bench.create_as(Mode::Global, builders::task_spec());
    bench.settle();
    bench.run();
    bench.set(1, Availability::Surge);
    bench.settle();
    assert_eq!(bench.places(), [2]);
    let mut bench = two();
    bench.create(2, builders::task_spec());
    bench.settle();
    bench.set(1, Availability::Surge);
    bench.settle();
    assert_eq!(bench.places(), [2, 2], "nothing ran yet");
}

#[test]
fn a_node_lost_during_a_surge_is_treated_as_lost() {
    let mut bench = two();
    bench.create(1, builders::task_spec());
    bench.settle();
    bench.run();
    bench.set(1, Availability::Surge);
    bench.session(1, SessionState::Silent);
    bench.settle();
    assert_eq!(bench.places(), [2]);
}

#[test]
fn tasks_that_a_drain_would_strand_are_known_in_advance() {
    let mut bench = two();
    let mut task = builders::task_spec();
    task.reservations.memory = 400 * MIB;
    bench.create(4, task);
    bench.settle();
    bench.run();
    let before = bench.state.clone();
    let left = unschedulable_after_drain(&bench.state, &bench.seen, ClusterTime::ZERO, FIRST);
    assert_eq!(left.len(), 2);
    let reason = "no suitable node (paused or drained on 1 node; insufficient memory on 1 node)";
    assert!(
        left.iter()
            .all(|(name, why)| name.starts_with("web.") && why == reason)
    );
    bench.join(builders::up_node(3));
    bench.settle();
    let left = unschedulable_after_drain(&bench.state, &bench.seen, ClusterTime::ZERO, FIRST);
    assert_eq!(left, []);
    assert_eq!(bench.state.tasks().count(), before.tasks().count());
}

#[test]
fn lost_after_keeps_tasks_on_a_silent_node_for_longer() {
    let mut bench = two();
    bench.create(2, builders::task_spec());
    bench.edit(|service| {
        service.spec = Arc::new(ServiceSpec {
            lost_after: Some(Duration::from_secs(20)),
            ..ServiceSpec::clone(&service.spec)
        });
    });
    bench.settle();
    bench.run();
    bench.now = 10_000;
    bench.session(1, SessionState::Silent);
    let last = bench.settle();
    assert_eq!(bench.places(), [1, 2], "it was silent for 3 of 20 seconds");
    assert_eq!(last.wake_at, Some(ClusterTime::from_millis(27_000)));
    bench.now = 26_999;
    bench.settle();
    assert_eq!(bench.places(), [1, 2]);
    bench.now = 27_000;
    bench.settle();
    assert_eq!(bench.places(), [2, 2]);
}

#[test]
fn mass_node_loss_is_rescheduled_one_node_at_a_time() {
    let mut bench = many(5);
    bench.create(5, builders::task_spec());
    bench.settle();
    bench.run();
    bench.now = 10_000;
    for number in 1..=3 {
        bench.session(number, SessionState::Silent);
    }
    let last = bench.settle();
    let on: Vec<usize> = (1..=3)
        .map(|it| wanted_on(&bench, NodeId::new(it)).len())
        .collect();
    assert_eq!(on, [0, 1, 1], "the first has its turn at once");
    assert_eq!(last.wake_at, Some(ClusterTime::from_millis(13_000)));
    let message = &bench.state.node(NodeId::new(2)).unwrap().status.message;
    assert!(
        message.contains("more than half of the workers"),
        "{message}"
    );
    bench.now = 13_000;
    bench.settle();
    assert_eq!(wanted_on(&bench, NodeId::new(2)).len(), 0);
    assert_eq!(wanted_on(&bench, NodeId::new(3)).len(), 1);
    bench.session(3, SessionState::Open);
    bench.settle();
    bench.now = 60_000;
    bench.settle();
    let kept = wanted_on(&bench, NodeId::new(3));
    assert!(
        !kept.is_empty(),
        "the one that came back in time has lost nothing"
    );
}

#[test]
fn drained_nodes_do_not_mask_mass_node_loss() {
    let mut bench = many(7);
    for manager in 1..=3 {
        bench.set(manager, Availability::Drain);
    }
    bench.create(4, builders::task_spec());
    bench.settle();
    bench.run();
    assert_eq!(bench.places(), [4, 5, 6, 7]);
    bench.now = 10_000;
    for worker in 4..=6 {
        bench.session(worker, SessionState::Silent);
    }
    bench.settle();
    let on = [4, 5, 6].map(|it| wanted_on(&bench, NodeId::new(it)).len());
    assert_eq!(on, [0, 1, 1], "the first has its turn at once");
}

/// A task that was lost with its node, what replaces it, and the node's number.
fn lost(bench: &mut Bench) -> (Arc<Task>, Arc<Task>, u128) {
    crate::fixture::without_returning_tasks(bench);
    let old = bench.wanted().remove(0);
    let home = old.node.unwrap().bits();
    bench.session(home, SessionState::Silent);
    bench.settle();
    let new = bench.wanted().remove(0);
    assert_ne!(new.id, old.id);
    (old, new, home)
}

fn may_stop(bench: &Bench, task: &Task) -> bool {
    bench.state.times(task.id).drained
}

#[test]
fn a_returned_task_runs_until_its_replacement_runs() {
    let mut bench = two();
    bench.create(1, builders::task_spec());
    bench.settle();
    bench.run();
    let (old, new, home) = lost(&mut bench);
    bench.see(&new, TaskState::Preparing);
    for now in [40_000, 4_000_000] {
        bench.now = now;
        bench.session(home, SessionState::Open);
        bench.settle();
        assert!(
            !may_stop(&bench, &old),
            "its replacement is fetching an image"
        );
    }
    // An attempt that fails replaces nothing.
    bench.see(&new, TaskState::Rejected);
    bench.settle();
    assert!(!may_stop(&bench, &old));
    bench.now += 10_000;
    bench.settle();
    bench.run();
    assert!(may_stop(&bench, &old));
}

/// A task that keeps something on the first node.
fn with_volume() -> TaskSpec {
    let mut task = builders::task_spec();
    task.constraints = vec!["node.hostname==node-1".parse().unwrap()];
    task.container.mounts = vec![Mount {
        source: MountSource::Volume(VolumeUse {
            name: Some("data".into()),
            ..VolumeUse::default()
        }),
        target: "/data".into(),
        read_only: false,
    }];
    task
}

#[test]
fn a_returned_task_serves_until_replaced_and_may_overlap_without_volumes() {
    let mut bench = two();
    let mut task = with_volume();
    task.container.mounts.clear();
    bench.network();
    task.networks = vec![builders::on(NET)];
    bench.create(1, task);
    bench.settle();
    bench.run();
    bench.now = 10_000;
    let (old, new, home) = lost(&mut bench);
    let shown = |bench: &Bench| {
        let old = bench.state.task(old.id).unwrap();
        bench.state.endpoint(old)
    };
    assert_eq!(shown(&bench), Some(EndpointState::Draining));
    bench.session(home, SessionState::Open);
    bench.settle();
    assert_eq!(shown(&bench), Some(EndpointState::Live));
    assert!(!may_stop(&bench, &old));
    assert_eq!(bench.places(), [1], "nothing speaks against both");
    bench.see(&new, TaskState::Running);
    assert_eq!(shown(&bench), Some(EndpointState::Draining));
    bench.now += 10_000;
    bench.settle();
    assert!(may_stop(&bench, &old));
}

#[test]
fn a_task_is_not_marked_lost_while_no_other_node_fits() {
    let mut bench = many(3);
    bench.set(1, Availability::Drain);
    bench.create(2, builders::task_spec());
    bench.settle();
    bench.run();
    let before: Vec<_> = bench.wanted().iter().map(|task| task.id).collect();
    let same = |bench: &Bench| {
        let now: Vec<_> = bench.wanted().iter().map(|task| task.id).collect();
        now == before
    };
    bench.now = 10_000;
    bench.session(2, SessionState::Silent);
    bench.session(3, SessionState::Silent);
    bench.settle();
    bench.now = 60_000;
    bench.settle();
    assert!(same(&bench));
    // The first that is back is no help yet: the other may follow.
    bench.session(2, SessionState::Open);
    bench.settle();
    assert!(same(&bench));
    bench.now = 70_000;
    bench.settle();
    assert!(!same(&bench), "it did not");
}

#[test]
fn a_returned_task_that_blocks_its_replacement_stops_first() {
    let mut bench = two();
    bench.create(1, with_volume());
    bench.settle();
    bench.run();
    let (old, new, _) = lost(&mut bench);
    assert_eq!(bench.places(), [0]);
    bench.session(1, SessionState::Open);
    bench.settle();
    assert!(may_stop(&bench, &old));
    assert_eq!(
        bench.places(),
        [0],
        "never beside the old one: both would write to its volumes"
    );
    let waits = bench.wanted().remove(0).status.error.clone();
    assert!(waits.contains("previous task not stopped yet"), "{waits}");
    bench.see(&old, TaskState::Shutdown);
    bench.settle();
    assert_eq!(bench.places(), [1]);
    assert_eq!(bench.wanted().remove(0).id, new.id);
}

#[test]
fn capacity_that_one_task_cannot_use_yet_stays_available_to_others() {
    let mut bench = two();
    let mut task = with_volume();
    task.spread = vec![Key::Label("zone".into())];
    bench.create(1, task);
    bench.settle();
    bench.run();
    lost(&mut bench);
    bench.scale(3);
    bench.session(1, SessionState::Open);
    bench.settle();
    assert_eq!(bench.places(), [0, 1, 1]);
}

#[test]
fn nodes_that_fall_silent_one_by_one_are_no_mass_node_loss() {
    let mut bench = many(5);
    bench.create(5, builders::task_spec());
    bench.settle();
    for number in 1..=3u128 {
        bench.now += 5_000;
        bench.session(number, SessionState::Silent);
        bench.settle();
        assert!(wanted_on(&bench, NodeId::new(number)).is_empty());
    }
}

#[test]
fn a_drain_moves_tasks_with_networks_and_reservations() {
    let mut bench = two();
    let task = TaskSpec {
        max_per_node: Some(1),
        ..builders::task_spec()
    };
    bench.create(2, task);
    bench.settle();
    bench.run();
    bench.set(1, Availability::Surge);
    bench.settle();
    assert_eq!(
        bench.places(),
        [0, 1, 2],
        "it waits for a place and runs on"
    );
    bench.join(builders::up_node(3));
    bench.settle();
    bench.run();
    pass_monitor_time(&mut bench);
    assert_eq!(bench.places(), [2, 3]);
}
