//! Seeds that found something, each with its story.
//!
//! A seed means another world as soon as anything in the world draws otherwise. So each story has its flaw planted
//! again: a seed is kept for as long as it meets it, and when it no longer does, the test says which one does.
//!
//! Found before there was this list, by seeds of other worlds: 368 and 408, a start-first update that stopped a task while
//! its successor did not run, as its plan was older than the state it met (since then `Change::Replaced` is checked where it
//! is applied); 146, a slot that was scaled away while a canary waited and came back with the new version (`canary` has its
//! test).

use skep_harness::check::Invariant;
use skep_harness::world::bug::Bug;
use skep_harness::world::live;

/// A next seed for a story is looked for among so many.
const LOOKED_FOR: u64 = 2000;

struct Kept {
    seed: u64,
    /// What was wrong.
    flaw: Bug,
    /// The invariant that it broke.
    broke: u8,
    story: &'static str,
}

const KEPT: [Kept; 1] = [Kept {
    seed: 3,
    flaw: Bug::LostComeLast,
    broke: 9,
    story: "Managers died and were cut off while a node was down; in the pass in which its tasks were lost, another \
            node gave up its own. The pass that looks where something changed named the lost ones last, the full pass \
            in their turn. Now the nodes of a pass are one set.",
}];

fn breaks(seed: u64, kept: &Kept) -> bool {
    let broken = live(seed, Some(kept.flaw)).err().unwrap_or_default();
    let own = Invariant(kept.broke);
    broken.iter().any(|one| one.invariant == own)
}

#[test]
fn seeds_that_found_something_hold_and_would_find_it_again() {
    for kept in &KEPT {
        let (seed, story) = (kept.seed, kept.story);
        let broken = live(seed, None).err().unwrap_or_default();
        assert!(
            broken.is_empty(),
            "seed {seed} fails again: {broken:?}\n{story}"
        );
        if !breaks(seed, kept) {
            let next = (1..=LOOKED_FOR).find(|seed| breaks(*seed, kept));
            panic!("seed {seed} no longer meets its story; seed {next:?} does:\n{story}");
        }
    }
}
