//! The problems that clients notice while skep's records look well.

use std::sync::Arc;
use std::time::Duration;

use skep_proto::ids::NodeId;
use skep_proto::node::{NodeState, Role};
use skep_proto::spec::{Mode, ServiceSpec};

use super::world::{World, spec};
use super::{Case, case, constrained, drain_node_of_app, fix_image, label_node, labelled};
use crate::plan::routes::proxies::RouteFailure;
use crate::plan::routes::{ProxyReport, served};
use crate::problems::causes;
use crate::state::Severity;
use crate::volumes::choice::{Choice, choose};

fn database() -> ServiceSpec {
    let mut spec = spec("app", "works");
    spec.task.container.mounts =
        vec![skep_proto::mount::mount("source=data,target=/data").unwrap()];
    spec
}

fn accept_loss(world: &mut World) {
    world.set_image("app", "works-too");
    world.run(10);
    assert_eq!(
        world.names(),
        ["data-left-behind"],
        "an update accepts nothing"
    );

    let task = world.state.tasks().find(|task| !task.status.state.ended());
    let choice = Choice {
        name: "data".to_owned(),
        node: task.unwrap().node,
        service: "app.1".to_owned(),
        empty: false,
    };
    world.change(choose(&world.state, &choice).unwrap().into());
}

/// No deploy can warn of it, because the volume has no data yet.
fn create_readers_before_the_writer(world: &mut World) {
    let mut readers = database();
    readers.mode = Mode::Global;
    readers.task.container.mounts[0].read_only = true;
    world.create(readers);
    world.run(10);

    let mut writer = database();
    "db".clone_into(&mut writer.name);
    pin_to_first_node(&mut writer);
    world.create(writer);
}

fn pin_to_first_node(spec: &mut ServiceSpec) {
    spec.task
        .constraints
        .push("node.hostname==node-1".parse().unwrap());
}

const URL: &str = "http://shop.test";

fn create_site(world: &mut World, options: &str) {
    world.create(labelled(
        spec("app", "works"),
        "skep.route",
        &format!("{URL},port=80{options}"),
    ));
}

/// Has a proxy send the same report each second.
fn report_proxy(world: &mut World, seconds: u32, edit: impl FnOnce(&mut ProxyReport, String)) {
    create_site(world, "");
    let mut report = ProxyReport::default();
    edit(&mut report, served(&world.state).routes[0].1.url());
    for _ in 0..seconds {
        let known = world.facts.proxies.nodes.entry(NodeId::new(1)).or_default();
        Arc::make_mut(known).renew(report.clone(), world.facts.now);
        world.run(1);
    }
}

fn keep_failing(world: &mut World) {
    let failure = RouteFailure {
        age: Duration::ZERO,
        status: 502,
        cause: "reset".to_owned(),
    };
    report_proxy(world, 10, |report, url| {
        report.failures = [(url, failure)].into()
    });
}

fn refuse_router(world: &mut World) {
    let texts = [("traefik-https".to_owned(), "secure".to_owned())].into();
    let settings = crate::state::routes::Settings::default()
        .with(&texts)
        .unwrap();
    world.change(world.state.put_route_settings(settings));

    let mut spec = labelled(spec("app", "works"), "traefik.enable", "true");
    for (key, value) in [
        ("rule", "Host(`shop.test`)"),
        ("entrypoints", "secure"),
        ("middlewares", "missing"),
    ] {
        spec = labelled(spec, &format!("traefik.http.routers.app.{key}"), value);
    }
    world.create(labelled(
        spec,
        "traefik.http.services.app.loadbalancer.server.port",
        "80",
    ));
}

fn remove_routes(world: &mut World) {
    world.update("app", |spec| spec.labels.clear());
}

