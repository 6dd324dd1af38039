//! Ports and tasks under a low limit of open files. The limit is the whole process's, so this test has its own.

use std::fs::File;
use std::sync::Arc;

use nix::sys::resource::{Resource, getrlimit, setrlimit};
use skep_netd::{Config, FakeKernel, NetError, Netd, descriptors};
use skep_proto::ids::{NodeId, ServiceId, TaskId};
use skep_proto::spec::{Protocol, PublishMode};
use skep_proto::view::{PortView, View};

fn port(service: u128, published: u16) -> PortView {
    PortView {
        filtered: true,
        service: ServiceId::new(service),
        protocol: Protocol::Udp,
        published,
        target: published,
        mode: PublishMode::Ingress,
        address: None,
    }
}

#[tokio::test]
async fn ports_and_tasks_are_refused_before_the_reserve_is_used() {
    setrlimit(Resource::RLIMIT_NOFILE, 512, 1024).unwrap();
    descriptors::raise_limit().unwrap();
    assert_eq!(getrlimit(Resource::RLIMIT_NOFILE), Ok((1024, 1024)));
    assert_eq!(descriptors::inherited_limit(), Some((512, 1024)));

    let records = tempfile::tempdir().unwrap();
    let config = Config::new(records.path().to_owned());
    let netd = Netd::open(Arc::new(FakeKernel::new()), config)
        .await
        .unwrap();
    let range = (1000..2000).map(|number| port(1, number));
    let view = View {
        ports: range.chain([port(2, 5000)]).collect(),
        ..View::default()
    };
    let failures = netd.apply(NodeId::new(1), Arc::new(view)).await.failures;
    let only_the_range = matches!(
        failures[..],
        [NetError::PortLimit {
            port: 1000,
            count: 1000,
            ..
        }]
    );
    assert!(only_the_range, "{failures:?}");

    let held: Vec<File> = (0..800).map(|_| File::open("/").unwrap()).collect();
    let refused = netd.prepare_netns(TaskId::new(1)).await;
    assert!(
        matches!(refused, Err(NetError::TaskLimit { .. })),
        "{refused:?}"
    );
    drop(held);
    netd.prepare_netns(TaskId::new(1)).await.unwrap();
}
