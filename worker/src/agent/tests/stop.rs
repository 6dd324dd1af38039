//! Stopping tasks, a task that must not be stopped, and a node that leaves.

use skep_netd::names::Ns;
use skep_proto::ids::NetworkId;
use skep_proto::spec::{HealthCheck, HealthTest, Mount, MountSource, Protocol, VolumeUse};
use skep_proto::view::{EndpointState, EndpointView, NetworkView, NodeView, PortView};

use super::*;

#[tokio::test]
async fn a_task_that_ignores_the_stop_signal_is_killed_after_its_grace() {
    let node = Node::new().await;
    let deaf = |desired| {
        let mut task = changed(|container| {
            container.stop_signal = Some(1);
            container.stop_grace = Duration::from_millis(20);
        });
        task.desired = desired;
        task
    };
    node.assign(1, vec![deaf(TaskState::Running)]).await;
    node.reported(TASK, TaskState::Running).await;
    node.assign(2, vec![deaf(TaskState::Shutdown)]).await;
    let status = node.reported(TASK, TaskState::Shutdown).await;
    assert_eq!(status.exit_code, Some(137));
    assert_eq!(node.exec.acts()[3..], ["signal", "kill"]);
}

#[tokio::test]
async fn an_unstarted_container_ends_with_its_cancelled_task() {
    let node = Node::new().await;
    node.assign(1, vec![task(TaskState::Ready)]).await;
    node.reported(TASK, TaskState::Ready).await;
    node.assign(2, vec![task(TaskState::Shutdown)]).await;
    let status = node.reported(TASK, TaskState::Shutdown).await;
    assert_eq!(status.exit_code, None);
    assert_eq!(node.exec.acts(), ["fetch", "create", "kill"]);
}

#[tokio::test]
async fn a_task_that_was_being_cancelled_when_the_daemon_died_has_not_failed() {
    let mut node = Node::new().await;
    node.assign(1, vec![task(TaskState::Ready)]).await;
    node.reported(TASK, TaskState::Ready).await;
    node.exec.silent.store(true, Ordering::SeqCst);
    node.assign(2, vec![task(TaskState::Shutdown)]).await;
    node.did("kill").await;
    node.restart().await;
    node.reported(TASK, TaskState::Shutdown).await;
}

#[tokio::test]
async fn a_paused_container_does_not_count_as_unhealthy() {
    let node = Node::new().await;
    node.exec.paused.store(true, Ordering::SeqCst);
    let checked = changed(|container| {
        container.health = Some(HealthCheck {
            test: Some(HealthTest::Shell("true".to_owned())),
            interval: Some(Duration::from_millis(1)),
            retries: Some(1),
            ..HealthCheck::default()
        });
    });
    node.assign(1, vec![checked]).await;
    let tested = async {
        while node.exec.acts().iter().filter(|act| *act == "run").count() < 3 {
            tokio::task::yield_now().await;
        }
    };
    tokio::time::timeout(Duration::from_secs(10), tested)
        .await
        .unwrap();
    node.exec.paused.store(false, Ordering::SeqCst);
    node.reported(TASK, TaskState::Running).await;
}

#[tokio::test]
async fn finished_tasks_are_reported_again_to_a_restored_cluster() {
    let node = Node::new().await;
    node.assign(1, vec![task(TaskState::Running)]).await;
    node.reported(TASK, TaskState::Running).await;
    node.assign(2, vec![task(TaskState::Shutdown)]).await;
    node.reported(TASK, TaskState::Shutdown).await;
    // The backup was made while it ran.
    let mut restored = assignment(1, vec![task(TaskState::Running)]);
    restored.generation.incarnation += 1;
    node.agent().take_whole(restored).await.unwrap();
    node.reported(TASK, TaskState::Shutdown).await;
}

#[tokio::test]
async fn an_unassigned_container_is_killed_after_its_stored_grace_period() {
    let mut node = Node::new().await;
    node.exec.set(TASK, FakeStage::Running);
    node.exec.deaf.store(true, Ordering::SeqCst);
    node.restart().await;
    assert!(node.agent().give_up(Duration::from_secs(5)).await);
    assert_eq!(node.exec.acts(), ["signal", "kill", "remove"]);
}

#[tokio::test]
async fn volumes_are_mounted_from_start_to_stop_and_a_busy_one_is_reported() {
    let with_volume = |desired| {
        let mut task = changed(|container| {
            container.mounts = vec![Mount {
                source: MountSource::Volume(VolumeUse::default()),
                target: "/rows".to_owned(),
                read_only: false,
            }];
        });
        task.desired = desired;
        task
    };
    let node = Node::new().await;
    node.assign(1, vec![with_volume(TaskState::Ready)]).await;
    node.reported(TASK, TaskState::Ready).await;
    assert_eq!(node.exec.acts(), ["fetch"]);
    node.assign(2, vec![with_volume(TaskState::Running)]).await;
    node.reported(TASK, TaskState::Running).await;
    node.exec.busy.store(true, Ordering::SeqCst);
    node.assign(3, vec![with_volume(TaskState::Shutdown)]).await;
    while node.reported(TASK, TaskState::Running).await.error != "volume rows is busy" {}
    node.exec.busy.store(false, Ordering::SeqCst);
    let status = node.reported(TASK, TaskState::Shutdown).await;
    assert_eq!((status.exit_code, &*status.error), (Some(143), ""));
}

