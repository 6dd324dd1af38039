//! Tests of the channel with a real CA: mutual TLS over loopback, from the handshake to the handler.

use std::net::{Ipv4Addr, SocketAddr};
use std::time::{Duration, Instant, SystemTime};

use skep_proto::channel::{
    ConnectError, Credentials, Identity, JoinToken, Peer, accept, caller, connect, connect_lazy,
    connect_pinned, csr, required, root_digest, server,
};
use skep_proto::cluster::Authority;
use skep_proto::ids::{ClusterId, NodeId};
use skep_proto::node::Role;
use skep_proto::wire::ca_client::CaClient;
use skep_proto::wire::ca_server::{Ca, CaServer};
use skep_proto::wire::{self, WireId};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::{oneshot, watch};
use tokio::task::JoinHandle;
use tonic::transport::Channel;
use tonic::{Code, Request, Response, Status};

use super::{make_next_root, make_root, sign};

const CLUSTER: ClusterId = ClusterId::new(77);
const DAY: Duration = Duration::from_secs(24 * 60 * 60);
const DEADLINE: Duration = Duration::from_secs(20);

fn root() -> Authority {
    make_root(CLUSTER, SystemTime::now()).unwrap()
}

fn credentials(authority: &Authority, peer: Peer, signed: SystemTime) -> Credentials {
    let request = csr::request().unwrap();
    let certificate = sign(authority, &request.csr, (&peer, None), DAY, signed).unwrap();
    Credentials {
        chain: vec![certificate],
        key: request.key,
        root: authority.certificate.clone(),
    }
}

fn node(id: u128, role: Role) -> Peer {
    Peer {
        node: NodeId::new(id),
        role,
        cluster: CLUSTER,
    }
}

fn identity(authority: &Authority, peer: Peer) -> Identity {
    Identity::new(&credentials(authority, peer, SystemTime::now())).unwrap()
}

/// `root` is for everybody, `renew` for nodes, `join` for managers; `renew` says who called.
struct TestCaService;

#[tonic::async_trait]
impl Ca for TestCaService {
    async fn root(
        &self,
        _request: Request<wire::RootRequest>,
    ) -> Result<Response<wire::RootAnswer>, Status> {
        Ok(Response::new(wire::RootAnswer::default()))
    }

    async fn join(
        &self,
        request: Request<wire::JoinRequest>,
    ) -> Result<Response<wire::JoinAnswer>, Status> {
        required(&request, Role::Manager)?;
        Ok(Response::new(wire::JoinAnswer::default()))
    }

    async fn renew(
        &self,
        request: Request<wire::RenewRequest>,
    ) -> Result<Response<wire::RenewAnswer>, Status> {
        let peer = caller(&request)?;
        Ok(Response::new(wire::RenewAnswer {
            chain: vec![peer.node.to_bytes()],
            role: wire::Role::from(peer.role).into(),
            root: peer.cluster.to_bytes(),
            ..Default::default()
        }))
    }
}

struct Running {
    address: SocketAddr,
    serving: JoinHandle<()>,
    /// Open connections outlive the serving task unless they are told to end.
    stop: oneshot::Sender<()>,
}

async fn serve_at(address: SocketAddr, identity: &Identity) -> Running {
    let listener = TcpListener::bind(address).await.unwrap();
    let address = listener.local_addr().unwrap();
    let incoming = accept(listener, identity).unwrap();
    let (stop, stopped) = oneshot::channel();
    let serving = server()
        .add_service(CaServer::new(TestCaService))
        .serve_with_incoming_shutdown(incoming, async move { drop(stopped.await) });
    Running {
        address,
        serving: tokio::spawn(async move { serving.await.unwrap() }),
        stop,
    }
}

async fn serve(identity: &Identity) -> Running {
    serve_at((Ipv4Addr::LOCALHOST, 0).into(), identity).await
}

async fn who(channel: &Channel) -> Result<(Vec<u8>, Role), Status> {
    let response = CaClient::new(channel.clone())
        .renew(wire::RenewRequest::default())
        .await?
        .into_inner();
    let role = wire::Role::try_from(response.role)
        .unwrap()
        .try_into()
        .unwrap();
    Ok((response.chain.concat(), role))
}

