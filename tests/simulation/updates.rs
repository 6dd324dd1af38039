//! Rolling updates on small states, one behaviour per test.

use std::sync::Arc;
use std::time::Duration;

use skep_harness::builders;
use skep_manager::plan::{Author, SessionState, paused, resumed, revised, rolled_back};
use skep_manager::state::Change;
use skep_proto::ids::NodeId;
use skep_proto::node::Node;
use skep_proto::service::{Service, Update, UpdateState};
use skep_proto::spec::{FailureAction, Mode, PublishMode, ServiceSpec, UpdateConfig, UpdateOrder};
use skep_proto::task::{Slot, Task, TaskState, TaskStatus};
use skep_proto::time::{ClusterTime, WallTime};

use crate::fixture::{Bench, WEB};

/// Helpers for one service, whose workers follow their assignments when `step_workers` is called.
impl Bench {
    pub(super) fn serving(nodes: u8, replicas: u32, update: UpdateConfig) -> Self {
        let spec = ServiceSpec {
            rollback: update.clone(),
            update,
            ..builders::service_spec("web", replicas, builders::task_spec())
        };
        let mut bench = Self::with((1..=nodes).map(builders::up_node).collect(), spec);
        bench.converge();
        assert_eq!(bench.running(1), replicas as usize);
        bench
    }

    pub(super) fn with(nodes: Vec<Node>, mut spec: ServiceSpec) -> Self {
        if spec.rollback.failure_action == FailureAction::Rollback {
            spec.rollback.failure_action = FailureAction::Pause;
        }
        let mut bench = Self::new(nodes);
        let service = builders::service(WEB.bits(), spec);
        bench.put(Change::PutService(Arc::new(service)));
        bench.settle();
        bench
    }

    pub(super) fn service(&self) -> Arc<Service> {
        self.state.service(WEB).unwrap().clone()
    }

    pub(super) fn update(&self) -> Update {
        self.service().update.clone().unwrap()
    }

    pub(super) fn change(&mut self, change: impl FnOnce(&mut ServiceSpec)) {
        self.revise(change);
        self.settle();
    }

    /// As `change`, and no plan is made.
    pub(super) fn revise(&mut self, change: impl FnOnce(&mut ServiceSpec)) {
        let old = self.service();
        let mut spec = old.spec.as_ref().clone();
        change(&mut spec);
        let new = revised(&self.state, &old, spec, Author::default());
        self.put(Change::PutService(Arc::new(new)));
    }

    pub(super) fn new_version(&mut self) {
        self.change(|spec| spec.task.force += 1);
    }

    pub(super) fn reports(&mut self, task: &Task, state: TaskState, exit_code: Option<i32>) {
        let status = TaskStatus {
            exit_code,
            ..TaskStatus::of(state, WallTime::from_unix_millis(self.now))
        };
        let task = task.id;
        self.put(Change::Observed { task, status });
    }

    /// Tasks of a template that run and are to run.
    pub(super) fn running(&self, template: u64) -> usize {
        let runs = |task: &Task| {
            task.template == template
                && task.status.state == TaskState::Running
                && task.desired == TaskState::Running
        };
        self.tasks(runs).len()
    }

    /// Workers do at once what they are told now; no plan is made.
    pub(super) fn step_workers(&mut self) -> bool {
        let behind = self.tasks(|task| {
            let reached = match task.desired {
                TaskState::Ready | TaskState::Running => task.desired,
                _ => TaskState::Shutdown,
            };
            task.node.is_some() && task.status.state < reached && !task.status.state.ended()
        });
        for task in &behind {
            let reached = task.desired.min(TaskState::Shutdown);
            self.reports(task, reached, None);
        }
        !behind.is_empty()
    }

    /// Workers and plans go on until nothing moves at this time.
    pub(super) fn converge(&mut self) {
        for _ in 0..200 {
            self.settle();
            if !self.step_workers() {
                return;
            }
        }
        panic!("it does not come to rest");
    }

