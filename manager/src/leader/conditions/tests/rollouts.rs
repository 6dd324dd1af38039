//! Updates whose new tasks run, and do not serve.

use skep_proto::spec::{Mount, MountSource, PortSpec, Propagation, Protocol, PublishMode};
use skep_proto::task::TaskCondition;

use super::*;
use crate::plan::routes::task_report::{Ports, Responses, TaskReport};
use crate::plan::routes::trial::Trial;
use crate::plan::routes::{ProxyReport, ProxyReports};

fn publish(spec: &mut ServiceSpec) {
    spec.ports = vec![PortSpec {
        protocol: Protocol::Tcp,
        target: 80,
        published: None,
        mode: PublishMode::Ingress,
        address: None,
    }];
}

fn starts_first(spec: &mut ServiceSpec) {
    publish(spec);
    spec.update.order = UpdateOrder::StartFirst;
}

/// Returns a cluster and its task, which listens on a published port.
fn with_listener(change: fn(&mut ServiceSpec)) -> (World, Arc<Task>) {
    let mut world = with_web(change);
    let task = new_task(&world).unwrap();
    report_ports(&mut world, &task, false);
    (world, task)
}

fn is_wanted(world: &World, task: &Task) -> bool {
    world
        .state
        .task(task.id)
        .is_some_and(|task| task.desired == TaskState::Running)
}

fn new_task(world: &World) -> Option<Arc<Task>> {
    let service = world.service("web");
    let mut tasks = world.state.tasks_of(service.id);
    tasks
        .find(|task| task.template == service.template && task.status.state == TaskState::Running)
        .cloned()
}

fn await_new_task(world: &mut World) -> Arc<Task> {
    for _ in 0..30 {
        if let Some(task) = new_task(world) {
            return task;
        }
        run_heard(world, 1);
    }
    panic!("no new task runs");
}

fn report_ports(world: &mut World, task: &Task, has_closed_ports: bool) {
    report(
        world,
        task,
        TaskCondition {
            has_closed_ports,
            has_listened: !has_closed_ports,
            has_listened_soon: !has_closed_ports,
            ..Default::default()
        },
    );
}

fn report(world: &mut World, task: &Task, condition: TaskCondition) {
    let mut status = task.status.clone();
    status.message = format!("{condition:?}");
    let mut entry = Entry::new(Vec::from_iter(
        world
            .state
            .store_task_condition(task.id, &status, condition),
    ));
    entry.changes.push(Change::Observed {
        task: task.id,
        status,
    });
    world.apply(entry);
}

#[test]
fn an_update_that_only_an_isolated_node_fits_keeps_the_old_task() {
    for order in [UpdateOrder::StartFirst, UpdateOrder::StopFirst] {
        for (action, expected) in [
            (FailureAction::Rollback, OutcomeState::RolledBack),
            (FailureAction::Pause, OutcomeState::Paused),
        ] {
            let mut world = with_web(|spec| {
                pin(spec, "node-2");
                spec.update.order = order;
                spec.update.failure_action = action;
            });
            let old = new_task(&world).unwrap().id;
            isolate(&mut world);
            world.run(1);
            world.update("web", |spec| pin(spec, "node-1"));
            world.run(30);
            assert_eq!(verdict(&world), expected, "{order:?}");
            assert_eq!(
                world.state.task(old).unwrap().desired,
                TaskState::Running,
                "{order:?} {action:?}"
            );
        }
    }
}

#[test]
fn a_new_task_whose_node_turns_out_to_be_isolated_is_placed_again() {
    let mut world = with_web(|spec| {
        pin(spec, "node-2");
        spec.update.order = UpdateOrder::StartFirst;
    });
    world.update("web", |spec| {
        spec.task.constraints = vec!["node.hostname!=node-2".parse().unwrap()]
    });
    assert_eq!(await_new_task(&mut world).node, Some(FIRST));
    isolate(&mut world);
    for _ in 0..40 {
        run_heard(&mut world, 1);
        assert!(backends(&world).iter().any(|node| *node != 1));
    }
    assert_eq!(backends(&world), [3]);
    assert_eq!(verdict(&world), OutcomeState::Succeeded);
}

