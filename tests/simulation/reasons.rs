//! `task why`: each filter with its numbers and suggested fix, and every other reason why a task is not running.

use skep_harness::builders;
use skep_manager::plan::why::Explanation;
use skep_manager::plan::{SessionState, no_suitable_node};
use skep_manager::state::Change;
use skep_manager::testing::why;
use skep_proto::node::Availability;
use skep_proto::spec::{Mode, Mount, MountSource, PublishMode, RestartCondition, VolumeUse};
use skep_proto::task::{Task, TaskState};
use skep_proto::time::ClusterTime;

use crate::fixture::{Bench, OTHER, only_on, plain, published, running};

fn explain(bench: &Bench, task: &Task) -> Explanation {
    why(
        &bench.state,
        &bench.task(task),
        ClusterTime::from_millis(bench.now),
    )
}

/// Of the task that waits: what the first node says, and how the advice ends.
#[track_caller]
fn check(bench: &Bench, expected: &str, advice: &str) {
    let found = explain(bench, &bench.tasks(|it| it.node.is_none())[0]);
    assert_eq!(found.nodes[0].by.join("; "), expected);
    assert!(found.changes.join("; ").ends_with(advice), "{found:?}");
}

#[test]
fn a_constraint_is_met_by_a_label_or_dropped() {
    for (constraint, advice) in [
        ("node.labels.disk==ssd", "--label-add disk=ssd node-1"),
        (
            "node.labels.disk in (nvme, ssd)",
            "--label-add disk=nvme node-1",
        ),
        ("node.labels.gpu exists", "--label-add gpu=1 node-1"),
        ("node.labels.disk!=tape", "--label-rm disk node-1"),
        (
            "node.role==manager",
            "--constraint-rm 'node.role==manager' web",
        ),
    ] {
        let mut bench = running(1, 1, only_on(constraint));
        bench.label(1, "disk", "tape");
        bench.settle();
        check(&bench, &format!("{constraint} not met"), advice);
        let all = format!("no suitable node ({constraint} not met on 1 node)");
        assert_eq!(
            no_suitable_node(&bench.state, &bench.service().spec.task),
            Some(all)
        );
        assert_eq!(no_suitable_node(&bench.state, &builders::task_spec()), None);
    }
}

#[test]
fn a_shortage_is_reported_with_the_remaining_amount() {
    let cpu = |nano| running(1, 2, |it| it.task.reservations.nano_cpus = nano);
    assert_eq!(cpu(2_000_000_000).places(), [1, 1]);
    check(
        &cpu(2_950_000_000),
        "insufficient cpu: it reserves 2.95, 1.05 of 4 are free",
        "--reserve-cpu 1.05 web",
    );
    let disks = running(1, 2, |it| it.task.generic = [("disk".into(), 3)].into());
    check(
        &disks,
        "insufficient disk: it reserves 3, 1 of 4 are free",
        "at most 1 of it",
    );
}

#[test]
fn a_port_conflict_names_the_holder_and_ends_when_it_is_freed() {
    let mut bench = running(1, 0, published(PublishMode::Host));
    bench.other(1, published(PublishMode::Host));
    bench.scale(1);
    bench.settle();
    check(
        &bench,
        "port 8080 in use by service \"other\"",
        "or publish another port",
    );
    bench.remove(OTHER);
    bench.settle();
    let holds = bench.state.tasks_of(OTHER).next().unwrap().clone();
    bench.see(&holds, TaskState::Shutdown);
    assert!(
        explain(&bench, &bench.only())
            .reason
            .ends_with("about to be placed")
    );
    assert!(
        bench
            .pass()
            .changes
            .iter()
            .any(|it| matches!(it, Change::PutTask(task) if task.node.is_some()))
    );
}

#[test]
fn a_task_waits_for_the_node_of_its_sticky_volume() {
    let volume = VolumeUse {
        name: Some("files".into()),
        sticky: true,
        ..VolumeUse::default()
    };
    let mount = Mount {
        source: MountSource::Volume(volume),
        target: "/files".into(),
        read_only: false,
    };
    let mut bench = running(2, 0, |it| it.task.container.mounts = vec![mount]);
    let mut unused = bench.clone();
    unused.scale(1);
    unused.settle();
    assert_eq!(unused.places(), [1], "nobody has it yet");

    bench.edit_node(2, |it| it.description.volumes = vec!["files".into()]);
    bench.set(2, Availability::Pause);
    bench.scale(2);
    bench.settle();
    check(
        &bench,
        "sticky volume files is on node-2",
        "--availability active node-2",
    );
}

#[test]
fn a_label_is_suggested_before_more_tasks_per_node() {
    let mut bench = running(2, 2, |it| {
        only_on("node.labels.a==b")(it);
        it.task.max_per_node = Some(1);
    });
    bench.label(1, "a", "b");
    bench.settle();
    check(&bench, "max replicas per node (1) reached", "a=b node-2");
}

#[test]
fn an_ineligible_node_lists_all_reasons() {
    let mut bench = Bench::new(vec![builders::node(1)]);
    bench.session(1, SessionState::Away);
    bench.create(1, builders::task_spec());
    bench.settle();
    check(&bench, "not up", "look at its network");
    bench.session(1, SessionState::Left);
    bench.set(1, Availability::Drain);
    bench.settle();
    check(&bench, "not up: it left; drained", "active node-1");
}

#[test]
fn a_global_task_considers_only_its_own_node() {
    let bench = running(2, 0, |it| {
        (it.mode, it.task.reservations.memory) = (Mode::Global, u64::MAX)
    });
    assert_eq!(explain(&bench, &bench.wanted()[0]).nodes.len(), 1);
}

#[test]
fn a_finished_task_reports_what_happens_next() {
    let job = Mode::ReplicatedJob {
        total: 1,
        max_concurrent: 1,
    };
    for (mode, condition, state, next) in [
        (
            job,
            RestartCondition::OnFailure,
            TaskState::Complete,
            "it is done",
        ),
        (
            job,
            RestartCondition::None,
            TaskState::Failed,
            "no further attempt",
        ),
        (
            Mode::Global,
            RestartCondition::Any,
            TaskState::Complete,
            "about to be tried again",
        ),
    ] {
        let mut bench = running(1, 0, |it| {
            (it.mode, it.task.restart.condition) = (mode, condition)
        });
        let task = bench.only();
        bench.see(&task, state);
        assert!(explain(&bench, &task).reason.ends_with(next), "{next}");
        bench.put(Change::SetDesired {
            task: task.id,
            desired: TaskState::Shutdown,
        });
        assert!(explain(&bench, &task).reason.ends_with("none is wanted"));
    }
}

#[test]
fn an_assigned_task_reports_what_it_waits_for() {
    let mut bench = running(1, 1, plain);
    bench.new_version();
    let next = bench.only();
    bench.see(&next, TaskState::Ready);
    assert!(
        explain(&bench, &next)
            .reason
            .ends_with("when the previous task has stopped")
    );
    bench.session(1, SessionState::Left);
    bench.settle();
    assert_eq!(
        explain(&bench, &next).reason,
        "its node node-1 is down: it left"
    );
}

#[test]
fn a_stopping_task_waits_for_no_node() {
    let mut bench = running(0, 1, plain);
    let task = bench.only();
    bench.put(Change::SetDesired {
        task: task.id,
        desired: TaskState::Remove,
    });
    assert!(
        explain(&bench, &task)
            .reason
            .starts_with("it is being stopped")
    );
}
