//! Turns and data under the real planner. The first node is the one that stops.

mod situations;

use skep_proto::ids::{NodeId, RaftId, RequestId};
use skep_proto::node::{ManagerStatus, NodeState, Role};
use skep_proto::spec::{Mode, Mount, MountSource, Propagation, ServiceSpec, VolumeUse};

use super::requests::{self, ClientStep, TurnRequest};
use super::*;
use crate::plan::volumes;
use crate::problems::tests::world::{World, spec};
use crate::state::{Stop, VolumeOperation};

const FIRST: NodeId = NodeId::new(1);

fn create(world: &mut World, edit: impl FnOnce(&mut ServiceSpec)) {
    let mut spec = spec("app", "works");
    edit(&mut spec);
    world.create(spec);
    world.run(10);
}

fn mount(spec: &mut ServiceSpec, source: MountSource) {
    spec.task.container.mounts.push(Mount {
        source,
        target: "/data".to_owned(),
        read_only: false,
    });
}

fn with_volume(spec: &mut ServiceSpec) {
    mount(
        spec,
        MountSource::Volume(VolumeUse {
            name: Some("rows".to_owned()),
            ..VolumeUse::default()
        }),
    );
}

fn with_directory(spec: &mut ServiceSpec) {
    mount(
        spec,
        MountSource::Bind {
            path: "/srv/rows".to_owned(),
            propagation: Propagation::default(),
            recursive: true,
        },
    );
}

fn list_volume(world: &mut World) {
    world.edit_node(1, |node| node.description.volumes = vec!["rows".to_owned()]);
}

fn scale(world: &mut World, replicas: u32) {
    world.update("app", |spec| spec.mode = Mode::Replicated { replicas });
    world.run(10);
}

fn promote(world: &mut World, count: u8) {
    for number in 1..=count {
        world.edit_node(number.into(), |node| {
            node.spec.role = Role::Manager;
            node.manager = Some(ManagerStatus {
                raft: RaftId(number.into()),
                address: (node.address, 2377).into(),
            });
        });
        world.voters.reachable.insert(NodeId::new(number.into()));
    }
    world.voters.count = count.into();
}

fn request(world: &mut World, node: u128, stop: Stop, force: bool) {
    let request = TurnRequest {
        id: RequestId::new(node),
        node: NodeId::new(node),
        stop,
        force,
        timeout: Duration::from_secs(200),
        with_image_volumes: BTreeSet::new(),
    };
    world.change(requests::queue(&world.state, request, world.facts.now).unwrap());
}

fn phase(world: &World, node: u128) -> TurnPhase {
    world.state.turn(NodeId::new(node)).unwrap().phase
}

/// Acts as the client of a turn for 20 s, and returns the phase that it has reached.
fn claim(world: &mut World, node: u128) -> TurnPhase {
    for _ in 0..20 {
        let turn = world.state.turn(NodeId::new(node)).unwrap();
        if let Some(operation) = requests::advance(turn, ClientStep::Claim, world.facts.now) {
            world.change(operation);
        }
        world.run(1);
    }
    phase(world, node)
}

/// The nodes on which the service serves.
fn hosts(world: &World) -> Vec<u128> {
    let serves = |number: &u128| {
        costs::serving_slots(&world.state, world.service("app").id, &|node| {
            node.bits() == *number
        }) > 0
    };
    (1..=3).filter(serves).collect()
}

#[test]
fn a_turn_outlives_its_client_and_leader_and_lasts_until_the_manager_votes_again() {
    let mut world = World::new();
    promote(&mut world, 3);
    create(&mut world, |_| {});
    world.boot_id = Some("old".to_owned());
    request(&mut world, 1, Stop::Reboot, false);
    request(&mut world, 2, Stop::Reboot, true);
    assert_eq!(claim(&mut world, 1), TurnPhase::Granted);
    assert_eq!(hosts(&world), [2]);
    assert_eq!(world.state.reloaded(), world.state);

    world.elect();
    world.voters.reachable.remove(&FIRST);
    world.boot_id = Some("new".to_owned());
    assert_eq!(claim(&mut world, 2), TurnPhase::Queued);

    world.voters.reachable.insert(FIRST);
    assert_eq!(claim(&mut world, 2), TurnPhase::Granted);
    assert_eq!(phase(&world, 1), TurnPhase::Succeeded);
}

