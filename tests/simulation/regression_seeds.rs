//! Regression seeds, each with the bug that it found.
//!
//! A seed yields a different world whenever the use of random numbers changes. So each bug is injected again: a seed is
//! kept while it triggers the bug, and when it stops doing so, the test reports a seed that does.
//!
//! Seeds of earlier worlds, not in this list: 368 and 408, a start-first update that stopped a task whose successor was
//! not running, because the plan was older than the state (`Change::Replaced` is therefore checked when applied); 146,
//! a slot that was scaled away during a canary and came back with the new version (tested in `canary`).

use skep_harness::check::Invariant;
use skep_harness::world::bug::Bug;
use skep_harness::world::simulate;

/// A next seed for a story is looked for among so many.
const SEEDS_SEARCHED: u64 = 2000;

struct RegressionSeed {
    seed: u64,
    /// What was wrong.
    flaw: Bug,
    /// The invariant that it broke.
    broke: u8,
    story: &'static str,
}

const REGRESSION_SEEDS: [RegressionSeed; 1] = [RegressionSeed {
    seed: 47,
    flaw: Bug::LostComeLast,
    broke: 9,
    story: "Managers died and were cut off while a node was down; in the pass in which its tasks were lost, another \
            node gave up its own. The pass that looks where something changed named the lost ones last, the full pass \
            in their turn. Now the nodes of a pass are one set.",
}];

fn breaks(seed: u64, kept: &RegressionSeed) -> bool {
    let broken = simulate(seed, Some(kept.flaw)).err().unwrap_or_default();
    let own = Invariant(kept.broke);
    broken.iter().any(|one| one.invariant == own)
}

#[test]
fn regression_seeds_pass_and_still_detect_their_bugs() {
    for kept in &REGRESSION_SEEDS {
        let (seed, story) = (kept.seed, kept.story);
        let broken = simulate(seed, None).err().unwrap_or_default();
        assert!(
            broken.is_empty(),
            "seed {seed} fails again: {broken:?}\n{story}"
        );
        if !breaks(seed, kept) {
            let next = (1..=SEEDS_SEARCHED).find(|seed| breaks(*seed, kept));
            panic!("seed {seed} no longer meets its story; seed {next:?} does:\n{story}");
        }
    }
}
