//! What the evidence does to routing, placement and verdicts, under the real planner.

mod rollouts;

use skep_proto::assignment::{MountData, TaskData};
use skep_proto::ids::NetworkId;
use skep_proto::network::NetworkSpec;
use skep_proto::rollout::{OutcomeState, Request};
use skep_proto::spec::{FailureAction, Mode, NetworkUse, ServiceSpec, UpdateOrder};
use skep_proto::task::TaskStatus;
use skep_proto::view::EndpointState;

use super::*;
use crate::plan::{self, Unresponsive, costs};
use crate::problems::tests::world::{World, spec};
use crate::state::{Change, Severity, Stop};

const BACK: NetworkId = NetworkId::new(1);
const FIRST: NodeId = NodeId::new(1);

/// Creates a service on a network. The first one's first task is on the first node.
fn create(world: &mut World, name: &str, edit: impl FnOnce(&mut ServiceSpec)) {
    if world.state.network(BACK).is_none() {
        let spec = NetworkSpec {
            name: "back".to_owned(),
            labels: BTreeMap::new(),
            internal: false,
            attachable: false,
            ingress: false,
            subnet: None,
            gateway: None,
            mtu: None,
            ip_range: None,
            encrypted: false,
        };
        let network = plan::new_network(&world.state, BACK, spec, world.facts.wall);
        world.change(Change::PutNetwork(Arc::new(network.unwrap())));
    }

    let mut spec = spec(name, "works");
    // A paused update keeps the tasks that the tests look at.
    spec.update.failure_action = FailureAction::Pause;
    spec.task.networks = vec![NetworkUse {
        network: BACK,
        aliases: Vec::new(),
    }];
    edit(&mut spec);
    world.create(spec);
    world.run(10);
}

fn with_web(edit: impl FnOnce(&mut ServiceSpec)) -> World {
    let mut world = World::new();
    create(&mut world, "web", edit);
    world
}

fn pin(spec: &mut ServiceSpec, host: &str) {
    spec.task.constraints = vec![format!("node.hostname=={host}").parse().unwrap()];
}

/// The nodes with a task of `web` that gets connections.
fn backends(world: &World) -> Vec<u128> {
    let tasks = world.state.tasks_of(world.service("web").id);
    let live = tasks.filter(|task| world.state.endpoint(task) == Some(EndpointState::Live));
    let mut nodes = Vec::from_iter(live.map(|task| task.node.unwrap().bits()));
    nodes.sort_unstable();
    nodes
}

fn verdict(world: &World) -> OutcomeState {
    plan::confirmed_outcome(
        &world.state,
        &world.service("web"),
        Request::NEWEST,
        world.facts.now,
        &world.heard,
    )
    .0
    .state
}

fn isolate(world: &mut World) {
    for peer in [2, 3] {
        world.probes(peer).unreachable = vec![FIRST];
    }
}

fn freeze(world: &mut World) {
    world
        .facts
        .unresponsive
        .insert(FIRST, Unresponsive::Overdue);
    world.run(2);
    world.turn(1, NodeState::Down);
    world.run(2);
}

#[test]
fn an_isolated_node_loses_its_stateless_task_and_gets_no_new_one() {
    let mut world = with_web(|_| {});
    isolate(&mut world);
    world.run(4);
    assert_eq!(backends(&world), [1]);
    assert_eq!(verdict(&world), OutcomeState::InProgress);
    assert_eq!(world.state.reloaded(), world.state);

    world.elect();
    world.run(10);
    assert_eq!(backends(&world), [2]);

    // Nothing probes it any more.
    world.facts.probes.clear();
    world.update("web", |spec| spec.mode = Mode::Replicated { replicas: 4 });
    world.run(10);
    assert_eq!(backends(&world), [2, 2, 3, 3]);
    world.run(300);
    assert_eq!(world.state.conditions().count(), 0);
}

#[test]
fn no_task_moves_to_a_node_that_hears_nobody() {
    let mut world = with_web(|_| {});
    isolate(&mut world);
    for peer in [2, 3] {
        world.probes(peer).hears_nobody = true;
    }
    world.run(60);
    assert_eq!(world.state.tasks().count(), 1);
    assert_eq!(verdict(&world), OutcomeState::Failed);

    for peer in [2, 3] {
        world.probes(peer).hears_nobody = false;
    }
    world.run(10);
    assert_eq!(backends(&world), [2]);
}

