//! Worlds in which further commands arrive during an update: invariant 31.

use std::collections::BTreeSet;

use skep_harness::check::Invariant;
use skep_harness::world::versions::{VersionBug, simulate_with_versions};

use crate::CAUGHT_WITHIN;
use crate::seeds::Seeds;

/// Seeds in the quick tier.
const SEEDS: u64 = 4;
/// The kinds of command, times the four things that an update can be doing.
const ALL_ENCOUNTERS: usize = 11 * 4;

#[test]
fn no_later_command_carries_a_version_past_its_conditions() {
    let seeds = Seeds::first(SEEDS);
    let encounters = check_versions(&seeds);
    assert!(
        seeds.is_replay() || encounters > ALL_ENCOUNTERS / 3,
        "{encounters}"
    );
}

#[test]
#[ignore = "slow tier"]
fn every_command_meets_every_phase_of_an_update() {
    let encounters = check_versions(&Seeds::exactly(SEEDS + 1..=60));
    assert_eq!(encounters, ALL_ENCOUNTERS);
}

/// Returns in how many ways a command has met an update.
fn check_versions(seeds: &Seeds) -> usize {
    let (mut encounters, mut failed) = (BTreeSet::new(), Vec::new());
    for seed in seeds.iter() {
        match simulate_with_versions(seed, None) {
            Ok(found) => encounters.extend(found),
            Err(broken) => failed.extend(
                broken
                    .iter()
                    .map(|one| format!("seed {seed}: {:?}: {}", one.invariant, one.found)),
            ),
        }
    }
    assert!(failed.is_empty(), "{}", failed.join("\n"));
    encounters.len()
}

#[test]
fn every_planted_bug_of_versions_is_caught() {
    // A likely seed only saves the search.
    for (bug, likely_seed) in [
        (VersionBug::SkipsJob, 1),
        (VersionBug::SkipsCanary, 8),
        (VersionBug::LosesRotation, 1),
    ] {
        let mut seeds = std::iter::once(likely_seed).chain(1..=CAUGHT_WITHIN);
        let caught = seeds.find(|seed| {
            simulate_with_versions(*seed, Some(bug))
                .is_err_and(|broken| broken.iter().any(|one| one.invariant == Invariant(31)))
        });
        println!("{bug:?} is caught at seed {caught:?}");
        assert!(caught.is_some(), "{bug:?} was not caught");
    }
}
