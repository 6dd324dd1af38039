//! Standby copies under the real planner. The database starts on the first node.

use std::sync::Arc;

use skep_proto::assignment::{TaskData, TaskLease};
use skep_proto::ids::{NodeId, RequestId, TaskId};
use skep_proto::node::{Availability, Node, NodeState};
use skep_proto::option::{STANDBY, STANDBY_FAILOVER};
use skep_proto::spec::{Mount, MountSource, ServiceSpec, VolumeUse};
use skep_proto::task::{Task, TaskState, TaskStatus};

use super::*;
use crate::decision::{CallError, ErrorKind, MoveStep};
use crate::dispatch::assign::assign;
use crate::maintenance::requests::{self, TurnRequest};
use crate::problems::tests::world::{World, spec};
use crate::state::{Change, Entry, StandbyCapture, Stop, VolumeUser};

fn world_with(edit: impl FnOnce(&mut ServiceSpec)) -> World {
    let mut world = World::new();
    set_up(&mut world, edit);
    world
}

pub(crate) fn set_up(world: &mut World, edit: impl FnOnce(&mut ServiceSpec)) {
    let mut spec = spec("db", "works");
    spec.task.container.mounts.push(Mount {
        source: MountSource::Volume(VolumeUse {
            name: Some("rows".to_owned()),
            ..VolumeUse::default()
        }),
        target: "/data".to_owned(),
        read_only: false,
    });
    spec.labels.insert(STANDBY.label.into(), "5s".into());
    edit(&mut spec);
    world.create(spec);
    world.run(10);
    list_volume(world, 1);
    refresh(world, 5);
    assert_eq!(copies(world), [(2, true)]);
}

fn list_volume(world: &mut World, node: u128) {
    world.edit_node(node, |node| {
        node.description.volumes = vec!["rows".to_owned()]
    });
}

/// Ends the running calls for which `respond` has an output.
fn serve(world: &mut World, respond: impl Fn(&World, &Call) -> Option<Result<Output, CallError>>) {
    for (id, call) in world.calls.clone() {
        if let Some(result) = respond(world, &call) {
            world.calls.remove(&id);
            world.decider.call_ended(&id, result, world.facts.now);
        }
    }
    world.run(1);
}

/// Lets all refreshes succeed for some seconds.
pub(crate) fn refresh(world: &mut World, seconds: u64) {
    refresh_taking(world, seconds, Duration::ZERO);
}

/// The same with refreshes that claim to have taken some time.
fn refresh_taking(world: &mut World, seconds: u64, duration: Duration) {
    for _ in 0..seconds {
        serve(world, |world, call| {
            let capture = StandbyCapture {
                at: world.facts.now,
                wall: world.facts.wall,
                origin: 1,
                duration,
            };
            let output = Output::Standby(StandbyOutput::Refreshed(capture, Duration::ZERO));
            matches!(call, Call::Standby(_, StandbyStep::Refresh(_))).then_some(Ok(output))
        });
    }
}

fn install(world: &mut World, was_found: bool) {
    let output = Output::Standby(StandbyOutput::Installed(was_found));
    serve(world, |_, call| {
        matches!(call, Call::Standby(_, StandbyStep::Install)).then(|| Ok(output.clone()))
    });
    world.run(5);
}

/// The node of each active copy, and whether that has data.
fn copies(world: &World) -> Vec<(u128, bool)> {
    let active = standby_copy::active(&world.state);
    active
        .map(|copy| (copy.node.bits(), copy.capture.is_some()))
        .collect()
}

fn running_on(world: &World) -> Vec<u128> {
    let tasks = world.state.tasks();
    let running = tasks.filter(|task| [task.desired, task.status.state] == [TaskState::Running; 2]);
    running.filter_map(|task| Some(task.node?.bits())).collect()
}

