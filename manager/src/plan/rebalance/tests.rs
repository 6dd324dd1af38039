//! Moves the only task of a service off its node. The simulation tests the other rebalances.

use skep_proto::node::Availability;
use skep_proto::spec::ServiceSpec;

use super::*;
use crate::problems::tests::world::{World, spec};

/// Returns a cluster in which one task runs, on the first node.
fn with_task(edit: fn(&mut ServiceSpec)) -> World {
    let (mut world, mut spec) = (World::new(), spec("app", "works"));
    edit(&mut spec);
    set_others(&mut world, Availability::Pause);
    world.create(spec);
    world.run(10);
    set_others(&mut world, Availability::Active);
    assert_eq!(hosts(&world), [1]);
    world
}

fn set_others(world: &mut World, availability: Availability) {
    for number in [2, 3] {
        world.edit_node(number, |node| node.spec.availability = availability);
    }
}

fn hosts(world: &World) -> Vec<u128> {
    let tasks = world.state.tasks();
    let running = tasks.filter(|task| task.status.state == TaskState::Running);
    running.map(|task| task.node.unwrap().bits()).collect()
}

fn move_off_first(world: &World) -> Result<TaskMove, NoMove> {
    let from = world.state.node(NodeId::new(1)).unwrap();
    move_off(&world.state, &world.service("app"), from)
}

#[test]
fn the_only_task_moves_without_a_gap() {
    let binpack = |spec: &mut ServiceSpec| {
        spec.labels
            .extend([("skep.placement-strategy".to_owned(), "binpack".to_owned())]);
    };
    let edits: [fn(&mut ServiceSpec); 2] = [|_| {}, binpack];
    for edit in edits {
        for availability in [Availability::Active, Availability::Pause] {
            let mut world = with_task(edit);
            world.edit_node(1, |node| node.spec.availability = availability);
            let planned = move_off_first(&world).unwrap();
            world.change(start(&world.service("app"), vec![planned], world.facts.now));
            for _ in 0..40 {
                world.tick();
                assert!(!hosts(&world).is_empty());
            }
            assert_eq!(hosts(&world), [planned.to.bits()]);
            assert_ne!(planned.to, NodeId::new(1));
            assert_eq!(world.service("app").rebalance, None);
        }
    }
}

#[test]
fn a_lasting_obstacle_differs_from_one_that_can_be_repaired() {
    let is_lasting = |world: &World| matches!(move_off_first(world).unwrap_err(), NoMove::Never(_));

    assert!(is_lasting(&with_task(|spec| {
        spec.task.container.mounts =
            vec![skep_proto::mount::mount("source=data,target=/data").unwrap()];
    })));

    let mut alone = with_task(|_| {});
    set_others(&mut alone, Availability::Drain);
    assert!(is_lasting(&alone));
    set_others(&mut alone, Availability::Pause);
    assert!(!is_lasting(&alone));

    let mut updating = with_task(|_| {});
    updating.set_image("app", "slow");
    updating.tick();
    assert!(!is_lasting(&updating));

    let mut draining = with_task(|_| {});
    draining.edit_node(1, |node| node.spec.availability = Availability::Surge);
    assert!(!is_lasting(&draining));

    let mut cut_off = with_task(|_| {});
    cut_off.edit_node(1, |node| {
        node.description.network.unreachable = vec![NodeId::new(2), NodeId::new(3)];
    });
    assert!(!is_lasting(&cut_off));
}
