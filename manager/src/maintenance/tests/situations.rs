//! One table of situations, against every way to take a node out.

use skep_proto::assignment::TaskData;
use skep_proto::drill::{DrillKind, Fill};
use skep_proto::image::{Digest, Image};
use skep_proto::node::{MEMORY_LIMIT_LABEL, NodeState};
use skep_proto::spec::{RestartCondition, UpdateOrder};
use skep_proto::volume_move::{MovePhase, VolumeMove};

use super::*;
use crate::drills::{self, DrillOptions, Target, Variant};
use crate::plan::stop::Conditions;
use crate::plan::{Liveness, volume_move};
use crate::state::{Change, VolumeOperation};
use crate::volumes::moves;

/// `node reboot` and `node maintain`, `swarm upgrade`, `node drain`, `node uninstall`, and a drill or a shutdown.
const STOPS: [Stop; 5] = [
    Stop::Reboot,
    Stop::DaemonRestart,
    Stop::Drain,
    Stop::Removal,
    Stop::Outage,
];

type Situation = fn(&mut World);

/// The kind of cost, its effect in each of [`STOPS`], and whether a drill runs.
#[rustfmt::skip]
const TABLE: [(Situation, Kind, &str); 20] = [
    (three_managers,     Kind::Quorum,   "-      -    -      -      -      runs"),
    (one_manager_down,   Kind::Quorum,   "wait   wait -      forbid wait   refused"),
    (only_manager,       Kind::Quorum,   "warn   warn -      forbid warn   refused"),
    (fenced_elsewhere,   Kind::Fencing,  "warn   warn -      -      warn   refused"),
    (last_witness,       Kind::Fencing,  "wait   wait -      -      wait   refused"),
    (another_turn,       Kind::Turn,     "wait   wait warn   wait   wait   refused"),
    (two_replicas,       Kind::Service,  "-      -    -      -      -      runs"),
    (one_replica,        Kind::Service,  "move   -    -      -      refuse refused"),
    (paused_update,      Kind::Service,  "move   -    -      -      refuse refused"),
    (pinned,             Kind::Service,  "warn   -    refuse refuse refuse refused"),
    (job,                Kind::Job,      "wait   -    wait   wait   wait   refused"),
    (never_restarted,    Kind::Task,     "refuse -    refuse refuse refuse refused"),
    (database,           Kind::Volume,   "warn   -    refuse refuse warn   refused"),
    (stopped_database,   Kind::Volume,   "warn   -    warn   refuse warn   runs"),
    (distant_reader,     Kind::Volume,   "-      -    -      -      -      runs"),
    (distant_reader,     Kind::Data,     "-      -    warn   warn   -      runs"),
    (bind_mount,         Kind::Data,     "warn   -    refuse refuse warn   refused"),
    (share,              Kind::Data,     "-      -    -      -      -      refused"),
    (last_copy_of_image, Kind::Image,    "warn   -    warn   wait   warn   runs"),
    (volume_in_transit,  Kind::Transfer, "wait   wait warn   wait   wait   refused"),
];

fn three_managers(world: &mut World) {
    promote(world, 3);
}

fn one_manager_down(world: &mut World) {
    promote(world, 3);
    world.voters.reachable.remove(&NodeId::new(3));
}

fn only_manager(world: &mut World) {
    promote(world, 1);
}

fn fenced_elsewhere(world: &mut World) {
    promote(world, 1);
    create(world, |spec| {
        spec.task.fenced = true;
        spec.task
            .constraints
            .push("node.hostname==node-2".parse().unwrap());
    });
}

fn last_witness(world: &mut World) {
    promote(world, 1);
    for node in 1..=3 {
        world.edit_node(node, |node| node.description.listen_port = Some(2377));
    }
    create(world, |spec| {
        spec.task
            .constraints
            .push("node.hostname==node-2".parse().unwrap());
    });
    let data = TaskData {
        lease: Some(world.state.witnesses().map(|node| node.id).collect()),
        ..TaskData::default()
    };
    let task = world.state.tasks().next().unwrap().id;
    world.change(VolumeOperation::TaskData(task, data).into());
    world.turn(3, NodeState::Down);
}