/// Promotes the copy of a machine that is declared to be off.
fn promote(world: &mut World) {
    let copy = standby_copy::promotable(&world.state, "rows").unwrap();
    let off = fence::declare_off(&world.state, copy, world.facts.wall);
    let outcome = world.apply(standby::promotion(&world.state, copy, world.facts.now).with(off));
    assert!(outcome.is_fully_applied(), "{outcome:?}");
    world.run(5);
}

#[test]
fn a_promoted_copy_is_installed_only_once_the_lease_of_the_old_task_has_expired() {
    let mut world = world_with(|_| {});
    for node in 1..=3 {
        world.edit_node(node, |node| node.description.listen_port = Some(2377));
    }
    let task = world.state.tasks().next().unwrap().id;
    assert!(
        assign(&world.state, NodeId::new(1), 1).tasks[&task]
            .lease()
            .is_some()
    );
    world.turn(1, NodeState::Down);
    let is_unstoppable = |world: &World| {
        fence::unstoppable_writer(&world.state, world.state.standbys().next().unwrap()).is_some()
    };
    assert!(
        is_unstoppable(&world),
        "its node has not confirmed the lease"
    );
    confirm_lease(&mut world, task);
    assert!(!is_unstoppable(&world));

    // Another node passes its requests on, for longer than the managers wait for its own.
    for node in [2, 3] {
        let seen = world.liveness.nodes.entry(NodeId::new(node)).or_default();
        (seen.session, seen.is_steady) = (SessionState::Open, true);
    }
    world.liveness.leases.insert(task);
    world.run(90);
    assert!(fence::grants(&world.state, NodeId::new(3), task));

    let copy = standby_copy::promotable(&world.state, "rows").unwrap();
    assert!(fence::awaits_lease(&world.state, copy));
    world.apply(standby::promotion(&world.state, copy, world.facts.now));
    assert!(!fence::grants(&world.state, NodeId::new(3), task));
    install(&mut world, true);
    assert_eq!(running_on(&world), [0; 0]);

    // Without a majority of witnesses, the node may have prolonged the lease itself.
    world.liveness.leases.clear();
    for (is_steady, running) in [(false, &[][..]), (true, &[2])] {
        world
            .liveness
            .nodes
            .get_mut(&NodeId::new(3))
            .unwrap()
            .is_steady = is_steady;
        world.run(5);
        install(&mut world, true);
        list_volume(&mut world, 2);
        world.run(5);
        assert_eq!(running_on(&world), running);
    }
}

fn lease_of(world: &World, task: TaskId) -> Option<TaskLease> {
    let assignment = assign(&world.state, NodeId::new(1), 1);
    assignment.tasks[&task].lease().cloned()
}

fn report(world: &mut World, task: TaskId, nodes: Vec<NodeId>) {
    let data = TaskData {
        lease: Some(nodes),
        ..TaskData::default()
    };
    world.change(VolumeOperation::TaskData(task, data).into());
}

fn confirm_lease(world: &mut World, task: TaskId) {
    report(world, task, lease_of(world, task).unwrap().report);
}

/// A database on node 1 whose lease three nodes can prolong.
fn leased_world() -> (World, TaskId) {
    let mut world = world_with(|_| {});
    for node in [1, 2, 3] {
        world.edit_node(node, |node| node.description.listen_port = Some(2377));
    }
    let task = world.state.tasks().next().unwrap().id;
    confirm_lease(&mut world, task);
    assert_eq!(world.state.reloaded(), world.state);
    (world, task)
}

fn join(world: &mut World, id: u128) {
    let mut node = Node::clone(world.state.node(NodeId::new(3)).unwrap());
    (node.id, node.version) = (NodeId::new(id), 0);
    node.number += u16::try_from(id).unwrap();
    node.description.hostname = format!("node-{id}");
    world.change(Change::PutNode(Arc::new(node)));
    assert!(world.state.node(NodeId::new(id)).is_some());
}

