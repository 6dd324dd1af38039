//! One node fetches an image from another, over a real loopback connection.

use std::net::SocketAddr;
use std::sync::Mutex;
use std::time::Duration;

use futures_util::FutureExt;
use skep_image::{ContentRef, Source};
use skep_proto::channel::{Connection, Peer};
use skep_proto::ids::{ClusterId, NodeId};
use skep_proto::node::Role;
use skep_proto::wire::WireId;
use skep_proto::wire::blobs_client::BlobsClient;
use skep_proto::wire::blobs_server::BlobsServer;
use tokio::net::TcpListener;
use tokio::sync::watch;
use tokio_stream::wrappers::TcpListenerStream;
use tonic::transport::{Endpoint, Server};

use super::*;
use crate::cluster::dial::Dial;
use crate::cluster::peers::Peers;

/// The leader says that this node is not of the cluster.
const REMOVED: u128 = 13;

fn plain_dial() -> Dial {
    Arc::new(|address, _| {
        async move {
            let endpoint = Endpoint::from_shared(format!("http://{address}"));
            let endpoint = endpoint.map_err(io::Error::other)?;
            endpoint.connect().await.map_err(io::Error::other)
        }
        .boxed()
    })
}

/// Returns a membership check that has no leader to query.
fn unasked() -> Members {
    Members::new(plain_dial(), watch::channel(None).1)
}

async fn serve(store: Store) -> SocketAddr {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap();
    let server = BlobsServer::with_interceptor(BlobServer::new(store, unasked()), with_certificate);
    let server = Server::builder().add_service(server);
    tokio::spawn(server.serve_with_incoming(TcpListenerStream::new(listener)));
    address
}

/// Adds the peer identity, as the real server does for a caller with a certificate.
fn with_certificate(mut request: Request<()>) -> Result<Request<()>, Status> {
    let peer = Some(Peer {
        node: NodeId::new(1),
        role: Role::Worker,
        cluster: ClusterId::new(1),
    });
    let remote = SocketAddr::from(([127, 0, 0, 1], 1));
    request.extensions_mut().insert(Connection {
        remote,
        peer,
        stamp: None,
    });
    Ok(request)
}

fn peers() -> Peers {
    let (_, leader) = watch::channel(None);
    Peers::new(plain_dial(), leader)
}

struct Leader(Vec<wire::Holder>);

#[tonic::async_trait]
impl wire::dispatch_server::Dispatch for Leader {
    async fn holders(
        &self,
        _: Request<wire::HoldersRequest>,
    ) -> Result<Response<wire::HoldersAnswer>, Status> {
        let holders = self.0.clone();
        Ok(Response::new(wire::HoldersAnswer {
            holders,
            named: None,
        }))
    }

    async fn belongs(
        &self,
        request: Request<wire::BelongsRequest>,
    ) -> Result<Response<wire::BelongsAnswer>, Status> {
        let removed = NodeId::new(REMOVED).to_bytes();
        let belongs = request.into_inner().node != removed;
        Ok(Response::new(wire::BelongsAnswer { belongs }))
    }

    async fn needed_images(
        &self,
        request: Request<wire::ImageCandidates>,
    ) -> Result<Response<wire::ImageCandidates>, Status> {
        Ok(Response::new(request.into_inner()))
    }

    async fn name_image(
        &self,
        _: Request<wire::NameImageRequest>,
    ) -> Result<Response<wire::NameImageAnswer>, Status> {
        Ok(Response::new(wire::NameImageAnswer {}))
    }
}

async fn led_by(holders: Vec<wire::Holder>) -> Peers {
    let (_, leader) = watch::channel(Some(leader(holders).await));
    Peers::new(plain_dial(), leader)
}

async fn leader(holders: Vec<wire::Holder>) -> SocketAddr {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap();
    let service = wire::dispatch_server::DispatchServer::new(Leader(holders));
    let server = Server::builder().add_service(service);
    tokio::spawn(server.serve_with_incoming(TcpListenerStream::new(listener)));
    address
}

fn holder(addr: Option<SocketAddr>, state: wire::HolderState) -> wire::Holder {
    wire::Holder {
        name: "node-3".into(),
        door: addr.map(wire::Address::from),
        state: state.into(),
    }
}

#[tokio::test]
async fn a_blob_is_fetched_from_the_holder_that_the_leader_names() {
    let (one, two) = (tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap());
    let from = Store::open(one.path()).unwrap();
    let taker = Store::open(two.path()).unwrap();
    let image = from.make_built_in(&[7; 1000]).unwrap().digest;
    let addr = serve(from).await;
    let peers = led_by(vec![holder(Some(addr), wire::HolderState::Up)]).await;
    let held = taker.fetch(&peers, image).await.unwrap();
    assert_eq!(held.layers.len(), 1);
}

#[tokio::test]
async fn one_connection_serves_consecutive_blobs() {
    let (one, two) = (tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap());
    let from = Store::open(one.path()).unwrap();
    let taker = Store::open(two.path()).unwrap();
    let image = from.make_built_in(&[7; 1000]).unwrap().digest;
    let addr = serve(from).await;
    let leader = leader(vec![holder(Some(addr), wire::HolderState::Up)]).await;
    let dialled: Arc<Mutex<Vec<SocketAddr>>> = Arc::default();
    let (count, dial) = (dialled.clone(), plain_dial());
    let counting: Dial = Arc::new(move |address, role| {
        count.lock().unwrap().push(address);
        dial(address, role)
    });
    let peers = Peers::new(counting, watch::channel(Some(leader)).1);
    taker.fetch(&peers, image).await.unwrap();
    let dialled = dialled.lock().unwrap();
    assert_eq!(dialled.len(), 2, "the leader, the holder: {dialled:?}");
}

