//! Update transitions: which slot is next, what counts as failed, and how an update pauses, resumes and rolls back.

use std::sync::Arc;
use std::time::Duration;

use skep_harness::builders;
use skep_manager::plan::{
    Author, earlier, job_before, paused, resumed, rolled_back, service_summary, stop_failed_tasks,
    stuck,
};
use skep_manager::state::Change;
use skep_proto::node::Availability;
use skep_proto::service::UpdateState;
use skep_proto::spec::{
    ContainerSpec, FailureAction, HealthTest, Mode, RestartCondition, ServiceSpec, UpdateOrder,
};
use skep_proto::task::{Slot, Task, TaskState};
use skep_proto::time::ClusterTime;

use crate::fixture::{Bench, plain, running};

const HOUR: Duration = Duration::from_secs(3600);

fn first(spec: &mut ServiceSpec) {
    spec.update.order = UpdateOrder::StartFirst;
}

/// Two replicas, of which the first is being replaced; its new task is to start now.
fn start_update(how: impl FnOnce(&mut ServiceSpec)) -> (Bench, Arc<Task>) {
    let mut bench = running(2, 2, how);
    bench.new_version();
    for old in bench.tasks(|it| it.desired == TaskState::Shutdown) {
        bench.see(&old, TaskState::Shutdown);
    }
    bench.settle();
    let new = bench.tasks(|it| it.template == 2).remove(0);
    (bench, new)
}

fn replacing(bench: &Bench) -> Vec<String> {
    bench
        .update()
        .replacing
        .iter()
        .map(ToString::to_string)
        .collect()
}

fn roll_back(bench: &mut Bench) {
    bench.take(rolled_back(&bench.state, &bench.service(), None, Author::default()).unwrap());
}

/// What a resume would end.
fn ended(bench: &Bench) -> Vec<Change> {
    stop_failed_tasks(
        &bench.state,
        &bench.service(),
        ClusterTime::from_millis(bench.now),
    )
}

/// Resumes the update as the RPC handler does.
fn resume(bench: &mut Bench) {
    for change in ended(bench) {
        bench.put(change);
    }
    bench.take(resumed(&bench.service(), String::new()).unwrap());
}

#[test]
fn slots_with_nothing_to_lose_are_updated_out_of_turn() {
    let at_once = |bench: &Bench| {
        let mut bench = bench.clone();
        bench.new_version();
        let new = bench.tasks(|it| it.template == 2);
        new.iter().map(|it| it.slot.to_string()).collect::<Vec<_>>()
    };
    assert_eq!(
        at_once(&running(1, 2, |it| it.task.max_per_node = Some(1))),
        ["1", "2"]
    );
    let mut bench = running(1, 2, plain);
    bench.see(&bench.wanted()[1], TaskState::Failed);
    // The only healthy task waits for it.
    assert_eq!(at_once(&bench), ["2"], "it has ended");
    bench.settle();
    assert_eq!(at_once(&bench), ["2"], "it is tried again");
    bench.now = 5000;
    bench.converge();
    assert_eq!(at_once(&bench), ["1"], "it runs again");
}

#[test]
fn released_capacity_goes_to_the_same_slot() {
    let mut bench = running(3, 3, |it| {
        first(it);
        it.task.max_per_node = Some(1);
    });
    // The first slot has no place from now on.
    bench.remove_node(1);
    bench.settle();
    bench.new_version();
    bench.converge_past_first_batch();
    assert_eq!((bench.running(1), bench.running(2)), (0, 2));
}

#[test]
fn a_start_first_task_is_placed_on_the_old_node_and_may_start_slowly() {
    let mut bench = running(3, 3, first);
    bench.new_version();
    for number in 1..=3 {
        let both = bench.tasks(|it| it.slot == Slot::Replica(number));
        assert_eq!(both[0].node, both[1].node);
        let new = both.iter().find(|it| it.template == 2).unwrap();
        bench.complains(new, TaskState::Preparing, "no image yet", None);
        bench.settle();
        assert_eq!(bench.running(1) + bench.running(2), 3);
        bench.run();
        bench.at(5000);
    }
}

#[test]
fn a_task_that_never_ran_stops_before_the_next_one_starts() {
    let mut bench = running(1, 0, first);
    bench.scale(1);
    bench.settle();
    bench.new_version();
    assert_eq!(bench.only().desired, TaskState::Ready);
}

#[test]
fn an_update_continues_when_the_awaited_task_is_lost_with_its_node() {
    let mut bench = running(3, 3, plain);
    let home = bench.wanted()[0].node.unwrap();
    bench.new_version();
    bench.remove_node(home.bits());
    bench.converge_past_first_batch();
    assert_eq!(bench.running(2), 3);
}

