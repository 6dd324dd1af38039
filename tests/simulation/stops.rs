//! Planned stops of all kinds together keep enough healthy tasks.

use skep_harness::builders::MIB;
use skep_harness::check::Invariant;
use skep_harness::world::stops::{StopCounts, simulate_with_stops};
use skep_manager::plan::{Author, rolled_back};
use skep_manager::state::Change;
use skep_proto::node::Availability;
use skep_proto::service::UpdateState;
use skep_proto::spec::{Mode, RestartCondition, ServiceSpec, UpdateOrder};
use skep_proto::task::TaskState;

use crate::CAUGHT_WITHIN;
use crate::fixture::{Bench, only_on, plain, running};
use crate::seeds::Seeds;
use crate::stateful::with_volume;

pub fn check_stops(seeds: &Seeds) {
    let (mut sum, mut failed) = (StopCounts::new(), Vec::new());
    for seed in seeds.iter() {
        match simulate_with_stops(seed, false) {
            Ok(counts) => {
                for (cause, stops) in counts {
                    *sum.entry(cause).or_default() += stops;
                }
            }
            Err(broken) => {
                for one in broken {
                    println!("seed {seed} breaks {:?}: {}", one.invariant, one.found);
                }
                failed.push(seed);
            }
        }
    }
    println!(
        "{} worlds stopped working tasks for: {sum:?}",
        seeds.count()
    );
    assert!(
        failed.is_empty(),
        "replay with SKEP_SEED and SKEP_SEEDS=1: {failed:?}"
    );
    for cause in [
        "update",
        "scale-down",
        "drain",
        "volume move",
        "rebalance",
        "reboot",
    ] {
        assert!(
            seeds.is_replay() || sum.contains_key(cause),
            "no {cause} stops a task"
        );
    }
}

#[test]
fn seeds_that_found_a_fault_pass() {
    for seed in [46, 76, 86, 122] {
        assert!(simulate_with_stops(seed, false).is_ok(), "seed {seed}");
    }
}

#[test]
fn a_drain_that_stops_all_tasks_at_once_is_caught() {
    let is_caught = |seed| {
        let broken = simulate_with_stops(seed, true).err().unwrap_or_default();
        broken.iter().any(|it| it.invariant == Invariant(21))
    };
    assert!((1..=CAUGHT_WITHIN).any(is_caught));
}

/// Lets the restart delay pass, and then the time in which the restarted task has to prove itself.
fn outlast_restart(bench: &mut Bench) {
    for _ in 0..2 {
        bench.now += 60_000;
        bench.converge();
    }
}

fn writer(spec: &mut ServiceSpec) {
    with_volume(spec, "rows-{{.Task.Slot}}");
}

#[test]
fn a_drain_stops_as_many_writers_at_once_as_an_update_would() {
    for (availability, parallelism, left) in [
        (Availability::Surge, 1, 5),
        (Availability::Surge, 2, 4),
        (Availability::Drain, 1, 3),
    ] {
        let mut bench = running(2, 6, |it| {
            writer(it);
            it.update.parallelism = parallelism;
        });
        bench.set(1, availability);
        bench.settle();
        assert_eq!((bench.running(1), bench.wanted().len()), (left, 6));
        bench.converge();
        assert_eq!((bench.running(1), bench.places()), (6, vec![2; 6]));
    }
}

#[test]
fn a_drain_waits_for_a_task_that_cannot_be_replaced() {
    let cases: [fn(&mut ServiceSpec); 2] = [
        |it| it.task.restart.condition = RestartCondition::None,
        |it| {
            writer(it);
            only_on("node.hostname==node-1")(it);
        },
    ];
    for change in cases {
        let mut bench = running(2, 1, change);
        let task = bench.only();
        bench.set(1, Availability::Surge);
        bench.converge();
        assert_eq!(bench.only().id, task.id);
    }
}

#[test]
fn a_drain_keeps_the_last_healthy_writer() {
    let mut bench = running(2, 2, writer);
    bench.reports(&bench.wanted()[1], TaskState::Failed, Some(1));
    bench.settle();
    bench.set(1, Availability::Surge);
    bench.converge();
    assert_eq!(bench.running(1), 1);
    outlast_restart(&mut bench);
    assert_eq!(bench.places(), [2, 2]);
}

#[test]
fn an_update_that_fits_nowhere_stops_nothing() {
    for (mode, state) in [
        (Mode::Replicated { replicas: 2 }, UpdateState::Updating),
        (Mode::Global, UpdateState::Paused),
    ] {
        let mut bench = running(2, 0, |it| it.mode = mode);
        bench.change(|it| it.task.reservations.memory = 4096 * MIB);
        bench.converge();
        assert_eq!((bench.running(1), bench.update().state), (2, state));
    }
}

