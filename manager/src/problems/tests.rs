//! Causes each kind of problem under the real planner, and ends it as its advice says.

mod access;
mod availability;
mod dns;
mod repository;
mod silent_tasks;
mod standby;
pub(crate) mod world;

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::{Duration, UNIX_EPOCH};

use skep_proto::cluster::Cluster;
use skep_proto::file::Content;
use skep_proto::host_problem::HostProblem;
use skep_proto::ids::{ClusterId, NodeId, RaftId, RequestId, TokenId};
use skep_proto::image::Digest;
use skep_proto::node::{Availability, ManagerStatus, NodeState, Role};
use skep_proto::spec::{Mode, RestartCondition, ServiceSpec};
use skep_proto::task::{TaskState, TaskStatus};
use skep_proto::time::WallTime;
use skep_proto::token::{StoredToken, Token, TokenRole, TokenSpec};

use super::{Failure, kind};
use crate::plan::{self, Unresponsive};
use crate::state::webhooks::{Webhook, WebhookFormat};
use crate::state::{Certificate, Change, Issued, RouteOperation, WebhookChange};
use world::{START_MS, World, spec};

const DAY_MS: u64 = 86_400_000;
const HOST: &str = "shop.example.com";

struct Case {
    name: &'static str,
    cause: fn(&mut World),
    /// The seconds in which it must be listed: 2, and whatever the cause itself takes.
    within: u64,
    command: &'static str,
    /// What the command does, or else what the advice says.
    remedy: fn(&mut World),
}

const fn case(
    name: &'static str,
    command: &'static str,
    cause: fn(&mut World),
    remedy: fn(&mut World),
) -> Case {
    Case {
        name,
        cause,
        within: 2,
        command,
        remedy,
    }
}

impl Case {
    const fn after(mut self, seconds: u64) -> Self {
        self.within += seconds;
        self
    }
}

fn lose_manager(world: &mut World) {
    for number in 1..=3_u8 {
        world.edit_node(number.into(), |node| {
            node.spec.role = Role::Manager;
            node.manager = Some(ManagerStatus {
                raft: RaftId(number.into()),
                address: ([192, 0, 2, number], 2377).into(),
            });
        });
    }
    world.facts.voters = 3;
    world.facts.reachable = [1, 2].map(NodeId::new).into();
}

fn report_host(world: &mut World, problem: HostProblem) {
    world.edit_node(1, |node| {
        node.description
            .labels
            .insert(problem.label().to_owned(), "found".to_owned());
    });
}

fn repair_node(world: &mut World) {
    world.edit_node(1, |node| {
        node.description.labels.clear();
        node.description.disk_fault.clear();
        node.description.network = Default::default();
    });
}

fn labelled(mut spec: ServiceSpec, label: &str, value: &str) -> ServiceSpec {
    spec.labels.insert(label.to_owned(), value.to_owned());
    spec
}

fn constrained(mut spec: ServiceSpec) -> ServiceSpec {
    spec.task.constraints = vec!["node.labels.disk==ssd".parse().unwrap()];
    spec
}

fn label_node(world: &mut World) {
    world.edit_node(1, |node| {
        node.spec.labels.insert("disk".to_owned(), "ssd".to_owned());
    });
}

fn job(image: &str) -> ServiceSpec {
    let mut spec = spec("app", image);
    spec.mode = Mode::ReplicatedJob {
        total: 1,
        max_concurrent: 1,
    };
    spec.task.restart.condition = RestartCondition::None;
    spec
}

fn run_job(world: &mut World) {
    world.run(1);
    let (request, now) = (
        RequestId::new(world.state.applied().into()),
        (world.facts.now, world.facts.wall),
    );
    let started = crate::cron::start(&world.state, &world.service("app"), request, now);
    world.change(started.unwrap().unwrap());
}

fn fix_image(world: &mut World) {
    world.set_image("app", "works");
}