fn another_turn(world: &mut World) {
    request(world, 2, Stop::Reboot, false);
    claim(world, 2);
}

fn two_replicas(world: &mut World) {
    create(world, |spec| spec.mode = Mode::Replicated { replicas: 2 });
}

fn one_replica(world: &mut World) {
    create(world, |_| {});
}

fn paused_update(world: &mut World) {
    create(world, |spec| {
        spec.update.order = UpdateOrder::StartFirst;
        spec.update.progress_deadline = Some(Duration::from_secs(5));
        spec.update.failure_action = skep_proto::spec::FailureAction::Pause;
    });
    world.set_image("app", "slow");
    world.run(20);
    assert!(world.service("app").unfinished().unwrap().state.paused());
    assert_eq!(hosts(world), [1]);
}

#[test]
fn reservations_exceed_the_limit_of_a_node_only_if_no_other_fits() {
    for (limited, expected) in [(2, 3), (3, 1)] {
        let mut world = World::new();
        for number in 1..=3 {
            world.edit_node(number, |node| {
                node.description.resources.memory = 8 << 30;
                let limit = (MEMORY_LIMIT_LABEL.to_owned(), (1 << 30).to_string());
                node.description
                    .labels
                    .extend((number <= limited).then_some(limit));
            });
        }
        create(&mut world, |spec| spec.task.reservations.memory = 2 << 30);
        assert_eq!(hosts(&world), [expected]);
    }
}

fn pinned(world: &mut World) {
    create(world, |spec| {
        spec.task
            .constraints
            .push("node.hostname==node-1".parse().unwrap())
    });
}

fn job(world: &mut World) {
    create(world, |spec| spec.mode = Mode::GlobalJob);
}

fn never_restarted(world: &mut World) {
    create(world, |spec| {
        spec.task.restart.condition = RestartCondition::None
    });
}

fn database(world: &mut World) {
    create(world, with_volume);
    list_volume(world);
}

fn stopped_database(world: &mut World) {
    database(world);
    scale(world, 0);
}

fn distant_reader(world: &mut World) {
    let mut writer = spec("db", "works");
    with_volume(&mut writer);
    writer
        .task
        .constraints
        .push("node.hostname==node-2".parse().unwrap());
    world.create(writer);
    world.run(3);
    create(world, |spec| {
        with_volume(spec);
        spec.task.container.mounts[0].read_only = true;
        spec.mode = Mode::Replicated { replicas: 3 };
        // Otherwise they would follow the writer.
        spec.task
            .constraints
            .push("node.hostname!=node-2".parse().unwrap());
    });
    list_volume(world);
}

#[test]
fn a_drain_moves_no_copy_that_only_readers_have() {
    for (situation, moves) in [(database as Situation, true), (distant_reader, false)] {
        let state = world_in(situation).state;
        assert_eq!(
            moves::next_to_drain(&state, state.node(FIRST).unwrap(), &[]).is_some(),
            moves
        );
    }
}

#[test]
fn no_volume_moves_to_a_node_in_its_turn() {
    let mut world = world_in(database);
    another_turn(&mut world);
    let request = moves::MoveRequest {
        id: 1,
        name: "rows",
        from: world.state.node(FIRST).unwrap(),
        to: Some(NodeId::new(2)),
        shared: &[],
    };
    let error = moves::prepare(
        &world.state,
        request,
        Conditions::without_leader(world.facts.now),
    )
    .unwrap_err();
    assert!(error.contains("maintenance turn"), "{error}");
}

fn bind_mount(world: &mut World) {
    create(world, with_directory);
}

fn share(world: &mut World) {
    for number in 1..=3 {
        let label = skep_proto::shares::label("nas:/srv", "/srv", "nfs4", "rw");
        world.edit_node(number, |node| node.description.labels.extend(label));
    }
    bind_mount(world);
}