#[test]
fn a_new_task_must_listen_if_the_old_one_did() {
    for (has_listened, opens, expected) in [
        (true, false, OutcomeState::Paused),
        (true, true, OutcomeState::Succeeded),
        (false, false, OutcomeState::InProgress),
    ] {
        let mut world = with_web(starts_first);
        let old = new_task(&world).unwrap();
        report_ports(&mut world, &old, !has_listened);
        world.set_image("web", "works-too");
        let new = await_new_task(&mut world);
        report_ports(&mut world, &new, true);
        run_heard(&mut world, 30);

        let is_live = |world: &World, id| {
            world
                .state
                .task(id)
                .and_then(|task| world.state.endpoint(task))
                == Some(EndpointState::Live)
        };
        assert_eq!(is_live(&world, old.id), has_listened);
        assert_eq!(is_live(&world, new.id), !has_listened);
        if opens {
            report_ports(&mut world, &new, false);
        }
        run_heard(&mut world, 40);
        assert_eq!(verdict(&world), expected);
        assert_eq!(is_live(&world, old.id), expected == OutcomeState::Paused);
        assert!(!world.names().contains(&"service-down"));
    }
}

#[test]
fn a_service_that_no_longer_listens_is_down() {
    let (mut world, _) = with_listener(publish);
    world.set_image("web", "works-too");
    let new = await_new_task(&mut world);
    report_ports(&mut world, &new, true);
    run_heard(&mut world, 12);
    assert!(world.names().contains(&"service-down"));
}

#[test]
fn a_second_version_that_does_not_listen_fails_too() {
    let (mut world, old) = with_listener(starts_first);
    for image in ["works-too", "works-again"] {
        world.set_image("web", image);
        let new = await_new_task(&mut world);
        report_ports(&mut world, &new, true);
        run_heard(&mut world, 70);
        assert_eq!(verdict(&world), OutcomeState::Paused);
        assert!(is_wanted(&world, &old));
    }
}

#[test]
fn a_service_that_stops_accepting_is_down_only_with_closed_ports() {
    for (has_closed_ports, expected) in [(true, "service-down"), (false, "service-impaired")] {
        let mut world = with_web(|_| {});
        let task = new_task(&world).unwrap();
        let condition = TaskCondition {
            has_closed_ports,
            has_stopped_accepting: true,
            ..Default::default()
        };
        report(&mut world, &task, condition);
        world.run(2);
        assert_eq!(world.names(), [expected]);
        assert_eq!(world.state.reloaded(), world.state);
    }
}

#[test]
fn repeated_exits_with_0_fail_only_the_update_of_a_service_with_clients() {
    for (has_port, expected) in [
        (true, OutcomeState::Paused),
        (false, OutcomeState::InProgress),
    ] {
        let mut world = with_web(|spec| {
            spec.mode = Mode::Replicated { replicas: 30 };
            spec.task.restart.delay = Duration::from_secs(1);
            if has_port {
                publish(spec);
            }
        });
        world.set_image("web", "works-too");
        for _ in 0..2 {
            world.run(15);
            let task = new_task(&world).unwrap().id;
            let mut status = TaskStatus::of(TaskState::Complete, world.facts.wall);
            status.exit_code = Some(0);
            world.change(Change::Observed { task, status });
            world.tick();
        }
        assert_eq!(verdict(&world), expected);
    }
}

#[test]
fn a_global_update_that_fits_no_node_is_unschedulable() {
    let mut world = with_web(|spec| spec.mode = Mode::Global);
    world.update("web", |spec| spec.task.reservations.memory = 900 << 30);
    world.run(12);
    assert_eq!(verdict(&world), OutcomeState::Unschedulable);
    assert_eq!(backends(&world), [1, 2, 3]);
}

#[test]
fn a_deploy_does_not_wait_for_the_daemon_of_a_task_that_serves() {
    let mut world = with_web(|spec| pin(spec, "node-1"));
    freeze(&mut world);
    assert_eq!(verdict(&world), OutcomeState::Succeeded);
}

#[test]
fn a_verdict_waits_until_the_fate_of_a_silent_peer_is_known() {
    let mut world = World::new();
    create(&mut world, "db", |spec| pin(spec, "node-1"));
    create(&mut world, "web", |spec| pin(spec, "node-2"));
    world.heard.0.insert(FIRST, world.facts.now);
    world.run(2);
    assert_eq!(verdict(&world), OutcomeState::Verifying);

    world.turn(1, NodeState::Down);
    world.run(10);
    assert_eq!(verdict(&world), OutcomeState::Succeeded);
    let (outcome, _) = plan::outcome(
        &world.state,
        &world.service("web"),
        Request::NEWEST,
        world.facts.now,
    );
    assert!(outcome.reason.contains("cannot reach db"));
}

