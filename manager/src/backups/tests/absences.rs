//! Backups on a node that comes and goes.

use super::*;

#[test]
fn a_backup_fails_once_its_node_has_kept_going_down_for_a_minute() {
    let mut world = new_world();
    skip_hours(&mut world, 24);

    for expected in [None, Some("node node-1 is down")] {
        for _ in 0..6 {
            world.turn(1, NodeState::Down);
            world.run(5);
            world.turn(1, NodeState::Up);
            world.run(2);
        }
        let last = record(&world).last.clone();
        assert_eq!(last.map(|run| run.error).as_deref(), expected);
    }
}

#[test]
fn the_removal_of_a_node_is_saved_at_once() {
    let mut world = new_world();
    let node = world.state.node(NodeId::new(2)).unwrap().clone();
    world.change(crate::state::Change::DeleteNode {
        node: node.id,
        version: node.version,
    });

    world.run(5);
    assert_eq!(calls(&world), [save(CLUSTER, 2)]);
    serve(&mut world);
    world.run(30);
    assert_eq!(calls(&world), []);
}
