//! The leader's side of relayed sessions: whose word it takes for the node and its address.

use std::net::SocketAddr;

use skep_harness::in_process::{SingleManager, until};
use skep_proto::channel::{self, Identity};
use skep_proto::ids::NodeId;
use skep_proto::node::{NodeDescription, NodeState, Role};
use skep_proto::wire;
use tokio_stream::StreamExt;
use tonic::codegen::http::uri::PathAndQuery;
use tonic::{Code, Request, Response, Status, Streaming};

/// Opens a session as a relay does, with the host name `relayed`.
async fn relay(
    manager: &SingleManager,
    identity: &Identity,
    origin: (NodeId, &str),
) -> Result<(), Status> {
    let session = open(manager.address, identity, origin, "relayed").await;
    session.map(drop)
}

/// Opens a relayed session, which lasts until the result is dropped.
async fn open(
    manager: SocketAddr,
    identity: &Identity,
    (node, from): (NodeId, &str),
    hostname: &str,
) -> Result<Response<Streaming<wire::ManagerMessage>>, Status> {
    let description = NodeDescription {
        hostname: hostname.into(),
        ..NodeDescription::default()
    };
    let hello = wire::WorkerMessage {
        conditions: None,
        message: Some(wire::worker_message::Message::Hello(wire::Hello {
            version: 1,
            description: Some((&description).into()),
            ..Default::default()
        })),
    };
    let mut request = Request::new(tokio_stream::once(hello).chain(tokio_stream::pending()));
    let headers = [
        ("skep-forwarded-node", node.to_string()),
        ("skep-forwarded-for", from.into()),
    ];
    for (name, value) in headers {
        request
            .metadata_mut()
            .insert(name, value.parse().expect("a header"));
    }
    let channel = channel::connect(manager, Some(Role::Manager), identity).await;
    let mut client = tonic::client::Grpc::new(channel.expect("a connection"));
    client.ready().await.expect("a connection");
    let path = PathAndQuery::from_static("/skep.v1.RelayedDispatch/Session");
    let codec = tonic_prost::ProstCodec::<_, wire::ManagerMessage>::default();
    client.streaming(request, path, codec).await
}

#[tokio::test(flavor = "multi_thread")]
async fn only_a_manager_relays_and_only_for_a_member_that_is_no_clone() {
    let manager = SingleManager::found().await;
    let (one, two) = (manager.worker("one").await, manager.worker("two").await);
    let name = |node| {
        manager
            .manager
            .state()
            .node(node)
            .map(|it| it.description.hostname.clone())
    };
    for (identity, origin, code) in [
        (
            &two.identity,
            (one.node, "127.0.0.1"),
            Code::PermissionDenied,
        ),
        (
            &manager.identity,
            (NodeId::new(7), "127.0.0.1"),
            Code::PermissionDenied,
        ),
        (&manager.identity, (one.node, ""), Code::InvalidArgument),
        (
            &manager.identity,
            (one.node, "192.0.2.1"),
            Code::AlreadyExists,
        ),
    ] {
        let refused = relay(&manager, identity, origin).await.unwrap_err();
        assert_eq!(refused.code(), code, "{refused}");
    }
    assert_eq!(name(one.node).as_deref(), Some("one"));
    let relayed = relay(&manager, &manager.identity, (one.node, "127.0.0.1")).await;
    relayed.expect("a session");
    assert_eq!(name(one.node).as_deref(), Some("relayed"));
    assert_eq!(
        name(manager.identity.peer().node).as_deref(),
        Some("manager")
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn a_clone_that_loses_the_race_for_a_session_leaves_the_description_alone() {
    let manager = SingleManager::found().await;
    for round in 0..3 {
        let node = manager.worker(&format!("original-{round}")).await.node;
        let known = || manager.manager.state().node(node).cloned().expect("a node");
        until("its session has ended", async || {
            known().status.state == NodeState::Down
        })
        .await;
        let mut machines = tokio::task::JoinSet::new();
        for number in 1..=4 {
            let (address, identity) = (manager.address, manager.identity.clone());
            machines.spawn(async move {
                let (name, from) = (format!("copy-{number}"), format!("192.0.2.{number}"));
                let session = open(address, &identity, (node, &from), &name).await;
                session.ok().map(|session| (name, session))
            });
        }
        // The first session sends no heartbeat, so a later machine may take it over.
        let mut admitted = Vec::new();
        while let Some(opened) = machines.join_next().await {
            admitted.extend(opened.expect("a result"));
        }
        let (last, _) = admitted.last().expect("one is admitted");
        assert_eq!(known().description.hostname, *last);
    }
}
