//! A machine that leaves and joins again brings the current copy back.

use skep_manager::testing::Choice;
use skep_proto::ids::NodeId;
use skep_proto::spec::UpdateConfig;
use skep_proto::task::TaskState;

use super::{Command, MACHINES, World, database};

fn update(world: &mut World) {
    world.submit(Command::Update("db".to_owned(), UpdateConfig::default()));
}

#[track_caller]
fn assert_runs_after_rejoining(mut world: World, node: NodeId) {
    world.leave(node);
    world.settle().unwrap();

    let rejoined = NodeId::new((MACHINES + 1).into());
    assert_eq!(world.node_of_slot(1), Some(rejoined));
    assert_eq!(world.disks.unwrap().summary.emptied, 0);
}

#[test]
fn a_task_that_never_reached_its_node_does_not_outdate_the_copy_there() {
    // The tasks of a removed node end in the order of their random IDs.
    for seed in 1..=4 {
        let mut world = World::with_identities(seed, None).without_faults();
        let node = world.start_unreported(database("db"));

        update(&mut world);
        world.run_until(|world| world.newest.tasks_on(node).count() == 2);

        assert_runs_after_rejoining(world, node);
    }
}

#[test]
fn a_task_that_is_created_but_never_runs_does_not_outdate_its_copy() {
    let mut world = World::with_identities(1, None).without_faults();
    let node = world.start(database("db"));

    world.machines.get_mut(&node).unwrap().shuts_down = true;
    update(&mut world);
    world.run_until(|world| {
        let mut tasks = world.newest.tasks();
        tasks.any(|task| task.status.state == TaskState::Starting)
    });

    assert_runs_after_rejoining(world, node);
}

#[test]
fn choosing_the_copy_that_a_task_runs_on_does_not_outdate_it() {
    let mut world = World::with_identities(1, None).without_faults();
    let node = world.start(database("db"));
    // Lets the leader ask about the new copy first.
    let until = world.now + 1000;
    world.run_until(|world| world.now >= until);

    world.submit(Command::UseVolume(Choice {
        name: "labelled".to_owned(),
        node: Some(node),
        ..Default::default()
    }));
    world.run_until(|world| world.now >= until + 2000);

    assert_runs_after_rejoining(world, node);
}

#[test]
fn an_orphan_of_a_removed_service_does_not_outdate_the_copy_of_another() {
    let mut world = World::with_identities(1, None).without_faults();
    let node = world.start(database("other"));
    world.create(database("db"));
    world.run_until(|world| world.machines[&node].running().len() == 2);
    let until = world.now + 1000;
    world.run_until(|world| world.now >= until);

    world.cut_off(node);
    world.submit(Command::Update("other".to_owned(), UpdateConfig::default()));
    world.run_until(|world| world.newest.tasks_on(node).count() == 3);
    world.submit(Command::Remove("other".to_owned()));
    world.await_down(node);

    assert_runs_after_rejoining(world, node);
}