#[test]
fn a_late_heartbeat_does_not_end_an_isolation() {
    let mut world = with_web(|spec| pin(spec, "node-1"));
    isolate(&mut world);
    world.run(2);
    world
        .facts
        .unresponsive
        .insert(FIRST, Unresponsive::Overdue);
    world.run(2);
    assert!(world.state.is_isolated(FIRST));
}

#[test]
fn a_task_with_data_is_not_rolled_back_before_it_listens() {
    let (mut world, _) = with_listener(|spec| {
        publish(spec);
        pin(spec, "node-1");
        spec.update.failure_action = FailureAction::Rollback;
        spec.task.container.mounts.push(Mount {
            source: MountSource::Bind {
                path: "/srv/db".to_owned(),
                propagation: Propagation::default(),
                recursive: true,
            },
            target: "/data".to_owned(),
            read_only: false,
        });
    });
    world.set_image("web", "works-too");
    let new = await_new_task(&mut world);
    report_ports(&mut world, &new, true);
    run_heard(&mut world, 90);
    assert_eq!(
        world.state.task(new.id).unwrap().desired,
        TaskState::Running
    );
    assert!(world.names().contains(&"service-down"));
}

#[test]
fn a_crash_loop_does_not_hide_that_the_service_has_listened() {
    let (mut world, _) = with_listener(publish);
    world.set_image("web", "crashes");
    run_heard(&mut world, 400);
    assert!(world.names().contains(&"crash-loop"));

    world.set_image("web", "works-too");
    let new = await_new_task(&mut world);
    report_ports(&mut world, &new, true);
    run_heard(&mut world, 70);
    assert_eq!(verdict(&world), OutcomeState::Paused);
    assert!(world.names().contains(&"service-down"));
}

#[test]
fn a_version_that_listens_and_hangs_fails_its_update() {
    let (mut world, old) = with_listener(starts_first);
    world.set_image("web", "works-too");
    let new = await_new_task(&mut world);
    let condition = TaskCondition {
        has_listened: true,
        is_stuck: true,
        ..Default::default()
    };
    report(&mut world, &new, condition);
    run_heard(&mut world, 70);
    assert_eq!(verdict(&world), OutcomeState::Paused);
    assert!(is_wanted(&world, &old));
    assert_eq!(world.state.endpoint(&new), Some(EndpointState::Draining));
    assert_eq!(world.state.reloaded(), world.state);
}

#[test]
fn a_version_with_another_port_must_listen_too() {
    let (mut world, _) = with_listener(publish);
    world.update("web", |spec| spec.ports[0].target = 81);
    world.set_image("web", "works-too");
    let new = await_new_task(&mut world);
    report_ports(&mut world, &new, true);
    run_heard(&mut world, 70);
    assert_eq!(verdict(&world), OutcomeState::Paused);
}

#[test]
fn a_program_that_has_started_slowly_gets_more_time() {
    let mut world = with_web(publish);
    let old = new_task(&world).unwrap();
    report(
        &mut world,
        &old,
        TaskCondition {
            has_listened: true,
            ..Default::default()
        },
    );
    world.set_image("web", "works-too");
    let new = await_new_task(&mut world);
    report_ports(&mut world, &new, true);
    run_heard(&mut world, 200);
    report_ports(&mut world, &new, false);
    run_heard(&mut world, 7);
    assert_eq!(verdict(&world), OutcomeState::Succeeded);
}

/// Drains the first node, and returns the replacement of its task.
fn drain(world: &mut World, old: &Task) -> Arc<Task> {
    world.edit_node(1, |node| {
        node.spec.availability = skep_proto::node::Availability::Surge
    });
    let new = (0..30).find_map(|_| {
        run_heard(world, 1);
        world
            .state
            .tasks_of(old.service)
            .find(|task| task.id != old.id && task.status.state == TaskState::Running)
            .cloned()
    });
    new.unwrap()
}

