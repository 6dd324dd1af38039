//! A diff turns its base into its target, and applies to no other base.

use proptest::prelude::*;

use super::*;
use crate::wire::arbitrary::Generator;

proptest! {
    #[test]
    fn a_diff_produces_the_new_assignment(seed: u64) {
        let mut draw = Generator::new(seed);
        let (old, new) = (draw.assignment(), draw.assignment());
        let mut held = old.clone();
        prop_assert_eq!(apply_difference(&mut held, difference(&old, &new)), Ok(()));
        prop_assert_eq!(held, new);
    }

    #[test]
    fn unchanged_items_are_not_sent(seed: u64) {
        let assignment = Generator::new(seed).assignment();
        let empty = Difference {
            base: assignment.generation,
            generation: assignment.generation,
            ..Difference::default()
        };
        // Equal, yet not shared: as after a restart.
        let mut copy = assignment.clone();
        copy.view = Arc::new(assignment.view.as_ref().clone());
        prop_assert_eq!(difference(&assignment, &copy), empty);
    }

    #[test]
    fn a_mismatched_difference_changes_nothing(seed: u64) {
        let mut draw = Generator::new(seed);
        let (old, new, mut other) = (draw.assignment(), draw.assignment(), draw.assignment());
        other.generation.index = old.generation.index + 1;
        let before = other.clone();
        let step = difference(&old, &new);
        let refused = matches!(
            apply_difference(&mut other, step.clone()),
            Err(DifferenceError::Base { .. })
        );
        prop_assert!(refused);
        prop_assert_eq!(&other, &before);
        // With the right base, but other contents: taken whole or not at all.
        other.generation = old.generation;
        let before = other.clone();
        if apply_difference(&mut other, step).is_err() {
            prop_assert_eq!(other, before);
        }
    }
}

#[test]
fn removing_an_absent_entry_is_refused() {
    let mut held = Assignment::default();
    let step = Difference {
        removed_tasks: vec![TaskId::new(9)],
        ..Difference::default()
    };
    let error = apply_difference(&mut held, step).unwrap_err();
    assert_eq!(
        error.to_string(),
        format!(
            "the assignment diff removes task {}, which does not exist",
            TaskId::new(9)
        )
    );
}