fn digest() -> Digest {
    format!("sha256:{}", "1".repeat(64)).parse().unwrap()
}

fn last_copy_of_image(world: &mut World) {
    world.change(Change::PutImage(Arc::new(Image {
        name: "works".to_owned(),
        digest: digest(),
        size: 1,
        named_by: None,
    })));
    create(world, |spec| {
        spec.mode = Mode::Replicated { replicas: 0 };
        spec.task.container.image.digest = Some(digest());
    });
}

fn volume_in_transit(world: &mut World) {
    let record = VolumeMove {
        id: 1,
        volumes: vec!["rows".to_owned()],
        shared: Vec::new(),
        from: NodeId::new(2),
        to: FIRST,
        phase: MovePhase::Copying,
        started: world.facts.now,
        since: world.facts.now,
        error: String::new(),
    };
    world.change(volume_move::edited(&world.state, |moves| moves.push(record)).unwrap());
}

fn world_in(situation: Situation) -> World {
    let mut world = World::new();
    situation(&mut world);
    world
}

fn name(effect: Effect) -> &'static str {
    match effect {
        Effect::Warn => "warn",
        Effect::Move(_) | Effect::Moving => "move",
        Effect::Wait => "wait",
        Effect::Refuse => "refuse",
        Effect::Forbid => "forbid",
    }
}

#[test]
fn every_command_names_the_same_cost() {
    let mut liveness = Liveness::default();
    liveness.nodes.entry(FIRST).or_default().images = Arc::new([digest()].into());

    for (row, (situation, kind, expected)) in TABLE.into_iter().enumerate() {
        let world = world_in(situation);
        let conditions = Conditions::without_leader(world.facts.now);
        let facts = Facts {
            conditions,
            liveness: &liveness,
            voters: &world.voters,
        };
        let mut found = Vec::from(STOPS.map(|stop| {
            let costs = costs::of(&world.state, facts, FIRST, stop);
            costs
                .iter()
                .find(|cost| cost.kind == kind)
                .map_or("-", |cost| name(cost.effect))
        }));

        let options = DrillOptions {
            kind: DrillKind::Node,
            target: Some(Target::Node(FIRST)),
            fill: Fill::default(),
            lasts: Duration::from_secs(15),
            asked_on: None,
            leader: NodeId::new(2),
            voters: world.voters.clone(),
        };
        let drill = drills::assess(
            &world.state,
            &liveness,
            conditions,
            &options,
            Variant::Reboot,
        )
        .unwrap();
        found.push(if drill.refusals.is_empty() {
            "runs"
        } else {
            "refused"
        });
        assert_eq!(
            found,
            Vec::from_iter(expected.split_whitespace()),
            "row {row}"
        );
    }
}

#[test]
fn every_turn_does_what_its_plan_says() {
    // The leader of this world gets no reports of images.
    for (situation, kind, effects) in TABLE
        .into_iter()
        .filter(|(_, kind, _)| *kind != Kind::Image)
    {
        let columns = STOPS.into_iter().zip(effects.split_whitespace());
        for (stop, effect) in
            columns.filter(|(stop, _)| !matches!(stop, Stop::Drain | Stop::Outage))
        {
            for force in [false, true] {
                let expected = match effect {
                    "forbid" => TurnPhase::Failed,
                    // It is also the only manager.
                    _ if kind == Kind::Fencing && stop == Stop::Removal => TurnPhase::Failed,
                    "refuse" if !force => TurnPhase::Failed,
                    "wait" if !force || kind == Kind::Turn => TurnPhase::Queued,
                    _ => TurnPhase::Granted,
                };
                let mut world = world_in(situation);
                request(&mut world, 1, stop, force);
                assert_eq!(
                    claim(&mut world, 1),
                    expected,
                    "{kind:?} {stop:?} {effect} {force}"
                );
            }
        }
    }
}