async fn join(channel: &Channel) -> Code {
    let request = wire::JoinRequest::default();
    match CaClient::new(channel.clone()).join(request).await {
        Ok(_) => Code::Ok,
        Err(status) => status.code(),
    }
}

#[tokio::test]
async fn the_handler_reads_the_caller_and_its_role() {
    let authority = root();
    let running = serve(&identity(&authority, node(1, Role::Manager))).await;
    for (id, role) in [(2, Role::Worker), (3, Role::Manager)] {
        let ours = identity(&authority, node(id, role));
        let channel = connect(running.address, Some(Role::Manager), &ours)
            .await
            .unwrap();
        let called = who(&channel).await.unwrap();
        assert_eq!(called, (NodeId::new(id).to_bytes(), role));
        let code = join(&channel).await;
        match role {
            Role::Manager => assert_eq!(code, Code::Ok),
            Role::Worker => assert_eq!(code, Code::PermissionDenied),
        }
    }
}

#[tokio::test]
async fn a_server_of_another_ca_is_rejected() {
    let running = serve(&identity(&root(), node(1, Role::Manager))).await;
    let ours = identity(&root(), node(2, Role::Worker));
    let error = connect(running.address, None, &ours).await.unwrap_err();
    assert_eq!(
        error.to_string(),
        format!(
            "{} is not the node that was expected: its certificate was signed by another cluster's \
             authority",
            running.address
        )
    );
}

#[tokio::test]
async fn a_server_with_the_wrong_role_is_rejected() {
    let authority = root();
    let running = serve(&identity(&authority, node(1, Role::Worker))).await;
    let ours = identity(&authority, node(2, Role::Worker));
    let refused = connect(running.address, Some(Role::Manager), &ours).await;
    let error = refused.unwrap_err().to_string();
    assert!(
        error.contains("is a worker, but a manager was expected"),
        "{error}"
    );
}

#[tokio::test]
async fn a_client_that_expired_or_is_of_another_cluster_is_refused_at_connect() {
    let authority = root();
    let running = serve(&identity(&authority, node(1, Role::Manager))).await;
    let expired = credentials(
        &authority,
        node(2, Role::Manager),
        SystemTime::now() - 2 * DAY,
    );
    let refused = connect(running.address, None, &Identity::new(&expired).unwrap()).await;
    assert!(
        matches!(refused, Err(ConnectError::Refused { .. })),
        "{refused:?}"
    );
    // The same root, another O: the client does not take the server either.
    let elsewhere = Peer {
        cluster: ClusterId::new(78),
        ..node(3, Role::Manager)
    };
    let refused = connect(running.address, None, &identity(&authority, elsewhere)).await;
    let error = refused.unwrap_err().to_string();
    assert!(error.contains("but this node belongs to"), "{error}");
}

#[tokio::test]
async fn a_certificate_is_replaced_without_a_restart() {
    let authority = root();
    let host = identity(&authority, node(1, Role::Manager));
    let running = serve(&host).await;
    let ours = identity(&authority, node(2, Role::Worker));
    let before = connect(running.address, None, &ours).await.unwrap();
    let promoted = credentials(&authority, node(2, Role::Manager), SystemTime::now());
    ours.replace(&promoted).unwrap();
    let after = connect(running.address, None, &ours).await.unwrap();
    assert_eq!(who(&before).await.unwrap().1, Role::Worker);
    assert_eq!(who(&after).await.unwrap().1, Role::Manager);

    // Another root: who still has the old one is out, who has the new one is in.
    let next = root();
    let now = SystemTime::now();
    host.replace(&credentials(&next, node(1, Role::Manager), now))
        .unwrap();
    let refused = connect(running.address, None, &ours).await;
    assert!(
        matches!(refused, Err(ConnectError::Foreign { .. })),
        "{refused:?}"
    );
    ours.replace(&credentials(&next, node(2, Role::Worker), now))
        .unwrap();
    let channel = connect(running.address, None, &ours).await.unwrap();
    assert_eq!(who(&channel).await.unwrap().1, Role::Worker);
}

#[tokio::test]
async fn a_mismatched_replacement_changes_nothing() {
    let authority = root();
    let ours = identity(&authority, node(2, Role::Worker));
    let mut wrong = credentials(&root(), node(2, Role::Manager), SystemTime::now());
    wrong.root = authority.certificate;
    assert!(ours.replace(&wrong).is_err());
    assert_eq!(ours.peer(), node(2, Role::Worker));
}