#[test]
fn a_task_moves_only_once_if_the_fault_follows_it() {
    let mut world = with_web(|_| {});
    for _ in 0..400 {
        let host = backends(&world)[0];
        world.facts.probes.clear();
        for peer in (1..=3).filter(|peer| *peer != host) {
            world.probes(peer).unreachable = vec![NodeId::new(host)];
        }
        world.run(1);
    }
    assert_eq!(world.state.tasks().count(), 2);
    assert_eq!(verdict(&world), OutcomeState::Failed);
}

#[test]
fn a_short_isolation_moves_no_task() {
    let mut world = with_web(|_| {});
    isolate(&mut world);
    world.run(4);
    world.facts.probes.clear();
    world.run(30);
    assert_eq!(world.state.tasks().count(), 1);
}

#[test]
fn a_cut_between_two_nodes_moves_the_task_to_a_third_or_fails_the_deploy() {
    for (is_pinned, node, expected) in [
        (false, 3, OutcomeState::Succeeded),
        (true, 1, OutcomeState::Failed),
    ] {
        let mut world = with_web(|spec| {
            if is_pinned {
                pin(spec, "node-1")
            }
        });
        world.probes(2).unreachable = vec![FIRST];
        world.run(30);
        assert_eq!(backends(&world), [node]);
        assert_eq!(verdict(&world), expected);
    }
}

/// The node of the only task reports that it has written to a volume of its image.
fn write_to_image_volume(world: &mut World) {
    world.images_have_volumes = true;
    let data = TaskData {
        mounts: vec![MountData {
            source: "anonymous".to_owned(),
            target: Some("/data".to_owned()),
            is_unwritten: false,
        }],
        lease: None,
    };
    let task = world.state.tasks().next().unwrap().id;
    world.change(crate::state::VolumeOperation::TaskData(task, data).into());
}

#[test]
fn a_service_that_cannot_leave_an_isolated_node_is_down() {
    for has_volume in [false, true] {
        let mut world = with_web(|spec| {
            if !has_volume {
                pin(spec, "node-1")
            }
        });
        if has_volume {
            write_to_image_volume(&mut world);
        }
        isolate(&mut world);
        world.run(20);

        assert_eq!(world.state.tasks().count(), 1);
        assert_eq!(verdict(&world), OutcomeState::Failed);
        assert_eq!(world.problems[0].severity, Severity::Critical);
    }
}

#[test]
fn a_scale_down_keeps_a_task_that_peers_reach() {
    let mut world = with_web(|spec| spec.mode = Mode::Replicated { replicas: 2 });
    isolate(&mut world);
    world.run(2);
    world.update("web", |spec| spec.mode = Mode::Replicated { replicas: 1 });
    world.run(2);
    assert_eq!(backends(&world), [2]);
}

#[test]
fn a_task_that_exits_on_a_silent_node_loses_its_traffic() {
    let mut world = with_web(|spec| spec.mode = Mode::Global);
    let task = world.state.tasks_on(FIRST).next().unwrap().id;
    world.probes(2).exited = vec![task];
    world.run(3);
    assert_eq!(
        backends(&world),
        [1, 2, 3],
        "a daemon that responds knows better"
    );

    freeze(&mut world);
    world.facts.probes.clear();
    world.run(3);
    assert_eq!(backends(&world), [2, 3]);
}

#[test]
fn a_task_with_outdated_backends_serves_only_while_no_other_does() {
    for (mode, at_once, later) in [
        (Mode::Global, vec![2, 3], vec![2, 3]),
        (Mode::Replicated { replicas: 1 }, vec![1], vec![2]),
    ] {
        let mut world = with_web(|spec| spec.mode = mode);
        create(&mut world, "api", |spec| pin(spec, "node-3"));
        freeze(&mut world);
        world.run(10);
        assert!(backends(&world).contains(&1));

        world.set_image("api", "works-too");
        world.run(4);
        assert_eq!(backends(&world), at_once);
        world.run(10);
        assert_eq!(backends(&world), later);
    }
}

