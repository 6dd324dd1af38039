//! Specs at, just under and just over each limit, against a real manager. Each is refused with its field and limit, or
//! is scheduled, updated, rolled back, listed and removed while another service keeps converging.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use rand::rngs::StdRng;
use rand::seq::SliceRandom;
use rand::{RngExt, SeedableRng};
use skep_harness::builders;
use skep_harness::in_process::{SingleManager, User, request, until};
use skep_proto::constraint::{Constraint, Key};
use skep_proto::ids::NetworkId;
use skep_proto::limits::{self, Limit, spec_size};
use skep_proto::spec::{
    Mode, Mount, MountSource, NetworkUse, PortSpec, Protocol, PublishMode, ServiceSpec,
};
use skep_proto::wire;
use tonic::{Code, Status};

use crate::{counts, creation, service};

const SEED: u64 = 18;
const UPDATES: u64 = 20;

/// Makes a spec measure so much. It may use the networks, which exist.
type Build = fn(&mut ServiceSpec, usize, &[NetworkId]);

fn text(length: usize) -> String {
    "x".repeat(length)
}

fn numbered(count: usize) -> impl Iterator<Item = String> {
    (0..count).map(|number| format!("n{number}"))
}

fn ports(count: usize, first: Option<u16>) -> Vec<PortSpec> {
    let port = |number: u16| PortSpec {
        protocol: Protocol::Udp,
        target: number + 1,
        published: first.map(|first| first + number),
        mode: PublishMode::Ingress,
        address: None,
    };
    (0..).take(count).map(port).collect()
}

fn on(network: NetworkId, aliases: Vec<String>) -> NetworkUse {
    NetworkUse { network, aliases }
}

const CASES: [(&str, Limit, Build); 18] = [
    ("--restart-window", limits::DURATION, |spec, size, _| {
        spec.task.restart.window = Duration::from_secs(size as u64)
    }),
    ("the service", limits::SPEC, |spec, size, _| {
        spec.task.container.env = vec![text(100_000), text(100_000), text(100_000), text(0)];
        spec.task.container.env[3] = text(size - spec_size(spec));
    }),
    ("--name", limits::NAME, |spec, size, _| {
        spec.name = text(size)
    }),
    ("--env", limits::ARGUMENT, |spec, size, _| {
        spec.task.container.env = vec![text(size)]
    }),
    ("ARGS", limits::ARGUMENTS, |spec, size, _| {
        spec.task.container.args = numbered(size).collect()
    }),
    ("--label", limits::LABELS, |spec, size, _| {
        spec.labels = numbered(size).map(|it| (it, text(1))).collect()
    }),
    ("--label", limits::LABEL_KEY, |spec, size, _| {
        spec.labels = BTreeMap::from([(text(size), text(1))]).into()
    }),
    ("--label", limits::LABELS_SIZE, |spec, size, _| {
        spec.labels = BTreeMap::from([(text(1), text(size - 1))]).into()
    }),
    ("--user", limits::TEXT, |spec, size, _| {
        spec.task.container.user = Some(text(size))
    }),
    ("--mount", limits::ENTRIES, |spec, size, _| {
        let mount = |name| Mount {
            source: MountSource::Tmpfs {
                size: None,
                mode: 0o700,
                options: Vec::new(),
            },
            target: format!("/{name}"),
            read_only: false,
        };
        spec.task.container.mounts = numbered(size).map(mount).collect();
    }),
    ("--network", limits::NETWORKS, |spec, size, networks| {
        spec.task.networks = networks[..size]
            .iter()
            .map(|id| on(*id, Vec::new()))
            .collect();
    }),
    ("--network", limits::ALIAS, |spec, size, networks| {
        spec.task.networks = vec![on(networks[0], vec![text(size)])]
    }),
    ("--publish", limits::PORTS, |spec, size, _| {
        spec.ports = ports(size, Some(5000))
    }),
    ("--publish", limits::DYNAMIC_PORTS, |spec, size, _| {
        spec.ports = ports(size, None)
    }),
    ("--replicas", limits::PORT_BACKENDS, |spec, size, _| {
        // The nearest product on the same side of the limit.
        let count = if size > limits::PORT_BACKENDS.max {
            2501
        } else {
            size / 100
        };
        spec.mode = Mode::Replicated { replicas: 100 };
        spec.ports = ports(count, Some(5000));
    }),
    ("--constraint", limits::CONSTRAINTS, |spec, size, _| {
        let mut any = Constraint::equal(Key::Os, "linux");
        any.or = numbered(size - 1)
            .map(|it| Constraint::equal(Key::Os, it))
            .collect();
        spec.task.constraints = vec![any];
    }),
    ("--placement-pref", limits::SPREADS, |spec, size, _| {
        spec.task.spread = numbered(size).map(Key::Label).collect()
    }),
    ("--env", limits::ARGUMENT, |spec, size, _| {
        spec.labels = BTreeMap::from([(text(1), text(size - 2))]).into();
        spec.task.container.env = vec!["A={{.Service.Labels.x}}".to_owned()];
    }),
];

