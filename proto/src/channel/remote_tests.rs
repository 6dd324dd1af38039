//! Failover between managers, one of which is partitioned from the others.

use std::net::Ipv4Addr;
use std::sync::Arc;
use std::time::{Duration, Instant};

use rcgen::{CertificateParams, KeyPair};
use tokio::net::TcpListener;
use tokio::sync::Notify;
use tokio::time::{sleep, timeout};
use tonic::{Request, Response, Status};

use super::{FAILOVER_INTERVAL, Managers, connect_remote};
use crate::channel::{Credentials, Identity, Peer, accept, root_digest, server};
use crate::ids::{ClusterId, NodeId};
use crate::node::Role;
use crate::wire;
use crate::wire::ca_client::CaClient;
use crate::wire::ca_server::{Ca, CaServer};

const DEADLINE: Duration = Duration::from_secs(20);

/// `root` needs a majority here; `join` was begun when there was one, and ends when it is told to.
#[derive(Clone, Default)]
struct FakeManager {
    cut_off: bool,
    begun: Arc<Notify>,
    end: Arc<Notify>,
}

#[tonic::async_trait]
impl Ca for FakeManager {
    async fn root(
        &self,
        _request: Request<wire::RootRequest>,
    ) -> Result<Response<wire::RootAnswer>, Status> {
        match self.cut_off {
            true => Err(Status::unavailable("no leader with a majority answered")),
            false => Ok(Response::new(wire::RootAnswer::default())),
        }
    }

    async fn join(
        &self,
        _request: Request<wire::JoinRequest>,
    ) -> Result<Response<wire::JoinAnswer>, Status> {
        self.begun.notify_one();
        self.end.notified().await;
        Ok(Response::new(wire::JoinAnswer::default()))
    }

    async fn renew(
        &self,
        _request: Request<wire::RenewRequest>,
    ) -> Result<Response<wire::RenewAnswer>, Status> {
        Err(Status::unimplemented("nobody asks for it"))
    }
}

/// Of a manager whose certificate is the cluster's root too.
fn credentials() -> Credentials {
    let peer = Peer {
        node: NodeId::new(1),
        role: Role::Manager,
        cluster: ClusterId::new(2),
    };
    let mut params = CertificateParams::default();
    params.distinguished_name = peer.subject();
    let key = KeyPair::generate().unwrap();
    let own = params.self_signed(&key).unwrap().der().to_vec();
    Credentials {
        chain: vec![own.clone()],
        key: key.serialize_der(),
        root: own,
    }
}

async fn serve(identity: &Identity, manager: FakeManager) -> String {
    let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).await.unwrap();
    let address = listener.local_addr().unwrap();
    let incoming = accept(listener, identity).unwrap();
    let serving = server()
        .add_service(CaServer::new(manager))
        .serve_with_incoming(incoming);
    tokio::spawn(async move { serving.await.unwrap() });
    address.to_string()
}

#[tokio::test]
async fn a_partitioned_manager_is_abandoned_and_its_calls_end() {
    let credentials = credentials();
    let identity = Identity::new(&credentials).unwrap();
    let cut_off = FakeManager {
        cut_off: true,
        ..FakeManager::default()
    };
    let managers = Managers::new([
        serve(&identity, cut_off.clone()).await,
        serve(&identity, FakeManager::default()).await,
    ]);
    let begin = Instant::now();
    let outside = connect_remote(managers, root_digest(&credentials.root)).await;
    let mut client = CaClient::new(outside.unwrap());
    let mut other = client.clone();
    let begun = tokio::spawn(async move { other.join(wire::JoinRequest::default()).await });
    timeout(DEADLINE, cut_off.begun.notified()).await.unwrap();
    while let Err(status) = client.root(wire::RootRequest {}).await {
        assert!(begin.elapsed() < DEADLINE, "it is never left: {status}");
        sleep(Duration::from_millis(10)).await;
    }
    assert!(
        begin.elapsed() >= FAILOVER_INTERVAL,
        "{:?}",
        begin.elapsed()
    );
    cut_off.end.notify_one();
    let ended = timeout(DEADLINE, begun).await.unwrap();
    ended.unwrap().unwrap();
}
