//! Restores that replace a copy which other slots or services have as well.

use super::*;
use crate::state::{Change, VolumeOperation};

/// Returns the slots that a restore of `app.1` on a node gives the restored copy, and its warnings.
fn affected(world: &World, node: u128) -> (Vec<String>, Vec<String>) {
    let restore = plan(world, node, false).unwrap();
    let changes = switch::switch(&world.state, &restore).unwrap();
    let [Change::Volume(VolumeOperation::Restore { users, .. })] = &changes[..] else {
        panic!("{changes:?}");
    };
    let users = users.iter().map(ToString::to_string).collect();
    (users, switch::warnings(&world.state, &restore))
}

fn sharer(node: u128) -> ServiceSpec {
    let mut other = spec("other", "works");
    other.task.container.mounts = database("app").task.container.mounts;
    other.task.constraints = vec![format!("node.hostname==node-{node}").parse().unwrap()];
    other
}

const OTHER_IS_RESTORED: &str = "other uses volume app-rows too, and gets the restored data";

#[test]
fn a_restore_of_a_volume_with_one_user_warns_of_nothing() {
    let world = new_world();
    assert_eq!(affected(&world, 2), (vec!["app.1".to_owned()], Vec::new()));
}

#[test]
fn a_service_that_shares_the_copy_is_restored_whether_or_not_its_start_is_reported() {
    let mut world = new_world();
    world.create(sharer(1));

    for state in [TaskState::Assigned, TaskState::Running] {
        world.tick();
        let task = world.state.tasks_of(world.service("other").id).next();
        assert_eq!(task.unwrap().status.state, state);

        let (users, warnings) = affected(&world, 1);
        assert_eq!(users, ["app.1", "other.1"]);
        assert_eq!(warnings, [OTHER_IS_RESTORED]);
    }
}

#[test]
fn a_restore_names_a_global_service_that_mounts_the_copy() {
    let mut world = new_world();
    let mut global = sharer(1);
    global.mode = Mode::Global;
    world.create(global);
    world.run(2);

    assert_eq!(affected(&world, 1).1, [OTHER_IS_RESTORED]);
}

#[test]
fn a_restore_names_the_slot_that_a_scale_down_has_left_on_the_copy() {
    let mut world = new_world();
    world.update("app", |spec| spec.mode = Mode::Replicated { replicas: 2 });
    world.run(5);
    let nodes = running(&world).into_iter().filter_map(|task| task.node);
    let second = nodes.max().unwrap();
    world.update("app", |spec| spec.mode = Mode::Replicated { replicas: 1 });
    world.run(20);

    let (users, warnings) = affected(&world, second.bits());

    assert_eq!(users, ["app.1", "app.2"]);
    assert_eq!(
        warnings,
        ["app.2 uses volume app-rows too, and gets the restored data"]
    );
}

/// Runs the job `other` on node-2 to its end.
fn run_job(world: &mut World) {
    let mut job = sharer(2);
    job.task.container.image.name = "exits".into();
    job.mode = Mode::ReplicatedJob {
        total: 1,
        max_concurrent: 1,
    };
    world.create(job);
    world.run(5);
    let task = world.state.tasks_of(world.service("other").id).next();
    assert_eq!(task.unwrap().status.state, TaskState::Complete);
}

#[test]
fn a_first_restore_replaces_the_copy_that_a_job_has_prepared() {
    let mut world = World::new();
    let mut stopped = database("app");
    stopped.mode = Mode::Replicated { replicas: 0 };
    world.create(stopped);
    run_job(&mut world);

    assert_eq!(affected(&world, 2).1, [OTHER_IS_RESTORED]);
}

#[test]
fn a_restore_does_not_replace_the_separate_copy_of_a_job() {
    let mut world = new_world();
    run_job(&mut world);

    let refusal = plan(&world, 2, false).unwrap_err();

    assert!(refusal.contains("other.1 has its own copy"), "{refusal}");
}