fn expires_beside(mut world: World, steady: &[u128]) -> bool {
    world.turn(1, NodeState::Down);
    for node in steady {
        let seen = world.liveness.nodes.entry(NodeId::new(*node)).or_default();
        (seen.session, seen.is_steady) = (SessionState::Open, true);
    }
    world.run(30);
    let copy = world.state.standbys().next().unwrap();
    fence::writers(&world.state, copy).next().is_none()
}

#[test]
fn only_the_witnesses_that_the_lost_node_has_confirmed_count() {
    for (is_confirmed, steady, has_expired) in [
        (false, &[2, 4, 5][..], false),
        (false, &[2, 3], true),
        (true, &[2, 4, 5], true),
        (true, &[2, 3], false),
    ] {
        let (mut world, task) = leased_world();
        join(&mut world, 4);
        let outdated = lease_of(&world, task).unwrap().report;
        join(&mut world, 5);
        report(&mut world, task, outdated);
        let lease = lease_of(&world, task).unwrap();
        assert_eq!((lease.witnesses.len(), lease.voters), (2, 5));
        if is_confirmed {
            confirm_lease(&mut world, task);
            assert_eq!(lease_of(&world, task).unwrap().witnesses.len(), 4);
        }
        assert_eq!(expires_beside(world, steady), has_expired, "{steady:?}");
    }
}

#[test]
fn a_witness_that_was_removed_after_the_cut_may_still_prolong_the_lease() {
    let (mut world, task) = leased_world();
    join(&mut world, 4);
    confirm_lease(&mut world, task);
    let removed = world.state.node(NodeId::new(4)).unwrap().clone();
    world.change(Change::DeleteNode {
        node: removed.id,
        version: removed.version,
    });
    assert!(!expires_beside(world, &[2, 3]));
}

#[test]
fn the_removal_of_a_lost_half_of_the_nodes_ends_no_lease() {
    let (mut world, task) = leased_world();
    join(&mut world, 4);
    confirm_lease(&mut world, task);
    for node in [2, 3] {
        let seen = world.liveness.nodes.entry(NodeId::new(node)).or_default();
        (seen.session, seen.is_steady) = (SessionState::Open, true);
    }
    world.turn(1, NodeState::Down);
    world.turn(4, NodeState::Down);
    let stranded =
        |world: &World, node| fence::stranded_without(&world.state, NodeId::new(node)).count();

    for (node, needs_force) in [(1, false), (4, true)] {
        assert_eq!(stranded(&world, node) > 0, needs_force, "{node}");
        let removed = world.state.node(NodeId::new(node)).unwrap().clone();
        assert!(fence::end_stranded(&world.state, removed.id, world.facts.wall).is_empty());
        world.change(Change::DeleteNode {
            node: removed.id,
            version: removed.version,
        });
        world.run(60);
        assert!(!world.state.task(task).unwrap().status.state.ended());
        assert!(fence::awaits_lease(
            &world.state,
            world.state.standbys().next().unwrap()
        ));
    }
    let copy = standby_copy::promotable(&world.state, "rows").unwrap();
    assert!(fence::unstoppable_writer(&world.state, copy).is_some());
    promote(&mut world);
    assert!(world.state.task(task).unwrap().status.state.ended());
}

#[test]
fn the_stated_loss_covers_the_time_in_which_the_task_had_its_lease() {
    let (mut world, task) = leased_world();
    let later =
        |world: &World| fence::later_writes(&world.state, world.state.standbys().next().unwrap());
    for node in [2, 3] {
        let seen = world.liveness.nodes.entry(NodeId::new(node)).or_default();
        (seen.session, seen.is_steady) = (SessionState::Open, true);
    }
    world.liveness.leases.insert(task);
    world.turn(1, NodeState::Down);
    world.run(50);
    assert_eq!(later(&world), None);

    world.liveness.leases.clear();
    world.run(100);
    assert!((50..55).contains(&later(&world).unwrap().as_secs()));
}