/// Creates a service whose task fails after 90 s, as under a default health check, `count` times in a row.
fn fail_slowly(world: &mut World, image: &str, count: usize) {
    world.create(spec("app", image));
    for _ in 0..count {
        world.run(90);
        let task = world.state.tasks().find(|task| !task.status.state.ended());
        let task = task.unwrap().id;
        let status = TaskStatus::of(TaskState::Failed, WallTime::default());
        world.change(Change::Observed { task, status });
    }
}

fn drain_node_of_app(world: &mut World, spec: ServiceSpec) {
    (2..=3).for_each(|number| {
        world.edit_node(number, |node| node.spec.availability = Availability::Pause)
    });
    world.create(spec);
    world.run(3);
    (2..=3).for_each(|number| {
        world.edit_node(number, |node| node.spec.availability = Availability::Active)
    });
    world.edit_node(1, |node| node.spec.availability = Availability::Drain);
}

fn put_certificate(world: &mut World, days_left: u64) {
    let end = world.facts.wall.unix_millis() + days_left * DAY_MS;
    let (start, end) = (
        WallTime::from_unix_millis(end - 90 * DAY_MS),
        WallTime::from_unix_millis(end),
    );
    let old = world.state.certificate(HOST).cloned().unwrap_or_default();
    let record = Certificate {
        issued: Some(Issued::new(Content::new(vec![1]), start, end)),
        ..Certificate::clone(&old)
    };
    world.change(RouteOperation::PutCertificate(HOST.to_owned(), Arc::new(record)).into());
}

fn create_https_route(world: &mut World) {
    world.create(labelled(
        spec("app", "works"),
        "skep.route",
        &format!("https://{HOST},port=80"),
    ));
}

fn put_root(world: &mut World, days_ago: u64) {
    let made = UNIX_EPOCH + Duration::from_millis(START_MS - days_ago * DAY_MS);
    let cluster = Cluster {
        authority: crate::ca::make_root(ClusterId::new(1), made).unwrap(),
        ..Cluster::clone(world.state.cluster().unwrap())
    };
    world.change(Change::PutCluster(Arc::new(cluster)));
}

fn put_token(world: &mut World, lifetime_ms: u64, left_ms: u64) {
    let token = Token {
        id: TokenId::new(1),
        version: 0,
        created: WallTime::from_unix_millis(START_MS + left_ms - lifetime_ms),
        by: String::new(),
        expires: Some(WallTime::from_unix_millis(START_MS + left_ms)),
        spec: TokenSpec {
            name: "ci".to_owned(),
            role: TokenRole::Read,
        },
    };
    let digest = Digest([1; 32]);
    world.change(Change::PutToken(Arc::new(StoredToken { token, digest })));
}

pub(crate) fn add_webhook(world: &mut World, format: WebhookFormat) {
    let webhook = Webhook {
        version: 0,
        url: Content::new(b"http://127.0.0.1:1/secret".to_vec()),
        format,
        period: Duration::from_secs(30),
        announced: Default::default(),
        queue: Vec::new(),
    };
    world.change(WebhookChange::change("team", Some(webhook)));
}