    /// As `converge`, and again once the first batch has survived the monitor time.
    pub(super) fn converge_past_first_batch(&mut self) {
        self.converge();
        self.now += u64::try_from(self.update().config.monitor.as_millis()).unwrap();
        self.converge();
    }

    pub(super) fn fail_new(&mut self) {
        let template = self.service().template;
        let new = self.tasks(|task| {
            task.template == template
                && task.desired == TaskState::Running
                && !task.status.state.ended()
        });
        let new = new.first().expect("a new task").clone();
        self.reports(&new, TaskState::Failed, Some(3));
        self.settle();
    }
}

/// A paused update keeps the tasks that the tests look at.
pub(super) fn config() -> UpdateConfig {
    UpdateConfig {
        failure_action: FailureAction::Pause,
        monitor: Duration::from_secs(5),
        ..UpdateConfig::default()
    }
}

pub(super) fn start_first() -> UpdateConfig {
    UpdateConfig {
        order: UpdateOrder::StartFirst,
        ..config()
    }
}

#[test]
fn replicas_are_replaced_one_by_one_and_monitored() {
    let mut bench = Bench::serving(3, 3, config());
    bench.new_version();
    let mut least = 3;
    loop {
        least = least.min(bench.running(1) + bench.running(2));
        if !bench.step_workers() {
            if bench.now > 0 {
                break;
            }
            bench.now = 5000;
        }
        bench.settle();
    }
    assert_eq!((least, bench.running(2)), (2, 3));
    let last = bench.settle();
    assert_eq!(bench.update().state, UpdateState::Updating, "it is watched");
    assert_eq!(last.wake_at, Some(ClusterTime::from_millis(10_000)));
    bench.now = 10_000;
    bench.settle();
    let update = bench.update();
    assert_eq!(update.state, UpdateState::Completed);
    assert_eq!((update.from, update.to, update.total), (1, 2, 3));
    assert!(update.ended.is_some());
    assert_eq!(bench.service().history.len(), 2);
}

#[test]
fn a_new_task_is_prepared_while_the_old_one_stops() {
    let mut bench = Bench::serving(2, 2, config());
    bench.new_version();
    let new = bench.tasks(|task| task.template == 2);
    assert_eq!(new.len(), 1);
    assert_eq!(new[0].desired, TaskState::Ready);
    assert!(new[0].node.is_some(), "it has its place");
    let old = bench.tasks(|task| task.desired == TaskState::Shutdown);
    bench.reports(&old[0], TaskState::Shutdown, Some(0));
    bench.settle();
    let new = bench.tasks(|task| task.template == 2);
    assert_eq!(new[0].desired, TaskState::Running);
}

#[test]
fn a_parallelism_of_zero_replaces_all_in_one_entry() {
    let update = UpdateConfig {
        parallelism: 0,
        ..config()
    };
    let mut bench = Bench::serving(2, 20, update);
    let before = bench.state.applied();
    bench.new_version();
    assert_eq!(
        bench.state.applied(),
        before + 2,
        "the user's and one plan's"
    );
    let held = bench.tasks(|task| task.desired == TaskState::Ready && task.node.is_some());
    assert_eq!(held.len(), 20);
    for number in 1..=2 {
        assert_eq!(bench.state.spread_of(WEB, NodeId::new(number)), 10);
    }
}

#[test]
fn the_next_batch_waits_for_the_delay() {
    let update = UpdateConfig {
        parallelism: 2,
        delay: Duration::from_secs(10),
        ..config()
    };
    let mut bench = Bench::serving(2, 4, update);
    bench.new_version();
    bench.converge();
    assert_eq!((bench.running(1), bench.running(2)), (2, 2));
    assert_eq!(
        bench.at(5000).wake_at,
        Some(ClusterTime::from_millis(10_000))
    );
    assert_eq!(bench.running(1), 2);
    bench.now = 10_000;
    bench.converge();
    assert_eq!(bench.running(2), 4);
}