#[test]
fn a_task_whose_image_has_a_volume_stays_on_a_silent_node() {
    let mut world = with_web(|_| {});
    write_to_image_volume(&mut world);
    create(&mut world, "api", |spec| pin(spec, "node-3"));
    freeze(&mut world);

    world.set_image("api", "works-too");
    world.run(25);
    assert_eq!(backends(&world), [1]);
}

#[test]
fn a_node_that_disappears_again_does_not_get_its_task_back() {
    let mut world = World::new();
    world.is_repaired = true;
    create(&mut world, "web", |spec| {
        "slow".clone_into(&mut spec.task.container.image.name)
    });
    world.is_repaired = false;

    world.flap(1);
    assert_eq!(
        backends(&world),
        [1],
        "it serves until its replacement does"
    );
    world.turn(1, NodeState::Down);
    world.tick();
    assert!(world.names().contains(&"service-down"));

    world.is_repaired = true;
    world.run(2);
    assert_eq!(backends(&world), [2]);
}

#[test]
fn a_replaced_task_on_a_silent_node_finishes_its_requests_and_is_then_reset() {
    let mut world = with_web(|spec| spec.lost_after = Some(Duration::from_secs(10)));
    freeze(&mut world);

    let mut seen = Vec::new();
    for _ in 0..60 {
        seen.push(
            world
                .state
                .endpoint(world.state.tasks_on(FIRST).next().unwrap()),
        );
        world.tick();
    }
    seen.dedup();
    assert_eq!(
        seen,
        [
            Some(EndpointState::Live),
            Some(EndpointState::Draining),
            None
        ]
    );
    assert_eq!(world.state.reloaded(), world.state);
}

#[test]
fn a_removed_task_on_a_dead_node_has_no_endpoint() {
    let mut world = with_web(|spec| pin(spec, "node-1"));
    world.turn(1, NodeState::Down);
    world.update("web", |spec| spec.mode = Mode::Replicated { replicas: 0 });
    world.run(2);
    assert_eq!(
        world
            .state
            .endpoint(world.state.tasks_on(FIRST).next().unwrap()),
        None
    );
}

#[test]
fn a_stop_first_update_does_not_wait_a_minute_for_a_stopped_daemon() {
    let mut world = with_web(|_| {});
    world
        .facts
        .unresponsive
        .insert(FIRST, Unresponsive::Stopped);
    world.run(10);
    assert!(!world.state.is_down(FIRST));

    world.set_image("web", "works-too");
    world.run(10);
    assert_eq!(backends(&world), [2]);
}

#[test]
fn an_update_that_fits_no_node_is_unschedulable_in_either_order() {
    for order in [UpdateOrder::StopFirst, UpdateOrder::StartFirst] {
        let mut world = with_web(|spec| {
            spec.mode = Mode::Replicated { replicas: 2 };
            spec.update.order = order;
        });
        world.update("web", |spec| pin(spec, "mistyped"));
        world.run(12);
        assert_eq!(verdict(&world), OutcomeState::Unschedulable, "{order:?}");
        assert_eq!(backends(&world), [1, 2]);
    }
}

#[test]
fn the_second_crash_after_the_monitor_time_fails_a_running_update() {
    let mut world = with_web(|spec| {
        spec.mode = Mode::Replicated { replicas: 30 };
        spec.task.restart.delay = Duration::from_secs(1);
        spec.update.failure_action = FailureAction::Pause;
    });
    world.set_image("web", "works-too");

    for expected in [OutcomeState::InProgress, OutcomeState::Paused] {
        world.run(10);
        let service = world.service("web");
        let mut tasks = world.state.tasks_of(service.id);
        let task = tasks.find(|task| {
            task.template == service.template && task.status.state == TaskState::Running
        });
        let mut status = TaskStatus::of(TaskState::Failed, world.facts.wall);
        status.exit_code = Some(1);
        let task = task.unwrap().id;
        drop(tasks);
        world.change(Change::Observed { task, status });
        world.tick();
        assert_eq!(verdict(&world), expected);
    }
}

#[test]
fn a_monitor_time_does_not_pass_while_the_node_cannot_report() {
    let mut world = with_web(|spec| {
        pin(spec, "node-1");
        spec.update.monitor = Duration::from_secs(15);
    });
    world.set_image("web", "works-too");
    world.run(10);

    world
        .facts
        .unresponsive
        .insert(FIRST, Unresponsive::Stopped);
    world.run(20);
    assert!(world.service("web").updating().is_some());
    assert_eq!(verdict(&world), OutcomeState::InProgress);

    world.facts.unresponsive.clear();
    world.run(2);
    assert_eq!(verdict(&world), OutcomeState::Succeeded);
}

