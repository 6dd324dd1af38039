//! Scheduled jobs, alone and in worlds with all other features.

use skep_harness::builders;
use skep_harness::check::Invariant;
use skep_harness::world::scheduling::{SchedulingBug, simulate_with_scheduling};
use skep_manager::plan::{SessionState, outcome};
use skep_manager::state::RunStatus::{
    self, Failed, Replaced, Running, Skipped, Succeeded, TimedOut,
};
use skep_manager::state::{Change, Entry};
use skep_manager::testing::cron;
use skep_proto::ids::RequestId;
use skep_proto::node::Availability;
use skep_proto::rollout::{OutcomeState, Request};
use skep_proto::spec::{Mode, RestartCondition, ServiceSpec};
use skep_proto::task::TaskState;
use skep_proto::time::{ClusterTime, WallTime};

use crate::affinity::option;
use crate::fixture::{Bench, WEB, only_on, plain, running};
use crate::seeds::Seeds;

const MINUTE: u64 = 60_000;

/// A job that runs every ten minutes.
fn job(how: impl FnOnce(&mut ServiceSpec)) -> Bench {
    let mut bench = running(2, 0, |spec| {
        spec.mode = Mode::ReplicatedJob {
            total: 1,
            max_concurrent: 1,
        };
        option("schedule", "*/10 * * * *")(spec);
        how(spec);
    });
    bench.clock(0);
    bench
}

impl Bench {
    fn times(&self, minute: u64) -> (ClusterTime, WallTime) {
        (
            ClusterTime::from_millis(self.now),
            WallTime::from_unix_millis(minute * MINUTE),
        )
    }

    fn commit(&mut self, changes: impl IntoIterator<Item = Change>) -> bool {
        let entry = Entry {
            time: ClusterTime::from_millis(self.now),
            ..Entry::default()
        };
        let entry = entry.with(Vec::from_iter(changes));
        self.state
            .apply(self.state.applied() + 1, &entry)
            .is_fully_applied()
    }

    /// Half a minute passes, and the wall clock shows this minute.
    fn clock(&mut self, minute: u64) {
        for _ in 0..3 {
            self.now += 10_000;
            assert!(self.commit(cron::advance(&self.state, self.times(minute))));
            self.converge();
        }
        assert_eq!(self.state, self.state.reloaded());
    }

    fn exit_all(&mut self, code: i32) {
        for task in self.tasks(|it| it.status.state == TaskState::Running) {
            let state = if code == 0 {
                TaskState::Complete
            } else {
                TaskState::Failed
            };
            self.reports(&task, state, Some(code));
        }
    }

    /// The scheduled minute and the status of each run.
    fn history(&self) -> Vec<(u64, RunStatus)> {
        let runs = self.state.job(WEB).unwrap().runs.iter();
        runs.map(|it| {
            (
                it.scheduled.unwrap_or_default().unix_millis() / MINUTE,
                it.status,
            )
        })
        .collect()
    }
}

#[test]
fn a_deploy_neither_starts_nor_awaits_nor_stops_a_run() {
    let mut bench = job(plain);
    for (minute, active) in [(9, 0), (10, 1)] {
        bench.clock(minute);
        let before = bench.wanted();
        bench.new_version();
        bench.clock(minute);
        assert_eq!((before.len(), bench.wanted()), (active, before));
        let found = outcome(
            &bench.state,
            &bench.service(),
            Request::NEWEST,
            bench.state.time(),
        );
        assert_eq!(found.0.state, OutcomeState::Succeeded);
    }
    bench.exit_all(0);
    bench.clock(20);
    assert_eq!(
        (bench.history(), bench.running(3)),
        (vec![(10, Succeeded), (20, Running)], 1)
    );
}

#[test]
fn the_overlap_policy_decides() {
    for (policy, expected, active) in [
        ("forbid", [Running, Skipped], 1),
        ("allow", [Running, Running], 2),
        ("replace", [Replaced, Running], 1),
    ] {
        let mut bench = job(option("schedule-overlap", policy));
        bench.clock(10);
        let first = bench.only();
        bench.clock(20);
        assert_eq!(bench.history(), [(10, expected[0]), (20, expected[1])]);
        assert_eq!(
            (bench.running(1), bench.wanted().contains(&first)),
            (active, policy != "replace")
        );
        let mut events = bench.state.events_after((0, 0));
        assert_eq!(
            events.any(|it| it.attributes.get("run.status") == Some("skipped")),
            policy == "forbid"
        );
    }
}

#[test]
fn a_time_runs_once_whatever_the_clock_does() {
    let mut bench = job(plain);
    for minute in [10, 20, 5, 10, 20, 30, 9000, 31, 40, 9001, 9010] {
        bench.clock(minute);
        bench.exit_all(0);
    }
    let started = bench.history().into_iter().filter(|it| it.1 != Skipped);
    assert_eq!(
        Vec::from_iter(started.map(|it| it.0)),
        [10, 20, 30, 9000, 40, 9010]
    );
    let changes = cron::advance(&bench.state, bench.times(9020));
    assert!(bench.commit(changes.clone()) && !bench.commit(changes));
}

#[test]
fn after_an_outage_the_latest_time_runs_within_its_deadline() {
    for (minute, status) in [(52, Running), (53, Skipped)] {
        let mut bench = job(option("schedule-deadline", "2m"));
        bench.clock(minute);
        assert_eq!(bench.history(), [(10, Skipped), (50, status)]);
    }
}