#[tokio::test]
async fn a_caller_without_a_certificate_reaches_only_anonymous_services() {
    let authority = root();
    let running = serve(&identity(&authority, node(1, Role::Manager))).await;
    let token = JoinToken::new(&authority.certificate, [0; 16]);
    let channel = connect_pinned(running.address, &token).await.unwrap();
    let mut client = CaClient::new(channel.clone());
    client.root(wire::RootRequest {}).await.unwrap();
    assert_eq!(
        who(&channel).await.unwrap_err().code(),
        Code::Unauthenticated
    );
    assert_eq!(join(&channel).await, Code::Unauthenticated);
}

#[tokio::test]
async fn a_token_of_another_cluster_fails_to_connect() {
    let running = serve(&identity(&root(), node(1, Role::Manager))).await;
    let token = JoinToken::new(&root().certificate, [0; 16]);
    let error = connect_pinned(running.address, &token).await.unwrap_err();
    assert!(
        error
            .to_string()
            .contains("a different cluster than the token"),
        "{error}"
    );
}

#[tokio::test]
async fn a_worker_cannot_accept_a_join() {
    let authority = root();
    let running = serve(&identity(&authority, node(1, Role::Worker))).await;
    let token = JoinToken::new(&authority.certificate, [0; 16]);
    let error = connect_pinned(running.address, &token).await.unwrap_err();
    assert!(
        error.to_string().contains("a manager was expected"),
        "{error}"
    );
}

#[tokio::test]
async fn idle_connections_do_not_block_others() {
    let authority = root();
    let running = serve(&identity(&authority, node(1, Role::Manager))).await;
    let mut silent = Vec::new();
    // More than there are handshakes of one address at once.
    for _ in 0..260 {
        silent.push(TcpStream::connect(running.address).await.unwrap());
    }
    let ours = identity(&authority, node(2, Role::Worker));
    let channel = connect(running.address, None, &ours).await.unwrap();
    assert_eq!(who(&channel).await.unwrap().1, Role::Worker);
}

#[tokio::test]
async fn a_refused_connection_names_the_reason() {
    let free = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).await.unwrap();
    let address = free.local_addr().unwrap();
    drop(free);
    let ours = identity(&root(), node(2, Role::Worker));
    let error = connect(address, None, &ours).await.unwrap_err();
    assert!(matches!(error, ConnectError::Network { .. }), "{error:?}");
    assert!(error.to_string().contains("refused"), "{error}");
}

#[tokio::test]
async fn a_channel_reconnects_to_a_restarted_server() {
    let authority = root();
    let host = identity(&authority, node(1, Role::Manager));
    let running = serve(&host).await;
    let address = running.address;
    let ours = identity(&authority, node(2, Role::Worker));
    let channel = connect_lazy(address, None, &ours, DEADLINE).unwrap();
    who(&channel).await.unwrap();
    running.stop.send(()).unwrap();
    tokio::time::timeout(DEADLINE, running.serving)
        .await
        .unwrap()
        .unwrap();
    assert_eq!(who(&channel).await.unwrap_err().code(), Code::Unavailable);
    let _running = serve_at(address, &host).await;
    let begin = Instant::now();
    while let Err(status) = who(&channel).await {
        assert!(begin.elapsed() < DEADLINE, "no way back: {status}");
        tokio::task::yield_now().await;
    }
}

/// Proxies bytes to `to` until it is told to withhold them, which makes the server look like a machine without power.
async fn wire(to: SocketAddr) -> (SocketAddr, watch::Sender<bool>) {
    let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).await.unwrap();
    let address = listener.local_addr().unwrap();
    let (cut, is_cut) = watch::channel(false);
    tokio::spawn(async move {
        while let Ok((mut near, _)) = listener.accept().await {
            let mut is_cut = is_cut.clone();
            tokio::spawn(async move {
                let mut far = TcpStream::connect(to).await.unwrap();
                tokio::select! {
                    _ = tokio::io::copy_bidirectional(&mut near, &mut far) => return,
                    _ = is_cut.wait_for(|cut| *cut) => {}
                }
                // Connections of before stay open, and say nothing ever again.
                std::future::pending::<()>().await;
            });
        }
    });
    (address, cut)
}