#[test]
fn a_drain_ends_a_leased_task_only_once_no_witness_can_prolong_it() {
    for (steady, has_expired) in [(&[2][..], false), (&[2, 3], true)] {
        let (mut world, _) = leased_world();
        world.turn(1, NodeState::Down);
        world.edit_node(1, |node| node.spec.availability = Availability::Drain);
        assert_eq!(expires_beside(world, steady), has_expired);
    }
}

#[test]
fn a_lease_ends_after_its_standby_copy_once_the_node_has_confirmed_that() {
    let (mut world, task) = leased_world();
    world.update("db", |spec| drop(spec.labels.remove(STANDBY.label)));
    world.run(10);
    assert_eq!(lease_of(&world, task).unwrap().report, []);

    let before = world.state.clone();
    confirm_lease(&mut world, task);
    assert_eq!(lease_of(&world, task), None);
    assert!(world.state.concerned_since(&before).has(NodeId::new(1)));
    // Its daemon may have died before it has ended the lease.
    assert!(fence::grants(&world.state, NodeId::new(3), task));
}

#[test]
fn a_drain_does_not_say_that_a_lost_source_is_off() {
    let mut world = world_with(|_| {});
    world.turn(1, NodeState::Down);
    world.edit_node(1, |node| node.spec.availability = Availability::Drain);
    world.run(30);
    let copy = standby_copy::promotable(&world.state, "rows").unwrap();
    assert!(fence::unstoppable_writer(&world.state, copy).is_some());
}

#[test]
fn a_copy_on_a_lost_node_ends_only_once_its_replacement_has_the_data() {
    let mut world = world_with(|_| {});
    world.turn(2, NodeState::Down);
    world.run(50);
    assert_eq!(copies(&world), [(2, true)]);

    world.run(90);
    assert_eq!(copies(&world), [(2, true), (3, false)]);
    assert!(world.names().contains(&"standby-stale"));
    assert_eq!(world.state.reloaded(), world.state);

    refresh(&mut world, 3);
    assert_eq!(copies(&world), [(3, true)]);
    assert!(!world.names().contains(&"standby-stale"));
}

#[test]
fn a_promotion_survives_its_leader_and_the_return_of_the_source() {
    let mut world = world_with(|_| {});
    let refusal = standby_copy::promotable(&world.state, "rows").unwrap_err();
    assert!(refusal.to_string().contains("skep volume move rows"));

    world.turn(1, NodeState::Down);
    world.run(300);
    assert!(world.names().contains(&"standby-available"));
    promote(&mut world);
    world.elect();
    world.turn(1, NodeState::Up);
    world.run(10);
    assert_eq!(running_on(&world), [0; 0]);

    install(&mut world, true);
    list_volume(&mut world, 2);
    refresh(&mut world, 5);
    assert_eq!(running_on(&world), [2]);
    assert_eq!(copies(&world), [(1, true)]);
    assert!(world.state.volume("rows").unwrap().copies[&NodeId::new(1)].outdated);
}

#[test]
fn a_promotion_is_refused_if_the_source_has_returned_since_the_decision() {
    let mut world = world_with(|_| {});
    world.turn(1, NodeState::Down);
    let copy = standby_copy::promotable(&world.state, "rows").unwrap();
    let entry = standby::promotion(&world.state, copy, world.facts.now);
    world.turn(1, NodeState::Up);
    assert!(!world.apply(entry).is_fully_applied());
    assert_eq!(running_on(&world), [1]);
}

