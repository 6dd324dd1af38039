//! Reports are kept until they are committed.

use super::*;
use skep_proto::task::TaskState;
use skep_proto::time::WallTime;

fn status(state: TaskState) -> TaskStatus {
    TaskStatus::of(state, WallTime::from_unix_millis(1))
}

fn task(number: u128) -> TaskId {
    TaskId::new(number)
}

#[test]
fn only_the_last_status_is_sent_and_only_once() {
    let outbox = Outbox::default();
    outbox.begin(Vec::new());
    outbox.task(task(1), status(TaskState::Preparing));
    outbox.task(task(1), status(TaskState::Running));
    let report = outbox.next().unwrap();
    assert_eq!(report.tasks, [(task(1), status(TaskState::Running))]);
    assert_eq!(outbox.next(), None, "one is under way");
    outbox.committed();
    assert_eq!(outbox.next(), None, "everything was sent");
    outbox.task(task(1), status(TaskState::Running));
    assert_eq!(outbox.next(), None, "nothing new");
}

#[test]
fn uncommitted_status_is_resent_in_the_next_session() {
    let outbox = Outbox::default();
    outbox.begin(Vec::new());
    outbox.task(task(1), status(TaskState::Running));
    let report = outbox.next().unwrap();
    outbox.begin(Vec::new());
    assert_eq!(outbox.next(), Some(report));
}

#[test]
fn changes_during_a_report_go_into_the_next_one() {
    let outbox = Outbox::default();
    outbox.begin(Vec::new());
    outbox.task(task(1), status(TaskState::Starting));
    outbox.next().unwrap();
    outbox.task(task(1), status(TaskState::Running));
    outbox.committed();
    let report = outbox.next().unwrap();
    assert_eq!(report.tasks, [(task(1), status(TaskState::Running))]);
}

#[test]
fn networks_are_resent_in_each_session_and_images_in_hello() {
    let outbox = Outbox::default();
    outbox.begin(Vec::new());
    outbox.networks([(NetworkId::new(1), 7)]);
    assert_eq!(outbox.next().unwrap().networks, [(NetworkId::new(1), 7)]);
    outbox.committed();
    let image = Digest([1; 32]);
    outbox.images(vec![image]);
    assert_eq!(outbox.next().unwrap().images, Some(vec![image]));
    outbox.begin(vec![image]);
    let again = outbox.next().unwrap();
    assert_eq!((again.networks.len(), again.images), (1, None));
}

#[test]
fn a_removed_task_leaves_no_status() {
    let outbox = Outbox::default();
    outbox.begin(Vec::new());
    outbox.task(task(1), status(TaskState::Failed));
    outbox.next().unwrap();
    outbox.forget(task(1));
    outbox.committed();
    assert!(outbox.inner().tasks.sent.is_empty());
    assert_eq!(outbox.next(), None);
}

#[test]
fn error_causes_appear_once() {
    let inner = std::io::Error::other("no space");
    let outer = skep_image::ImageError::Read {
        what: "the archive".to_owned(),
        source: inner,
    };
    assert_eq!(
        skep_proto::error::with_causes(&outer),
        "cannot read the archive: no space"
    );
}

#[test]
fn a_report_compares_only_the_value_that_has_changed() {
    #[derive(Clone)]
    struct Counted<'a>(u32, &'a std::cell::Cell<u32>);

    impl PartialEq for Counted<'_> {
        fn eq(&self, other: &Self) -> bool {
            self.1.update(|count| count + 1);
            self.0 == other.0
        }
    }

    let comparisons = std::cell::Cell::new(0);
    let mut tracked = Tracked::default();
    for key in 0..1000 {
        tracked.set(key, Counted(0, &comparisons));
    }
    tracked.committed(tracked.unsent(usize::MAX));

    comparisons.set(0);
    tracked.set(7, Counted(1, &comparisons));
    let in_flight = tracked.unsent(usize::MAX);
    assert_eq!((in_flight.len(), comparisons.get()), (1, 1));

    // The value returns to the committed one, which the report in flight then replaces.
    tracked.set(7, Counted(0, &comparisons));
    tracked.committed(in_flight);
    assert_eq!(tracked.unsent(usize::MAX).len(), 1);
}