#[test]
fn a_drain_keeps_a_task_until_its_replacement_listens() {
    let (mut world, old) = with_listener(publish);
    let new = drain(&mut world, &old);
    assert_eq!(backends(&world), [1]);
    report_ports(&mut world, &new, true);
    run_heard(&mut world, 30);
    assert!(is_wanted(&world, &old));

    report_ports(&mut world, &new, false);
    run_heard(&mut world, 2);
    assert!(!is_wanted(&world, &old));
}

#[test]
fn a_task_that_a_restarted_daemon_finds_closed_is_down() {
    let (mut world, task) = with_listener(publish);
    report_ports(&mut world, &task, true);
    world.run(2);
    assert_eq!(world.names(), ["service-down"]);
}

#[test]
fn a_drain_never_gives_up_a_listener_for_a_task_that_is_none() {
    for change in [starts_first, publish] {
        let (mut world, old) = with_listener(change);
        let new = drain(&mut world, &old);
        report_ports(&mut world, &new, true);
        run_heard(&mut world, 30);
        assert_eq!(world.names(), [""; 0]);
        run_heard(&mut world, 60);
        assert!(is_wanted(&world, &old));
        assert_eq!(world.names(), ["drain-stalled"]);

        report_ports(&mut world, &new, false);
        run_heard(&mut world, 10);
        assert!(!is_wanted(&world, &old));
        assert_eq!(world.names(), [""; 0]);
    }
}

#[test]
fn a_drain_waits_for_the_port_check_of_a_paused_node() {
    let (mut world, old) = with_listener(publish);
    drain(&mut world, &old);
    world.run(5);
    assert!(is_wanted(&world, &old));
    run_heard(&mut world, 2);
    assert!(!is_wanted(&world, &old));
}

#[test]
fn the_monitor_time_starts_when_a_task_listens() {
    for (crashes, expected) in [
        (true, OutcomeState::Paused),
        (false, OutcomeState::Succeeded),
    ] {
        let (mut world, _) = with_listener(publish);
        world.set_image("web", "works-too");
        let new = await_new_task(&mut world);
        report_ports(&mut world, &new, true);
        run_heard(&mut world, 20);
        report_ports(&mut world, &new, false);
        run_heard(&mut world, 3);
        assert!(world.service("web").updating().is_some());
        assert_eq!(world.state.reloaded(), world.state);

        if crashes {
            let mut status = TaskStatus::of(TaskState::Failed, world.facts.wall);
            status.exit_code = Some(1);
            world.change(Change::Observed {
                task: new.id,
                status,
            });
        }
        run_heard(&mut world, 4);
        assert_eq!(verdict(&world), expected);
    }
}

/// Returns a cluster in which a routed service is being updated, and its new task.
fn with_routed_update() -> (World, Arc<Task>) {
    let mut world = with_web(|spec| {
        spec.labels.insert(
            "skep.route".to_owned(),
            "http://web.test,port=80".to_owned(),
        );
    });
    world.set_image("web", "works-too");
    let task = await_new_task(&mut world);
    (world, task)
}

fn proxy_reports(
    task: &Task,
    open_for: u64,
    [served, unanswered, pending]: [u64; 3],
) -> ProxyReports {
    let details = TaskReport {
        ports: Ports::Open(Duration::from_secs(open_for)),
        refused: 0,
        reset: 0,
        unanswered,
        pending,
        responses: Default::default(),
    };
    let report = ProxyReport {
        index: u64::MAX,
        samples: [(task.id, (served + unanswered, unanswered))].into(),
        tasks: [(task.id, details)].into(),
        ..ProxyReport::default()
    };
    let nodes = [(FIRST, Arc::new(report))].into();
    ProxyReports { nodes }
}

#[test]
fn a_routed_version_fails_if_it_leaves_all_requests_waiting() {
    let (world, task) = with_routed_update();
    let trial = |seconds, counts| {
        proxy_reports(&task, seconds, counts).trial(&world.state, &world.service("web"), &task)
    };
    assert_eq!(trial(2, [0, 0, 1]), Trial::Passed);
    assert_eq!(trial(2, [0, 0, 3]), Trial::Unproven);
    assert_eq!(trial(2, [1, 0, 30]), Trial::Passed);
    assert_eq!(trial(61, [1, 9, 3]), Trial::Unproven);
    assert_eq!(trial(61, [10, 9, 3]), Trial::Passed);
    assert!(matches!(trial(61, [0, 9, 0]), Trial::Failed(_)));
    assert!(matches!(trial(61, [0, 9, 3]), Trial::Failed(_)));
}

