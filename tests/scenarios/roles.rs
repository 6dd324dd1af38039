//! Promotion and demotion on the leader: what is rejected, what the node is sent, and which Raft id it gets.

use std::time::{Duration, SystemTime};

use skep_harness::in_process::{FakeWorker, SingleManager, User, request, until};
use skep_manager::ca;
use skep_proto::channel::{self, Credentials, Identity, JoinToken, Peer, csr};
use skep_proto::ids::NodeId;
use skep_proto::node::{Node, NodeDescription, NodeMembership, Role};
use skep_proto::wire::ca_client::CaClient;
use skep_proto::wire::dispatch_client::DispatchClient;
use skep_proto::wire::{self, WireId};
use tonic::{Code, Status};

const HOUR: Duration = Duration::from_secs(60 * 60);

async fn node(user: &mut User, name: &str) -> Node {
    let get = wire::GetRequest {
        reference: name.into(),
        read: None,
    };
    let entry = user.get_node(get).await.expect("a node").into_inner();
    Node::try_from(entry.node.expect("a node")).expect("a node")
}

async fn assign(user: &mut User, name: &str, role: Role) -> Result<(), Status> {
    let node = node(user, name).await;
    let mut spec = node.spec;
    spec.role = role;
    let message = wire::UpdateNodeRequest {
        request: request(),
        reference: node.id.to_string(),
        version: None,
        spec: Some(wire::NodeSpec::from(&spec)),
    };
    user.update_node(message).await.map(drop)
}

/// What the authority answers a node that asks for its next certificate.
async fn renewed(
    manager: &SingleManager,
    worker: &FakeWorker,
    addr: Option<&str>,
) -> wire::RenewAnswer {
    let channel = channel::connect(manager.address, Some(Role::Manager), &worker.identity);
    let message = wire::RenewRequest {
        csr: csr::request().expect("a request").csr,
        door: addr.map(|addr| {
            let addr: std::net::SocketAddr = addr.parse().expect("an address");
            wire::Address::from(addr)
        }),
    };
    let mut client = CaClient::new(channel.await.expect("a connection"));
    client.renew(message).await.expect("an answer").into_inner()
}

fn membership_of(worker: &FakeWorker) -> Option<NodeMembership> {
    *worker.place.lock().expect("not poisoned")
}

#[tokio::test(flavor = "multi_thread")]
async fn the_last_manager_is_not_demoted_and_no_manager_is_removed() {
    let manager = SingleManager::found().await;
    let mut user = manager.user();
    let before = node(&mut user, "manager").await;
    let refused = assign(&mut user, "manager", Role::Worker)
        .await
        .unwrap_err();
    assert_eq!(refused.code(), Code::FailedPrecondition);
    assert!(refused.message().contains("last manager"), "{refused}");
    assert!(refused.message().contains("skep node promote"), "{refused}");
    let removal = wire::RemoveNodeRequest {
        request: request(),
        reference: "manager".into(),
        force: true,
    };
    let refused = user.remove_node(removal).await.unwrap_err();
    assert_eq!(refused.code(), Code::FailedPrecondition);
    assert!(refused.message().contains("skep node demote"), "{refused}");
    let after = node(&mut user, "manager").await;
    assert_eq!((after.spec, after.manager), (before.spec, before.manager));
}

/// Whether the refusal of a session says that the node was removed.
async fn refused_as_removed(manager: &SingleManager, identity: &Identity) -> bool {
    let channel = channel::connect(manager.address, Some(Role::Manager), identity).await;
    let mut client = DispatchClient::new(channel.expect("a connection"));
    let response = client.session(tokio_stream::empty()).await;
    let refused = response.expect_err("it is not of the cluster");
    assert_eq!(refused.code(), Code::PermissionDenied);
    refused.metadata().get(channel::REMOVED).is_some()
}