#[test]
fn start_first_stops_the_old_one_once_the_new_one_runs() {
    let mut bench = Bench::serving(2, 2, start_first());
    bench.new_version();
    assert_eq!(bench.running(1), 2, "nothing is stopped yet");
    let new = bench.tasks(|task| task.template == 2);
    assert_eq!(new[0].desired, TaskState::Running);
    bench.reports(&new[0], TaskState::Running, None);
    bench.settle();
    assert_eq!((bench.running(1), bench.running(2)), (1, 1));
    bench.converge_past_first_batch();
    assert_eq!((bench.running(1), bench.running(2)), (0, 2));
}

#[test]
fn start_first_with_a_host_port_replaces_the_old_task_in_place() {
    let spec = ServiceSpec {
        ports: vec![builders::publish(Some(8080), PublishMode::Host)],
        update: start_first(),
        ..builders::service_spec("web", 2, builders::task_spec())
    };
    let mut bench = Bench::with(vec![builders::up_node(1), builders::up_node(2)], spec);
    bench.converge();
    bench.new_version();
    bench.converge_past_first_batch();
    assert_eq!((bench.running(1), bench.running(2)), (0, 2));
}

#[test]
fn an_unschedulable_start_first_update_leaves_the_service_as_it_was() {
    let mut bench = Bench::serving(2, 2, start_first());
    bench.change(|spec| spec.task.constraints = vec!["node.hostname==mars".parse().unwrap()]);
    bench.converge();
    assert_eq!(bench.running(1), 2);
    assert_eq!(bench.update().state, UpdateState::Updating);
}

#[test]
fn a_new_task_that_exits_pauses_the_update_and_the_others_stay() {
    let mut bench = Bench::serving(3, 3, config());
    bench.new_version();
    let old = bench.tasks(|task| task.desired == TaskState::Shutdown);
    bench.reports(&old[0], TaskState::Shutdown, Some(0));
    bench.settle();
    bench.fail_new();
    let update = bench.update();
    assert_eq!(update.state, UpdateState::Paused);
    assert!(update.message.contains("exit code 3"), "{}", update.message);
    bench.now = 60_000;
    bench.settle();
    assert_eq!(bench.running(1), 2);
    let resumed = resumed(&bench.service(), "resumed".into()).unwrap();
    bench.put(Change::PutService(Arc::new(resumed)));
    bench.converge_past_first_batch();
    assert_eq!(bench.running(2), 3);
}

#[test]
fn a_failed_update_rolls_back_and_keeps_concurrent_scaling() {
    let update = UpdateConfig {
        failure_action: FailureAction::Rollback,
        ..config()
    };
    let mut bench = Bench::serving(3, 3, update);
    let stays: Vec<_> = bench.tasks(|task| task.slot != Slot::Replica(1));
    bench.new_version();
    bench.change(|spec| spec.mode = Mode::Replicated { replicas: 4 });
    assert_eq!(bench.update().state, UpdateState::Updating);
    bench.step_workers();
    bench.settle();
    bench.fail_new();
    let (service, update) = (bench.service(), bench.update());
    assert_eq!(update.state, UpdateState::RollbackStarted);
    assert_eq!(service.template, 1, "what is still there is taken up again");
    assert_eq!(service.spec.mode.replicas(), Some(4));
    assert_eq!((update.from, update.to), (2, 4));
    bench.converge();
    bench.now = 20_000;
    bench.converge();
    assert_eq!(bench.update().state, UpdateState::RollbackCompleted);
    assert_eq!(bench.running(1), 4);
    for task in stays {
        assert_eq!(
            bench.state.task(task.id).unwrap().desired,
            TaskState::Running
        );
    }
}

#[test]
fn a_failed_rollback_waits_for_the_operator() {
    let mut bench = Bench::serving(2, 2, config());
    bench.new_version();
    bench.converge();
    bench.now = 10_000;
    bench.settle();
    bench.change(|spec| spec.task.force += 1);
    bench.converge();
    bench.now = 20_000;
    bench.settle();
    let back = rolled_back(&bench.state, &bench.service(), Some(1), Author::default()).unwrap();
    bench.put(Change::PutService(Arc::new(back)));
    bench.settle();
    bench.step_workers();
    bench.settle();
    bench.fail_new();
    assert_eq!(bench.update().state, UpdateState::RollbackPaused);
}

