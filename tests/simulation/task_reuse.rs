//! Tasks that are not restarted without need: after a new constraint, in a scale-down, and with the restart condition `none`.

use std::sync::Arc;
use std::time::Duration;

use skep_harness::builders;
use skep_manager::plan::{SessionState, outcome};
use skep_proto::ids::TaskId;
use skep_proto::node::Availability;
use skep_proto::rollout::{OutcomeState, Request};
use skep_proto::service::UpdateState;
use skep_proto::spec::{
    Mode, Mount, MountSource, Propagation, PublishMode, RestartCondition, ServiceSpec, UpdateOrder,
};
use skep_proto::task::{Slot, Task, TaskState};
use skep_proto::time::ClusterTime;

use crate::fixture::{Bench, OTHER, WEB, only_on, plain, published, running};

fn ids(bench: &Bench) -> Vec<TaskId> {
    bench.wanted().iter().map(|it| it.id).collect()
}

fn slots(bench: &Bench) -> Vec<String> {
    bench
        .wanted()
        .iter()
        .map(|it| it.slot.to_string())
        .collect()
}

fn result(bench: &Bench) -> OutcomeState {
    let now = ClusterTime::from_millis(bench.now);
    outcome(&bench.state, &bench.service(), Request::NEWEST, now)
        .0
        .state
}

#[test]
fn a_constraint_replaces_only_the_tasks_whose_node_does_not_meet_it() {
    for mode in [Mode::Replicated { replicas: 2 }, Mode::Global] {
        let mut bench = running(2, 0, |it| it.mode = mode);
        bench.label(1, "disk", "ssd");
        let [first, second] = ids(&bench).try_into().unwrap();
        bench.change(only_on("node.labels.disk==ssd"));
        bench.converge_past_first_batch();
        bench.at(10_000);
        assert!(ids(&bench).contains(&first) && !ids(&bench).contains(&second));
        assert_eq!(bench.update().state, UpdateState::Completed);
        assert_eq!(result(&bench), OutcomeState::Succeeded);
        bench.label(1, "disk", "hdd");
        bench.settle();
        assert!(
            !ids(&bench).contains(&first),
            "the new constraint holds for it"
        );
    }
}

#[test]
fn a_task_is_replaced_when_more_than_a_constraint_changes() {
    for (port, env) in [(true, false), (false, true)] {
        let mut bench = running(1, 1, plain);
        let before = ids(&bench);
        bench.change(|spec| {
            only_on("node.hostname==node-1")(spec);
            spec.ports
                .extend(port.then(|| builders::publish(Some(8080), PublishMode::Host)));
            spec.task
                .container
                .env
                .extend(env.then(|| "A=1".to_owned()));
        });
        assert_ne!(ids(&bench), before, "{port} {env}");
    }
}

/// Slots 1 and 2 on the first node, 3 and 4 on the second; then scaled to two.
fn crowded(how: impl FnOnce(&mut ServiceSpec)) -> Bench {
    let mut bench = running(1, 2, how);
    bench.join(builders::up_node(2));
    bench.scale(4);
    bench.converge();
    assert_eq!(bench.places(), [1, 1, 2, 2]);
    bench.scale(2);
    bench.settle();
    bench
}

fn replacement(bench: &Bench) -> Arc<Task> {
    bench
        .tasks(|it| it.status.state < TaskState::Running)
        .remove(0)
}

#[test]
fn a_scale_down_moves_a_task_start_first_to_stay_spread() {
    let mut bench = crowded(plain);
    assert_eq!((bench.running(1), bench.places()), (2, vec![1, 1, 2]));
    let mut failing = bench.clone();
    bench.converge();
    assert_eq!(
        (bench.places(), slots(&bench)),
        (vec![1, 2], vec!["1".into(), "2".into()])
    );
    failing.reports(&replacement(&failing), TaskState::Failed, Some(1));
    failing.converge();
    assert_eq!(failing.places(), [1, 1], "the move is called off");
    for mut bench in [bench, failing] {
        bench.at(10_000);
        assert_eq!(result(&bench), OutcomeState::Succeeded);
    }
}

#[test]
fn a_move_waits_for_the_capacity_that_surplus_tasks_free() {
    let mut bench = crowded(|it| it.task.reservations.memory = 400 * builders::MIB);
    assert_eq!(replacement(&bench).node, None);
    bench.converge();
    assert_eq!(bench.places(), [1, 2]);
}

#[test]
fn a_scale_down_moves_no_task_with_local_data_and_none_that_runs_once() {
    let bound = crowded(|it| {
        it.task.container.mounts = vec![Mount {
            source: MountSource::Bind {
                path: "/data".into(),
                propagation: Propagation::Rprivate,
                recursive: true,
            },
            target: "/data".into(),
            read_only: false,
        }];
    });
    let once = crowded(|it| it.task.restart.condition = RestartCondition::None);
    assert_eq!((bound.places(), once.places()), (vec![1, 1], vec![1, 1]));
}

#[test]
fn a_scale_down_keeps_a_running_task_over_a_pending_one() {
    let mut bench = running(2, 2, |it| it.task.max_per_node = Some(1));
    let kept = bench.wanted()[1].clone();
    bench.set(bench.wanted()[0].node.unwrap().bits(), Availability::Drain);
    bench.converge();
    bench.scale(1);
    bench.settle();
    let only = bench.only();
    assert_eq!((only.id, only.slot), (kept.id, Slot::Replica(1)));
    skep_harness::check::indexes_follow_from_objects(&bench.state).unwrap();
}