#[test]
fn a_plan_from_before_a_choice_places_no_task_on_the_old_copy() {
    for is_truncated in [false, true] {
        let mut world = world_with(|_| {});
        list_volume(&mut world, 3);
        let old = world.state.tasks().next().unwrap().clone();
        let stale = Entry {
            looked: (!is_truncated).then(|| world.state.applied()),
            changes: vec![Change::PutTask(Arc::new(Task {
                id: TaskId::new(77),
                version: 0,
                status: TaskStatus::of(TaskState::Assigned, world.facts.wall),
                ..Task::clone(&old)
            }))],
            ..Entry::default()
        };
        let choice = VolumeOperation::Use {
            name: "rows".to_owned(),
            node: NodeId::new(3),
            users: vec![VolumeUser::new("db", old.slot)],
            empty: false,
        };
        world.change(choice.into());

        assert!(!world.apply(stale).is_fully_applied());
        world.run(10);
        assert_eq!(running_on(&world), [3]);
    }
}

#[test]
fn the_removal_of_an_outdated_copy_starts_no_waiting_slot_on_an_empty_volume() {
    let mut world = world_with(|_| {});
    world.turn(1, NodeState::Down);
    promote(&mut world);
    install(&mut world, true);
    list_volume(&mut world, 2);
    world.turn(1, NodeState::Up);
    world.run(5);
    assert_eq!(running_on(&world), [2]);

    world.turn(2, NodeState::Down);
    let node = NodeId::new(2);
    let version = world.state.node(node).unwrap().version;
    world.change(Change::DeleteNode { node, version });
    world.run(5);
    world.edit_node(1, |node| node.description.volumes.clear());
    world.run(60);
    assert_eq!(running_on(&world), [0; 0]);
    assert_eq!(world.state.reloaded(), world.state);
}

#[test]
fn an_orphaned_task_is_told_to_stop_without_a_drain() {
    let mut world = world_with(|_| {});
    let task = world.state.tasks().next().unwrap().id;
    world.turn(1, NodeState::Down);
    let status = TaskStatus::of(TaskState::Orphaned, world.facts.wall);
    world.change(Change::Observed { task, status });
    world.turn(1, NodeState::Up);
    world.run(20);

    let assigned = &assign(&world.state, NodeId::new(1), 1).tasks[&task];
    assert!(assigned.desired > TaskState::Running && assigned.drained);
}

#[test]
fn no_task_starts_if_the_node_has_lost_the_promoted_copy() {
    for has_older_copy in [false, true] {
        let mut world = world_with(|_| {});
        if has_older_copy {
            list_volume(&mut world, 2);
        }
        world.turn(1, NodeState::Down);
        promote(&mut world);
        install(&mut world, false);
        world.run(60);
        assert_eq!(running_on(&world), [0; 0]);
        assert!(
            world.names().contains(&"volume-wait"),
            "{:?}",
            world.names()
        );
    }
}

#[test]
fn the_leader_promotes_only_a_young_copy_of_a_fenced_service_that_asks_for_it() {
    for (asks, is_fenced, idle_seconds, promotes) in [
        (true, true, 0, true),
        (false, true, 0, false),
        (true, false, 0, false),
        (true, true, 40, false),
    ] {
        let mut world = world_with(|spec| {
            spec.task.fenced = is_fenced;
            spec.lost_after = Some(Duration::from_secs(10));
            spec.labels
                .extend(asks.then(|| (STANDBY_FAILOVER.label.into(), "30s".into())));
        });
        world.run(idle_seconds);
        world.turn(1, NodeState::Down);
        world.run(20);
        assert_eq!(copies(&world), [(2, true)], "the lease has not ended");

        world.run(20);
        install(&mut world, true);
        assert_eq!(
            running_on(&world) == [2],
            promotes,
            "{asks} {is_fenced} {idle_seconds}"
        );
    }
}

#[test]
fn a_copy_outlives_its_service_while_the_source_is_lost() {
    let mut world = world_with(|_| {});
    world.turn(1, NodeState::Down);
    let mut service = skep_proto::service::Service::clone(&world.service("db"));
    service.removed = Some(world.facts.now);
    world.change(Change::PutService(service.into()));
    world.run(10);
    assert_eq!(copies(&world), [(2, true)]);

    world.turn(1, NodeState::Up);
    world.run(10);
    assert_eq!(copies(&world), []);
}