#[test]
fn an_update_replaces_tasks_that_never_became_healthy_first() {
    let mut bench = running(2, 2, plain);
    bench.change(|it| (it.task.force, it.update.order) = (1, UpdateOrder::StartFirst));
    bench.change(|it| it.mode = Mode::Replicated { replicas: 3 });
    bench.change(|it| (it.task.force, it.update.order) = (2, UpdateOrder::StopFirst));
    assert_eq!(bench.running(1), 2);
    bench.converge_past_first_batch();
    assert_eq!(bench.running(bench.service().template), 3);
}

#[test]
fn a_scale_down_keeps_a_task_with_data_until_the_remaining_slot_works() {
    let mut bench = running(1, 2, writer);
    let surplus = bench.wanted()[1].clone();
    bench.reports(&bench.wanted()[0], TaskState::Failed, Some(1));
    bench.scale(1);
    bench.converge();
    assert_eq!(bench.task(&surplus).desired, TaskState::Running);
    outlast_restart(&mut bench);
    assert_ne!(bench.only().id, surplus.id);
}

#[test]
fn a_scale_down_does_not_trust_a_task_between_two_crashes() {
    let mut bench = running(1, 2, writer);
    let surplus = bench.wanted()[1].clone();
    bench.now = 3000;
    bench.reports(&bench.wanted()[0], TaskState::Failed, Some(1));
    bench.settle();
    bench.now = 10_000;
    bench.converge();
    bench.scale(1);
    bench.converge();
    assert_eq!(bench.task(&surplus).desired, TaskState::Running);
    bench.now = bench.settle().wake_at.unwrap().millis();
    bench.converge();
    assert_ne!(bench.only().id, surplus.id);
}

#[test]
fn a_scale_down_misses_a_server_that_has_exited_with_0() {
    let mut bench = running(1, 2, writer);
    let surplus = bench.wanted()[1].clone();
    bench.now = 60_000;
    bench.reports(&bench.wanted()[0], TaskState::Complete, Some(0));
    bench.settle();
    bench.scale(1);
    bench.converge();
    assert_eq!(bench.task(&surplus).desired, TaskState::Running);
}

#[test]
fn a_rollback_during_a_drain_moves_the_old_version() {
    for order in [UpdateOrder::StartFirst, UpdateOrder::StopFirst] {
        let mut bench = running(2, 1, |it| it.update.order = order);
        bench.change(|it| it.task.container.image.name = "registry.example.com/next".into());
        bench.set(1, Availability::Surge);
        bench.settle();
        let back = rolled_back(&bench.state, &bench.service(), None, Author::default());
        bench.put(Change::PutService(back.unwrap().into()));
        bench.converge_past_first_batch();
        assert_eq!(
            (bench.places(), bench.running(bench.service().template)),
            (vec![2], 1)
        );
    }
}

#[test]
fn a_slot_that_a_failed_update_never_reached_keeps_its_version() {
    let mut bench = running(1, 1, plain);
    let old = bench.only();
    bench.change(|it| it.task.container.image.name = "registry.example.com/next".into());
    let new = bench.wanted().into_iter().find(|it| it.id != old.id);
    bench.reports(&new.unwrap(), TaskState::Rejected, None);
    bench.settle();
    bench.now = 60_000;
    bench.reports(&bench.task(&old), TaskState::Failed, Some(1));
    bench.settle();
    assert_eq!(bench.only().template, old.template);
}

#[test]
fn a_scale_down_keeps_an_old_task_while_the_first_batch_is_monitored() {
    let mut bench = running(1, 3, plain);
    bench.change(|it| it.task.force = 1);
    bench.converge();
    bench.scale(1);
    bench.converge();
    assert_eq!((bench.running(1), bench.wanted().len()), (1, 2));
    bench.now = 60_000;
    bench.converge();
    assert_eq!(bench.only().template, bench.service().template);
}

#[test]
fn one_command_that_scales_down_and_updates_keeps_a_task_until_the_version_works() {
    let cases: [fn(&mut ServiceSpec); 4] = [
        plain,
        writer,
        |it| it.update.order = UpdateOrder::StartFirst,
        |it| it.task.reservations.memory = 300 * MIB,
    ];
    for (case, change) in cases.into_iter().enumerate() {
        let mut bench = running(1, 3, change);
        bench.now = 60_000;
        bench.change(|it| (it.task.force, it.mode) = (1, Mode::Replicated { replicas: 1 }));
        bench.converge();
        let mut failing = bench.clone();
        failing.fail_new();
        failing.converge();
        assert_eq!(failing.running(1), 1, "{case}");
        bench.converge_past_first_batch();
        assert_eq!(bench.only().template, 2, "{case}");
    }
}

#[test]
fn a_scale_down_frees_the_capacity_that_its_new_version_needs() {
    let mut bench = running(1, 2, |it| it.task.reservations.memory = 400 * MIB);
    bench.change(|it| {
        (it.task.reservations.memory, it.mode) = (800 * MIB, Mode::Replicated { replicas: 1 })
    });
    bench.converge();
    assert_eq!((bench.running(1), bench.running(2)), (0, 1));
}
