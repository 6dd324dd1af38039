//! A machine is back from a reboot during an update, and has not reported its tasks yet.

use std::sync::Arc;
use std::time::Duration;

use skep_manager::testing::maintenance::{is_granted, pursue, verdict};
use skep_proto::ids::RequestId;
use skep_proto::spec::UpdateConfig;
use skep_proto::task::{Slot, Task, TaskState};

use super::{Command, World};
use crate::world::maintenance::Operators;

/// The service with two replicas and a minimum of one.
const PAIR: &str = "pair";

fn serving_world() -> World {
    let mut world = World::with_workloads(1);
    world.maintenance = Some(Operators::default());
    world.run_until(|world| running(world, 1).is_some() && running(world, 2).is_some());
    world
}

fn running(world: &World, slot: u32) -> Option<Arc<Task>> {
    let service = world.newest.service_named(PAIR)?;
    let mut tasks = world.newest.tasks_in(service.id, Slot::Replica(slot));
    tasks
        .find(|task| task.desired == TaskState::Running && task.status.state == TaskState::Running)
        .cloned()
}

fn update(world: &mut World) {
    let settings = UpdateConfig {
        monitor: Duration::from_secs(30),
        ..UpdateConfig::default()
    };
    world.submit(Command::Update(PAIR.to_owned(), settings));
}

#[test]
fn an_update_does_not_count_on_the_tasks_of_a_rebooted_node_before_its_first_report() {
    let mut world = serving_world();
    let node = running(&world, 2).unwrap().node.unwrap();
    let turn = RequestId::new(world.rng.id());
    world.submit(Command::Reboot(node, turn));
    world.run_until(|world| pursue(&world.newest, node, turn, world.newest.time()).is_some());
    world.submit(Command::Reboot(node, turn));
    world.run_until(|world| is_granted(&world.newest, turn));

    // The leader learns the new boot ID, but neither of the shutdown nor of the tasks that it has ended.
    world.cut_off(node);
    world.machines.get_mut(&node).unwrap().start(world.now);
    world.maintenance.as_mut().unwrap().boots.insert(node, 1);
    let booted = world.now;
    world.run_until(|world| world.now >= booted + 600);

    update(&mut world);
    while world.now < booted + 6000 {
        world.tick();
        world.check_minimums();
        world.verdict().unwrap();
    }

    world.heal();
    world.run_until(|world| verdict(&world.newest, turn).is_some());
    assert_eq!(verdict(&world.newest, turn), Some(true));
}

#[test]
fn the_stops_of_a_shutdown_may_be_committed_after_the_machine_is_back() {
    let mut world = serving_world();
    let first = running(&world, 1).unwrap().id;
    update(&mut world);
    world.run_until(|world| running(world, 1).is_some_and(|task| task.id != first));
    let replaced = world.now;
    world.run_until(|world| world.now >= replaced + 1000);

    let second = running(&world, 2).unwrap();
    let reboot = |world: &mut World| {
        let mut operators = world.maintenance.take().unwrap();
        operators.reboot_machines(world);
        world.maintenance = Some(operators);
    };
    let away = &mut world.maintenance.as_mut().unwrap().away;
    away.insert(second.node.unwrap(), world.now + 1);
    reboot(&mut world);
    world.tick();
    reboot(&mut world);
    assert!(world.shutting_down().is_empty());
    assert_eq!(running(&world, 2), Some(second.clone()));

    world.run_until(|world| world.newest.task(second.id).unwrap().desired == TaskState::Shutdown);
}
