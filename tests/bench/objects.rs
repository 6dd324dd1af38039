//! Checks that no kind of object slows down the others: each at its usual number, and at ten times that.

use std::time::{Duration, Instant};

use skep_harness::cluster::Cluster;
use skep_harness::in_process::request;
use skep_proto::image::BUILT_IN;
use skep_proto::mount::mount;
use skep_proto::spec::{ContainerSpec, Mode, ServiceSpec, TaskSpec};
use skep_proto::wire;

use crate::busy::{line, time_update};
use crate::cluster::{self, User, creation, network, until_running, user};
use crate::report::Line;
use crate::start::NODE;

const ROUTES_PER_SERVICE: u32 = 10;

#[derive(Clone, Copy)]
enum Kind {
    Service,
    Network,
    Secret,
    Volume,
    RoutedService,
    ScheduledJob,
    AffinityRule,
    BackedUpService,
}

/// Each kind with its name and its usual number.
const KINDS: [(Kind, &str, u32); 8] = [
    (Kind::Service, "services", 50),
    (Kind::Network, "networks", 10),
    (Kind::Secret, "secrets", 30),
    (Kind::Volume, "volumes", 30),
    (Kind::RoutedService, "services with 10 routes", 30),
    (Kind::ScheduledJob, "scheduled jobs", 20),
    (Kind::AffinityRule, "affinity rules in a chain", 30),
    (Kind::BackedUpService, "services with backups", 20),
];

pub async fn measure() -> anyhow::Result<Vec<Line>> {
    let mut lines = Vec::new();
    for (kind, name, usual) in KINDS {
        let cluster = cluster::up(1, 0)?;
        let mut user = user(&cluster, NODE).await?;
        user.create_service(creation("small", 2, None)).await?;
        until_running(&mut user, "small", 2, Duration::from_millis(20)).await?;

        let create_few = create(&cluster, &mut user, kind, 0..usual).await?;
        let beside_few = time_update(&cluster);
        let many = 10 * usual;
        let create_many = create_few + create(&cluster, &mut user, kind, usual..many).await?;
        let beside_many = time_update(&cluster);

        lines.push(line(
            &format!("forced update of 2 replicas beside {many} {name}"),
            (beside_many, beside_few),
            &format!("beside {usual}"),
            "≤ 1.5 ×",
        ));
        lines.push(line(
            &format!("creation of {many} {name}"),
            (create_many, create_few),
            &format!("of the first {usual}"),
            "≤ 12 ×",
        ));
    }
    Ok(lines)
}

async fn create(
    cluster: &Cluster,
    user: &mut User,
    kind: Kind,
    numbers: std::ops::Range<u32>,
) -> anyhow::Result<Duration> {
    // A node has a /tmp of its own.
    let content = tempfile::NamedTempFile::new_in("/var/tmp")?;
    std::fs::write(&content, "content")?;

    let begin = Instant::now();
    for number in numbers {
        let name = format!("object-{number}");
        match kind {
            Kind::Network => drop(network(user, &name).await?),
            Kind::Secret => {
                let path = content.path().display();
                cluster.skep_ok(NODE, &format!("secret create {name} {path}"));
            }
            Kind::Volume => drop(cluster.skep_ok(NODE, &format!("volume create {name}"))),
            _ => {
                let message = wire::CreateServiceRequest {
                    request: request(),
                    spec: Some((&service(kind, name, number)).into()),
                    ..Default::default()
                };
                user.create_service(message).await?;
            }
        }
    }
    Ok(begin.elapsed())
}

/// A service without tasks, so that only the manager's work is measured.
fn service(kind: Kind, name: String, number: u32) -> ServiceSpec {
    let mut spec = ServiceSpec::new(name, TaskSpec::new(ContainerSpec::new(BUILT_IN)));
    spec.mode = Mode::Replicated { replicas: 0 };
    match kind {
        Kind::RoutedService => {
            let routes = (0..ROUTES_PER_SERVICE)
                .map(|site| format!("http://s{site}.n{number}.test,port=80"));
            spec.labels
                .insert("skep.route".into(), Vec::from_iter(routes).join(";"));
        }
        Kind::ScheduledJob => {
            spec.mode = Mode::ReplicatedJob {
                total: 1,
                max_concurrent: 1,
            };
            spec.labels
                .insert("skep.schedule".into(), "0 0 29 2 *".into());
        }
        Kind::BackedUpService => {
            let rows = mount(&format!("source=rows-{number},target=/rows"));
            spec.task.container.mounts.extend(rows);
            spec.labels
                .insert("skep.backup".into(), "0 0 29 2 *".into());
        }
        Kind::AffinityRule if number > 0 => {
            let rules = format!("with=object-{};away=small", number - 1);
            spec.labels.insert("skep.affinity".into(), rules);
        }
        _ => {}
    }
    spec
}
