//! Worlds in which daemons and machines stand still: invariant 30.

use skep_harness::check::Invariant;
use skep_harness::world::simulate_with_pauses;
use skep_proto::level;

use crate::seeds::Seeds;

/// Seeds in the quick tier.
pub const SEEDS: u64 = 5;

#[test]
fn a_paused_task_is_stopped_only_for_a_replacement_that_runs() {
    check_pauses(&Seeds::first(SEEDS));
}

pub fn check_pauses(seeds: &Seeds) {
    let (mut totals, mut failed) = ([0; 5], Vec::new());
    for seed in seeds.iter() {
        match simulate_with_pauses(seed, level::KNOWN) {
            Ok(summary) => {
                let counts = [
                    summary.daemons,
                    summary.machines,
                    summary.returned,
                    summary.replaced,
                    summary.served,
                ];
                for (total, count) in totals.iter_mut().zip(counts) {
                    *total += count;
                }
            }
            Err(broken) => failed.push(format!("seed {seed}: {broken:?}")),
        }
    }
    assert!(failed.is_empty(), "{}", failed.join("\n"));

    println!("pauses of daemons and machines; returned, replaced and serving tasks: {totals:?}");
    assert!(
        seeds.is_replay() || totals.iter().all(|total| *total > seeds.count() / 10),
        "hardly anything happens: {totals:?}"
    );
}

#[test]
#[ignore = "slow tier"]
fn the_rules_of_feature_level_7_break_invariant_30() {
    let is_caught = |seed| {
        simulate_with_pauses(seed, 7)
            .is_err_and(|broken| broken.iter().any(|one| one.invariant == Invariant(30)))
    };
    assert!((1..=SEEDS).any(is_caught));
}