const OF_NODES: &[Case] = &[
    case(
        "no-quorum",
        "",
        |world| world.facts.lacks_quorum = true,
        |world| world.facts.lacks_quorum = false,
    ),
    case(
        "manager-unreachable",
        "skep node demote node-3",
        lose_manager,
        |world| world.facts.voters = 2,
    ),
    case(
        "node-down",
        "skep node rm node-3",
        |world| world.turn(3, NodeState::Down),
        |world| {
            let node = NodeId::new(3);
            let version = world.state.node(node).unwrap().version;
            world.change(Change::DeleteNode { node, version });
        },
    ),
    case(
        "node-unresponsive",
        "",
        |world| world.facts.unresponsive = [(NodeId::new(1), Unresponsive::Refusing)].into(),
        |world| world.facts.unresponsive.clear(),
    ),
    case(
        "port-taken",
        "",
        |world| world.facts.taken_ports = [(NodeId::new(1), vec!["80/tcp".to_owned()])].into(),
        |world| world.facts.taken_ports.clear(),
    ),
    case(
        "disk-fault",
        "",
        |world| world.edit_node(1, |node| node.description.disk_fault.push('x')),
        repair_node,
    ),
    case(
        "disk-space",
        "skep system df",
        |world| report_host(world, HostProblem::DiskSpace),
        repair_node,
    ),
    case(
        "firewall",
        "skep check --fix",
        |world| report_host(world, HostProblem::Firewall),
        repair_node,
    ),
    case(
        "cannot-run-containers",
        "skep check",
        |world| report_host(world, HostProblem::Containers),
        repair_node,
    ),
    case(
        "network-fault",
        "skep network doctor",
        |world| world.edit_node(1, |node| node.description.network.fault.push('x')),
        repair_node,
    ),
    case(
        "peers-unreachable",
        "skep network doctor",
        |world| {
            world.edit_node(1, |node| {
                node.description.network.unreachable.push(NodeId::new(2))
            })
        },
        repair_node,
    ),
    case(
        "mixed-versions",
        "skep node ls --no-trunc",
        |world| world.edit_node(1, |node| node.description.engine = "0.9.0".to_owned()),
        |world| world.edit_node(1, |node| node.description.engine = "1.0.0".to_owned()),
    ),
];

