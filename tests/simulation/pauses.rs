//! Worlds in which daemons and machines stand still: invariant 30.

use skep_harness::world::simulate_with_pauses;

use crate::seeds::Seeds;

/// Seeds in the quick tier.
pub const SEEDS: u64 = 9;

#[test]
fn a_paused_task_is_stopped_only_for_a_replacement_that_runs() {
    check_pauses(&Seeds::first(SEEDS));
}

pub fn check_pauses(seeds: &Seeds) {
    let (mut totals, mut failed) = ([0; 5], Vec::new());
    for seed in seeds.iter() {
        match simulate_with_pauses(seed) {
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