#[tokio::test]
async fn a_panic_fails_its_task_and_no_other() {
    for (act, state) in [
        ("create", TaskState::Rejected),
        ("start", TaskState::Rejected),
        ("check", TaskState::Failed),
    ] {
        let node = Node::new().await;
        *node.exec.panics.lock().unwrap() = Some(act);
        node.assign(1, vec![task(TaskState::Running)]).await;
        let status = node.reported(TASK, state).await;
        assert_eq!(status.error, format!("internal error: planted in {act}"));
        let left = node.exec.containers.lock().unwrap().get(&TASK).cloned();
        assert!(matches!(left, None | Some(FakeStage::Ended(_))), "{act}");
        let other = AssignedTask {
            id: TaskId::new(8),
            ..task(TaskState::Running)
        };
        node.assign(2, vec![other]).await;
        node.reported(TaskId::new(8), TaskState::Running).await;
    }
}

/// The view of a node that accepts port 80 for a task of another one.
fn accepting() -> View {
    let (service, subnet) = (ServiceId::new(3), "10.0.0.0/24");
    let node = |number: u8| NodeView {
        id: NodeId::new(number.into()),
        address: [192, 0, 2, number].into(),
        number: number.into(),
        ingress: Some([10, 0, 0, number].into()),
        keys: Vec::new(),
    };
    let far = EndpointView {
        task: TASK,
        service,
        name: "web.1".to_owned(),
        address: [10, 0, 0, 9].into(),
        node: NodeId::new(2),
        state: EndpointState::Live,
        hostname: None,
        targets: Vec::new(),
    };
    let ingress = NetworkView {
        id: NetworkId::new(5),
        name: "ingress".to_owned(),
        revision: 1,
        vni: 4096,
        subnet: subnet.parse().unwrap(),
        gateway: [10, 0, 0, 254].into(),
        mtu: 1450,
        internal: false,
        ingress: true,
        encrypted: false,
        endpoints: vec![far],
        services: Vec::new(),
    };
    let port = PortView {
        filtered: true,
        service,
        protocol: Protocol::Tcp,
        published: 80,
        target: 80,
        mode: PublishMode::Ingress,
        address: None,
    };
    View {
        data_path_port: 4789,
        nodes: vec![node(1), node(2)],
        networks: vec![ingress],
        ports: vec![port],
    }
}

#[tokio::test]
async fn an_idle_node_that_leaves_stops_accepting_cluster_traffic() {
    let node = Node::new().await;
    let accepting = Assignment {
        view: Arc::new(accepting()),
        ..assignment(1, vec![])
    };
    node.agent().take_whole(accepting).await.unwrap();
    let led = || node.kernel.elements(&Ns::Host, "choices");
    let accepts = async {
        while led().is_empty() {
            tokio::task::yield_now().await;
        }
    };
    tokio::time::timeout(Duration::from_secs(10), accepts)
        .await
        .unwrap();
    let given_up = node.agent().give_up(Duration::from_secs(10)).await;
    assert!(given_up);
    node.agent().stop().await;
    assert!(led().is_empty());
    assert!(node.kernel.namespaces().await.unwrap().is_empty());
}

#[tokio::test]
async fn a_task_that_a_reboot_ended_is_shut_down_whatever_its_exit_code() {
    let mut node = Node::new().await;
    node.assign(1, vec![task(TaskState::Running)]).await;
    node.reported(TASK, TaskState::Running).await;
    node.agent().stop().await;
    node.exec.exit(TASK, 255);
    node.exec.interrupted.store(true, Ordering::SeqCst);
    node.restart().await;
    node.reported(TASK, TaskState::Shutdown).await;
}

#[tokio::test]
async fn a_shutdown_signals_a_task_once_it_is_withdrawn_or_no_leader_does_that() {
    for leader_withdraws in [true, false] {
        let node = Node::new().await;
        let mut serving = task(TaskState::Running);
        serving.drained = false;
        node.assign(1, vec![serving]).await;
        node.reported(TASK, TaskState::Running).await;
        let leader = async {
            let notice = node.agent().notice();
            notice.due().await;
            assert!(notice.is_given());
            if leader_withdraws {
                notice.accept();
                tokio::time::sleep(Duration::from_millis(100)).await;
                assert_eq!(node.exec.acts(), ["fetch", "create", "start"]);
                node.assign(2, vec![task(TaskState::Shutdown)]).await;
            }
        };
        tokio::join!(node.agent().stop_tasks(Duration::ZERO), leader);
        node.reported(TASK, TaskState::Shutdown).await;
        assert_eq!(node.exec.acts()[3..], ["signal"]);
    }
}