#[tokio::test(flavor = "multi_thread")]
async fn a_removed_node_is_notified_and_an_unknown_one_is_not() {
    let manager = SingleManager::found().await;
    let worker = manager.worker("one").await;
    let removal = wire::RemoveNodeRequest {
        request: request(),
        reference: "one".into(),
        force: true,
    };
    manager.user().remove_node(removal).await.expect("it goes");
    assert!(refused_as_removed(&manager, &worker.identity).await);

    // As one that joined after the backup that the cluster was restored from.
    let state = manager.manager.state();
    let authority = &state.cluster().expect("a cluster").authority;
    let peer = Peer {
        node: NodeId::new(7),
        ..worker.identity.peer()
    };
    let (request, now) = (csr::request().expect("a request"), SystemTime::now());
    let signed = ca::sign(authority, &request.csr, (&peer, None), HOUR, now);
    let unknown = Identity::new(&Credentials {
        chain: vec![signed.expect("a certificate")],
        key: request.key,
        root: authority.certificate.clone(),
    });
    assert!(!refused_as_removed(&manager, &unknown.expect("an identity")).await);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_promoted_node_gets_one_raft_id_and_none_after_demotion() {
    let manager = SingleManager::found().await;
    let worker = manager.worker("one").await;
    let mut user = manager.user();
    let place = |role, raft| Some(NodeMembership { role, raft });
    until("it knows its role", async || {
        membership_of(&worker) == place(Role::Worker, None)
    })
    .await;
    let response = renewed(&manager, &worker, Some("127.0.0.1:1")).await;
    assert_eq!((response.role(), response.raft), (wire::Role::Worker, None));

    assign(&mut user, "one", Role::Manager).await.unwrap();
    until("it is notified", async || {
        membership_of(&worker) == place(Role::Manager, None)
    })
    .await;
    let response = renewed(&manager, &worker, None).await;
    assert_eq!(response.raft, None, "nobody could reach it");
    let first = renewed(&manager, &worker, Some("127.0.0.1:1")).await;
    let again = renewed(&manager, &worker, Some("127.0.0.1:1")).await;
    assert!(first.raft.is_some());
    assert_eq!(first.raft, again.raft, "it may ask again");
    assert_eq!(first.role(), wire::Role::Manager);

    // It never comes up: it follows at most, and the only vote is still the first manager's.
    let refused = assign(&mut user, "manager", Role::Worker)
        .await
        .unwrap_err();
    assert_eq!(refused.code(), Code::FailedPrecondition);
    assert!(refused.message().contains("last manager"), "{refused}");

    assign(&mut user, "one", Role::Worker).await.unwrap();
    until("its Raft ID is removed", async || {
        membership_of(&worker) == place(Role::Worker, None)
    })
    .await;
    let response = renewed(&manager, &worker, Some("127.0.0.1:1")).await;
    assert_eq!((response.role(), response.raft), (wire::Role::Worker, None));
    assign(&mut user, "one", Role::Manager).await.unwrap();
    let second = renewed(&manager, &worker, Some("127.0.0.1:1")).await;
    assert!(second.raft.is_some());
    assert_ne!(second.raft, first.raft, "a number is never used again");
}

#[tokio::test(flavor = "multi_thread")]
async fn the_leader_reports_current_and_former_members() {
    let manager = SingleManager::found().await;
    let (asking, leaving) = (manager.worker("one").await, manager.worker("two").await);
    let channel = channel::connect(manager.address, Some(Role::Manager), &asking.identity);
    let mut leader = DispatchClient::new(channel.await.expect("a connection"));
    let mut belongs = async |node: NodeId| {
        let node = node.to_bytes();
        let response = leader.belongs(wire::BelongsRequest { node }).await;
        response.expect("an answer").into_inner().belongs
    };
    assert!(belongs(leaving.node).await);
    let removal = wire::RemoveNodeRequest {
        request: request(),
        reference: leaving.node.to_string(),
        force: true,
    };
    manager.user().remove_node(removal).await.expect("it goes");
    assert!(!belongs(leaving.node).await);
    assert!(belongs(asking.node).await);
}

/// A worker that joined when its machine had the address 172.16.2.9.
async fn from_elsewhere(manager: &SingleManager) -> Identity {
    let req = wire::JoinTokensRequest {
        request: request(),
        rotate: Vec::new(),
    };
    let tokens = manager.user().join_tokens(req).await.expect("tokens");
    let token: JoinToken = tokens.into_inner().worker.parse().expect("a token");
    let key = csr::request().expect("a request");
    let message = wire::JoinRequest {
        secret: token.secret.to_vec(),
        csr: key.csr,
        hostname: "one".into(),
        address: Some(vec![172, 16, 2, 9]),
        port: 2377,
        level: skep_proto::level::KNOWN,
        request: request(),
        ..Default::default()
    };
    let channel = channel::connect_pinned(manager.address, &token).await;
    let mut ca = CaClient::new(channel.expect("a connection"));
    let response = ca
        .join(message)
        .await
        .expect("a join response")
        .into_inner();
    let credentials = Credentials {
        chain: response.chain,
        key: key.key,
        root: response.root,
    };
    Identity::new(&credentials).expect("an identity")
}

#[tokio::test(flavor = "multi_thread")]
async fn a_worker_is_reached_at_its_new_address() {
    let single = SingleManager::found().await;
    let identity = from_elsewhere(&single).await;
    let channel = channel::connect(single.address, Some(Role::Manager), &identity);
    let mut leader = DispatchClient::new(channel.await.expect("a connection"));
    for (moved, address) in [(false, "172.16.2.9"), (true, "127.0.0.1")] {
        let description = NodeDescription {
            hostname: "one".into(),
            ..NodeDescription::default()
        };
        let hello = wire::Hello {
            version: 1,
            description: Some(wire::NodeDescription::from(&description)),
            moved,
            ..Default::default()
        };
        let first = wire::WorkerMessage {
            conditions: None,
            message: Some(wire::worker_message::Message::Hello(hello)),
        };
        let session = leader.session(tokio_stream::iter([first])).await;
        session.expect("a session");
        let known = node(&mut single.user(), "one").await.address;
        assert_eq!(known.to_string(), address);
    }
    // As a manager too, though it remembers the address that it joined with.
    let mut user = single.user();
    let named = (node(&mut user, "one").await.id, "one");
    let heartbeat = Duration::from_millis(100);
    let worker = FakeWorker::start(single.address, identity, named, heartbeat).await;
    until("it is promoted", async || {
        assign(&mut user, "one", Role::Manager).await.is_ok()
    })
    .await;
    renewed(&single, &worker, Some("172.16.2.9:2377")).await;
    let manager = node(&mut user, "one").await.manager.expect("a number");
    assert_eq!(manager.address.to_string(), "127.0.0.1:2377");
}

#[tokio::test(flavor = "multi_thread")]
async fn join_requests_use_bounded_manager_memory() {
    let manager = SingleManager::found().await;
    let req = wire::JoinTokensRequest {
        request: request(),
        rotate: Vec::new(),
    };
    let tokens = manager.user().join_tokens(req).await.expect("tokens");
    let token: JoinToken = tokens.into_inner().worker.parse().expect("a token");
    let channel = channel::connect_pinned(manager.address, &token).await;
    let mut ca = CaClient::new(channel.expect("a connection"));
    for (length, code) in [
        (1 << 10, Code::PermissionDenied),
        (100 << 10, Code::OutOfRange),
    ] {
        let message = wire::JoinRequest {
            secret: vec![0; 16],
            hostname: "x".repeat(length),
            request: request(),
            ..Default::default()
        };
        assert_eq!(ca.join(message).await.unwrap_err().code(), code);
    }
}