#[test]
fn a_manager_that_fails_after_the_evacuation_keeps_the_turn_from_being_granted() {
    let mut world = World::new();
    promote(&mut world, 3);
    request(&mut world, 1, Stop::Reboot, false);
    world.run(2);
    assert_eq!(phase(&world, 1), TurnPhase::Ready);

    world.voters.reachable.remove(&NodeId::new(3));
    assert_eq!(claim(&mut world, 1), TurnPhase::Evacuating);
    world.run(200);
    assert!(world.state.turn(FIRST).unwrap().error.contains("quorum"));
}

#[test]
fn a_turn_that_is_not_claimed_or_not_used_fails() {
    let mut world = World::new();
    request(&mut world, 1, Stop::Reboot, false);
    request(&mut world, 2, Stop::Reboot, false);
    world.run(35);
    assert_eq!(phase(&world, 1), TurnPhase::Failed);

    assert_eq!(claim(&mut world, 2), TurnPhase::Granted);
    world.run(200);
    assert_eq!(phase(&world, 2), TurnPhase::Failed);
}

#[test]
fn a_move_whose_new_task_fails_refuses_the_reboot() {
    let mut world = World::new();
    world.is_repaired = true;
    create(&mut world, |spec| {
        "slow".clone_into(&mut spec.task.container.image.name);
        spec.update.progress_deadline = Some(Duration::from_secs(5));
    });
    world.is_repaired = false;

    request(&mut world, 1, Stop::Reboot, false);
    assert_eq!(claim(&mut world, 1), TurnPhase::Failed);
    assert_eq!(hosts(&world), [1]);
}

#[test]
fn a_single_writer_waits_for_its_directory_through_a_shutdown_and_a_slow_turn() {
    for (has_turn, seconds, expected) in [
        (false, 30, vec![]),
        (false, 120, vec![]),
        (true, 120, vec![]),
    ] {
        let mut world = World::new();
        create(&mut world, with_directory);
        if has_turn {
            request(&mut world, 1, Stop::Reboot, false);
            assert_eq!(claim(&mut world, 1), TurnPhase::Granted);
        }

        world.shutting_down.insert(FIRST);
        world.run(1);
        world.turn(1, NodeState::Down);
        world.run(seconds);
        assert_eq!(hosts(&world), expected, "{has_turn} {seconds}");
    }
}

#[test]
fn a_stopped_service_waits_for_a_volume_that_has_vanished() {
    let mut world = World::new();
    create(&mut world, with_volume);
    list_volume(&mut world);
    scale(&mut world, 0);

    let names = vec!["rows".to_owned()];
    world.change(VolumeOperation::Vanished { node: FIRST, names }.into());
    scale(&mut world, 1);
    assert!(hosts(&world).is_empty());

    list_volume(&mut world);
    world.run(5);
    assert_eq!(hosts(&world), [1]);
}

#[test]
fn readers_that_may_miss_the_data_get_a_warning() {
    for (mode, constraint, warns) in [
        (Mode::Replicated { replicas: 1 }, "node.role==worker", false),
        (Mode::Replicated { replicas: 2 }, "node.role==worker", false),
        (
            Mode::Replicated { replicas: 2 },
            "node.hostname==node-1",
            false,
        ),
        (Mode::Global, "node.role==worker", true),
    ] {
        let mut world = World::new();
        create(&mut world, with_volume);
        let mut reader = spec("reader", "works");
        with_volume(&mut reader);
        reader.task.container.mounts[0].read_only = true;
        reader.task.constraints.push(constraint.parse().unwrap());
        reader.mode = mode;
        world.create(reader);

        let warnings = volumes::warnings(&world.state, &world.service("reader")).concat();
        assert_eq!(
            warnings.contains("rows has its data on node-1"),
            warns,
            "{mode:?} {constraint}"
        );
    }
}
