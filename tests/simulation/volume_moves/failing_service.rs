//! A move does not stop a task that is unlikely to come back: its service fails, or is being updated.

use skep_proto::task::TaskState;
use skep_proto::volume_move::MovePhase;

use super::{enter, lists, request};
use crate::fixture::{Bench, running};
use crate::preparing::{new_image, run_without_registry};
use crate::stateful::with_volume;

fn two_members() -> Bench {
    let mut bench = running(3, 2, |it| with_volume(it, "rows-{{.Task.Slot}}"));
    lists(&mut bench, 1, &["rows-1"]);
    lists(&mut bench, 2, &["rows-2"]);
    bench
}

#[test]
fn a_move_of_the_last_healthy_task_is_refused_in_a_failed_update() {
    let mut bench = two_members();
    bench.new_version();
    bench.converge();
    bench.fail_new();
    let refusal = request(&mut bench, "rows-2", 2, Some(3)).unwrap_err();
    assert!(
        refusal.contains("web.2, which is the last healthy task"),
        "{refusal}"
    );
}

#[test]
fn a_move_under_way_waits_until_a_restarted_task_has_proved_itself() {
    let mut bench = two_members();
    let [first, second] = bench.wanted().try_into().unwrap();
    request(&mut bench, "rows-1", 1, Some(3)).unwrap();
    bench.reports(&second, TaskState::Failed, Some(1));
    enter(&mut bench, MovePhase::Stopping);
    bench.settle();
    bench.now = 6000;
    bench.converge();
    assert_eq!(bench.task(&first).desired, TaskState::Running);
    let due = bench.settle().wake_at.unwrap();
    bench.at(due.millis());
    assert_eq!(bench.task(&first).desired, TaskState::Shutdown);
}

#[test]
fn a_move_frees_no_slot_for_a_version_whose_image_is_missing() {
    for is_under_way in [false, true] {
        let mut bench = two_members();
        bench.now = 60_000;
        if is_under_way {
            request(&mut bench, "rows-2", 2, Some(3)).unwrap();
        }
        bench.revise(new_image);
        run_without_registry(&mut bench);
        if is_under_way {
            enter(&mut bench, MovePhase::Stopping);
        } else {
            let refusal = request(&mut bench, "rows-2", 2, Some(3)).unwrap_err();
            assert!(refusal.contains("its turn in an update"), "{refusal}");
        }
        run_without_registry(&mut bench);
        assert_eq!(bench.running(1), 2);
    }
}
