//! Root CA rotation across the authority, the sessions and the planner.

use std::time::{Duration, SystemTime};

use skep_harness::in_process::{FakeWorker, HEARTBEAT, SingleManager, request, until};
use skep_manager::ca;
use skep_proto::channel::{self, Credentials, Identity, JoinToken, csr, root_digest};
use skep_proto::ids::NodeId;
use skep_proto::node::{NodeState, Role};
use skep_proto::wire;
use skep_proto::wire::ca_client::CaClient;
use skep_worker::identity::rejoin;
use tonic::{Code, Status};

async fn root(manager: &SingleManager, rotate: bool) -> Result<wire::SwarmRootAnswer, Status> {
    let message = wire::SwarmRootRequest {
        force_rotate: None,
        request: request(),
        rotate,
        certificate_expiry_ms: None,
    };
    manager
        .user()
        .swarm_root(message)
        .await
        .map(tonic::Response::into_inner)
}

async fn tokens(manager: &SingleManager) -> wire::JoinTokensAnswer {
    let message = wire::JoinTokensRequest {
        request: request(),
        rotate: Vec::new(),
    };
    let tokens = manager.user().join_tokens(message).await.expect("tokens");
    tokens.into_inner()
}

async fn token(manager: &SingleManager) -> JoinToken {
    tokens(manager).await.worker.parse().expect("a token")
}

async fn of_managers(manager: &SingleManager) -> JoinToken {
    tokens(manager).await.manager.parse().expect("a token")
}

async fn join(manager: &SingleManager, token: &JoinToken) -> Result<(), Status> {
    let channel = channel::connect_pinned(manager.address, token).await;
    let message = wire::JoinRequest {
        secret: token.secret.to_vec(),
        csr: csr::request().expect("a request").csr,
        hostname: "late".into(),
        port: 2377,
        level: skep_proto::level::KNOWN,
        request: request(),
        ..Default::default()
    };
    let mut ca = CaClient::new(channel.expect("a connection"));
    ca.join(message).await.map(drop)
}

async fn progress(manager: &SingleManager) -> (u32, u32, u32) {
    let state = root(manager, false).await.expect("a state");
    (state.nodes, state.issued, state.trusting)
}

#[tokio::test(flavor = "multi_thread")]
async fn a_rotation_waits_for_an_offline_node() {
    let manager = SingleManager::found().await;
    let home = manager.at_home().await;
    let (one, two) = (manager.worker("one").await, manager.worker("two").await);
    until("all have reported their roots", async || {
        progress(&manager).await == (3, 3, 3)
    })
    .await;
    let (node, identity) = (two.node, two.identity.clone());
    drop(two);
    let old = token(&manager).await;

    let started = root(&manager, true).await.expect("it starts");
    let next = started.next.expect("a next root");
    assert_ne!(started.root, next);
    until("connected nodes have new certificates", async || {
        progress(&manager).await == (3, 2, 0)
    })
    .await;
    until("the other one is down", async || {
        let state = root(&manager, false).await.expect("a state");
        state.waiting.iter().any(|name| name == "two (down)")
    })
    .await;
    let again = root(&manager, true).await.expect_err("one at a time");
    assert_eq!(again.code(), Code::FailedPrecondition);
    assert!(again.message().contains("two (down)"), "{again}");
    assert_eq!(token(&manager).await, old, "tokens stay until it is over");
    let three = manager.worker("three").await;
    assert_eq!(root(&manager, false).await.unwrap().root, started.root);

    // It comes back with what the present root signed, and trusts no other.
    let two = FakeWorker::start(manager.address, identity, (node, "two"), HEARTBEAT).await;
    until("each trusts the new root alone", async || {
        progress(&manager).await == (4, 4, 4)
    })
    .await;
    let state = root(&manager, false).await.expect("a state");
    assert!(state.settled && state.next.is_none() && state.root == next);
    for node in [&home, &one, &two, &three] {
        let roots = node.identity.roots();
        let digest = root_digest(&next);
        assert_eq!((roots.issuer, roots.trusted), (digest, digest));
    }
    let message = join(&manager, &old).await.expect_err("an old token");
    assert_eq!(message.code(), Code::PermissionDenied);
    assert!(
        message.message().contains("not valid any more"),
        "{message}"
    );
    let _four = manager.worker("four").await;
    until("it is settled with the newcomer", async || {
        progress(&manager).await == (5, 5, 5)
    })
    .await;
    root(&manager, true).await.expect("another one starts");
}

