//! Worlds with concurrent deploys of one stack: invariant 39.

use skep_harness::check::Invariant;
use skep_harness::world::stacks::simulate_with_stacks;
use skep_proto::wire::ReleasePhase;

use crate::seeds::Seeds;

/// Seeds in the quick tier.
pub const SEEDS: u64 = 3;

#[test]
fn every_release_leaves_its_stack_on_one_version() {
    check_stacks(&Seeds::first(SEEDS));
}

pub fn check_stacks(seeds: &Seeds) {
    let mut results = Vec::new();
    let mut failed = Vec::new();
    for seed in seeds.iter() {
        match simulate_with_stacks(seed, true) {
            Ok(ended) => results.extend(ended.into_keys()),
            Err(broken) => failed.push(format!("seed {seed}: {broken:?}")),
        }
    }
    assert!(failed.is_empty(), "{}", failed.join("\n"));
    for phase in [ReleasePhase::Succeeded, ReleasePhase::RolledBack] {
        assert!(
            seeds.is_replay() || results.contains(&phase),
            "no release ends in {phase:?}"
        );
    }
}

#[test]
fn deploys_that_are_not_atomic_break_invariant_39() {
    let is_caught = |seed| {
        let broken = simulate_with_stacks(seed, false).err().unwrap_or_default();
        broken
            .iter()
            .any(|one| one.invariant == Invariant(39) && one.found.contains("the versions"))
    };
    assert!((1..=10).any(is_caught));
}