#[tokio::test]
async fn a_peer_that_lost_power_is_noticed_and_found_again() {
    let authority = root();
    let running = serve(&identity(&authority, node(1, Role::Manager))).await;
    let (address, cut) = wire(running.address).await;
    let ours = identity(&authority, node(2, Role::Manager));
    let channel = connect_lazy(address, None, &ours, Duration::from_secs(2)).unwrap();
    who(&channel).await.unwrap();
    cut.send_replace(true);
    let result = tokio::time::timeout(DEADLINE, who(&channel)).await;
    result.expect("it is waited for in vain").unwrap_err();
    cut.send_replace(false);
    let begin = Instant::now();
    while let Err(status) = who(&channel).await {
        assert!(begin.elapsed() < DEADLINE, "no way back: {status}");
        tokio::task::yield_now().await;
    }
}

/// A root that takes the place of another, and its certificate as that one signed it.
struct NextRoot {
    authority: Authority,
    cross: Vec<u8>,
}

impl NextRoot {
    fn after(present: &Authority) -> Self {
        let (authority, cross) = make_next_root(present, CLUSTER, SystemTime::now()).unwrap();
        Self { authority, cross }
    }

    /// What it signs for a node that trusts `root`; `other` goes along.
    fn signed(&self, peer: Peer, root: &Authority, other: &Authority) -> Credentials {
        let mut made = credentials(&self.authority, peer, SystemTime::now());
        made.chain
            .extend([self.cross.clone(), other.certificate.clone()]);
        made.root.clone_from(&root.certificate);
        made
    }
}

#[tokio::test]
async fn all_nodes_can_connect_at_every_stage_of_a_rotation() {
    let old = root();
    let next = NextRoot::after(&old);
    let points = |id, role| {
        let peer = node(id, role);
        [
            credentials(&old, peer, SystemTime::now()),
            next.signed(peer, &old, &next.authority),
            next.signed(peer, &next.authority, &old),
        ]
    };
    let roots: Vec<_> = points(1, Role::Manager)
        .iter()
        .map(|it| Identity::new(it).unwrap().roots())
        .collect();
    let (of_old, of_next) = (
        root_digest(&old.certificate),
        root_digest(&next.authority.certificate),
    );
    let found: Vec<_> = roots.iter().map(|it| (it.issuer, it.trusted)).collect();
    assert_eq!(
        found,
        [(of_old, of_old), (of_next, of_old), (of_next, of_next)]
    );
    for (at, server) in points(1, Role::Manager).iter().enumerate() {
        let running = serve(&Identity::new(server).unwrap()).await;
        for (client, credentials) in points(2, Role::Worker).iter().enumerate() {
            let ours = Identity::new(credentials).unwrap();
            let met = connect(running.address, Some(Role::Manager), &ours).await;
            // Peers are at most one rotation stage apart: no node trusts only the new root before all have certificates
            // signed by it.
            assert_eq!(
                met.is_ok(),
                at.abs_diff(client) < 2,
                "{at} {client}: {met:?}"
            );
            if let Ok(channel) = met {
                assert_eq!(who(&channel).await.unwrap().1, Role::Worker);
            }
        }
        // Tokens of both roots prove the server from the moment it has a certificate of the next.
        for (of, pinned) in [(0, &old), (1, &next.authority)] {
            let token = JoinToken::new(&pinned.certificate, [0; 16]);
            let met = connect_pinned(running.address, &token).await;
            assert_eq!(met.is_ok(), of == 0 || at > 0, "{of} {at}: {met:?}");
        }
    }
}

#[tokio::test]
async fn a_cross_signature_by_another_root_is_not_trusted() {
    let (ours, theirs) = (root(), root());
    let next = NextRoot::after(&theirs);
    let running = serve(&identity(&ours, node(1, Role::Manager))).await;
    let stranger = next.signed(node(2, Role::Manager), &theirs, &next.authority);
    let stranger = Identity::new(&stranger).unwrap();
    assert!(connect(running.address, None, &stranger).await.is_err());
    // A chain that only names our root does not lead to it.
    let claimed = next.signed(node(2, Role::Manager), &ours, &next.authority);
    assert!(Identity::new(&claimed).is_err());
}