#[test]
fn a_started_task_without_restarts_is_never_started_again() {
    let job = Mode::ReplicatedJob {
        total: 1,
        max_concurrent: 1,
    };
    let faults: [fn(&mut Bench); 3] = [
        |it| it.session(1, SessionState::Silent),
        |it| it.set(1, Availability::Drain),
        |it| it.remove_node(1),
    ];
    for (mode, fault) in [Mode::Replicated { replicas: 1 }, job]
        .into_iter()
        .flat_map(|mode| faults.map(|it| (mode, it)))
    {
        let mut bench = running(2, 0, |it| {
            (it.mode, it.task.restart.condition) = (mode, RestartCondition::None)
        });
        bench.edit_cluster(|it| it.spec.task_history = 0);
        let first = bench.only().id;
        fault(&mut bench);
        bench.settle();
        bench.now = 60_000;
        bench.converge();
        assert!(
            bench.state.tasks_of(WEB).all(|it| it.id == first),
            "{mode:?}"
        );
        assert_eq!(result(&bench), OutcomeState::Failed);
        bench.new_version();
        bench.converge();
        assert_eq!(
            (bench.running(1), bench.running(2)),
            (0, 1),
            "an update runs it again"
        );
    }
}

#[test]
fn a_task_without_restarts_survives_a_short_partition_and_is_replaced_if_it_never_started() {
    let once = |it: &mut ServiceSpec| it.task.restart.condition = RestartCondition::None;
    let mut bench = running(2, 1, once);
    bench.session(1, SessionState::Silent);
    bench.settle();
    bench.at(9000);
    bench.session(1, SessionState::Open);
    bench.reports(&bench.only(), TaskState::Complete, Some(0));
    bench.settle();
    assert_eq!(result(&bench), OutcomeState::Succeeded);

    let mut bench = running(2, 0, once);
    bench.scale(1);
    bench.settle();
    bench.session(1, SessionState::Silent);
    bench.settle();
    assert_eq!(bench.places(), [2]);
}

#[test]
fn a_task_waits_for_capacity_that_another_service_is_releasing() {
    let port = published(PublishMode::Host);
    let mut bench = running(1, 0, &port);
    let bound = bench.service().ports.clone();
    assert_eq!(bound.len(), 1);
    bench.other(1, |it| {
        port(it);
        it.task.container.stop_grace = Duration::from_secs(60);
    });
    bench.scale(1);
    bench.settle();
    assert_eq!(result(&bench), OutcomeState::Stalled);
    bench.at(30_000);
    assert_eq!(result(&bench), OutcomeState::Unschedulable);
    bench.remove(OTHER);
    bench.settle();
    assert_eq!(result(&bench), OutcomeState::InProgress);
}

#[test]
fn a_scale_down_renumbers_a_task_unless_a_template_may_print_its_slot() {
    for (text, kept) in [
        ("{{.Node.Hostname}}-{{ .Task.ID }}", true),
        ("{{index .Service.Labels \"a.b\"}}", true),
        ("{{.Task.Slot}}", false),
        ("{{.Service.Name}}{{.Task.Name}}", false),
        ("{{with .Task}}{{.Slot}}{{end}}", false),
        ("{{printf \"%v\" .}}", false),
    ] {
        let mut bench = running(2, 2, |it| {
            it.task.max_per_node = Some(1);
            it.task.container.env = vec![format!("A={text}")];
        });
        let second = bench.wanted()[1].id;
        bench.set(bench.wanted()[0].node.unwrap().bits(), Availability::Drain);
        bench.converge();
        bench.scale(1);
        bench.settle();
        assert_eq!(bench.only().id == second, kept, "{text}");
    }
}

#[test]
fn a_task_without_restarts_that_is_lost_in_a_start_first_update_fails_its_slot() {
    let faults: [fn(&mut Bench); 2] = [
        |it| it.session(2, SessionState::Silent),
        |it| it.set(2, Availability::Drain),
    ];
    for fault in faults {
        let mut bench = running(1, 1, |it| {
            it.task.restart.condition = RestartCondition::None;
            it.update.order = UpdateOrder::StartFirst;
        });
        bench.edit_cluster(|it| it.spec.task_history = 0);
        let old = bench.only().id;
        bench.join(builders::up_node(2));
        bench.new_version();
        let new = replacement(&bench);
        assert_eq!(new.node.map(|it| it.bits()), Some(2));
        bench.see(&new, TaskState::Starting);
        fault(&mut bench);
        bench.settle();
        bench.at(60_000);
        bench.settle();
        assert_eq!(ids(&bench), [old]);
        assert_eq!(result(&bench), OutcomeState::Paused);
    }
}

#[test]
fn a_scale_down_in_a_paused_update_keeps_the_old_task_that_works() {
    let mut bench = running(1, 2, |it| it.update.delay = Duration::from_secs(5));
    let healthy = bench.wanted()[1].id;
    bench.new_version();
    bench.converge();
    bench.reports(&bench.wanted()[0], TaskState::Failed, Some(1));
    bench.settle();
    assert_eq!(bench.update().state, UpdateState::Paused);
    bench.scale(1);
    bench.settle();
    assert_eq!(
        (ids(&bench), slots(&bench)),
        (vec![healthy], vec!["1".into()])
    );
}

#[test]
fn a_version_that_was_scaled_to_zero_and_never_ran_is_no_rollback_target() {
    let mut bench = running(1, 1, plain);
    let first = bench.service().spec.task.clone();
    for replicas in [0, 1] {
        bench.change(|it| {
            it.mode = Mode::Replicated { replicas };
            it.task.force += 1;
        });
        bench.converge();
        bench.at(bench.now + 60_000);
    }
    assert_eq!(bench.service().rollback_target().unwrap().spec.task, first);
}
