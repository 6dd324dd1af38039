//! The simulated world over many seeds, and the bugs that each check must catch.
//!
//! `SKEP_SEED` chooses the first seed and `SKEP_SEEDS` their number.

#![expect(
    clippy::unwrap_used,
    clippy::expect_used,
    clippy::panic,
    reason = "a test ends where its expectation breaks, and says how to replay a seed"
)]

use std::sync::atomic::{AtomicU64, Ordering};

use skep_harness::check::Invariant;
use skep_harness::world::bug::Bug;
use skep_harness::world::many::many;
use skep_harness::world::{Summary, live, live_with_files, live_with_volumes};

mod affinity;
mod allocation;
mod attachments;
mod autoscaling;
mod before;
mod bench;
mod canary;
mod contents;
mod drills;
mod encryption;
mod events;
mod failures;
mod fencing;
mod first_batch;
mod guards;
mod kept;
mod levels;
mod limits;
mod losses;
mod modes;
mod nodes;
mod ownership;
mod parsers;
mod partial;
mod passes;
mod placement;
mod plans;
mod preparing;
mod priorities;
mod reasons;
mod rebalancing;
mod rollouts;
mod roots;
mod routes;
mod schedules;
mod shutdowns;
mod silent;
mod spared;
mod stateful;
mod stops;
mod turns;
mod unmarked;
mod updates;
mod views;
mod volume_moves;
mod writers;

/// Seeds of a run when `SKEP_SEEDS` does not say.
const SEEDS: u64 = 500;
/// Seeds of worlds with secrets and configs.
const SEEDS_WITH_FILES: u64 = 60;
/// Seeds of worlds with local volumes.
const SEEDS_WITH_VOLUMES: u64 = 120;
/// A planted bug has to be caught within so many seeds.
const CAUGHT_WITHIN: u64 = 60;

fn chosen(name: &str, default: u64) -> u64 {
    std::env::var(name).map_or(default, |text| text.parse().expect("a number"))
}

#[test]
fn invariants_hold_in_every_world() {
    let (first, count) = (chosen("SKEP_SEED", 1), chosen("SKEP_SEEDS", SEEDS));
    let (next, end) = (AtomicU64::new(first), first + count);
    let results = many(
        |seed| live(seed, None),
        || Some(next.fetch_add(1, Ordering::Relaxed)).filter(|seed| *seed < end),
        |seed, broken| {
            for one in broken {
                println!("seed {seed} breaks {:?}: {}", one.invariant, one.found);
            }
        },
    );
    if let Some(seed) = results.failed.first() {
        panic!(
            "{} of {count} seeds fail; replay the first with:\n  SKEP_SEED={seed} SKEP_SEEDS=1 cargo test -p skep-tests \
             --test simulation invariants_hold -- --nocapture",
            results.failed.len()
        );
    }
    let sum = results.summary;
    println!("{count} worlds: {sum:?}");
    if count < 100 {
        return;
    }
    let least = [
        sum.leaders_lost,
        sum.deaths,
        sum.tasks,
        sum.answered,
        sum.completed,
        sum.canaries,
    ];
    assert!(
        least.into_iter().all(|happened| happened > count / 10),
        "nothing much happens in these worlds"
    );
    let missing = sum.faults.missing();
    assert!(missing.is_empty(), "these faults never happen: {missing:?}");
}

#[test]
fn secrets_and_configs_are_where_they_are_needed_and_nowhere_else() {
    let mut sum = Summary::default();
    for seed in 1..=SEEDS_WITH_FILES {
        let results = live_with_files(seed, None).unwrap_or_else(|broken| {
            panic!("seed {seed} with files: {broken:?}");
        });
        sum.rotations += results.rotations;
    }
    println!(
        "{SEEDS_WITH_FILES} worlds with files: {} rotations",
        sum.rotations
    );
    assert!(
        sum.rotations > SEEDS_WITH_FILES,
        "hardly anything was rotated"
    );
}

#[test]
fn volumes_keep_their_writes() {
    let (first, count) = (
        chosen("SKEP_SEED", 1),
        chosen("SKEP_SEEDS", SEEDS_WITH_VOLUMES),
    );
    let (mut kept, mut emptied, mut set_aside, mut failed) = (0, 0, 0, Vec::new());
    for seed in first..first + count {
        match live_with_volumes(seed, true) {
            Ok(it) => {
                (kept, emptied, set_aside) = (
                    kept + it.kept,
                    emptied + it.emptied,
                    set_aside + it.set_aside,
                )
            }
            Err(broken) => failed.push(format!("seed {seed}: {broken:?}")),
        }
    }
    assert!(failed.is_empty(), "{}", failed.join("\n"));
    println!(
        "{count} worlds with volumes: {kept} starts on their data, {emptied} without, {set_aside} copies set aside"
    );
    assert!(
        count < 100 || kept > count && emptied > 0 && set_aside > 0,
        "hardly anything happens to volumes"
    );
}

#[test]
fn without_records_of_volumes_writes_are_lost() {
    let loses = |seed| {
        live_with_volumes(seed, false)
            .is_err_and(|it| it.iter().any(|it| it.invariant == Invariant(20)))
    };
    assert!((1..=CAUGHT_WITHIN).any(loses));
}

#[test]
fn every_planted_bug_is_caught_by_the_check_of_its_invariant() {
    for (bug, number) in Bug::ALL {
        let lives = match number {
            15 | 16 => live_with_files,
            _ => live,
        };
        let catches = |seed: u64| match lives(seed, Some(bug)) {
            Ok(_) => false,
            Err(broken) => broken.iter().any(|one| one.invariant == Invariant(number)),
        };
        let caught = (1..=CAUGHT_WITHIN).find(|seed| catches(*seed));
        println!("{bug:?} is caught by invariant {number} at seed {caught:?}");
        assert!(
            caught.is_some(),
            "{bug:?} was not caught by invariant {number}"
        );
    }
}