#[test]
fn a_slot_that_is_scaled_away_is_not_waited_for() {
    let (mut bench, _) = start_update(|it| it.update.parallelism = 0);
    bench.scale(1);
    bench.settle();
    assert_eq!(replacing(&bench), ["1"]);
}

#[test]
fn an_update_waits_for_an_available_node_and_for_its_last_delay() {
    let mut bench = running(1, 0, |it| (it.mode, it.update.delay) = (Mode::Global, HOUR));
    bench.set(1, Availability::Pause);
    bench.new_version();
    assert_eq!(bench.update().state, UpdateState::Updating);
    bench.set(1, Availability::Active);
    bench.converge();
    bench.at(3_599_999);
    assert_eq!(bench.update().state, UpdateState::Updating);
}

#[test]
fn a_task_that_exits_fails_the_update() {
    for (state, error, code, expected) in [
        (TaskState::Rejected, "no image", None, "rejected: no image"),
        (
            TaskState::Complete,
            "",
            Some(0),
            "or --restart-condition none",
        ),
        (
            TaskState::Failed,
            "unhealthy",
            Some(137),
            "unhealthy (exit code 137)",
        ),
        (
            TaskState::Failed,
            "exited with code 3",
            Some(3),
            "exited with code 3",
        ),
        (
            TaskState::Failed,
            "its machine started again",
            None,
            "update in progress",
        ),
    ] {
        let (mut bench, new) = start_update(plain);
        bench.complains(&new, state, error, code);
        bench.settle();
        assert!(
            bench.update().message.ends_with(expected),
            "{}",
            bench.update().message
        );
        assert_eq!(replacing(&bench), ["1"]);
    }
}

#[test]
fn a_running_task_has_no_deadline_and_is_monitored_for_the_monitor_time_or_the_delay() {
    for (delay, now, pauses) in [
        (Duration::ZERO, 4999, true),
        (Duration::ZERO, 5000, false),
        (HOUR, 3_599_999, true),
        (HOUR, 3_600_000, false),
    ] {
        let (mut bench, _) = start_update(|it| {
            (it.update.delay, it.update.progress_deadline) = (delay, Some(Duration::from_secs(1)))
        });
        let first = bench.wanted().remove(0);
        bench.run();
        bench.converge();
        bench.now = now;
        bench.reports(&first, TaskState::Failed, Some(3));
        bench.settle();
        assert_eq!(bench.update().state == UpdateState::Paused, pauses);
    }
}

#[test]
fn the_delay_starts_at_the_failure() {
    let (mut bench, _) = start_update(|it| {
        (it.update.delay, it.update.failure_action) = (HOUR, FailureAction::Continue)
    });
    bench.now = 3000;
    bench.fail_new();
    for (now, slot) in [(3_602_999, "1"), (3_603_000, "2")] {
        bench.at(now);
        assert_eq!(replacing(&bench), [slot]);
    }
}

#[test]
fn a_failed_task_beside_an_old_one_is_not_retried_until_the_update_resumes() {
    let mut bench = running(1, 1, first);
    bench.new_version();
    bench.fail_new();
    assert_eq!(bench.only().template, 1);
    assert!(!service_summary(&bench.state, &bench.service()).converged);
    assert_eq!(ended(&bench), []);
    resume(&mut bench);
    bench.converge();
    assert_eq!(bench.only().template, 2);
}

#[test]
fn a_resumed_update_has_its_whole_deadline_again_and_still_stops_first() {
    let (mut failed, new) = start_update(|it| it.update.progress_deadline = Some(HOUR));
    failed.see(&new, TaskState::Starting);
    let mut by_hand = failed.clone();
    by_hand.take(paused(&by_hand.service(), String::new()).unwrap());
    assert_eq!(ended(&by_hand), [], "it has time left");
    for mut bench in [failed, by_hand] {
        bench.at(3_600_000);
        resume(&mut bench);
        assert_eq!(
            bench.settle().wake_at,
            Some(ClusterTime::from_millis(7_200_000))
        );
        assert_eq!(bench.wanted()[0].desired, TaskState::Ready);
    }
}

#[test]
fn a_resumed_update_retries_regardless_of_the_restart_policy() {
    let (mut bench, _) = start_update(|it| it.task.restart.condition = RestartCondition::None);
    bench.fail_new();
    resume(&mut bench);
    bench.converge_past_first_batch();
    assert_eq!(bench.running(2), 2);
}

