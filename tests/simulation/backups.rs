//! Backups and restores in worlds with faults.

use skep_harness::check::Invariant;
use skep_harness::world::backups::{BackupBug, simulate_with_backups};

use crate::seeds::Seeds;

/// The worlds of the quick tier.
pub const SEEDS: u64 = 2;

#[test]
fn invariants_hold_with_backups_and_restores() {
    check_backups(&Seeds::first(SEEDS));
}

pub fn check_backups(seeds: &Seeds) {
    let (mut saved, mut installed) = (0, 0);
    let mut loaded = 0;
    let mut scripted = 0;
    let mut proven = 0;
    let mut failed = Vec::new();
    for seed in seeds.iter() {
        match simulate_with_backups(seed, None) {
            Ok(summary) => {
                saved += summary.saved;
                installed += summary.installed;
                loaded += summary.loaded;
                scripted += summary.scripted;
                proven += summary.proven;
            }
            Err(broken) => failed.push(format!("seed {seed}: {broken:?}")),
        }
    }
    assert!(failed.is_empty(), "{}", failed.join("\n"));

    println!(
        "{saved} backups, {installed} restores, {loaded} of them from dumps and {scripted} with a command, {proven} proven"
    );
    assert!(seeds.is_replay() || saved > 0 && installed > 0);
    // The few worlds of the quick tier need not get that far.
    let is_long = seeds.iter().any(|seed| seed > SEEDS);
    assert!(seeds.is_replay() || !is_long || loaded > 0 && proven > 0);
}

#[test]
#[ignore = "slow tier"]
fn a_failed_load_that_counts_as_loaded_is_caught() {
    let bug = Some(BackupBug::IgnoresFailedLoad);
    let mut broken = (1..60)
        .filter_map(|seed| simulate_with_backups(seed, bug).err())
        .flatten();
    assert!(broken.any(|violation| violation.invariant == Invariant(33)));
}

#[test]
#[ignore = "slow tier"]
fn a_restore_without_the_changes_of_its_command_is_caught() {
    let bug = Some(BackupBug::LosesScript);
    let mut broken = (1..60)
        .filter_map(|seed| simulate_with_backups(seed, bug).err())
        .flatten();
    assert!(broken.any(|violation| violation.invariant == Invariant(33)));
}

#[test]
#[ignore = "slow tier"]
fn a_restore_that_installs_nothing_is_caught() {
    let bug = Some(BackupBug::InstallsNothing);
    let mut broken = (1..30)
        .filter_map(|seed| simulate_with_backups(seed, bug).err())
        .flatten();
    assert!(broken.any(|violation| matches!(violation.invariant, Invariant(20 | 33))));
}

#[test]
#[ignore = "slow tier"]
fn a_check_that_overlooks_damage_is_caught() {
    let bug = Some(BackupBug::OverlooksDamage);
    let mut broken = (2..30)
        .filter_map(|seed| simulate_with_backups(seed, bug).err())
        .flatten();
    assert!(broken.any(|violation| violation.invariant == Invariant(33)));
}
