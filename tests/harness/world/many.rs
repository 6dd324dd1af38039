//! Runs many simulated worlds in parallel.

use std::panic::{AssertUnwindSafe, catch_unwind};
use std::thread;

use super::Summary;
use crate::check::{Invariant, InvariantViolation};

/// A way to simulate the world of a seed.
pub type RunWorld = fn(u64) -> Result<Summary, Vec<InvariantViolation>>;

/// What became of many worlds.
#[derive(Clone, Debug, Default)]
pub struct RunResults {
    /// How many there were.
    pub worlds: u64,
    /// All that happened in those that held.
    pub summary: Summary,
    /// Seeds of the others, ascending.
    pub failed: Vec<u64>,
}

/// Simulates the world of each seed that `next` gives, on all cores, until it gives none. Tells at once what broke.
pub fn many(
    run_world: RunWorld,
    next: impl Fn() -> Option<u64> + Sync,
    tell: impl Fn(u64, &[InvariantViolation]) + Sync,
) -> RunResults {
    let threads = thread::available_parallelism().map_or(1, std::num::NonZero::get);
    let work = || {
        let mut results = RunResults::default();
        while let Some(seed) = next() {
            results.worlds += 1;
            match unbroken(run_world, seed) {
                Ok(summary) => results.summary = results.summary.and(&summary),
                Err(broken) => {
                    tell(seed, &broken);
                    results.failed.push(seed);
                }
            }
        }
        results
    };
    let mut all = RunResults::default();
    thread::scope(|scope| {
        let working: Vec<_> = (0..threads).map(|_| scope.spawn(work)).collect();
        for one in working {
            let one = one.join().expect("what panics in a world is caught");
            all.worlds += one.worlds;
            all.summary = all.summary.and(&one.summary);
            all.failed.extend(one.failed);
        }
    });
    all.failed.sort_unstable();
    all
}

/// Simulates a world. Nothing in it may panic: that is the tenth invariant for `apply`, and no better anywhere else.
fn unbroken(life: RunWorld, seed: u64) -> Result<Summary, Vec<InvariantViolation>> {
    let results = catch_unwind(AssertUnwindSafe(|| life(seed)));
    results.unwrap_or_else(|_| {
        Err(vec![InvariantViolation {
            invariant: Invariant(10),
            found: "it panicked; the message is above".to_owned(),
        }])
    })
}