#[test]
fn a_drain_does_not_block_an_update() {
    let (mut bench, new) = start_update(|it| it.update.delay = HOUR);
    bench.run();
    bench.join(builders::up_node(3));
    bench.set(bench.wanted()[1].node.unwrap().bits(), Availability::Drain);
    bench.set(new.node.unwrap().bits(), Availability::Surge);
    bench.settle();
    assert!(
        bench
            .wanted()
            .iter()
            .all(|it| it.desired == TaskState::Running)
    );
}

#[test]
fn a_rollback_has_its_own_settings_which_can_be_changed() {
    let (mut bench, _) = start_update(|it| it.rollback.parallelism = 7);
    let parallelism = |bench: &Bench| bench.update().config.parallelism;
    let mut faster = bench.clone();
    faster.change(|it| it.update.parallelism = 2);
    assert_eq!(parallelism(&faster), 2);
    roll_back(&mut bench);
    assert_eq!((parallelism(&bench), bench.update().total), (7, 1));
    bench.change(|it| it.rollback.parallelism = 3);
    assert_eq!(parallelism(&bench), 3);
    bench.take(paused(&bench.service(), String::new()).unwrap());
    assert_eq!(bench.update().state, UpdateState::RollbackPaused);
    resume(&mut bench);
    assert_eq!(bench.update().state, UpdateState::RollbackStarted);
    bench.new_version();
    assert_eq!(bench.update().from, 4, "and not what it went back from");
}

#[test]
fn a_failed_update_rolls_back_its_own_replicas_at_once_and_only_once() {
    let mut bench = running(1, 1, |it| {
        it.update.parallelism = 2;
        (it.update.failure_action, it.rollback.failure_action) =
            (FailureAction::Rollback, FailureAction::Rollback);
    });
    bench.change(|it| (it.task.force, it.mode) = (1, Mode::Replicated { replicas: 2 }));
    bench.converge();
    bench.now = 1000;
    bench.reports(&bench.wanted()[0], TaskState::Failed, Some(1));
    assert!(
        bench
            .pass()
            .changes
            .iter()
            .any(|it| matches!(it, Change::PutTask(task) if task.template == 1))
    );
    bench.converge();
    assert_eq!(
        (bench.only().template, bench.service().updated.unix_millis()),
        (1, 1000)
    );
    bench.fail_new();
    assert_eq!(bench.update().state, UpdateState::RollbackPaused);
}

#[test]
fn the_previous_revision_is_the_last_one_that_differs() {
    let mut bench = running(1, 0, plain);
    bench.new_version();
    bench.change(plain);
    assert_eq!(earlier(&bench.service(), None).unwrap().number, 1);
    assert!(!stuck(&bench.state, &bench.service()));
}

#[test]
fn a_drain_that_is_cancelled_in_a_pause_leaves_one_task_of_the_old_version() {
    let mut bench = running(2, 1, plain);
    bench.revise(|it| it.task.force += 1);
    bench.take(paused(&bench.service(), String::new()).unwrap());
    bench.set(1, Availability::Surge);
    bench.settle();
    bench.step_workers();
    bench.set(1, Availability::Active);
    bench.settle();
    assert_eq!(bench.only().template, 1);
}

#[test]
fn a_new_spec_resets_job_progress() {
    let mut bench = running(1, 0, |it| it.mode = Mode::GlobalJob);
    bench.see(&bench.only(), TaskState::Complete);
    bench.revise(|it| it.task.force += 1);
    assert_eq!(
        service_summary(&bench.state, &bench.service()).completed,
        Some(0)
    );
}

#[test]
fn a_pre_update_job_runs_its_own_command_and_has_no_endpoints() {
    let mut spec = builders::service_spec("web", 3, builders::task_spec());
    (spec.lost_after, spec.task.max_per_node) = (Some(HOUR), Some(1));
    let own = &mut spec.task.container;
    (own.entrypoint, own.hostname, own.env) =
        (vec!["serve".into()], Some("web".into()), vec!["A=1".into()]);
    let job = job_before(
        &spec,
        ContainerSpec::new("tools:1").image,
        vec!["migrate".into()],
    );
    assert_eq!((job.lost_after, job.task.max_per_node), (Some(HOUR), None));
    let mut found = job.task.container;
    assert_eq!(found.health.take().unwrap().test, Some(HealthTest::None));
    let expected = ContainerSpec {
        args: vec!["migrate".into()],
        env: vec!["A=1".into()],
        ..ContainerSpec::new("tools:1")
    };
    assert_eq!(found, expected);
}
