//! Autoscaling: decisions from samples five seconds apart.

use skep_manager::plan::{Author, rolled_back};
use skep_manager::state::Change;
use skep_manager::testing::{Autoscaler, Usage};
use skep_proto::spec::Mode;
use skep_proto::task::TaskState;
use skep_proto::time::ClusterTime;

use crate::fixture::{Bench, running};

struct Scaled {
    bench: Bench,
    autoscaler: Autoscaler,
}

impl Scaled {
    /// Tasks aim at half a core.
    fn new(replicas: u32) -> Self {
        let settings = "min=2,max=12,cpu=50,window=30s".parse().ok();
        Self {
            bench: running(3, replicas, |it| it.autoscale = settings),
            autoscaler: Autoscaler::default(),
        }
    }

    /// Shares `percent` of a core among the tasks, of which `missing` send no sample. Returns the count after each of
    /// the `samples`.
    fn load(&mut self, percent: u64, missing: usize, samples: usize) -> Vec<u32> {
        let sample = |_| {
            let bench = &mut self.bench;
            bench.now += 5_000;
            let tasks = bench.tasks(|it| {
                (it.desired, it.status.state) == (TaskState::Running, TaskState::Running)
            });
            let each = percent * 10_000_000 / tasks.len() as u64;
            let usage: Usage = tasks.iter().skip(missing).map(|it| (it.id, each)).collect();
            for change in
                self.autoscaler
                    .decide(&bench.state, &usage, ClusterTime::from_millis(bench.now))
            {
                bench.put(change);
            }
            bench.converge();
            bench.service().spec.mode.replicas().unwrap()
        };
        (0..samples).map(sample).collect()
    }
}

#[test]
fn the_count_rises_with_sustained_load_and_falls_after_the_window() {
    let mut it = Scaled::new(2);
    assert_eq!(it.load(105, 0, 3), [2, 2, 2]);
    assert_eq!([it.load(400, 0, 1), it.load(100, 0, 1)].concat(), [2, 2]);
    assert_eq!(it.load(400, 0, 5), [2, 6, 6, 8, 8]);
    assert_eq!(it.load(5000, 0, 3), [8, 12, 12]);
    assert_eq!(it.load(0, 0, 8), [12, 12, 12, 12, 12, 12, 2, 2]);
    assert_eq!(
        it.bench.service().scale_reason,
        "tasks use 0% CPU; the target is 50%"
    );
    assert_eq!(
        (
            it.bench.service().revision,
            it.bench.service().history.len()
        ),
        (1, 0)
    );
}

#[test]
fn missing_samples_never_scale_down_and_count_as_idle_when_scaling_up() {
    for missing in [1, 6] {
        assert_eq!(Scaled::new(6).load(0, missing, 20), [6; 20]);
    }
    assert_eq!(Scaled::new(6).load(360, 2, 3), [6; 3]);
    assert_eq!(Scaled::new(6).load(600, 2, 2), [6, 8]);
}

#[test]
fn a_new_leader_waits_a_whole_window() {
    let mut it = Scaled::new(6);
    it.load(0, 0, 5);
    it.autoscaler = Autoscaler::default();
    assert_eq!(it.load(0, 0, 7), [6, 6, 6, 6, 6, 6, 2]);
}

#[test]
fn a_deploy_and_a_rollback_keep_the_count() {
    let mut it = Scaled::new(2);
    assert_eq!(it.load(250, 0, 2), [2, 5]);
    let bench = &mut it.bench;
    bench.change(|spec| (spec.mode, spec.task.force) = (Mode::Replicated { replicas: 2 }, 1));
    assert_eq!(bench.service().spec.mode.replicas(), Some(5));
    // Nothing is decided while the update runs, which includes its monitor time.
    assert_eq!(it.load(400, 0, 6).last(), Some(&8));
    let bench = &mut it.bench;
    let back = rolled_back(&bench.state, &bench.service(), None, Author::default()).unwrap();
    assert_eq!(
        (back.spec.task.force, back.spec.mode.replicas()),
        (0, Some(8))
    );
    bench.put(Change::PutService(back.into()));
}
