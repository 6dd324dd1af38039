//! A stored condition counts, whatever the texts say.

use std::sync::Arc;

use skep_proto::task::PAUSED;

use super::*;
use crate::plan;
use crate::problems::tests::world::{World, spec};
use crate::record::{decode_object, encode_object};
use crate::state::Entry;

fn with_web() -> World {
    let mut world = World::new();
    world.create(spec("web", "works"));
    world.run(10);
    world
}

/// Commits a change, and returns the state that a snapshot then restores.
fn commit(world: &mut World, change: Change, record: Option<Change>) -> State {
    let mut entry = Entry::new(vec![change]);
    entry.changes.extend(record);
    world.apply(entry);
    let stored = world.state.objects().map(|object| encode_object(&object));
    State::from_objects(stored.map(|bytes| decode_object(&bytes).unwrap()))
}

#[test]
fn a_problem_follows_the_condition_of_a_task_and_not_its_message() {
    let mut world = with_web();
    for (text, is_paused) in [(PAUSED, false), ("frozen", true), ("", false)] {
        let running = world.state.tasks_unordered().next().unwrap();
        let task = running.id;
        let mut status = running.status.clone();
        status.message = text.to_owned();
        let condition = TaskCondition {
            is_paused,
            ..Default::default()
        };
        let record = world.state.store_task_condition(task, &status, condition);

        let restored = commit(&mut world, Change::Observed { task, status }, record);
        assert_eq!(restored.task(task).unwrap().condition, Some(condition));
        world.run(30);
        assert_eq!(
            world.names().contains(&"container-paused"),
            is_paused,
            "{text}"
        );
    }
}

#[test]
fn a_reason_that_quotes_a_sentence_sets_no_condition() {
    let mut world = with_web();
    let mut author = world.author();
    author.why = sentences::NEEDS_REQUEST.to_owned();
    let new = plan::revised(
        &world.state,
        &world.service("web"),
        spec("web", "slow"),
        author,
    );
    assert!(
        update_condition(&new).needs_request,
        "as an earlier release has stored it"
    );

    let change = Change::PutService(Arc::new(new));
    let record = plan::condition_after(&world.state, &change);
    let restored = commit(&mut world, change, record);
    assert!(!update_condition(restored.service_named("web").unwrap()).needs_request);
}

#[test]
fn a_condition_is_dropped_with_its_change_and_ends_with_its_update() {
    let mut world = with_web();
    let stale = world.service("web");
    world.set_image("web", "slow");
    let current = world.service("web");
    let condition = UpdateCondition {
        needs_request: true,
        ..update_condition(&current)
    };

    for (service, is_stored) in [(stale, false), (current.clone(), true)] {
        let record = world.state.store_update_condition(&current, condition);
        let restored = commit(&mut world, Change::PutService(service), record);
        let stored = restored.service(current.id).unwrap();
        assert_eq!(update_condition(stored).needs_request, is_stored);
    }
    world.set_image("web", "works-too");
    assert!(!update_condition(&world.service("web")).needs_request);
}
