//! An event tells of the writes of a task whose start the managers learn late, or never.

use std::time::Duration;

use skep_proto::mount::mount;
use skep_proto::option::ON_VOLUME_LOSS;
use skep_proto::spec::ServiceSpec;

use super::{Command, World, database};

/// A service that gives up the volume `cache` with its node.
fn cache() -> ServiceSpec {
    let mut spec = database("cache");
    spec.task.container.mounts = vec![mount("source=cache,target=/data").unwrap()];
    spec.labels
        .insert(ON_VOLUME_LOSS.label.into(), "empty".into());
    spec.lost_after = Some(Duration::from_secs(3));
    spec
}

fn await_loss(world: &mut World) {
    world.run_until(|world| world.disks.as_ref().unwrap().summary.emptied > 0);
}

#[test]
fn a_node_is_removed_after_the_failover() {
    let mut world = World::with_volumes(1).without_faults();
    let node = world.start_unreported(cache());
    await_loss(&mut world);
    world.run_until(|world| world.node_of_slot(1).is_some());

    world.submit(Command::RemoveNode(node));

    world.settle().unwrap();
}

#[test]
fn a_node_returns_after_the_failover_and_another_service_keeps_its_copy_current() {
    let mut world = World::with_volumes(1).without_faults();
    let mut other = database("db");
    other.task.container.mounts = cache().task.container.mounts;
    let home = world.start(other);

    assert_eq!(world.start_unreported(cache()), home);
    await_loss(&mut world);
    let until = world.now + 1000;
    world.run_until(|world| world.now >= until);

    world.settle().unwrap();
}

#[test]
fn a_node_is_removed_and_the_service_is_created_again() {
    let mut world = World::with_volumes(1).without_faults();
    let node = world.start_unreported(database("db"));
    world.await_down(node);

    world.submit(Command::RemoveNode(node));
    world.submit(Command::Remove("db".to_owned()));
    world.run_until(|world| world.newest.services().next().is_none());
    world.create(database("db"));
    await_loss(&mut world);

    world.settle().unwrap();
}