const DAY: Duration = Duration::from_secs(24 * 60 * 60);

/// What `held` has, as if it had been signed so long ago that it has run out.
fn run_out(manager: &SingleManager, held: &Identity) -> Credentials {
    signed(manager, held, 90 * DAY)
}

/// A certificate for a day, signed so long ago, for who `held` is.
fn signed(manager: &SingleManager, held: &Identity, ago: Duration) -> Credentials {
    let request = csr::request().expect("a request");
    let state = manager.manager.state();
    let authority = &state.cluster().expect("a cluster").authority;
    let signed = SystemTime::now() - ago;
    let chain = ca::sign(authority, &request.csr, (&held.peer(), None), DAY, signed);
    Credentials {
        chain: vec![chain.expect("a certificate")],
        key: request.key,
        root: authority.certificate.clone(),
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_node_with_an_expired_certificate_rejoins_with_its_identity() {
    let manager = SingleManager::found().await;
    let _home = manager.at_home().await;
    let one = manager.worker("one").await;
    let held = run_out(&manager, &one.identity);
    let away = Identity::new(&held).expect("an identity");
    let met = channel::connect(manager.address, None, &away).await;
    let message = met.expect_err("its certificate has run out").to_string();
    assert!(message.contains("compare the clocks"), "{message}");
    let token = token(&manager).await;

    // Rejected while the node is up: otherwise a token holder could use any key that the node ever had.
    until("it is up", async || {
        state_of(&manager, one.node) == NodeState::Up
    })
    .await;
    refuses(&manager, &token, &held, "is up").await;
    let former = signed(&manager, &one.identity, Duration::ZERO);
    refuses(&manager, &token, &former, "has not expired").await;
    let (node, identity) = (one.node, one.identity.clone());
    drop(one);
    until("it is down", async || {
        state_of(&manager, node) == NodeState::Down
    })
    .await;
    refuses(
        &manager,
        &token,
        &signed(&manager, &identity, Duration::ZERO),
        "has not expired",
    )
    .await;

    let back = rejoin(manager.address, &token, &held).await;
    let back = back.expect("a certificate");
    assert_eq!((back.node, back.role), (node, Role::Worker));
    assert_eq!(
        manager.manager.state().nodes().count(),
        2,
        "no node is made"
    );
    away.replace(&back.credentials).expect("it fits");
    let met = channel::connect(manager.address, Some(Role::Manager), &away).await;
    met.expect("a connection");

    // A node's certificate is visible to every peer, so it must be useless without its key.
    let stolen = Credentials {
        key: csr::request().expect("a request").key,
        ..held.clone()
    };
    for (who, token, expected) in [
        (&stolen, token, "does not prove"),
        (
            &held,
            of_managers(&manager).await,
            "is a worker of the cluster",
        ),
    ] {
        refuses(&manager, &token, who, expected).await;
    }
    let removal = wire::RemoveNodeRequest {
        request: request(),
        reference: node.to_string(),
        force: true,
    };
    manager.user().remove_node(removal).await.expect("it goes");
    refuses(&manager, &token, &held, "was removed").await;
}

fn state_of(manager: &SingleManager, node: NodeId) -> NodeState {
    let state = manager.manager.state();
    state.node(node).expect("a node").status.state
}

async fn refuses(
    manager: &SingleManager,
    token: &JoinToken,
    credentials: &Credentials,
    expected: &str,
) {
    let refused = rejoin(manager.address, token, credentials).await;
    let refused = refused.expect_err(expected).to_string();
    assert!(refused.contains(expected), "{refused}");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_manager_renews_its_own_expired_certificate() {
    let manager = SingleManager::found().await;
    let worker = manager.worker("one").await;
    let held = run_out(&manager, &manager.identity);
    let next = manager.manager.sign_itself(&held).expect("credentials");
    let next = Identity::new(&next).expect("they fit");
    assert_eq!(next.peer(), manager.identity.peer());
    assert!(next.ends() > SystemTime::now() + 89 * DAY);
    let met = channel::connect(manager.address, Some(Role::Manager), &next).await;
    met.expect("a connection");
    // It signs only for itself, and only if its state lists that node as this manager.
    let other = run_out(&manager, &worker.identity);
    assert!(manager.manager.sign_itself(&other).is_err());
    let stranger = SingleManager::found().await;
    let strange = run_out(&stranger, &stranger.identity);
    assert!(manager.manager.sign_itself(&strange).is_err());
}