#[test]
fn each_run_has_its_own_attempts() {
    for (condition, attempts) in [(RestartCondition::Any, 4), (RestartCondition::None, 1)] {
        let mut bench = job(|it| it.task.restart.condition = condition);
        for (minute, code, status) in [(10, 1, Failed), (20, 0, Succeeded), (30, 1, Failed)] {
            bench.clock(minute);
            for _ in 0..if code == 0 { 1 } else { attempts } {
                assert_eq!(bench.running(1), 1);
                bench.exit_all(code);
                bench.clock(minute);
            }
            assert_eq!(
                (bench.history().pop(), bench.wanted()),
                (Some((minute, status)), vec![])
            );
        }
    }
}

#[test]
fn a_run_that_cannot_finish_ends() {
    let cases: [(fn(&mut ServiceSpec), _); 4] = [
        (|it| option("max-run-time", "40s")(it), TimedOut),
        (
            |it| it.task.restart.condition = RestartCondition::None,
            Failed,
        ),
        (|it| it.mode = Mode::GlobalJob, Failed),
        (
            |it| {
                it.mode = Mode::GlobalJob;
                only_on("node.hostname==none")(it);
            },
            Failed,
        ),
    ];
    for (case, (how, status)) in cases.into_iter().enumerate() {
        let mut bench = job(how);
        bench.clock(10);
        bench.session(1, SessionState::Silent);
        for task in bench.tasks(|it| it.node == Some(builders::node(2).id)) {
            bench.see(&task, TaskState::Complete);
        }
        (11..13).for_each(|minute| bench.clock(minute));
        assert_eq!(
            (bench.history(), bench.wanted()),
            (vec![(10, status)], vec![]),
            "{case}"
        );
    }
}

#[test]
fn a_suspended_job_runs_only_by_hand_and_makes_nothing_up() {
    let mut bench = job(plain);
    let service = bench.service();
    let start =
        |bench: &Bench| cron::start(&bench.state, &service, RequestId::new(1), bench.times(15));
    bench.commit(cron::suspend(&bench.state, &service, true, bench.times(1)).unwrap());
    bench.clock(15);
    bench.commit(start(&bench).unwrap());
    bench.clock(15);
    assert!(start(&bench).unwrap_err().contains("run 1 is still active"));
    bench.exit_all(0);
    bench.commit(cron::suspend(&bench.state, &service, false, bench.times(25)).unwrap());
    [29, 30].into_iter().for_each(|minute| bench.clock(minute));
    assert_eq!(bench.history(), [(0, Succeeded), (30, Running)]);
}

/// Seeds in the quick tier.
pub const SEEDS: u64 = 5;

#[test]
fn invariants_hold_with_schedules_affinity_and_priorities() {
    check_schedules(&Seeds::first(SEEDS));
}

pub fn check_schedules(seeds: &Seeds) {
    let (mut sum, mut failed) = ((0, 0), Vec::new());
    for seed in seeds.iter() {
        match simulate_with_scheduling(seed, None) {
            Ok((runs, displaced)) => sum = (sum.0 + runs, sum.1 + displaced),
            Err(broken) => failed.push(format!("seed {seed}: {broken:?}")),
        }
    }
    println!("runs and displaced slots: {sum:?}");
    assert!(failed.is_empty(), "{}", failed.join("\n"));
    assert!(seeds.is_replay() || sum.0 > 0 && sum.1 > 0);
}

#[test]
#[ignore = "slow tier"]
fn planted_scheduling_bugs_are_caught() {
    // The likely seed saves the search. One that no longer catches its bug only costs time.
    for (bug, invariant, likely_seed) in [
        (SchedulingBug::DoubleRun, 22, 2),
        (SchedulingBug::IgnoresAffinity, 23, 8),
        (SchedulingBug::PreemptionLoop, 24, 306),
    ] {
        let seed = [likely_seed].into_iter().chain(1..60).find(|seed| {
            simulate_with_scheduling(*seed, Some(bug))
                .is_err_and(|it| it.iter().any(|it| it.invariant == Invariant(invariant)))
        });
        println!(
            "{bug:?} is caught by seed {}",
            seed.expect("a seed catches it")
        );
    }
}

#[test]
fn an_update_repairs_a_pending_run_and_scaling_to_zero_stops_it() {
    let mut bench = job(only_on("node.hostname==none"));
    bench.clock(10);
    bench.revise(|it| it.task.constraints.clear());
    bench.clock(11);
    assert_eq!(bench.only().status.state, TaskState::Running);
    bench.revise(|it| {
        it.mode = Mode::ReplicatedJob {
            total: 0,
            max_concurrent: 1,
        }
    });
    bench.clock(12);
    assert_eq!(
        (bench.history(), bench.wanted()),
        (vec![(10, Failed)], vec![])
    );
}

#[test]
fn an_update_replaces_a_run_that_cannot_get_its_image() {
    let mut bench = job(plain);
    assert!(bench.commit(cron::advance(&bench.state, bench.times(10))));
    bench.settle();
    bench.complains(&bench.only(), TaskState::Preparing, "no such image", None);
    bench.new_version();
    bench.converge();
    assert_eq!(bench.running(2), 1);
}

#[test]
fn a_drain_waits_for_a_running_job_unless_it_is_forced() {
    for (availability, is_kept) in [(Availability::Surge, true), (Availability::Drain, false)] {
        let mut bench = job(plain);
        bench.clock(10);
        let task = bench.only();
        bench.set(task.node.unwrap().bits(), availability);
        bench.clock(11);
        assert_eq!(bench.only().id == task.id, is_kept);
    }
}