#[test]
fn a_routed_version_is_monitored_once_it_listens_and_warns_of_waiting_requests() {
    for (served, warns) in [(0, true), (1, false)] {
        let (mut world, task) = with_routed_update();
        world.proxies = Some(proxy_reports(&task, 1, [0; 3]));
        run_heard(&mut world, 20);
        assert!(world.service("web").updating().is_some());

        world.proxies = Some(proxy_reports(&task, 6, [served, 0, 1]));
        run_heard(&mut world, 2);
        let (outcome, _) = plan::outcome(
            &world.state.reloaded(),
            &world.service("web"),
            Request::NEWEST,
            world.facts.now,
        );
        assert_eq!(outcome.state, OutcomeState::Succeeded);
        assert_eq!(outcome.reason.contains("had no response"), warns);
    }
}

#[test]
fn a_replica_that_hangs_is_listed_and_loses_its_traffic_unless_all_do() {
    let mut world = with_web(|spec| {
        publish(spec);
        spec.mode = Mode::Replicated { replicas: 2 };
    });
    let tasks = Vec::from_iter(world.state.tasks_of(world.service("web").id).cloned());
    for (hung, live) in [(0, 2), (1, 1), (2, 2), (0, 2)] {
        for (index, task) in tasks.iter().enumerate() {
            let has_stopped_accepting = index < hung;
            let condition = TaskCondition {
                has_listened: true,
                has_stopped_accepting,
                ..Default::default()
            };
            report(&mut world, task, condition);
        }
        run_heard(&mut world, 70);
        assert_eq!(backends(&world).len(), live);
        assert_eq!(world.names().contains(&"service-impaired"), hung > 0);
    }
}

#[test]
fn a_stuck_task_is_listed_and_is_monitored_again_when_it_catches_up() {
    let (mut world, _) = with_listener(publish);
    world.set_image("web", "works-too");
    let new = await_new_task(&mut world);
    let condition = TaskCondition {
        has_listened: true,
        is_stuck: true,
        ..Default::default()
    };
    report(&mut world, &new, condition);
    run_heard(&mut world, 12);
    assert!(world.names().contains(&"service-impaired"));

    report_ports(&mut world, &new, false);
    run_heard(&mut world, 3);
    assert!(world.service("web").updating().is_some());
    run_heard(&mut world, 4);
    assert_eq!(verdict(&world), OutcomeState::Succeeded);
}

#[test]
fn a_new_service_fails_if_no_task_ever_listens_on_its_published_port() {
    let mut world = with_web(publish);
    let task = new_task(&world).unwrap();
    report_ports(&mut world, &task, true);
    run_heard(&mut world, 60);
    assert_eq!(verdict(&world), OutcomeState::InProgress);

    run_heard(&mut world, 600);
    assert_eq!(verdict(&world), OutcomeState::Failed);
}

#[test]
fn a_routed_version_fails_if_it_responds_with_errors_unlike_the_one_before() {
    let (world, task) = with_routed_update();
    let fails = |seconds, responses| {
        let mut reports = proxy_reports(&task, seconds, [1, 0, 0]);
        let report = Arc::make_mut(reports.nodes.get_mut(&FIRST).unwrap());
        report.tasks.get_mut(&task.id).unwrap().responses = responses;
        let trial = reports.trial(&world.state, &world.service("web"), &task);
        matches!(trial, Trial::Failed(_))
    };
    let requests = |errors, failed_before| Responses {
        recent: 10,
        errors,
        failed_before,
        ..Responses::default()
    };
    let check = |status, is_unavailable| Responses {
        check_status: Some(status),
        is_unavailable,
        ..Responses::default()
    };

    for (seconds, responses, expected) in [
        (20, requests(9, false), true),
        (5, requests(9, false), false),
        (20, requests(9, true), false),
        (20, requests(2, false), false),
        (20, check(500, false), true),
        (20, check(404, false), false),
        (20, check(503, true), false),
        (70, check(503, true), true),
    ] {
        assert_eq!(
            fails(seconds, responses),
            expected,
            "{seconds} {responses:?}"
        );
    }
}