pub(super) const CASES: &[Case] = &[
    case(
        "site-failing",
        "skep route ls",
        |world| {
            report_proxy(world, 1, |report, url| {
                report.unconnected = [(url, 10)].into()
            })
        },
        remove_routes,
    ),
    case("site-failing", "skep route ls", keep_failing, remove_routes),
    case(
        "site-failing",
        "skep route ls",
        |world| create_site(world, ",auth=missing"),
        remove_routes,
    ),
    case(
        "site-failing",
        "skep route ls",
        |world| create_site(world, ",forward-auth=http://login:80/"),
        remove_routes,
    ),
    case(
        "router-not-served",
        "skep route ls",
        refuse_router,
        remove_routes,
    ),
    case(
        "node-unsteady",
        "skep node drain node-1",
        |world| world.flap(1),
        |world| world.run(30),
    ),
    case(
        "packet-loss",
        "ip -s link",
        |world| world.probes(1).lossy = [2, 3].map(NodeId::new).into(),
        |world| world.facts.probes.clear(),
    ),
    case(
        "large-packets-lost",
        "skep network doctor",
        |world| world.probes(1).narrow = [2, 3].map(NodeId::new).into(),
        |world| world.facts.probes.clear(),
    ),
    case(
        "memory-pressure",
        "skep service update --limit-memory SIZE app",
        |world| {
            world.create(spec("app", "works"));
            world.run(10);
            let task = world
                .state
                .tasks_of(world.service("app").id)
                .next()
                .unwrap()
                .id;
            world.probes(1).memory.get_or_insert_default().grown = task.to_string();
        },
        |world| world.facts.probes.clear(),
    ),
    case(
        "slow-disk",
        "",
        |world| {
            world.edit_node(1, |node| node.spec.role = Role::Manager);
            world.probes(1).has_slow_disk = true;
        },
        |world| world.facts.probes.clear(),
    ),
    case(
        "service-down",
        "skep task why app.1",
        |world| {
            world.create(spec("app", "works"));
            world.run(10);
            world.set_image("app", "slow");
        },
        fix_image,
    )
    .after(8),
    case(
        "service-impaired",
        "",
        |world| {
            label_node(world);
            world.create(constrained(spec("app", "works")));
            world.run(3);
            world.flap(1);
        },
        |world| world.run(30),
    ),
    case(
        "data-left-behind",
        "skep volume ls --cluster",
        |world| drain_node_of_app(world, labelled(database(), "skep.on-volume-loss", "empty")),
        accept_loss,
    )
    .after(2),
    case(
        "volume-without-data",
        "skep volume ls --cluster",
        create_readers_before_the_writer,
        |world| world.update("app", pin_to_first_node),
    )
    .after(10),
];

#[test]
fn an_outage_is_listed_without_a_task_history() {
    let mut world = World::new();
    let mut cluster = skep_proto::cluster::Cluster::clone(world.state.cluster().unwrap());
    cluster.spec.task_history = 0;
    world.change(crate::state::Change::PutCluster(Arc::new(cluster)));
    world.create(spec("new", "slow"));
    world.create(spec("app", "works"));
    world.run(20);
    assert_eq!(*world.problems, []);

    world.set_image("app", "slow");
    world.run(14);
    assert_eq!(world.names(), ["service-down"]);
}

#[test]
fn the_effects_of_a_lost_node_name_it_and_keep_their_start() {
    let mut world = World::new();
    world.create(labelled(
        database(),
        "skep.route",
        "http://shop.test,port=80",
    ));
    world.run(3);
    let lost_at = world.facts.wall;
    world.turn(1, NodeState::Down);
    world.run(90);

    assert_eq!(world.names(), ["node-down", "volume-wait", "no-backends"]);
    assert_eq!(
        causes(&world.state, &world.problems),
        [None, Some(0), Some(0)]
    );
    assert_eq!(world.problems[1].since, lost_at);
}

#[test]
fn a_service_that_serves_again_after_a_crash_loop_is_not_called_down() {
    let mut world = World::new();
    world.create(spec("app", "crashes"));
    world.run(20);
    assert_eq!(world.problems[0].severity, Severity::Critical);

    world.is_repaired = true;
    while world.state.running_tasks(world.service("app").id) == 0 {
        world.tick();
    }
    world.run(12);
    assert_eq!(world.names(), ["crash-loop"]);
    assert_eq!(world.problems[0].severity, Severity::Warning);
}

#[test]
fn a_shortened_cause_keeps_its_end() {
    let mut world = World::new();
    world.edit_node(1, |node| {
        node.description.disk_fault = format!("first {} last", "ä".repeat(900))
    });
    world.tick();
    let cause = &world.problems[0].cause;
    assert!(
        cause.starts_with("first") && cause.ends_with("last") && cause.len() < 510,
        "{cause}"
    );
}

#[test]
fn a_problem_has_no_gap_when_a_task_that_never_ran_is_given_up_with_its_node() {
    let mut world = World::new();
    let mut spec = spec("app", "slow");
    spec.task.constraints = vec!["node.hostname==node-1".parse().unwrap()];
    spec.lost_after = Some(Duration::from_secs(10));
    world.create(spec);
    world.run(2);
    world.turn(1, NodeState::Down);
    world.run(3);

    for tick in 0..40 {
        world.tick();
        assert!(world.names().contains(&"replicas-missing"), "tick {tick}");
    }
    assert_eq!(world.state.tasks().count(), 2);
}

#[test]
fn the_proxy_of_an_isolated_node_fails_no_deploy() {
    let mut world = World::new();
    report_proxy(&mut world, 1, |report, url| {
        report.unconnected = [(url, 99)].into()
    });
    let routes = crate::plan::routes::requested(&world.state, &world.service("app").spec);
    let objects = |world: &World| {
        world
            .facts
            .proxies
            .unconnected(&world.state, &routes[0], 0)
            .is_some()
    };
    assert!(objects(&world));

    for peer in [2, 3] {
        world.probes(peer).unreachable = vec![NodeId::new(1)];
    }
    world.run(10);
    assert!(!objects(&world));
    assert!(crate::plan::routes::proxies::isolation_warning(&world.state).is_some());
}