const OF_SERVICES: &[Case] = &[
    case(
        "crash-loop",
        "skep service logs --tail 20 app",
        |world| world.create(spec("app", "crashes")),
        fix_image,
    )
    .after(14),
    case(
        "crash-loop",
        "skep service logs --tail 20 app",
        |world| world.create(spec("app", "exits")),
        fix_image,
    )
    .after(14),
    case(
        "crash-loop",
        "skep service update --force app",
        |world| {
            let mut spec = spec("app", "crashes");
            spec.task.restart.max_attempts = Some(3);
            world.create(spec);
            world.run(90);
        },
        fix_image,
    ),
    case(
        "crash-loop",
        "skep service logs --tail 20 app",
        |world| fail_slowly(world, "hangs", 3),
        fix_image,
    ),
    case(
        "crash-loop",
        "skep service logs --tail 20 app",
        |world| fail_slowly(world, "slow", 2),
        fix_image,
    ),
    case(
        "out-of-memory",
        "skep service update --limit-memory 128m app",
        |world| {
            let mut spec = spec("app", "leaks");
            spec.task.limits.memory = Some(64 << 20);
            world.create(spec);
        },
        fix_image,
    ),
    case(
        "out-of-memory",
        "",
        |world| world.create(spec("app", "loses-a-child")),
        fix_image,
    ),
    case(
        "replicas-missing",
        "skep node update --label-add disk=ssd node-1",
        |world| world.create(constrained(spec("app", "works"))),
        label_node,
    ),
    case(
        "replicas-missing",
        "skep task why app.1",
        |world| world.create(spec("app", "slow")),
        fix_image,
    )
    .after(130),
    case(
        "replicas-missing",
        "skep service update --force app",
        |world| {
            let mut spec = spec("app", "crashes");
            spec.task.restart.condition = RestartCondition::None;
            world.create(spec);
        },
        fix_image,
    )
    .after(1),
    case(
        "replicas-missing",
        "skep service update --force app",
        |world| {
            let mut spec = spec("app", "works");
            spec.task.restart.condition = RestartCondition::None;
            drain_node_of_app(world, spec);
        },
        |world| world.set_image("app", "works-again"),
    ),
    case(
        "replicas-missing",
        "skep node update --availability active node-3",
        |world| {
            world.edit_node(3, |node| {
                node.spec.labels.insert("disk".to_owned(), "ssd".to_owned());
                node.spec.availability = Availability::Drain;
            });
            world.create(constrained(spec("app", "works")));
        },
        |world| world.edit_node(3, |node| node.spec.availability = Availability::Active),
    ),
    case(
        "replicas-missing",
        "skep service inspect --pretty app",
        |world| {
            let mut spec = constrained(spec("app", "works"));
            spec.mode = Mode::Global;
            world.create(spec);
        },
        label_node,
    ),
    case(
        "volume-wait",
        "skep node update --availability active node-1",
        |world| {
            let mut spec = spec("app", "works");
            spec.task.container.mounts =
                vec![skep_proto::mount::mount("source=data,target=/data").unwrap()];
            drain_node_of_app(world, spec);
        },
        |world| world.edit_node(1, |node| node.spec.availability = Availability::Active),
    )
    .after(1),
    case(
        "container-paused",
        "skep unpause app.1.TASK",
        |world| world.create(spec("app", "paused")),
        fix_image,
    ),
    case(
        "update-paused",
        "skep service rollback app",
        |world| {
            let mut app = spec("app", "works");
            app.update.failure_action = skep_proto::spec::FailureAction::Pause;
            world.create(app);
            world.run(10);
            world.set_image("app", "crashes");
        },
        |world| {
            let back = plan::rolled_back(&world.state, &world.service("app"), None, world.author());
            world.change(Change::PutService(Arc::new(back.unwrap())));
        },
    )
    .after(3),
    case(
        "update-stalled",
        "skep task why app.1",
        |world| {
            let mut app = spec("app", "works");
            app.update.order = skep_proto::spec::UpdateOrder::StartFirst;
            world.create(app);
            world.run(10);
            world.set_image("app", "slow");
        },
        fix_image,
    )
    .after(132),
    case(
        "drain-stalled",
        "skep service logs --tail 20 app",
        |world| {
            world.create(spec("app", "crashes-on-2"));
            world.run(70);
            world.edit_node(3, |node| node.spec.availability = Availability::Pause);
            world.edit_node(1, |node| node.spec.availability = Availability::Surge);
        },
        |world| {
            world.is_repaired = true;
            world.run(90);
        },
    )
    .after(40),
    case(
        "update-rolled-back",
        "skep rollout history app",
        crate::notify::tests::fail_update,
        |world| world.set_image("app", "v2"),
    )
    .after(3),
    case(
        "job-failed",
        "skep service update --force app",
        |world| world.create(job("crashes")),
        |world| world.set_image("app", "exits"),
    ),
    case(
        "job-failed",
        "skep job run app",
        |world| {
            world.create(labelled(job("crashes"), "skep.schedule", "@yearly"));
            run_job(world);
        },
        |world| {
            world.set_image("app", "exits");
            run_job(world);
        },
    ),
    case(
        "job-stuck",
        "skep node update --label-add disk=ssd node-1",
        |world| world.create(constrained(job("exits"))),
        label_node,
    ),
    case(
        "job-stuck",
        "skep service logs --tail 20 app",
        |world| world.create(labelled(job("works"), "skep.schedule", "* * * * *")),
        |world| {
            world.update("app", |spec| {
                *spec = labelled(job("exits"), "skep.schedule", "* * * * *");
                spec.labels
                    .insert("skep.max-run-time".to_owned(), "1m".to_owned());
            });
            world.run(60);
        },
    )
    .after(660),
];

