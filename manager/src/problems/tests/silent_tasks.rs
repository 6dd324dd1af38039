//! Tasks that have never answered the probes of another node.

use skep_proto::node::NodeState;
use skep_proto::spec::ContainerSpec;

use super::world::{World, spec};

#[test]
fn a_task_that_has_never_answered_counts_unless_it_can_ignore_pings() {
    type Edit = fn(&mut ContainerSpec);
    let cases: [(Edit, bool); 4] = [
        (|_| {}, true),
        (|spec| spec.privileges.privileged = true, false),
        (
            |spec| spec.privileges.cap_add.push("NET_ADMIN".to_owned()),
            false,
        ),
        (
            |spec| {
                spec.sysctls = [("net.ipv4.icmp_echo_ignore_all".to_owned(), "1".to_owned())].into()
            },
            false,
        ),
    ];
    for (index, (edit, counts)) in cases.into_iter().enumerate() {
        let (mut world, mut spec) = (World::new(), spec("app", "works"));
        edit(&mut spec.task.container);
        world.create(spec);
        world.run(3);
        let task = world.state.tasks().next().unwrap().clone();
        let host = task.node.unwrap().bits();

        world.probes(host % 3 + 1).silent_tasks = vec![task.id];
        world.tick();
        assert_eq!(
            world.names() == ["peers-unreachable"],
            counts,
            "case {index}"
        );

        world.turn(host, NodeState::Down);
        world.tick();
        assert_eq!(world.names(), ["node-down"], "case {index}");
    }
}
