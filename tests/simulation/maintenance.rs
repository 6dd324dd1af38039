//! Worlds in which reboots, a manager's failure and updates overlap: invariant 38.

use skep_harness::check::Invariant;
use skep_harness::world::maintenance::{Flaw, simulate_with_maintenance};

use crate::seeds::Seeds;

/// Seeds in the quick tier.
pub const SEEDS: u64 = 3;

#[test]
fn turns_keep_the_quorum_and_the_minimum_of_each_service() {
    check_maintenance(&Seeds::first(SEEDS));
}

pub fn check_maintenance(seeds: &Seeds) {
    let mut reboots = 0;
    let mut failed = Vec::new();
    for seed in seeds.iter() {
        match simulate_with_maintenance(seed, None) {
            Ok(count) => reboots += count,
            Err(broken) => failed.push(format!("seed {seed}: {broken:?}")),
        }
    }
    assert!(failed.is_empty(), "{}", failed.join("\n"));
    println!("{reboots} turns have succeeded");
    assert!(
        seeds.is_replay() || reboots >= 2 * seeds.count(),
        "only {reboots} turns have succeeded"
    );
}

#[test]
#[ignore = "slow tier"]
fn reboots_without_turns_or_without_a_look_at_the_voters_break_invariant_38() {
    for flaw in [Flaw::NoTurns, Flaw::BlindLeader] {
        let is_caught = |seed| {
            simulate_with_maintenance(seed, Some(flaw))
                .is_err_and(|broken| broken.iter().any(|one| one.invariant == Invariant(38)))
        };
        assert!((1..=20).any(is_caught), "{flaw:?}");
    }
}