const OF_OTHER_OBJECTS: &[Case] = &[
    case(
        "no-backends",
        "",
        |world| {
            world.create(constrained(labelled(
                spec("app", "works"),
                "skep.route",
                "http://shop.test,port=80",
            )))
        },
        label_node,
    ),
    case(
        "no-backends",
        "skep service update --force app",
        |world| {
            let mut spec = labelled(
                spec("app", "exits"),
                "skep.route",
                "http://shop.test,port=80",
            );
            spec.task.restart.condition = RestartCondition::OnFailure;
            world.create(spec);
        },
        fix_image,
    )
    .after(3),
    case(
        "proxy-failed",
        "skep route ls",
        |world| world.facts.proxy_errors.push("port 80 is taken".to_owned()),
        |world| world.facts.proxy_errors.clear(),
    ),
    case(
        "certificate-missing",
        "skep route config --acme on",
        create_https_route,
        |world| put_certificate(world, 90),
    ),
    case(
        "certificate-expiry",
        "skep route config --acme on",
        |world| {
            create_https_route(world);
            put_certificate(world, 10);
        },
        |world| put_certificate(world, 90),
    ),
    case(
        "root-ca-expiry",
        "skep swarm ca --rotate",
        |world| put_root(world, 20 * 365 - 30),
        |world| put_root(world, 0),
    ),
    case(
        "token-expiry",
        "skep token rm ci",
        |world| put_token(world, 30 * DAY_MS, DAY_MS),
        |world| {
            let token = TokenId::new(1);
            let version = world.state.token(token).unwrap().token.version;
            world.change(Change::DeleteToken { token, version });
        },
    ),
    case(
        "webhook-failing",
        "skep notify test team",
        |world| {
            add_webhook(world, WebhookFormat::Json);
            let (since, error) = (world.facts.wall, "refused".to_owned());
            world
                .facts
                .failing_webhooks
                .insert("team".to_owned(), Failure { since, error });
        },
        |world| world.change(WebhookChange::change("team", None)),
    ),
];

const OF_ENCRYPTION: &[Case] = &[
    case(
        "traffic-unencrypted",
        "skep swarm update --encrypt",
        |world| {
            world.describe_kernel(2, false);
            world.edit_node(2, |node| node.address = [203, 0, 113, 2].into());
        },
        |world| world.describe_kernel(2, true),
    ),
    case(
        "encryption-pending",
        "skep network doctor",
        |world| {
            world.confirms_encryption = false;
            world.set_encryption(true);
        },
        |world| world.confirms_encryption = true,
    )
    .after(30),
    case(
        "cannot-encrypt",
        "",
        |world| {
            world.set_encryption(true);
            world.describe_kernel(2, false);
        },
        |world| world.describe_kernel(2, true),
    ),
];

fn cases() -> impl Iterator<Item = &'static Case> {
    let own = [OF_NODES, OF_SERVICES, OF_OTHER_OBJECTS, OF_ENCRYPTION];
    own.into_iter()
        .flatten()
        .chain(access::CASES)
        .chain(availability::CASES)
        .chain(dns::CASES)
        .chain(repository::CASES)
        .chain(standby::CASES)
}

fn check(case: &Case) -> Result<(), String> {
    let mut world = World::new();
    (case.cause)(&mut world);
    let is_listed = (0..case.within * 2).any(|_| {
        world.tick();
        world.names().contains(&case.name)
    });
    let task = world.state.tasks().next().map(|task| task.id.to_string());
    let command = case.command.replace("TASK", &task.unwrap_or_default());
    let mut problems = world.problems.iter();
    if !is_listed
        || !problems.any(|problem| problem.key.name == case.name && problem.command == command)
    {
        return Err(format!("not listed as expected: {:?}", world.problems));
    }

    (case.remedy)(&mut world);
    world.run(15);
    if world.problems.is_empty() {
        Ok(())
    } else {
        Err(format!("left after the remedy: {:?}", world.problems))
    }
}

#[test]
fn each_problem_is_listed_in_time_and_ends_as_advised() {
    let failures = cases().filter_map(|case| {
        let error = check(case).err()?;
        Some(format!("{} ({}): {error}", case.name, case.command))
    });
    let failures = Vec::from_iter(failures);
    assert!(failures.is_empty(), "{}", failures.join("\n\n"));
}

#[test]
fn each_kind_has_a_case_and_a_row_in_the_manual() {
    let manual = include_str!("../../../docs/status.md");
    let tested = BTreeSet::from_iter(cases().map(|case| case.name));
    for kind in kind::ALL {
        assert!(tested.contains(kind.name), "{kind:?} has no case");
        assert!(
            manual.contains(&format!("\n| `{}` |", kind.name)),
            "{kind:?} is not in docs/status.md"
        );
    }
}