/// Lets time pass in which all nodes send heartbeats.
fn run_heard(world: &mut World, seconds: u64) {
    for _ in 0..seconds * 2 {
        let now = world.facts.now;
        world.heard.0 = world.state.nodes().map(|node| (node.id, now)).collect();
        world.tick();
    }
}

#[test]
fn a_monitor_time_ends_with_the_first_heartbeat_after_it() {
    let mut world = World::new();
    run_heard(&mut world, 1);
    create(&mut world, "web", |_| {});
    assert_eq!(verdict(&world), OutcomeState::Verifying);
    run_heard(&mut world, 1);
    assert_eq!(verdict(&world), OutcomeState::Succeeded);

    world.set_image("web", "works-too");
    world.run(20);
    assert!(world.service("web").updating().is_some());
    run_heard(&mut world, 1);
    assert_eq!(verdict(&world), OutcomeState::Succeeded);
}

#[test]
fn start_first_keeps_the_old_task_if_the_new_one_exits_at_once() {
    let mut world = with_web(|spec| spec.update.order = UpdateOrder::StartFirst);
    let old = world.state.tasks_unordered().next().unwrap().id;
    for (image, stays) in [("crashes", true), ("works-too", false)] {
        world.set_image("web", image);
        run_heard(&mut world, 10);
        let desired = world.state.task(old).unwrap().desired;
        assert_eq!(desired == TaskState::Running, stays, "{image}");
    }
}

#[test]
fn a_short_pause_during_the_update_of_another_service_moves_no_task() {
    let mut world = with_web(|_| {});
    create(&mut world, "api", |spec| pin(spec, "node-3"));
    world.set_image("api", "works-too");
    freeze(&mut world);

    let end = world.state.serving_since(FIRST).unwrap().after(SHORT_PAUSE);
    while world.facts.now < end {
        assert_eq!(world.state.tasks_of(world.service("web").id).count(), 1);
        world.tick();
    }
    world.run(4);
    assert_eq!(backends(&world), [2]);
}

#[test]
fn a_service_on_a_silent_node_is_impaired_once_a_possible_client_starts() {
    let mut world = with_web(|spec| pin(spec, "node-1"));
    freeze(&mut world);
    world.run(10);
    assert!(!world.names().contains(&"service-impaired"));

    create(&mut world, "api", |_| {});
    assert!(world.names().contains(&"service-impaired"));
    let warning = |name| plan::silent_peers::warning(&world.state, &world.service(name));
    assert!(
        warning("api")
            .unwrap()
            .contains("on node-2, node-3 may not reach web")
    );
    assert_eq!(warning("web"), None);
}

#[test]
fn new_tasks_go_to_the_nodes_that_a_silent_peer_knows() {
    let mut world = World::new();
    create(&mut world, "db", |spec| pin(spec, "node-1"));
    create(&mut world, "web", |_| {});
    freeze(&mut world);

    world.update("web", |spec| spec.mode = Mode::Replicated { replicas: 3 });
    world.run(10);
    assert_eq!(backends(&world), [2, 2, 2]);
}

#[test]
fn no_rollout_succeeds_once_a_silent_peer_has_lost_its_standby_process() {
    let mut world = World::new();
    create(&mut world, "db", |spec| {
        pin(spec, "node-1");
        spec.lost_after = Some(Duration::from_secs(600));
    });
    create(&mut world, "web", |spec| pin(spec, "node-2"));
    freeze(&mut world);
    world.set_image("web", "works-too");

    for is_stalled in [false, true] {
        world.stalled.extend(is_stalled.then_some(FIRST));
        world.run(20);
        let now = world.facts.now;
        let (outcome, _) = plan::outcome(&world.state, &world.service("web"), Request::NEWEST, now);
        assert_eq!(outcome.state == OutcomeState::Succeeded, !is_stalled);
        assert_eq!(
            outcome.reason.contains("on node-2 may not reach db"),
            is_stalled
        );

        let facts = costs::Facts {
            conditions: stop::Conditions::without_leader(now),
            liveness: &plan::Liveness::default(),
            voters: &world.voters,
        };
        let costs = costs::of(&world.state, facts, NodeId::new(2), Stop::Drain);
        assert!(
            costs
                .iter()
                .any(|cost| cost.text.contains("node-3 may not reach db"))
        );
    }
    assert_eq!(verdict(&world), OutcomeState::InProgress);
    world.run(200);
    assert_eq!(verdict(&world), OutcomeState::Failed);
    let scale = Request {
        kind: skep_proto::rollout::RequestKind::Scale,
        ..Request::NEWEST
    };
    let (outcome, _) = plan::outcome(&world.state, &world.service("web"), scale, world.facts.now);
    assert_eq!(outcome.state, OutcomeState::Failed);
    assert_eq!(world.state.reloaded(), world.state);
}

