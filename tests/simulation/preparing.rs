//! A stop-first update keeps the old task until the new one has its image, and reports only what holds.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use skep_harness::builders;
use skep_manager::plan::{PullProgress, Pulls, Scope, SessionState, outcome, resumed};
use skep_manager::state::Change;
use skep_manager::testing::plan_as_leader;
use skep_proto::image::Digest;
use skep_proto::rollout::{OutcomeState, Request};
use skep_proto::service::UpdateState;
use skep_proto::spec::{FailureAction, PublishMode, ServiceSpec, UpdateOrder};
use skep_proto::task::{Task, TaskState};
use skep_proto::time::{ClusterTime, WallTime};

use crate::fixture::{Bench, only_on, plain, running};
use crate::stateful::with_volume;

const IMAGE: Digest = Digest([2; 32]);

pub fn new_image(spec: &mut ServiceSpec) {
    spec.task.container.image.name = "localhost/web:2".into();
    spec.task.container.image.digest = Some(IMAGE);
}

/// A service of one replica on one node, whose update has begun; its old and its new task.
fn updating(change: impl FnOnce(&mut ServiceSpec)) -> (Bench, Arc<Task>, Arc<Task>) {
    let mut bench = running(1, 1, change);
    let old = bench.only();
    bench.change(new_image);
    let new = bench.tasks(|it| it.template == 2).remove(0);
    (bench, old, new)
}

#[test]
fn the_old_task_runs_until_the_new_one_is_ready_and_never_beside_it() {
    for change in [plain, |it: &mut ServiceSpec| with_volume(it, "rows")] {
        let (mut bench, old, new) = updating(change);
        bench.reports(&new, TaskState::Preparing, None);
        bench.at(60_000);
        let desired = |bench: &Bench| (bench.task(&old).desired, bench.task(&new).desired);
        assert_eq!(desired(&bench), (TaskState::Running, TaskState::Ready));
        bench.reports(&new, TaskState::Ready, None);
        bench.settle();
        assert_eq!(desired(&bench), (TaskState::Shutdown, TaskState::Ready));
        bench.converge();
        bench.at(65_000);
        assert_eq!(bench.update().state, UpdateState::Completed);
        assert!(bench.running(2) == 1 && bench.service().moving.is_empty());
    }
}

#[test]
fn a_missing_image_fails_the_update_and_leaves_the_old_task() {
    for (action, state) in [
        (FailureAction::Pause, UpdateState::Paused),
        (FailureAction::Rollback, UpdateState::RollbackCompleted),
    ] {
        let (mut bench, old, new) = updating(|it| it.update.failure_action = action);
        bench.complains(&new, TaskState::Rejected, "no such image", None);
        bench.converge();
        bench.at(60_000);
        assert_eq!((bench.update().state, bench.only().id), (state, old.id));
        assert_eq!(bench.tasks(|_| true).len(), 2);
        if let Some(resumed) = resumed(&bench.service(), "resumed".into()) {
            bench.put(Change::PutService(Arc::new(resumed)));
            bench.converge();
            assert_eq!((bench.running(1), bench.running(2)), (0, 1));
        }
    }
}

#[test]
fn a_new_task_that_needs_the_place_of_the_old_one_gets_it() {
    let cases: [fn(&mut ServiceSpec); 2] = [
        |it| it.task.max_per_node = Some(1),
        |it| it.ports = vec![builders::publish(Some(8080), PublishMode::Host)],
    ];
    for change in cases {
        let (mut bench, ..) = updating(change);
        bench.converge();
        assert_eq!((bench.running(1), bench.running(2)), (0, 1));
    }
}

#[test]
fn with_the_image_on_every_node_only_a_changed_container_is_waited_for() {
    type Edit = fn(&mut ServiceSpec);
    let cases: [(Edit, usize); 3] = [
        (|it| it.task.container.env.push("A=1".into()), 0),
        (|it| it.task.container.user = Some("nobody".into()), 1),
        (|it| it.task.container.privileges.privileged = true, 1),
    ];
    for (case, (change, kept)) in cases.into_iter().enumerate() {
        let mut bench = running(2, 1, new_image);
        for node in bench.seen.nodes.values_mut() {
            node.images = Arc::new([IMAGE].into());
        }
        bench.change(change);
        assert_eq!(bench.running(1), kept, "{case}");
    }
}

