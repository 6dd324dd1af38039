//! A real manager in this process, with fake workers that run no containers. Covers everything between a user's call
//! and a worker's report, over real connections.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::{Duration, Instant, SystemTime};

use skep_manager::api::{NoRegistry, SharedResolver};
use skep_manager::{Bootstrap, Manager, UserService, ca};
use skep_proto::channel::{self, Credentials, Identity, JoinToken, Peer, csr};
use skep_proto::cluster::{Cluster, ClusterSpec};
use skep_proto::ids::{ClusterId, NodeId, RaftId, RequestId};
use skep_proto::image::{BUILT_IN, Digest, Image};
use skep_proto::level;
use skep_proto::node::{
    Availability, Node, NodeDescription, NodeSpec, NodeState, NodeStatus, Role,
};
use skep_proto::time::{ClusterTime, WallTime};
use skep_proto::unlock::Autolock;
use skep_proto::wire::control_client::ControlClient;
use skep_proto::wire::{self, WireId};

mod fake_worker;

pub use fake_worker::FakeWorker;

/// Nothing is waited for longer than this.
const DEADLINE: Duration = Duration::from_secs(20);
/// How often a worker of [`SingleManager`] says that it is there: five times before it counts as down.
pub const HEARTBEAT: Duration = Duration::from_millis(200);

/// A user's calls.
pub type User = ControlClient<UserService>;

/// A manager that leads a cluster of its own.
pub struct SingleManager {
    /// The manager.
    pub manager: Manager,
    /// The address on which it listens for nodes.
    pub address: SocketAddr,
    /// Its identity.
    pub identity: Identity,
    directory: tempfile::TempDir,
    node: NodeId,
    raft: RaftId,
    resolver: SharedResolver,
}

impl SingleManager {
    /// Begins a cluster.
    ///
    /// # Panics
    /// When it does not begin.
    pub async fn found() -> Self {
        Self::found_at(level::KNOWN).await
    }

    /// Begins a cluster at a feature level.
    ///
    /// # Panics
    /// When it does not begin.
    pub async fn found_at(feature_level: u32) -> Self {
        Self::found_with(feature_level, Arc::new(NoRegistry)).await
    }

    /// Begins a cluster at a feature level that asks registries by `resolver`.
    ///
    /// # Panics
    /// When it does not begin.
    pub async fn found_with(feature_level: u32, resolver: SharedResolver) -> Self {
        Self::found_edited(resolver, &|it| it.cluster.feature_level = feature_level).await
    }

    /// Founds a cluster with a first state that `edit` has changed, also in ways that the API would refuse.
    ///
    /// # Panics
    /// When it does not start.
    pub async fn found_edited(
        resolver: SharedResolver,
        edit: &(dyn Fn(&mut Bootstrap) + Sync),
    ) -> Self {
        channel::install_provider();
        let directory = tempfile::tempdir().expect("a directory");
        let cluster = ClusterId::new(rand::random());
        let (node, raft) = (NodeId::new(rand::random()), RaftId(rand::random()));
        let now = SystemTime::now();
        let authority = ca::make_root(cluster, now).expect("a root");
        let request = csr::request().expect("a request");
        let peer = Peer {
            node,
            role: Role::Manager,
            cluster,
        };
        let spec = ClusterSpec {
            down_after: Duration::from_secs(1),
            ..ClusterSpec::default()
        };
        let expiry = spec.certificate_expiry;
        let signed = ca::sign(&authority, &request.csr, (&peer, None), expiry, now);
        let credentials = Credentials {
            chain: vec![signed.expect("a certificate")],
            key: request.key,
            root: authority.certificate.clone(),
        };
        let identity = Identity::new(&credentials).expect("an identity");
        let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await;
        let listener = listener.expect("a port");
        let address = listener.local_addr().expect("an address");
        let manager = start(&directory, (node, raft), &identity, &resolver).await;
        let mut bootstrap = Bootstrap {
            cluster: Cluster {
                id: cluster,
                version: 0,
                created: WallTime::default(),
                spec,
                authority,
                tokens: ca::new_secrets(rand::random()),
                feature_level: level::KNOWN,
                incarnation: 1,
                unlock: None,
                rotation: None,
                volume_moves: Vec::new(),
            },
            node: first_node(node, address),
            address,
            images: vec![Image {
                name: BUILT_IN.into(),
                digest: Digest([7; 32]),
                size: 1,
                named_by: None,
            }],
        };
        edit(&mut bootstrap);
        manager
            .bootstrap(bootstrap)
            .await
            .expect("the cluster starts");
        let alone = Self {
            manager,
            address,
            identity,
            directory,
            node,
            raft,
            resolver,
        };
        alone.serve(listener);
        alone
    }

