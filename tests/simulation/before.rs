//! Updates that wait for a pre-update job, one behaviour per test.

use std::sync::Arc;

use skep_manager::plan::{
    Author, BeforeError, job_before, new_network, resumed, revised, rolled_back, run_again, stuck,
    waits_again, waits_for,
};
use skep_manager::state::{Change, Entry};
use skep_proto::ids::{NetworkId, ServiceId, TaskId};
use skep_proto::service::{Service, UpdateState};
use skep_proto::spec::{ContainerSpec, FailureAction, Mode, ServiceSpec, UpdateConfig};
use skep_proto::task::{Slot, Task, TaskState, TaskStatus};
use skep_proto::time::WallTime;

use skep_harness::builders;
use skep_harness::check::updates_keep_what_they_promise;

use crate::fixture::Bench;
use crate::updates::config;

const JOB: ServiceId = ServiceId::new(200);
const NET: NetworkId = NetworkId::new(300);

impl Bench {
    /// Asks for the next version, after a job.
    fn after_a_job(&mut self) {
        self.after_a_job_with(|_| {});
    }

    fn after_a_job_with(&mut self, edit: impl FnOnce(&mut ServiceSpec)) {
        let old = self.service();
        let mut spec = old.spec.as_ref().clone();
        edit(&mut spec);
        spec.task.force += 1;
        let image = ContainerSpec::new("skep/hello").image;
        let job = builders::service(JOB.bits(), job_before(&spec, image, vec!["migrate".into()]));
        let new = revised(&self.state, &old, spec, Author::default());
        let new = waits_for(new, &job).unwrap();
        self.put(Change::PutService(job.into()));
        self.put(Change::PutService(new.into()));
        self.converge();
    }

    fn job(&self) -> Arc<Task> {
        let to_run = |task: &&Arc<Task>| task.desired <= TaskState::Running;
        let job = self.update().before.expect("it waits for a job").job;
        let mut tasks = self.state.tasks_of(job).filter(to_run);
        let task = tasks.next().expect("the job has a task").clone();
        assert!(tasks.next().is_none(), "it runs once");
        task
    }

    fn job_ends(&mut self, state: TaskState, code: i32) {
        let status = TaskStatus {
            exit_code: Some(code),
            ..TaskStatus::of(state, WallTime::from_unix_millis(self.now))
        };
        let task = self.job().id;
        self.put(Change::Observed { task, status });
        self.converge();
    }

    fn remove_job(&mut self) {
        let job = self.state.service(JOB).unwrap();
        let gone = Service {
            removed: Some(self.state.time()),
            ..job.as_ref().clone()
        };
        self.put(Change::PutService(gone.into()));
        self.converge();
    }

    /// Time passes until an update is at its end.
    fn rest(&mut self) {
        for _ in 0..5 {
            self.now += 10_000;
            self.converge();
        }
    }

    /// Whether a change is taken.
    fn takes(&mut self, change: Change) -> bool {
        let entry = Entry {
            changes: vec![change],
            ..Entry::default()
        };
        self.state
            .apply(self.state.applied() + 1, &entry)
            .is_fully_applied()
    }

    fn network_goes(&mut self) -> bool {
        let version = self.state.network(NET).unwrap().version;
        self.takes(Change::DeleteNetwork {
            network: NET,
            version,
        })
    }

    fn all(&self) -> Vec<TaskId> {
        self.tasks(|_| true).iter().map(|task| task.id).collect()
    }

    fn take_both(&mut self, job: Service, service: Service) {
        self.put(Change::PutService(job.into()));
        self.put(Change::PutService(service.into()));
        self.converge();
    }
}

fn failing(action: FailureAction) -> UpdateConfig {
    UpdateConfig {
        failure_action: action,
        ..config()
    }
}

