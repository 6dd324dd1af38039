//! A database with a standby copy in worlds with faults.

use skep_harness::check::Invariant;
use skep_harness::world::standby::{StandbyBug, simulate_with_standby};

use crate::seeds::Seeds;

/// The worlds of the quick tier.
pub const SEEDS: u64 = 2;

#[test]
fn invariants_hold_with_a_standby_copy() {
    check_standby(&Seeds::first(SEEDS));
}

pub fn check_standby(seeds: &Seeds) {
    let mut promoted = [0; 2];
    let mut failed = Vec::new();
    for seed in seeds.iter() {
        match simulate_with_standby(seed, None) {
            Ok(summary) => promoted[usize::from(summary.is_automatic)] += summary.promoted,
            Err(broken) => failed.push(format!("seed {seed}: {broken:?}")),
        }
    }
    assert!(failed.is_empty(), "{}", failed.join("\n"));

    println!("promotions by a user and by the leader: {promoted:?}");
    assert!(seeds.is_replay() || promoted.iter().all(|count| *count > 0));
}

#[test]
#[ignore = "slow tier"]
fn a_refresh_that_keeps_the_earlier_capture_is_caught() {
    let bug = Some(StandbyBug::KeepsEarlierCapture);
    let mut broken = (1..10)
        .filter_map(|seed| simulate_with_standby(seed, bug).err())
        .flatten();
    assert!(
        broken.any(|violation| violation.invariant == Invariant(43)
            && violation.found.contains("lacks rows"))
    );
}