#[test]
fn a_healthy_cluster_has_no_problem_under_updates_jobs_and_elections() {
    let mut world = World::new();
    put_token(&mut world, DAY_MS / 24, 1000);
    let mut web = labelled(
        spec("web", "works"),
        "skep.route",
        "http://shop.test,port=80",
    );
    world.create(web.clone());
    world.create(labelled(job("exits"), "skep.schedule", "* * * * *"));
    for (name, mode) in [
        ("many", Mode::Replicated { replicas: 6 }),
        ("agent", Mode::Global),
    ] {
        (web.name, web.mode, web.labels) = (name.to_owned(), mode, Default::default());
        world.create(web.clone());
    }
    let mut periodic = spec("periodic", "exits");
    periodic.task.restart.delay = Duration::from_secs(150);
    world.create(periodic);

    for tick in 0..500 {
        match tick {
            20 | 200 => ["web", "many", "agent"]
                .into_iter()
                .for_each(|name| world.set_image(name, &format!("v{tick}"))),
            24 | 300 => world.elect(),
            100 => world.update("many", |spec| spec.mode = Mode::Replicated { replicas: 2 }),
            150 => world.edit_node(1, |node| node.spec.availability = Availability::Drain),
            180 => world.edit_node(1, |node| node.spec.availability = Availability::Active),
            _ => {}
        }
        world.tick();
        assert_eq!(*world.problems, [], "tick {tick}");
    }
    assert!(
        world
            .state
            .jobs()
            .all(|(_, job)| job.last_success.is_some())
    );
    assert_eq!(
        super::service_status(&world.state, &world.service("many")),
        "running"
    );
    assert_eq!(world.service("many").spec.task.container.image.name, "v200");
}

#[test]
fn a_loop_that_has_ended_is_not_listed_again_when_its_task_moves() {
    for image in ["crashes", "leaks"] {
        let mut world = World::new();
        world.create(spec("app", image));
        world.run(20);
        assert!(world.names().contains(&"crash-loop"));
        world.is_repaired = true;
        world.run(620);

        let node = world.state.tasks().find(|task| !task.status.state.ended());
        world.turn(node.unwrap().node.unwrap().bits(), NodeState::Down);
        for _ in 0..20 {
            world.tick();
            assert_eq!(world.names(), ["node-down"], "{image}");
        }
    }
}

#[test]
fn no_command_gives_up_the_volume_of_a_node_that_is_switched_off() {
    let mut world = World::new();
    let mut spec = spec("app", "works");
    spec.task.container.mounts =
        vec![skep_proto::mount::mount("source=data,target=/data").unwrap()];
    drain_node_of_app(&mut world, spec);
    world.run(3);
    world.turn(1, NodeState::Down);
    world.run(3);

    let mut problems = world.problems.iter();
    let wait = problems.find(|problem| problem.key.name == "volume-wait");
    assert_eq!(wait.unwrap().command, "skep task why app.1");
}

#[test]
fn a_change_concerns_only_its_service() {
    let mut world = World::new();
    (0..20).for_each(|number| world.create(spec(&format!("app-{number}"), "works")));
    world.run(10);
    let before = world.state.clone();
    world.set_image("app-7", "crashes");
    world.run(3);

    let changed = world.state.services_changed_since(&before);
    assert_eq!(changed, [world.service("app-7").id].into());
}

#[test]
fn an_unusual_host_name_stays_out_of_commands() {
    let mut world = World::new();
    world.edit_node(3, |node| node.description.hostname = "a;reboot".to_owned());
    world.turn(3, NodeState::Down);
    world.tick();
    assert_eq!(
        world.problems[0].command,
        format!("skep node rm {}", NodeId::new(3))
    );
}