#[test]
fn no_task_is_replaced_before_the_job_succeeds() {
    let mut bench = Bench::serving(3, 3, config());
    let before = bench.all();
    bench.after_a_job();
    bench.now = 100_000;
    bench.converge();
    assert_eq!(bench.all(), before, "nothing is touched while the job runs");
    assert_eq!(bench.update().state, UpdateState::Updating);
    assert!(
        bench.update().message.contains("web.before"),
        "{}",
        bench.update().message
    );
    // What comes anew meanwhile is as before.
    bench.change(|spec| spec.mode = Mode::Replicated { replicas: 4 });
    bench.converge();
    assert_eq!((bench.running(1), bench.running(2)), (4, 0));
    bench.job_ends(TaskState::Complete, 0);
    for _ in 0..5 {
        bench.now += 10_000;
        bench.converge();
    }
    assert_eq!((bench.running(1), bench.running(2)), (0, 4));
    assert_eq!(bench.update().state, UpdateState::Completed);
}

#[test]
fn a_failed_job_changes_nothing_and_can_be_rerun() {
    for action in [FailureAction::Pause, FailureAction::Continue] {
        let mut bench = Bench::serving(3, 3, failing(action));
        let before = bench.all();
        bench.after_a_job();
        bench.job_ends(TaskState::Failed, 3);
        assert_eq!(bench.update().state, UpdateState::Paused, "{action:?}");
        let message = bench.update().message;
        for part in ["web.before", "3", "skep service logs"] {
            assert!(message.contains(part), "{part}: {message}");
        }
        bench.now = 1_000_000;
        bench.converge();
        assert_eq!(bench.all(), before);

        assert!(stuck(&bench.state, &bench.service()), "it waits in vain");
        let failed = bench.state.service(JOB).unwrap();
        let author = Author::default;
        let job = run_again(&bench.state, failed, failed.spec.as_ref().clone(), author());
        let service = resumed(&bench.service(), "resumed".into()).unwrap();
        bench.take_both(job, service);
        assert_eq!(bench.running(1), 3, "it runs again, and is waited for");
        bench.job_ends(TaskState::Complete, 0);
        assert!(bench.running(1) < 3);
    }
}

#[test]
fn a_failed_job_rolls_the_update_back_if_configured() {
    let mut bench = Bench::serving(3, 3, failing(FailureAction::Rollback));
    let before = bench.all();
    bench.after_a_job();
    bench.job_ends(TaskState::Failed, 3);
    bench.now = 10_000;
    bench.converge();
    let update = bench.update();
    assert_eq!(update.state, UpdateState::RollbackCompleted);
    let why = bench.service().kept(update.to).unwrap().why.clone();
    assert!(why.contains("web.before"), "{why}");
    assert_eq!(bench.all(), before, "no task was touched");
}

#[test]
fn a_change_during_the_job_waits_and_one_after_its_failure_does_not() {
    let mut bench = Bench::serving(3, 3, config());
    bench.after_a_job();
    bench.new_version();
    bench.converge();
    assert_eq!(bench.running(1), 3, "it builds on what the job is for");
    bench.job_ends(TaskState::Failed, 1);
    assert_eq!(bench.update().state, UpdateState::Paused);
    bench.new_version();
    bench.converge();
    assert!(bench.running(1) < 3, "it was asked for without a job");
}

#[test]
fn a_failed_job_holds_every_revision_with_its_image() {
    let mut bench = Bench::serving(3, 3, config());
    let before = bench.all();
    bench.revise(crate::preparing::new_image);
    bench.after_a_job();
    bench.job_ends(TaskState::Failed, 1);

    let changes: [fn(&mut ServiceSpec); 2] = [
        |spec| spec.task.limits.memory = Some(1 << 30),
        |spec| spec.task.force += 1,
    ];
    for change in changes {
        bench.change(change);
        bench.rest();
        assert_eq!(bench.update().state, UpdateState::Paused);
        assert_eq!(bench.all(), before);
    }

    for to in [None, Some(3)] {
        bench.take(rolled_back(&bench.state, &bench.service(), to, Author::default()).unwrap());
        bench.rest();
        assert_eq!(bench.all(), before, "{to:?}");
    }

    bench.change(|spec| spec.task.container.image = ContainerSpec::new("localhost/web:3").image);
    bench.rest();
    assert_eq!(bench.update().state, UpdateState::Completed);
}

#[test]
fn a_job_that_is_removed_stops_the_update() {
    let mut bench = Bench::serving(3, 3, config());
    bench.after_a_job();
    bench.remove_job();
    assert_eq!(bench.update().state, UpdateState::Paused);
    assert_eq!(bench.running(1), 3);
}