#[tokio::test]
async fn the_only_holder_is_reported_when_it_is_down() {
    let directory = tempfile::tempdir().unwrap();
    let store = Store::open(directory.path()).unwrap();
    let peers = led_by(vec![holder(None, wire::HolderState::Down)]).await;
    let refused = store.fetch(&peers, Digest([3; 32])).await.unwrap_err();
    let refused = refused.to_string();
    assert!(
        refused.contains("only by node-3, which is down"),
        "{refused}"
    );
}

#[tokio::test]
async fn a_caller_without_a_certificate_gets_nothing() {
    use wire::blobs_server::Blobs;
    let directory = tempfile::tempdir().unwrap();
    let server = BlobServer::new(Store::open(directory.path()).unwrap(), unasked());
    let asked = wire::HeldRequest::default();
    let refused = server.held(Request::new(asked)).await.unwrap_err();
    assert_eq!(refused.code(), tonic::Code::Unauthenticated);
    let asked = wire::FetchRequest::default();
    let refused = server.fetch(Request::new(asked)).await.err().unwrap();
    assert_eq!(refused.code(), tonic::Code::Unauthenticated);
}

#[tokio::test]
async fn a_removed_node_is_refused_despite_a_valid_certificate() {
    let (_leaves, leader) = watch::channel(Some(leader(Vec::new()).await));
    let members = Members::new(plain_dial(), leader);
    let from = |node| {
        let mut request = with_certificate(Request::new(())).unwrap();
        let connection = request.extensions_mut().get_mut::<Connection>().unwrap();
        connection.peer.as_mut().unwrap().node = NodeId::new(node);
        request
    };
    assert!(members.admit(&from(1)).await.is_ok());
    let refused = members.admit(&from(REMOVED)).await.unwrap_err();
    assert_eq!(refused.code(), tonic::Code::PermissionDenied);
    // Without a leader images still go from node to node.
    assert!(unasked().admit(&from(REMOVED)).await.is_ok());
}

#[tokio::test]
async fn an_image_is_transferred_between_nodes() {
    let (one, two) = (tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap());
    let (holder, taker) = (
        Store::open(one.path()).unwrap(),
        Store::open(two.path()).unwrap(),
    );
    let third = tempfile::tempdir().unwrap();
    let empty = Store::open(third.path()).unwrap();
    let program = vec![7; 3 << 20];
    let image = holder.make_built_in(&program).unwrap().digest;
    let peers = peers();
    peers.set(vec![serve(empty).await, serve(holder).await]);
    let held = taker.fetch(&peers, image).await.unwrap();
    assert_eq!(held.layers.len(), 1);
    assert_eq!(
        std::fs::read(held.layers[0].join("hello")).unwrap(),
        program
    );
}

#[tokio::test]
async fn slow_readers_do_not_exhaust_daemon_threads() {
    let directory = tempfile::tempdir().unwrap();
    let store = Store::open(directory.path()).unwrap();
    let digest = Digest([5; 32]);
    let path = directory.path().join("blobs/sha256").join(digest.hex());
    // More than anything on the way holds. What is in it is for readers to check.
    std::fs::File::create(path)
        .and_then(|blob| blob.set_len(8 << 20))
        .unwrap();
    let addr = serve(store).await;
    let mut unread = Vec::new();
    for _ in 0..12 {
        let mut client = BlobsClient::new(plain_dial()(addr, None).await.unwrap());
        for _ in 0..50 {
            let digest = digest.0.to_vec();
            let response = client.fetch(wire::FetchRequest { digest, offset: 0 });
            unread.push(response.await.unwrap());
        }
    }
    let work = tokio::task::spawn_blocking(|| ());
    let done = tokio::time::timeout(Duration::from_secs(1), work).await;
    assert!(done.is_ok(), "{} readers hold all threads", unread.len());
}

#[tokio::test]
async fn an_image_without_a_reachable_holder_is_an_error_that_names_them() {
    let directory = tempfile::tempdir().unwrap();
    let store = Store::open(directory.path()).unwrap();
    let peers = peers();
    let image = Digest([3; 32]);
    let response = peers.blob(image, ContentRef::Manifest(image), 0).await;
    let refused = response.err().unwrap().to_string();
    assert!(refused.contains("no other node is known"), "{refused}");
    let address = serve(store.clone()).await;
    peers.set(vec![address]);
    let refused = store.fetch(&peers, image).await.unwrap_err().to_string();
    assert!(refused.contains(&address.to_string()), "{refused}");
}

#[tokio::test]
async fn a_holder_that_has_stalled_is_asked_last() {
    let dir = tempfile::tempdir().unwrap();
    let from = Store::open(dir.path()).unwrap();
    let image = from.make_built_in(&[7; 1000]).unwrap().digest;
    let working = serve(from).await;

    let stalls = Arc::new(Mutex::new(0));
    let counted = Arc::clone(&stalls);
    let dial: Dial = Arc::new(move |address, role| {
        if address == working {
            return plain_dial()(address, role);
        }
        *counted.lock().unwrap() += 1;
        std::future::pending().boxed()
    });
    let peers = Peers::new(dial, watch::channel(None).1);
    peers.set(vec![working, SocketAddr::from(([127, 0, 0, 1], 1))]);
    for _ in 0..40 {
        assert!(
            peers
                .blob(image, ContentRef::Manifest(image), 0)
                .await
                .is_ok()
        );
    }
    assert_eq!(*stalls.lock().unwrap(), 1);
}