fn assert_refused(refusal: &Status, field: &str, limit: Limit) {
    let message = refusal.message();
    assert_eq!(refusal.code(), Code::InvalidArgument, "{refusal}");
    let named = message.contains(field) && message.contains(&limit.max.to_string());
    assert!(named && message.len() < 400, "{}: {message}", limit.what);
}

async fn update(user: &mut User, spec: &ServiceSpec) -> Result<(), Status> {
    let message = wire::UpdateServiceRequest {
        request: request(),
        reference: spec.name.clone(),
        spec: Some(spec.into()),
        ..Default::default()
    };
    user.update_service(message).await.map(drop)
}

/// Read from the state, since a large service takes long to send.
async fn converged(manager: &SingleManager, spec: &ServiceSpec) {
    until(&spec.name, async || {
        let state = manager.manager.state();
        let service = state.service_named(&spec.name).expect("the service");
        let summary = skep_manager::plan::service_summary(&state, service);
        summary.converged && Some(summary.running) == spec.mode.replicas()
    })
    .await;
}

async fn life_cycle(
    manager: &SingleManager,
    mut spec: ServiceSpec,
    updates: u64,
    other: &mut ServiceSpec,
) {
    let mut user = manager.user();
    spec.update.parallelism = 0;
    spec.update.monitor = Duration::ZERO;
    spec.rollback = spec.update.clone();
    user.create_service(creation(&spec)).await.expect("created");
    converged(manager, &spec).await;
    for _ in 0..updates {
        spec.task.force += 1;
        update(&mut user, &spec).await.expect("updated");
    }
    other.task.force += 1;
    update(&mut user, other).await.expect("updated");
    converged(manager, other).await;
    let back = wire::RollbackServiceRequest {
        request: request(),
        reference: spec.name.clone(),
        ..Default::default()
    };
    user.rollback_service(back).await.expect("rolled back");
    converged(manager, &spec).await;
    let list = wire::ListTasksRequest {
        services: vec![spec.name.clone()],
        page_size: 100,
        ..Default::default()
    };
    let page = user.list_tasks(list).await.expect("listed").into_inner();
    assert!(!page.tasks.is_empty() && !page.specs.is_empty());
    let removal = wire::RemoveServiceRequest {
        request: request(),
        reference: spec.name.clone(),
    };
    user.remove_service(removal).await.expect("removed");
    until("it is gone", async || {
        manager.manager.state().services().count() == 1
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow tier"]
async fn a_spec_near_a_limit_is_refused_or_keeps_working() {
    let manager = SingleManager::found().await;
    let _worker = manager.worker("one").await;
    let (mut user, mut networks) = (manager.user(), Vec::new());
    for name in numbered(limits::NETWORKS.max + 1) {
        let message = wire::CreateNetworkRequest {
            request: request(),
            spec: Some((&builders::network_spec(&name)).into()),
        };
        let made = user.create_network(message).await.unwrap().into_inner();
        networks.push(wire::id(&made.id, "id").unwrap());
    }
    let mut other = service("other", 1);
    other.update.monitor = Duration::ZERO;
    user.create_service(creation(&other)).await.unwrap();
    let (mut random, mut cases) = (StdRng::seed_from_u64(SEED), CASES);
    cases.shuffle(&mut random);
    for (field, limit, build) in cases {
        let of = |size| {
            let mut spec = service("large", 1);
            build(&mut spec, size, &networks);
            spec
        };
        let over = user.create_service(creation(&of(limit.max + 1))).await;
        assert_refused(&over.expect_err(limit.what), field, limit);
        let under = of(limit.max - random.random_range(1..4));
        life_cycle(&manager, under, 1, &mut other).await;
        life_cycle(&manager, of(limit.max), UPDATES, &mut other).await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn free_text_is_limited_and_not_repeated() {
    let manager = SingleManager::found().await;
    let (mut user, long) = (manager.user(), text(1 << 20));
    let web = || creation(&service("web", 0));
    let why = wire::CreateServiceRequest {
        why: long.clone(),
        ..web()
    };
    assert_refused(
        &user.create_service(why).await.unwrap_err(),
        "--reason",
        limits::REASON,
    );
    let registry_auth = Some(wire::RegistryAuth {
        password: long.clone(),
        ..Default::default()
    });
    let login = wire::CreateServiceRequest {
        registry_auth,
        ..web()
    };
    assert_refused(
        &user.create_service(login).await.unwrap_err(),
        "registry-auth",
        limits::LOGIN,
    );
    let get = wire::GetRequest {
        reference: long.clone(),
        read: None,
    };
    assert_refused(
        &user.get_task(get).await.unwrap_err(),
        "reference",
        limits::REFERENCE,
    );
    user.create_service(web()).await.unwrap();
    let mut spec = service("web", 0);
    spec.task.container.image.name = long;
    assert_refused(
        &update(&mut user, &spec).await.unwrap_err(),
        "IMAGE",
        limits::IMAGE,
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn pages_hold_every_task_once_and_each_spec_once() {
    let manager = SingleManager::found().await;
    let mut user = manager.user();
    user.create_service(creation(&service("web", 25)))
        .await
        .unwrap();
    until("25 exist", async || {
        manager.manager.state().tasks().count() == 25
    })
    .await;
    assert_eq!(counts(&mut user, "web").await, (0, 25));
    let mut list = wire::ListTasksRequest {
        page_size: 10,
        ..Default::default()
    };
    let mut ids = BTreeSet::new();
    for expected in [10, 10, 5] {
        let page = user.list_tasks(list.clone()).await.unwrap().into_inner();
        assert_eq!((page.tasks.len(), page.specs.len()), (expected, 1));
        assert!(page.tasks.iter().all(|it| it.spec.is_none()));
        ids.extend(page.tasks.into_iter().map(|it| it.task.unwrap().id));
        list.page_token = page.next_page_token;
    }
    assert_eq!((ids.len(), list.page_token.len()), (25, 0));
    let whole = user
        .list_tasks(wire::ListTasksRequest::default())
        .await
        .unwrap();
    assert!(whole.into_inner().tasks.iter().all(|it| it.spec.is_some()));
}

#[tokio::test(flavor = "multi_thread")]
async fn pages_of_large_services_fit_the_default_message_limit() {
    let manager = SingleManager::found().await;
    let mut user = manager.user();
    for name in numbered(12) {
        let mut spec = service(&name, 0);
        spec.task.container.env = vec![text(120_000); 3];
        user.create_service(creation(&spec)).await.unwrap();
    }
    let mut list = wire::ListServicesRequest {
        page_size: 1000,
        ..Default::default()
    };
    let mut ids = Vec::new();
    loop {
        let page = user.list_services(list.clone()).await.unwrap().into_inner();
        assert!(page.services.len() < 12);
        ids.extend(page.services.into_iter().map(|it| it.service.unwrap().id));
        list.page_token = page.next_page_token;
        if list.page_token.is_empty() {
            break;
        }
    }
    assert!(ids.len() == 12 && ids.is_sorted_by(|a, b| a < b));
}
