//! A task's report overtakes a plan of its update.

use std::sync::Arc;

use skep_manager::plan::{Author, revised};
use skep_manager::state::{Change, Entry, State};
use skep_proto::service::Service;
use skep_proto::spec::ServiceSpec;
use skep_proto::task::{Slot, TaskState, TaskStatus};
use skep_proto::time::WallTime;

use super::{World, database};
use crate::check::updates_keep_what_they_promise;

fn changed(state: &State, change: Change) -> State {
    let entry = Entry {
        changes: vec![change],
        ..Entry::default()
    };
    let mut state = state.clone();
    let outcome = state.apply(state.applied() + 1, &entry);
    assert!(outcome.is_fully_applied(), "{outcome:?}");
    state
}

fn with_replacing(mut service: Service, slots: &[Slot]) -> Change {
    service.update.as_mut().unwrap().replacing = slots.iter().copied().collect();
    Change::PutService(Arc::new(service))
}

#[test]
fn an_update_may_give_a_slot_back_just_after_its_old_task_has_exited_by_itself() {
    let mut world = World::with_volumes(1).without_faults();
    world.start(database("db"));
    let state = &world.newest;
    let (old, task) = (
        state.service_named("db").unwrap(),
        state.tasks().next().unwrap().id,
    );
    let mut spec = ServiceSpec::clone(&old.spec);
    spec.task.force += 1;
    let new = revised(state, old, spec, Author::default());
    let updating = changed(state, with_replacing(new, &[Slot::Replica(1)]));

    for (end, is_allowed) in [
        (TaskState::Complete, true),
        (TaskState::Failed, true),
        (TaskState::Shutdown, false),
    ] {
        let status = TaskStatus::of(end, WallTime::default());
        let before = changed(&updating, Change::Observed { task, status });
        let service = Service::clone(before.service_named("db").unwrap());
        let after = changed(&before, with_replacing(service, &[]));

        let verdict = updates_keep_what_they_promise(&before, &after);
        assert_eq!(verdict.is_ok(), is_allowed, "{end:?}: {verdict:?}");
    }
}