#[test]
fn a_reboot_waits_for_the_switch_and_fails_with_it() {
    for succeeds in [true, false] {
        let mut world = world_with(|_| {});
        let request = TurnRequest {
            id: RequestId::new(1),
            node: NodeId::new(1),
            stop: Stop::Reboot,
            force: false,
            timeout: Duration::from_secs(200),
            with_image_volumes: BTreeSet::new(),
        };
        world.change(requests::queue(&world.state, request, world.facts.now).unwrap());
        let phase = |world: &World| world.state.turn(NodeId::new(1)).unwrap().phase;
        world.run(5);
        assert_eq!(phase(&world), TurnPhase::Evacuating);

        for _ in 0..5 {
            serve(&mut world, |_, call| match call {
                Call::Move(_, MoveStep::Finish) if !succeeds => {
                    Some(Err(CallError::new(ErrorKind::Refused, "no space")))
                }
                Call::Move(_, MoveStep::Copy | MoveStep::Finish | MoveStep::Reopen) => {
                    Some(Ok(Output::PhaseDone))
                }
                _ => None,
            });
        }
        if succeeds {
            list_volume(&mut world, 2);
            world.run(2);
            assert_eq!(
                phase(&world),
                TurnPhase::Evacuating,
                "the new task has not proved itself"
            );
        }
        refresh(&mut world, 12);

        let expected = if succeeds {
            (TurnPhase::Ready, 2, 1)
        } else {
            (TurnPhase::Failed, 1, 2)
        };
        assert_eq!(phase(&world), expected.0);
        assert_eq!(running_on(&world), [expected.1]);
        assert_eq!(copies(&world), [(expected.2, true)]);
    }
}

#[test]
fn a_copy_leaves_a_drained_node() {
    let mut world = world_with(|_| {});
    world.edit_node(2, |node| node.spec.availability = Availability::Drain);
    refresh(&mut world, 8);
    assert_eq!(copies(&world), [(3, true)]);
}

#[test]
fn a_predicted_loss_promotes_a_copy_that_outlasts_it() {
    let mut world = world_with(|_| {});
    for node in 1..=3 {
        world.edit_node(node, |node| node.description.listen_port = Some(2377));
        let seen = world.liveness.nodes.entry(NodeId::new(node)).or_default();
        seen.session = SessionState::Open;
    }
    let task = world.state.tasks().next().unwrap().id;
    confirm_lease(&mut world, task);
    world.liveness.leases.insert(task);

    let predict = |nodes: &[u128]| {
        let lost = nodes.iter().copied().map(NodeId::new).collect();
        crate::plan::predict_loss(&world.state, &world.liveness, world.facts.now, &lost)
    };

    let source = predict(&[1]);
    assert_eq!(Vec::from_iter(&source.promoted), ["rows"]);
    assert!(source.volumes.is_empty() && source.unplaced.is_empty());

    let both = predict(&[1, 2]);
    assert_eq!(Vec::from_iter(&both.volumes), ["rows"]);
    assert!(both.promoted.is_empty() && both.unplaced.contains_key("db.1"));
}

#[test]
fn only_the_default_interval_grows_after_a_long_refresh() {
    for (value, expected) in [("30s", 30), ("on", 540)] {
        let mut world = world_with(|spec| {
            spec.labels.insert(STANDBY.label.into(), value.into());
        });
        let captured = |world: &World| standby_copy::active(&world.state).next().unwrap().capture;
        let mut times = Vec::new();
        while times.len() < 3 {
            refresh_taking(&mut world, 1, Duration::from_mins(1));
            times.push(captured(&world).unwrap().at);
            times.dedup();
            assert!(!world.names().contains(&"standby-stale"), "{value}");
        }
        let interval = times[2].since(times[1]).as_secs();
        assert!(interval.abs_diff(expected) < 3, "{value}: {interval}");
    }
}
