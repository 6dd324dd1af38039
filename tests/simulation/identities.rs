//! Worlds in which services are renamed, machines join again and volumes are pruned: invariants 28 and 29.

use skep_harness::check::Invariant;
use skep_harness::world::bug::Bug;
use skep_harness::world::simulate_with_identities;

use crate::CAUGHT_WITHIN;
use crate::seeds::Seeds;

/// Seeds in the quick tier.
pub const SEEDS: u64 = 5;

#[test]
fn a_copy_has_one_writer_and_keeps_its_writes() {
    check_identities(&Seeds::first(SEEDS));
}

pub fn check_identities(seeds: &Seeds) {
    let (mut summaries, mut failed) = (Vec::new(), Vec::new());
    for seed in seeds.iter() {
        match simulate_with_identities(seed, None) {
            Ok(summary) => summaries.push(summary),
            Err(broken) => failed.push(format!("seed {seed}: {broken:?}")),
        }
    }
    assert!(failed.is_empty(), "{}", failed.join("\n"));

    let mut totals = [0; 5];
    for summary in summaries {
        let counts = [
            summary.renames,
            summary.awaited,
            summary.rejoins,
            summary.pruned,
            summary.spared,
        ];
        for (total, count) in totals.iter_mut().zip(counts) {
            *total += count;
        }
    }
    println!("renames, awaited exits, rejoins, pruned and spared copies: {totals:?}");
    assert!(
        seeds.is_replay() || totals.iter().all(|total| *total > seeds.count() / 10),
        "hardly anything happens: {totals:?}"
    );
}

#[test]
#[ignore = "slow tier"]
fn every_planted_bug_of_volumes_is_caught() {
    for (bug, number) in Bug::OF_VOLUMES {
        let caught = (1..=CAUGHT_WITHIN).find(|seed| {
            simulate_with_identities(*seed, Some(bug))
                .is_err_and(|broken| broken.iter().any(|one| one.invariant == Invariant(number)))
        });
        println!("{bug:?} is caught by invariant {number} at seed {caught:?}");
        assert!(
            caught.is_some(),
            "{bug:?} was not caught by invariant {number}"
        );
    }
}