#[test]
fn a_batch_that_does_not_run_in_time_has_failed() {
    let update = UpdateConfig {
        progress_deadline: Some(Duration::from_secs(30)),
        ..config()
    };
    let mut bench = Bench::serving(2, 2, update);
    bench.new_version();
    let wakes = bench.settle().wake_at.expect("the deadline wakes");
    bench.now = wakes.millis();
    assert_eq!(bench.now, 30_000);
    bench.settle();
    let update = bench.update();
    assert_eq!(update.state, UpdateState::Paused);
    assert!(
        update.message.contains("does not run"),
        "{}",
        update.message
    );
}

#[test]
fn a_task_lost_with_its_node_is_no_failure_and_keeps_its_version() {
    let mut bench = Bench::serving(3, 3, config());
    bench.new_version();
    let untouched = bench.tasks(|task| task.desired == TaskState::Running && task.template == 1);
    let node = untouched[0].node.unwrap();
    bench.seen.nodes.get_mut(&node).unwrap().session = SessionState::Silent;
    bench.settle();
    let again =
        bench.tasks(|task| task.slot == untouched[0].slot && task.desired == TaskState::Running);
    assert_eq!(again[0].template, 1, "it is not its turn");
    bench.converge_past_first_batch();
    bench.now = 20_000;
    bench.converge();
    assert_eq!(bench.update().state, UpdateState::Completed);
    assert!(bench.update().failed.is_empty());
    assert_eq!(bench.running(2), 3);
}

#[test]
fn a_change_during_an_update_continues_from_the_current_state() {
    let mut bench = Bench::serving(3, 3, config());
    bench.new_version();
    bench.new_version();
    let update = bench.update();
    assert_eq!(
        (update.from, update.to),
        (1, 3),
        "it goes back to what was whole"
    );
    assert_eq!(update.replacing.len(), 1);
    assert_eq!(bench.running(1), 2, "no second slot is given up");
    bench.converge_past_first_batch();
    assert_eq!(bench.running(3), 3);
}

/// What the service ran before is asked for again while it is replaced, and fails as well.
#[test]
fn a_rollback_to_the_same_spec_is_a_pause() {
    let mut bench = Bench::serving(
        3,
        3,
        UpdateConfig {
            failure_action: FailureAction::Rollback,
            ..config()
        },
    );
    bench.new_version();
    bench.converge();
    bench.change(|spec| spec.task.force -= 1);
    bench.converge();
    let revision = bench.service().revision;
    bench.fail_new();
    let update = bench.update();
    assert_eq!(update.state, UpdateState::Paused, "{}", update.message);
    assert_eq!(bench.service().revision, revision);
}

#[test]
fn a_paused_update_replaces_nothing_more() {
    let mut bench = Bench::serving(3, 3, config());
    bench.new_version();
    let stopped = paused(&bench.service(), "paused".into()).unwrap();
    bench.put(Change::PutService(Arc::new(stopped)));
    bench.converge();
    bench.now = 60_000;
    bench.converge();
    assert_eq!((bench.running(1), bench.running(2)), (2, 1));
    assert_eq!(bench.update().state, UpdateState::Paused);
}

#[test]
fn revision_history_is_bounded_and_any_revision_can_be_restored() {
    let mut bench = Bench::serving(2, 1, config());
    for _ in 0..30 {
        bench.new_version();
        bench.converge();
        bench.now += 10_000;
        bench.settle();
    }
    let service = bench.service();
    assert_eq!(service.revision, 31);
    assert_eq!(service.history.len(), skep_proto::service::REVISIONS_KEPT);
    let oldest = &service.history[0];
    let back = rolled_back(
        &bench.state,
        &service,
        Some(oldest.number),
        Author::default(),
    )
    .unwrap();
    assert_eq!(back.spec, oldest.spec);
    let error = rolled_back(&bench.state, &service, Some(1), Author::default()).unwrap_err();
    assert!(error.to_string().contains("not kept"), "{error}");
}
