//! An update proves its version with the first batch, and keeps working tasks while it has not.

use std::sync::Arc;

use skep_manager::plan::{Author, rolled_back};
use skep_manager::state::Change;
use skep_proto::service::UpdateState;
use skep_proto::spec::{FailureAction, Mode, RestartCondition, UpdateConfig};
use skep_proto::task::{Slot, TaskState};
use skep_proto::time::ClusterTime;

use crate::fixture::{Bench, running};
use crate::updates::{config, start_first};

fn in_pairs() -> UpdateConfig {
    UpdateConfig {
        parallelism: 2,
        ..config()
    }
}

#[test]
fn only_the_first_batch_waits_for_the_monitor_time() {
    for (update, batch) in [(config(), 1), (start_first(), 1), (in_pairs(), 2)] {
        let mut bench = Bench::serving(3, 6, update);
        bench.new_version();
        bench.converge();
        assert_eq!(bench.at(4999).wake_at, Some(ClusterTime::from_millis(5000)));
        assert_eq!((bench.running(1), bench.running(2)), (6 - batch, batch));
        bench.now = 5000;
        bench.converge();
        assert_eq!(bench.running(2), 6);
    }
}

#[test]
fn every_task_of_the_first_batch_has_to_survive() {
    let mut bench = Bench::serving(2, 4, in_pairs());
    bench.new_version();
    bench.step_workers();
    bench.settle();
    let new = bench.tasks(|it| it.template == 2);
    bench.reports(&new[0], TaskState::Running, None);
    bench.at(2000);
    bench.reports(&new[1], TaskState::Running, None);
    bench.at(6999);
    assert_eq!(bench.running(1), 2);
    bench.at(7000);
    assert_eq!(bench.running(1), 0);
}

#[test]
fn a_crash_costs_one_replica_and_new_slots_get_the_version_that_ran() {
    let mut bench = Bench::serving(3, 3, config());
    bench.edit_cluster(|it| it.spec.task_history = 0);
    bench.new_version();
    bench.converge();
    bench.at(3000);
    bench.fail_new();
    assert_eq!(
        (bench.update().state, bench.running(1)),
        (UpdateState::Paused, 2)
    );
    bench.change(|spec| spec.mode = Mode::Replicated { replicas: 5 });
    bench.now = 60_000;
    bench.converge();
    assert_eq!((bench.running(1), bench.running(2)), (4, 1));
}

#[test]
fn slots_that_are_added_during_the_first_batch_get_the_version_that_ran() {
    let mut bench = Bench::serving(3, 3, config());
    bench.new_version();
    bench.converge();
    bench.at(1000);
    bench.change(|spec| spec.mode = Mode::Replicated { replicas: 6 });
    bench.converge();
    assert_eq!((bench.running(1), bench.running(2)), (5, 1));

    bench.now = 5000;
    bench.converge();
    assert_eq!((bench.running(1), bench.running(2)), (0, 6));
}

#[test]
fn a_tolerated_failure_passes_the_trial_on_to_the_next_slot() {
    let goes_on = UpdateConfig {
        failure_action: FailureAction::Continue,
        ..config()
    };
    let tolerant = UpdateConfig {
        max_failure_millionths: 500_000,
        ..config()
    };
    for (update, old) in [(goes_on, 0), (tolerant, 2)] {
        let mut bench = Bench::serving(2, 4, update);
        bench.new_version();
        bench.converge();
        bench.at(1000);
        bench.fail_new();
        bench.converge();
        assert_eq!(bench.running(1), old);
        bench.now = 6000;
        bench.converge();
        assert_eq!(bench.running(1), 0);
    }
}

#[test]
fn a_successful_exit_proves_a_version() {
    let mut bench = running(2, 3, |it| {
        it.task.restart.condition = RestartCondition::OnFailure
    });
    bench.new_version();
    bench.converge();
    let new = bench.tasks(|it| it.template == 2).remove(0);
    bench.reports(&new, TaskState::Complete, Some(0));
    bench.converge();
    assert_eq!((bench.running(1), bench.running(2)), (0, 2));
}

#[test]
fn a_slot_without_a_node_is_not_in_the_first_batch() {
    let mut bench = running(2, 3, |it| it.task.max_per_node = Some(1));
    bench.new_version();
    bench.converge();
    bench.now = 5000;
    bench.converge();
    assert_eq!((bench.running(1), bench.running(2)), (0, 2));
}

#[test]
fn a_rollback_does_not_wait() {
    let mut bench = Bench::serving(2, 3, config());
    bench.new_version();
    for now in [0, 5000, 10_000] {
        bench.now = now;
        bench.converge();
    }
    let back = rolled_back(&bench.state, &bench.service(), None, Author::default());
    bench.put(Change::PutService(Arc::new(back.unwrap())));
    bench.converge();
    assert_eq!(bench.running(bench.service().template), 3);
}

#[test]
fn surplus_tasks_stay_until_the_remaining_slots_work() {
    let mut bench = Bench::serving(2, 4, in_pairs());
    bench.new_version();
    bench.step_workers();
    bench.settle();
    let new = bench.tasks(|it| it.template == 2);
    for task in &new {
        bench.reports(task, TaskState::Starting, None);
    }
    bench.change(|spec| spec.mode = Mode::Replicated { replicas: 2 });
    for (task, old) in new.iter().zip([2, 1]) {
        assert_eq!(bench.running(1), old);
        bench.reports(task, TaskState::Running, None);
        bench.settle();
        assert_eq!(
            bench.running(1),
            old,
            "the new task has yet to be monitored"
        );
        bench.now += 60_000;
        bench.settle();
    }
    let slots: Vec<Slot> = bench.wanted().iter().map(|it| it.slot).collect();
    assert_eq!(slots, [Slot::Replica(1), Slot::Replica(2)]);
}