#[test]
fn an_update_keeps_the_tasks_that_still_reach_a_silent_peer() {
    let mut world = World::new();
    create(&mut world, "db", |spec| {
        pin(spec, "node-1");
        spec.lost_after = Some(Duration::from_secs(600));
    });
    create(&mut world, "web", |spec| {
        pin(spec, "node-2");
        spec.update.failure_action = FailureAction::Rollback;
    });
    let web = world.service("web").id;
    let old = world.state.tasks_of(web).next().unwrap().id;
    world.run(20);
    freeze(&mut world);
    world.stalled.extend([FIRST]);
    world.run(20);
    assert_eq!(verdict(&world), OutcomeState::Succeeded);

    world.set_image("web", "works-too");
    world.run(20);
    let now = world.facts.now;
    let (outcome, _) = plan::outcome(&world.state, &world.service("web"), Request::NEWEST, now);
    assert_eq!(outcome.state, OutcomeState::RolledBack);
    assert!(outcome.reason.contains("may not reach db"), "{outcome:?}");
    assert_eq!(world.state.task(old).unwrap().desired, TaskState::Running);
}

#[test]
fn an_address_to_which_a_silent_node_still_routes_is_given_last() {
    let mut world = World::new();
    create(&mut world, "db", |spec| {
        pin(spec, "node-1");
        spec.lost_after = Some(Duration::from_secs(600));
    });
    create(&mut world, "web", |_| {});
    let web = world.service("web").id;
    let stale = world.state.tasks_of(web).next().unwrap().attachments[0].address;
    freeze(&mut world);
    // Later addresses are used and freed too, so the first one is not the most recent.
    for replicas in [3, 0] {
        world.update("web", |spec| spec.mode = Mode::Replicated { replicas });
        world.run(30);
    }
    world.elect();
    world.run(10);
    assert_eq!(world.state.reloaded(), world.state);

    let mut given = Vec::new();
    while let Some(address) = plan::address::free_beside(&world.state, BACK, &given) {
        given.push(address);
    }
    assert_eq!(given.last(), Some(&stale));
}

#[test]
fn a_service_stays_listed_while_its_node_returns_for_a_moment() {
    let mut world = with_web(|spec| {
        pin(spec, "node-1");
        spec.lost_after = Some(Duration::from_secs(600));
    });
    let set_unreachable = |world: &mut World, peers: &[NodeId]| {
        world.edit_node(1, |node| {
            node.description.network.unreachable = peers.to_vec()
        });
    };
    world.turn(1, NodeState::Down);
    world.run(20);

    for (state, problem) in [
        (NodeState::Up, "service-impaired"),
        (NodeState::Down, "replicas-missing"),
    ] {
        world.turn(1, state);
        set_unreachable(&mut world, &[NodeId::new(2)]);
        for _ in 0..6 {
            world.tick();
            assert!(world.names().contains(&problem), "{:?}", world.names());
        }
    }

    world.turn(1, NodeState::Up);
    set_unreachable(&mut world, &[]);
    world.run(31);
    assert!(world.names().is_empty());
}

#[test]
fn a_service_that_has_waited_for_its_node_stays_listed_while_it_starts() {
    let mut world = World::new();
    world.turn(1, NodeState::Down);
    let mut slow = spec("web", "slow");
    pin(&mut slow, "node-1");
    world.create(slow);
    world.run(20);
    assert!(world.names().contains(&"replicas-missing"));

    world.turn(1, NodeState::Up);
    world.run(3);
    assert_eq!(world.names(), ["service-down"]);
}
