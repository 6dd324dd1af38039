//! The leader's side of relayed sessions: whose word it takes for the node and its address.

use skep_harness::in_process::SingleManager;
use skep_proto::channel::{self, Identity};
use skep_proto::ids::NodeId;
use skep_proto::node::{NodeDescription, Role};
use skep_proto::wire::v1;
use tonic::codegen::http::uri::PathAndQuery;
use tonic::{Code, Request, Status};

/// Opens a session as a relay does, with the host name `relayed`.
async fn relay(
    manager: &SingleManager,
    identity: &Identity,
    (node, from): (NodeId, &str),
) -> Result<(), Status> {
    let description = NodeDescription {
        hostname: "relayed".into(),
        ..NodeDescription::default()
    };
    let hello = v1::WorkerMessage {
        message: Some(v1::worker_message::Message::Hello(v1::Hello {
            version: 1,
            description: Some((&description).into()),
            ..Default::default()
        })),
    };
    let mut request = Request::new(tokio_stream::once(hello));
    let headers = [
        ("skep-forwarded-node", node.to_string()),
        ("skep-forwarded-for", from.into()),
    ];
    for (name, value) in headers {
        request
            .metadata_mut()
            .insert(name, value.parse().expect("a header"));
    }
    let channel = channel::connect(manager.address, Some(Role::Manager), identity).await;
    let mut client = tonic::client::Grpc::new(channel.expect("a connection"));
    client.ready().await.expect("a connection");
    let path = PathAndQuery::from_static("/skep.v1.RelayedDispatch/Session");
    let codec = tonic_prost::ProstCodec::<_, v1::ManagerMessage>::default();
    client.streaming(request, path, codec).await.map(drop)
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