    fn serve(&self, listener: tokio::net::TcpListener) {
        let incoming = channel::accept(listener, &self.identity).expect("a listener");
        let routes = self.manager.node_routes(tonic::service::Routes::default());
        tokio::spawn(
            channel::server()
                .add_routes(routes)
                .serve_with_incoming(incoming),
        );
    }

    /// Stops the manager and starts it again on what it has stored.
    ///
    /// # Panics
    /// When it does not start.
    pub async fn restart(self) -> Self {
        let Self {
            manager,
            address,
            identity,
            directory,
            node,
            raft,
            resolver,
        } = self;
        manager.stop().await;
        let manager = start(&directory, (node, raft), &identity, &resolver).await;
        Self {
            manager,
            address,
            identity,
            directory,
            node,
            raft,
            resolver,
        }
    }

    /// Returns a client of the user API.
    pub fn user(&self) -> User {
        ControlClient::new(self.manager.user_service())
    }

    /// The worker of the manager's own node.
    ///
    /// # Panics
    /// When it is refused.
    pub async fn at_home(&self) -> FakeWorker {
        let identity = self.identity.clone();
        FakeWorker::start(self.address, identity, (self.node, "manager"), HEARTBEAT).await
    }

    /// Joins a fake worker with the join token and starts it.
    ///
    /// # Panics
    /// Panics if the join is rejected.
    pub async fn worker(&self, hostname: &str) -> FakeWorker {
        let req = wire::JoinTokensRequest {
            request: request(),
            rotate: Vec::new(),
        };
        let tokens = self
            .user()
            .join_tokens(req)
            .await
            .expect("tokens")
            .into_inner();
        let token: JoinToken = tokens.worker.parse().expect("a token");
        FakeWorker::join(self.address, &token, hostname, HEARTBEAT).await
    }
}

async fn start(
    directory: &tempfile::TempDir,
    (node, raft): (NodeId, RaftId),
    identity: &Identity,
    resolver: &SharedResolver,
) -> Manager {
    let manager = directory.path().join("manager");
    let config = skep_manager::Config {
        vault: skep_manager::Vault::open(&manager, &Autolock::default()).expect("keys"),
        resolver: Arc::clone(resolver),
        home: None,
        directory: manager,
        node,
        raft,
        identity: identity.clone(),
        election_timeout: skep_manager::ElectionTimeout::default(),
    };
    Manager::start(config).await.expect("the manager starts")
}

fn first_node(id: NodeId, address: SocketAddr) -> Node {
    Node {
        id,
        version: 0,
        created: WallTime::default(),
        spec: NodeSpec {
            name: String::new(),
            labels: BTreeMap::new(),
            role: Role::Manager,
            availability: Availability::Active,
        },
        description: NodeDescription {
            hostname: "manager".into(),
            ..NodeDescription::default()
        },
        address: address.ip(),
        status: NodeStatus {
            state: NodeState::Unknown,
            since: ClusterTime::ZERO,
            message: String::new(),
            paced: false,
        },
        number: 0,
        manager: None,
    }
}

/// A new request id.
pub fn request() -> Vec<u8> {
    RequestId::new(rand::random()).to_bytes()
}

/// Waits for a condition.
///
/// # Panics
/// When it does not hold in time.
pub async fn until(what: &str, mut holds: impl AsyncFnMut() -> bool) {
    let begin = Instant::now();
    while !holds().await {
        assert!(begin.elapsed() < DEADLINE, "not in time: {what}");
        tokio::time::sleep(Duration::from_millis(10)).await;
    }
}
