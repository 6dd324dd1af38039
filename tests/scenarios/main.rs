//! A real manager with fake workers: from a user's call to a worker's report.

mod encryption;
mod images;
mod levels;
mod limits;
mod manual;
mod recorded_logs;
mod relays;
mod releases;
mod reports;
mod roles;
mod roots;
mod stored_sentences;
mod tokens;
mod updates;

mod events;

use skep_harness::in_process::{SingleManager, User, request, until};
use skep_proto::spec::{ContainerSpec, Mode, PublishMode, ServiceSpec, TaskSpec};
use skep_proto::wire;
use tonic::{Code, Status};

fn service(name: &str, replicas: u32) -> ServiceSpec {
    ServiceSpec {
        mode: Mode::Replicated { replicas },
        ..ServiceSpec::new(name, TaskSpec::new(ContainerSpec::new("skep/hello")))
    }
}

fn creation(spec: &ServiceSpec) -> wire::CreateServiceRequest {
    wire::CreateServiceRequest {
        request: request(),
        spec: Some(wire::ServiceSpec::from(spec)),
        ..Default::default()
    }
}

async fn counts(user: &mut User, name: &str) -> (u32, u32) {
    let get = wire::GetRequest {
        reference: name.into(),
        read: None,
    };
    let entry = user.get_service(get).await.expect("a service").into_inner();
    (entry.running, entry.desired)
}

#[tokio::test(flavor = "multi_thread")]
async fn a_service_is_placed_on_workers_and_reported_running() {
    let manager = SingleManager::found().await;
    let workers = [manager.worker("one").await, manager.worker("two").await];
    let mut user = manager.user();
    until("both are up", async || {
        let nodes = user.list_nodes(wire::ListNodesRequest::default()).await;
        let nodes = nodes.expect("nodes").into_inner().nodes;
        let up = |entry: &&wire::NodeEntry| {
            let status = entry.node.as_ref().and_then(|node| node.status.as_ref());
            status.is_some_and(|status| status.state() == wire::NodeState::Up)
        };
        nodes.iter().filter(up).count() >= workers.len()
    })
    .await;
    user.create_service(creation(&service("web", 4)))
        .await
        .unwrap();
    until("four run", async || {
        counts(&mut user, "web").await == (4, 4)
    })
    .await;
    for worker in &workers {
        assert_eq!(
            worker.assignment.lock().unwrap().tasks.len(),
            2,
            "spread evenly"
        );
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_repeated_request_gets_the_first_response() {
    let manager = SingleManager::found().await;
    let mut user = manager.user();
    let message = creation(&service("web", 1));
    let first = user
        .create_service(message.clone())
        .await
        .unwrap()
        .into_inner();
    let second = user.create_service(message).await.unwrap().into_inner();
    assert_eq!(first.id, second.id);
    let clash = user
        .create_service(creation(&service("web", 1)))
        .await
        .unwrap_err();
    assert_eq!(clash.code(), Code::AlreadyExists);
}

#[tokio::test(flavor = "multi_thread")]
async fn no_service_gets_the_manager_port() {
    let manager = SingleManager::found().await;
    let own = Some(manager.address.port());
    let taking = ServiceSpec {
        ports: vec![skep_harness::builders::publish(own, PublishMode::Ingress)],
        ..service("web", 1)
    };
    let refused = manager.user().create_service(creation(&taking)).await;
    let refused = refused.unwrap_err();
    assert_eq!(refused.code(), Code::InvalidArgument);
    assert!(refused.message().contains("--publish"), "{refused}");
}

async fn network(manager: &SingleManager, name: &str) -> Result<(), Status> {
    let spec = skep_harness::builders::network_spec(name);
    let message = wire::CreateNetworkRequest {
        request: request(),
        spec: Some(wire::NetworkSpec::from(&spec)),
    };
    manager.user().create_network(message).await.map(drop)
}

#[tokio::test(flavor = "multi_thread")]
async fn concurrently_created_networks_do_not_conflict() {
    let manager = SingleManager::found().await;
    let (front, back, data) = tokio::join!(
        network(&manager, "front"),
        network(&manager, "back"),
        network(&manager, "data"),
    );
    for made in [front, back, data] {
        made.expect("a network");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn the_network_host_is_predefined() {
    let manager = SingleManager::found().await;
    let made = network(&manager, "host").await.unwrap_err();
    assert!(made.message().contains("predefined"), "{made}");
    let get = |reference: &str| wire::GetNetworkRequest {
        reference: reference.into(),
        ..Default::default()
    };
    manager.user().get_network(get("host")).await.unwrap();
    let refused = manager.user().get_network(get("bridge")).await.unwrap_err();
    assert_eq!(refused.code(), Code::NotFound);
    assert!(refused.message().contains("not supported"), "{refused}");
}

#[tokio::test(flavor = "multi_thread")]
async fn tasks_of_an_unresponsive_worker_are_rescheduled() {
    let manager = SingleManager::found().await;
    let (one, two) = (manager.worker("one").await, manager.worker("two").await);
    let mut user = manager.user();
    user.create_service(creation(&service("web", 2)))
        .await
        .unwrap();
    until("two run", async || counts(&mut user, "web").await == (2, 2)).await;
    drop(two);
    until("both run on the other", async || {
        let running = |task: &&std::sync::Arc<skep_proto::assignment::AssignedTask>| {
            task.desired == skep_proto::task::TaskState::Running
        };
        let held = one
            .assignment
            .lock()
            .unwrap()
            .tasks
            .values()
            .filter(running)
            .count();
        held == 2 && counts(&mut user, "web").await == (2, 2)
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn acknowledged_changes_survive_a_restart() {
    let alone = SingleManager::found().await;
    let mut user = alone.user();
    for number in 0..20 {
        user.create_service(creation(&service(&format!("web-{number}"), 1)))
            .await
            .unwrap();
    }
    let alone = alone.restart().await;
    let mut user = alone.user();
    let listed = user
        .list_services(wire::ListServicesRequest::default())
        .await
        .unwrap()
        .into_inner();
    assert_eq!(listed.services.len(), 20);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_removed_service_is_gone_with_its_tasks() {
    let manager = SingleManager::found().await;
    let _worker = manager.worker("one").await;
    let mut user = manager.user();
    user.create_service(creation(&service("web", 3)))
        .await
        .unwrap();
    until("three run", async || {
        counts(&mut user, "web").await == (3, 3)
    })
    .await;
    let message = wire::RemoveServiceRequest {
        request: request(),
        reference: "web".into(),
    };
    user.remove_service(message).await.unwrap();
    until("nothing is left", async || {
        let tasks = user
            .list_tasks(wire::ListTasksRequest::default())
            .await
            .unwrap()
            .into_inner();
        tasks.tasks.is_empty()
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_node_removed_while_up_stops_its_tasks() {
    let manager = SingleManager::found().await;
    let worker = manager.worker("one").await;
    let mut user = manager.user();
    user.create_service(creation(&service("web", 2)))
        .await
        .unwrap();
    until("two run", async || counts(&mut user, "web").await == (2, 2)).await;
    let message = wire::RemoveNodeRequest {
        request: request(),
        reference: "one".into(),
        force: true,
    };
    user.remove_node(message).await.unwrap();
    until("its assignment is empty", async || {
        worker.assignment.lock().unwrap().tasks.is_empty()
    })
    .await;
}
