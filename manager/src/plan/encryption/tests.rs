//! Takes a cluster of three nodes through the stages, with the real planner.

use skep_proto::encryption::EncryptionStage::{Off, On, Receiving, Sending};
use skep_proto::node::NodeState;
use skep_proto::spec::{Mode, PortSpec, PublishMode};

use super::*;
use crate::problems::tests::world::{World, spec};

const THIRD: NodeId = NodeId::new(3);

type Edit = fn(&mut EncryptionReport);

fn able_world() -> World {
    let mut world = World::new();
    for number in 1..=3 {
        world.describe_kernel(number, true);
    }
    world
}

/// Returns the reports of all nodes for the current stage. `edit` changes that of node 1.
fn reports(world: &World, edit: Edit) -> EncryptionReports {
    let mut all = world.confirmations();
    edit(all.entry(NodeId::new(1)).or_default());
    all
}

fn advanced(world: &mut World, edit: Edit) -> EncryptionStage {
    if let Some(change) = advance(&world.state, &reports(world, edit)) {
        world.change(change);
    }
    world.state.encryption().stage
}

#[test]
fn a_stage_waits_for_every_confirmation_and_handshake() {
    let mut world = able_world();
    world.set_encryption(true);
    assert_eq!(advanced(&mut world, |report| report.version = 0), Receiving);

    let obstacles: [(Edit, &str); 3] = [
        (|report| report.version -= 1, "has not confirmed"),
        (|report| report.error = "port in use".into(), "port in use"),
        (
            |report| report.awaited = [THIRD].into(),
            "handshake with node-3; allow 4797/udp and 4798/udp",
        ),
    ];
    for (edit, expected) in obstacles {
        assert_eq!(advanced(&mut world, edit), Receiving, "{expected}");
        let shown = waits_for(&world.state, &reports(&world, edit)).concat();
        assert!(
            shown.starts_with("node-1: ") && shown.contains(expected),
            "{shown}"
        );
    }

    assert_eq!(advanced(&mut world, |_| ()), Sending);
    assert_eq!(advanced(&mut world, |report| report.version -= 1), Sending);
    assert_eq!(advanced(&mut world, |_| ()), On);
    assert_eq!(advanced(&mut world, |_| ()), On);
}

#[test]
fn a_node_that_is_down_is_awaited_only_while_its_containers_answer() {
    let mut world = able_world();
    world.set_encryption(true);
    assert_eq!(advanced(&mut world, |_| ()), Receiving);
    world.turn(3, NodeState::Down);
    let no_handshake = |report: &mut EncryptionReport| report.awaited = [THIRD].into();

    world.change(Change::SetServing(THIRD, Some(world.facts.now)));
    assert_eq!(advanced(&mut world, no_handshake), Receiving);
    world.change(Change::SetServing(THIRD, None));
    assert_eq!(advanced(&mut world, no_handshake), Sending);
}

#[test]
fn a_node_that_cannot_encrypt_does_not_keep_encryption_on() {
    let mut world = able_world();
    world.set_encryption(true);
    while advanced(&mut world, |_| ()) != On {}
    world.describe_kernel(2, false);

    world.set_encryption(false);
    let broken = |report: &mut EncryptionReport| {
        (report.error, report.awaited) = ("port in use".into(), [THIRD].into());
    };
    for expected in [Sending, Receiving, Off] {
        assert_eq!(advanced(&mut world, broken), expected);
    }
}

#[test]
fn a_request_is_refused_with_the_reason() {
    let refusal = |world: &World| request(&world.state, true).unwrap_err().to_string();

    let mut world = able_world();
    world.describe_kernel(2, false);
    world.edit_node(3, |node| node.description.level = 7);
    let text = refusal(&world);
    assert!(
        text.contains("node-2: its kernel lacks WireGuard"),
        "{text}"
    );
    assert!(text.contains("node-3: its release is too old"), "{text}");

    let mut world = able_world();
    let mut service = spec("vpn", "works");
    service.ports.push(PortSpec {
        protocol: Protocol::Udp,
        target: 1,
        published: Some(4798),
        mode: PublishMode::Host,
        address: None,
    });
    world.create(service);
    world.run(1);
    assert!(refusal(&world).contains("4798/udp, which service vpn publishes"));
}

#[test]
fn a_node_that_loses_wireguard_gets_no_task() {
    let mut world = able_world();
    world.set_encryption(true);
    while advanced(&mut world, |_| ()) != On {}
    world.describe_kernel(2, false);
    world.edit_node(3, |node| node.description.level = 7);

    let mut service = spec("web", "works");
    service.mode = Mode::Global;
    world.create(service);
    world.run(2);
    let nodes = Vec::from_iter(world.state.tasks().filter_map(|task| task.node));
    assert_eq!(nodes, [NodeId::new(1)]);
}

#[test]
fn a_public_address_turns_encryption_on_unless_a_user_has_turned_it_off() {
    let public = IpAddr::from([203, 0, 113, 1]);
    for allows_cleartext in [false, true] {
        let mut world = able_world();
        assert!(!is_needed(&world.state, None) && is_needed(&world.state, Some(public)));
        if allows_cleartext {
            world.set_encryption(false);
        }

        world.edit_node(1, |node| node.address = IpAddr::from([203, 0, 113, 1]));
        for _ in 0..4 {
            advanced(&mut world, |_| ());
        }
        let expected = if allows_cleartext { Off } else { On };
        assert_eq!(world.state.encryption().stage, expected);
    }
}