#[test]
fn fencing_is_not_reported_while_an_unfenced_task_may_run() {
    let mut bench = running(2, 1, |it| it.lost_after = Some(Duration::from_secs(600)));
    bench.session(1, SessionState::Silent);
    bench.change(|it| it.task.fenced = true);
    bench.run();
    bench.at(60_000);
    let result = |bench: &Bench| {
        let now = ClusterTime::from_millis(bench.now);
        outcome(&bench.state, &bench.service(), Request::NEWEST, now).0
    };
    assert_eq!(result(&bench).state, OutcomeState::InProgress);
    assert!(result(&bench).reason.contains("fencing does not hold yet"));
    bench.session(1, SessionState::Open);
    bench.converge();
    assert_eq!(result(&bench).state, OutcomeState::Succeeded);
}

/// Plans for 20 s in which no pull ends, so that only tasks of the first version start.
pub fn run_without_registry(bench: &mut Bench) {
    let mut known = BTreeMap::new();
    for _ in 0..20 {
        bench.now += 1000;
        let (time, pulls) = (
            (ClusterTime::from_millis(bench.now), WallTime::default()),
            Pulls::new(known),
        );
        let leader = (&bench.seen, &BTreeSet::new(), Some(&pulls));
        let plan = plan_as_leader(Scope::Marked, &bench.state, leader, time, &mut bench.ids);
        let entry = plan.into_entry(time.0, time.1);
        assert!(
            bench
                .state
                .apply(bench.state.applied() + 1, &entry)
                .is_fully_applied()
        );
        let needed = pulls.into_needed().into_iter();
        known = needed
            .map(|it| (it, PullProgress::Running(time.0, None)))
            .collect();
        for task in bench.tasks(|it| it.node.is_some() && !it.status.state.ended()) {
            if task.desired > TaskState::Running {
                bench.see(&task, TaskState::Shutdown);
            } else if task.template == 1 && task.status.state < task.desired {
                bench.see(&task, task.desired);
            }
        }
    }
}

#[test]
fn a_node_checks_the_container_before_a_task_gives_up_its_place() {
    let mut bench = running(1, 1, |it| it.task.max_per_node = Some(1));
    bench.revise(|it| it.task.container.user = Some("nobody".into()));
    run_without_registry(&mut bench);
    assert_eq!((bench.running(1), bench.tasks(|_| true).len()), (1, 1));
}

#[test]
fn tasks_that_end_while_the_new_version_cannot_start_get_the_old_version_again() {
    let versions: [fn(&mut ServiceSpec); 2] = [new_image, |it| only_on("node.labels.a==b")(it)];
    let faults: [fn(&mut Bench); 2] = [
        |bench| {
            for task in bench.tasks(|it| it.template == 1) {
                bench.reports(&task, TaskState::Failed, Some(1));
            }
        },
        |bench| bench.set(1, skep_proto::node::Availability::Drain),
    ];
    for order in [UpdateOrder::StopFirst, UpdateOrder::StartFirst] {
        for case @ (version, fault) in [(0, 0), (0, 1), (1, 0), (1, 1)] {
            let mut bench = running(2, 2, |it| it.update.order = order);
            bench.now = 60_000;
            bench.revise(versions[version]);
            run_without_registry(&mut bench);
            faults[fault](&mut bench);
            run_without_registry(&mut bench);
            assert_eq!(bench.running(1), 2, "{order:?} {case:?}");
            bench.label(2, "a", "b");
            bench.converge_past_first_batch();
            assert_eq!(
                (bench.running(1), bench.running(2)),
                (0, 2),
                "{order:?} {case:?}"
            );
        }
    }
}
