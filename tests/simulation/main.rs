//! The simulated world over many seeds, and the bugs that each check must catch.
//!
//! `SKEP_SEED` chooses the first seed and `SKEP_SEEDS` their number. `more_seeds` has the seeds of the slow tier.

use std::sync::Mutex;

use skep_harness::check::Invariant;
use skep_harness::world::bug::Bug;
use skep_harness::world::many::many;
use skep_harness::world::{simulate, simulate_with_files, simulate_with_volumes};

use crate::seeds::Seeds;

mod affinity;
mod allocation;
mod attachments;
mod autoscaling;
mod backups;
mod before;
mod canary;
mod contents;
mod drills;
mod encryption;
mod events;
mod failures;
mod fencing;
mod first_batch;
mod fixture;
mod guards;
mod identities;
mod levels;
mod limits;
mod losses;
mod maintenance;
mod modes;
mod more_seeds;
mod nodes;
mod ownership;
mod parsers;
mod partial;
mod passes;
mod pauses;
mod placement;
mod plans;
mod preparing;
mod priorities;
mod reasons;
mod rebalancing;
mod regression_seeds;
mod replan_triggers;
mod returning;
mod rollouts;
mod roots;
mod routed_updates;
mod routes;
mod schedules;
mod seeds;
mod shutdowns;
mod silent;
mod stacks;
mod standby;
mod stateful;
mod stops;
mod task_reuse;
mod update_order;
mod updates;
mod versions;
mod views;
mod volume_moves;
mod writers;

/// Seeds of the basic worlds in the quick tier.
const SEEDS: u64 = 15;
/// Seeds of worlds with secrets and configs in the quick tier.
const SEEDS_WITH_FILES: u64 = 3;
/// Seeds of worlds with local volumes in the quick tier.
const SEEDS_WITH_VOLUMES: u64 = 4;
/// Seeds of worlds with local volumes in the slow tier.
const ALL_SEEDS_WITH_VOLUMES: u64 = 120;
/// Saves the search for a world that sets a copy aside. A seed that no longer does only costs time.
const LIKELY_TO_SET_ASIDE: u64 = 72;
/// A planted bug has to be caught within so many seeds.
const CAUGHT_WITHIN: u64 = 60;

#[test]
fn invariants_hold_in_every_world() {
    check_worlds(&Seeds::first(SEEDS));
}

fn check_worlds(seeds: &Seeds) {
    let count = seeds.count();
    let remaining = Mutex::new(seeds.iter());
    let results = many(
        |seed| simulate(seed, None),
        || remaining.lock().unwrap().next(),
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
    if seeds.is_replay() {
        return;
    }
    let least = [
        sum.leaders_lost,
        sum.deaths,
        sum.tasks,
        sum.answered,
        sum.completed,
    ];
    // Only about one world in five has a canary.
    assert!(
        least.into_iter().all(|happened| happened > count / 10) && sum.canaries > count / 25,
        "nothing much happens in these worlds"
    );
    let missing = sum.faults.missing();
    assert!(missing.is_empty(), "these faults never happen: {missing:?}");
}

#[test]
fn secrets_and_configs_are_where_they_are_needed_and_nowhere_else() {
    check_worlds_with_files(&Seeds::first(SEEDS_WITH_FILES));
}

fn check_worlds_with_files(seeds: &Seeds) {
    let mut rotations = 0;
    for seed in seeds.iter() {
        let results = simulate_with_files(seed, None).unwrap_or_else(|broken| {
            panic!("seed {seed} with files: {broken:?}");
        });
        rotations += results.rotations;
    }
    println!("{} worlds with files: {rotations} rotations", seeds.count());
    assert!(
        seeds.is_replay() || rotations > seeds.count(),
        "hardly anything was rotated"
    );
}

#[test]
fn volumes_keep_their_writes() {
    check_worlds_with_volumes(&Seeds::first(SEEDS_WITH_VOLUMES));
}

fn check_worlds_with_volumes(seeds: &Seeds) {
    let (mut kept, mut emptied, mut set_aside) = (0, 0, 0);
    let (mut count, mut failed, mut is_covered) = (0, Vec::new(), false);

    // Only about one world in fifty sets a copy aside, so a short run goes on until it has met one.
    let more = seeds
        .extended_to(ALL_SEEDS_WITH_VOLUMES)
        .skip(seeds.iter().count());
    for seed in seeds.iter().chain([LIKELY_TO_SET_ASIDE]).chain(more) {
        match simulate_with_volumes(seed) {
            Ok(counts) => {
                kept += counts.kept;
                emptied += counts.emptied;
                set_aside += counts.set_aside;
                if counts.set_aside > 0 {
                    println!("seed {seed} sets a copy aside");
                }
            }
            Err(broken) => failed.push(format!("seed {seed}: {broken:?}")),
        }
        count += 1;
        is_covered = seeds.is_replay() || (kept > count && emptied > 0 && set_aside > 0);
        if count >= seeds.count() && is_covered {
            break;
        }
    }

    assert!(failed.is_empty(), "{}", failed.join("\n"));
    println!(
        "{count} worlds with volumes: {kept} starts on their data, {emptied} without, {set_aside} copies set aside"
    );
    assert!(is_covered, "hardly anything happens to volumes");
}

#[test]
#[ignore = "slow tier"]
fn every_planted_bug_is_caught_by_the_check_of_its_invariant() {
    for (bug, number) in Bug::ALL {
        let run = match number {
            15 | 16 => simulate_with_files,
            _ => simulate,
        };
        let catches = |seed: u64| match run(seed, Some(bug)) {
            Ok(_) => false,
            Err(broken) => broken.iter().any(|one| one.invariant == Invariant(number)),
        };
        // Saves the search for the rare bugs. A seed that no longer catches its bug only costs time.
        let likely_seed = match bug {
            Bug::NeverReplaces => Some(6),
            Bug::AnswersUnasked => Some(15),
            Bug::SaysItIsWritten => Some(21),
            Bug::HalfIsWhole => Some(17),
            Bug::TimeOfTheWall => Some(13),
            _ => None,
        };
        let mut seeds = likely_seed.into_iter().chain(1..=CAUGHT_WITHIN);
        let caught = seeds.find(|seed| catches(*seed));
        println!("{bug:?} is caught by invariant {number} at seed {caught:?}");
        assert!(
            caught.is_some(),
            "{bug:?} was not caught by invariant {number}"
        );
    }
}
