//! When a drain or a failover gives up the old task, and where the new one goes.

use skep_proto::node::NodeState;
use skep_proto::spec::{Mode, UpdateOrder};

use super::*;
use crate::problems::tests::world::{World, spec};

/// Returns a cluster in which one task of `app` runs on the first node.
fn with_task(image: &str) -> World {
    let mut world = World::new();
    world.create(spec("app", image));
    world.run(70);
    assert_eq!(nodes_of(&world, "app"), [1]);
    world
}

fn set(world: &mut World, node: u128, availability: Availability) {
    world.edit_node(node, |node| node.spec.availability = availability);
}

/// Returns the nodes on which a service runs, and is to go on.
fn nodes_of(world: &World, service: &str) -> Vec<u128> {
    let tasks = world.state.tasks_of(world.service(service).id);
    let running = tasks.filter(|task| is_live(task) && task.status.state == TaskState::Running);
    let mut nodes = Vec::from_iter(running.map(|task| task.node.unwrap().bits()));
    nodes.sort_unstable();
    nodes
}

#[test]
fn the_old_task_stays_for_the_monitor_time_and_a_global_one_longer() {
    let mut world = with_task("works");
    let mut agent = spec("agent", "works");
    agent.mode = Mode::Global;
    world.create(agent);
    world.run(10);

    set(&mut world, 1, Availability::Surge);
    world.run(4);
    assert_eq!(nodes_of(&world, "app"), [1, 2]);
    assert_eq!(nodes_of(&world, "agent"), [1, 2, 3]);
    world.run(5);
    assert_eq!(nodes_of(&world, "app"), [2]);
    assert_eq!(nodes_of(&world, "agent"), [2, 3]);
}

#[test]
fn a_replacement_that_crashes_never_takes_over() {
    let mut world = with_task("crashes-on-2");
    set(&mut world, 3, Availability::Pause);
    set(&mut world, 1, Availability::Surge);
    world.run(40);
    assert!(nodes_of(&world, "app").contains(&1));
    assert_eq!(world.names(), ["drain-stalled"]);

    set(&mut world, 3, Availability::Active);
    world.run(60);
    assert_eq!(nodes_of(&world, "app"), [3]);
}

#[test]
fn a_failover_tries_a_node_once_on_which_the_task_crashes() {
    let mut world = with_task("crashes-on-2");
    world.turn(1, NodeState::Down);
    world.run(15);

    assert!(nodes_of(&world, "app").contains(&3));
    let app = world.service("app").id;
    assert_eq!(world.state.failures(app, NodeId::new(2)).len(), 1);
}

#[test]
fn a_drain_moves_the_running_version_while_an_update_lacks_its_image() {
    for order in [UpdateOrder::StopFirst, UpdateOrder::StartFirst] {
        let mut world = with_task("works");
        world.update("app", |spec| {
            spec.update.order = order;
            "absent".clone_into(&mut spec.task.container.image.name);
        });
        world.run(5);

        set(&mut world, 1, Availability::Surge);
        for _ in 0..40 {
            world.tick();
            assert!(!nodes_of(&world, "app").is_empty(), "{order:?}");
        }
        assert!(!nodes_of(&world, "app").contains(&1), "{order:?}");

        world.is_repaired = true;
        world.run(30);
        let app = world.service("app");
        let mut live = world.state.tasks_of(app.id).filter(|task| is_live(task));
        assert!(app.unfinished().is_none() && live.all(|task| task.template == app.template));
    }
}

#[test]
fn an_update_that_fits_no_node_neither_refuses_nor_holds_up_a_drain() {
    for order in [UpdateOrder::StopFirst, UpdateOrder::StartFirst] {
        let mut world = with_task("works");
        world.update("app", |spec| {
            spec.update.order = order;
            spec.task.constraints = vec!["node.labels.no==such".parse().unwrap()];
        });
        world.run(3);

        let node = NodeId::new(1);
        let now = world.facts.now;
        let seen = &world.liveness;
        let prediction = predict_drain(&world.state, seen, now, node, Availability::Surge);
        assert_eq!(prediction.unplaced, [], "{order:?}");

        set(&mut world, 1, Availability::Surge);
        for _ in 0..40 {
            world.tick();
            assert!(!nodes_of(&world, "app").is_empty(), "{order:?}");
        }
        assert_eq!(nodes_of(&world, "app"), [2], "{order:?}");
    }
}

#[test]
fn a_drain_moves_the_running_version_while_a_new_one_never_gets_healthy() {
    let mut world = with_task("works");
    world.update("app", |spec| {
        spec.update.order = UpdateOrder::StartFirst;
        "slow".clone_into(&mut spec.task.container.image.name);
    });
    world.run(5);

    set(&mut world, 1, Availability::Surge);
    world.run(100);
    assert_eq!(nodes_of(&world, "app"), [1]);
    world.run(40);
    assert!(matches!(nodes_of(&world, "app")[..], [2 | 3]));
}