#[test]
fn an_update_whose_failed_job_was_removed_waits_for_another() {
    let mut bench = Bench::serving(3, 3, config());
    bench.after_a_job();
    bench.job_ends(TaskState::Failed, 3);
    let spec = bench.state.service(JOB).unwrap().spec.as_ref().clone();
    bench.remove_job();
    assert!(bench.state.service(JOB).is_none());
    assert!(stuck(&bench.state, &bench.service()), "it waits in vain");

    let job = builders::service(JOB.bits() + 1, spec);
    let service = waits_again(bench.service().as_ref().clone(), &job);
    bench.take_both(job, service);
    assert_eq!(bench.update().state, UpdateState::Updating);
    assert_eq!(bench.running(1), 3, "the other one is waited for");
    bench.job_ends(TaskState::Complete, 0);
    assert!(bench.running(1) < 3);
}

#[test]
fn a_network_used_only_by_finished_jobs_and_tasks_can_be_removed() {
    let mut bench = Bench::serving(3, 2, config());
    let spec = builders::network_spec("front");
    let network = new_network(&bench.state, NET, spec, WallTime::default()).unwrap();
    bench.put(Change::PutNetwork(network.into()));
    bench.change(|spec| spec.task.networks.push(builders::on(NET)));
    bench.rest();
    bench.after_a_job();
    bench.job_ends(TaskState::Complete, 0);
    bench.rest();
    assert!(!bench.network_goes(), "the service is on it");
    bench.change(|spec| spec.task.networks.clear());
    bench.rest();
    assert!(bench.network_goes());

    // A leftover job blocks nothing and does not run again.
    let job = bench.state.service(JOB).unwrap().clone();
    bench.put(Change::PutService(job));
    assert!(bench.settle().looked.is_some(), "nothing is left undone");
    let back = rolled_back(&bench.state, &bench.service(), None, Author::default()).unwrap();
    assert_eq!(back.spec.task.networks, [], "its network is gone");
    bench.remove_job();
    assert!(bench.state.service(JOB).is_none());
}

#[test]
fn no_job_runs_if_no_task_is_replaced() {
    let bench = Bench::serving(3, 3, config());
    let old = bench.service();
    let check = |change: &dyn Fn(&mut ServiceSpec)| {
        let mut spec = old.spec.as_ref().clone();
        change(&mut spec);
        let new = revised(&bench.state, &old, spec, Author::default());
        waits_for(new, &old).map(|_| ())
    };
    let name = || "web".to_owned();
    assert_eq!(check(&|spec| spec.task.force += 1), Ok(()));
    let scaled = check(&|spec| spec.mode = Mode::Replicated { replicas: 5 });
    assert_eq!(scaled, Err(BeforeError::NothingReplaced(name())));
    let job = check(&|spec| {
        spec.mode = Mode::GlobalJob;
        spec.task.force += 1;
    });
    assert_eq!(job, Err(BeforeError::Job(name())));
}

#[test]
fn a_rollback_fills_a_slot_that_was_scaled_away_during_its_replacement() {
    let update = UpdateConfig {
        parallelism: 2,
        ..failing(FailureAction::Rollback)
    };
    let mut bench = Bench::serving(3, 2, update);
    bench.new_version();
    bench.after_a_job_with(|spec| spec.mode = Mode::Replicated { replicas: 1 });
    bench.rest();
    assert!(bench.update().replacing.contains(&Slot::Replica(2)));

    let job = bench.job();
    bench.reports(&job, TaskState::Failed, Some(1));
    let before = bench.state.clone();
    let wall = WallTime::from_unix_millis(bench.now);
    let entry = bench.pass().into_entry(before.time(), wall);
    bench.state.apply(before.applied() + 1, &entry);
    assert_eq!(bench.update().state, UpdateState::RollbackStarted);
    assert_eq!(
        updates_keep_what_they_promise(&before, &bench.state),
        Ok(())
    );

    bench.rest();
    assert_eq!(bench.update().state, UpdateState::RollbackCompleted);
    assert_eq!(bench.running(bench.service().template), 2);
}
