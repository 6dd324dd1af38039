//! Assembles a manager, which the daemon starts, gets gRPC services from, and stops.

use std::net::{IpAddr, SocketAddr};
use std::path::PathBuf;
use std::sync::Arc;
use std::time::{Duration, SystemTime};

use futures_util::future::BoxFuture;
use skep_proto::channel::{self, Credentials, Identity};
use skep_proto::cluster::Cluster;
use skep_proto::ids::{NodeId, RaftId};
use skep_proto::image::Image;
use skep_proto::node::{ManagerStatus, Node, Role};
use skep_proto::unlock::Autolock;
use skep_proto::wire::ca_server::CaServer;
use skep_proto::wire::dispatch_server::DispatchServer;
use skep_proto::wire::reachability_server::ReachabilityServer;
use skep_proto::wire::streams_server::StreamsServer;
use skep_proto::wire::volume_users_server::VolumeUsersServer;
use tokio::sync::watch;
use tokio::task::JoinSet;
use tokio_util::sync::CancellationToken;
use tonic::server::NamedService;
use tonic::service::Routes;

use crate::admit::{Admit, AllowedCallers};
use crate::api::{self, Control, Forward, SharedResolver};
use crate::ca::{
    CaService, JoinLimiter, MAX_JOIN_REQUEST_BYTES, SelfRenewalError, renew_own_certificate,
};
use crate::dispatch::Dispatch;
use crate::dispatch::relay::{RelayToLeader, Relayed};
use crate::leader::connect_back::Reachability;
use crate::leader::lost_quorum::Announcer;
use crate::leader::monitor::ProblemMonitor;
use crate::leader::notify::Notifier;
use crate::leader::{self, LeaderState, LiveState, reports};
use crate::peers::Peers;
use crate::problems::kind;
use crate::raft::{
    self, Consensus, ElectionTimeout, GrpcTransport, Lane, MembershipError, OpenError,
    ProposeError, RaftService, ReadError, Target, TransportError, Vault,
};
use crate::raft_store::RaftStore;
use crate::recovery::Backup;
use crate::remote::{CertificateAuth, RemoteAuth};
use crate::state::{Change, Entry, Severity, State, VolumeOperation};
use crate::streams::{Names, NodeChannels, Relay};

/// Timeout for the first election. A single manager elects itself in milliseconds, but a stalling disk can delay that.
const FIRST_ELECTION_TIMEOUT: Duration = Duration::from_secs(10);

/// Keepalive timeout while sending a snapshot: on the slowest supported link, the data in flight takes four seconds,
/// and a response queues behind it.
const SNAPSHOT_KEEPALIVE_TIMEOUT: Duration = Duration::from_secs(15);

/// Delay before retrying a failed re-encryption of the keys.
const RELOCK_RETRY_DELAY: Duration = Duration::from_secs(1);

/// Interval at which the keys are checked against the cluster's lock setting. Checking on every entry would wake a
/// follower's daemon threads just for this, and few entries change the cluster object.
const LOCK_CHECK_INTERVAL: Duration = Duration::from_millis(100);

/// The configuration of a manager.
#[derive(Clone)]
pub struct Config {
    /// The manager's directory in the data root.
    pub directory: PathBuf,
    /// Its node.
    pub node: NodeId,
    /// Its Raft id: assigned on join, or random for the first manager.
    pub raft: RaftId,
    /// The address at which other managers have reached it, if that was a local address. While the machine lacks it,
    /// the manager requests no votes and sends no entries: it may be a clone, and two leaders could share one Raft id.
    pub home: Option<IpAddr>,
    /// The unlocked keys of its directory.
    pub vault: Vault,
    /// Its TLS identity.
    pub identity: Identity,
    /// The election timeout; the same on every manager.
    pub election_timeout: ElectionTimeout,
    /// Resolves image names at registries.
    pub resolver: SharedResolver,
}

/// The gRPC services for users, forwarded to the leader.
pub type UserService = Forward<Routes>;

/// The initial state of a new cluster.
pub struct Bootstrap {
    /// The cluster.
    pub cluster: Cluster,
    /// Its first node, without a manager status.
    pub node: Node,
    /// The address of the first manager.
    pub address: SocketAddr,
    /// Images that every node has built in.
    pub images: Vec<Image>,
}

/// Why a manager failed to start.
#[derive(Debug, thiserror::Error)]
pub enum StartError {
    /// Its log or state cannot be opened.
    #[error("cannot open this manager's stored state: {0}")]
    Open(#[from] OpenError),
    /// The cluster cannot be initialized.
    #[error("cannot initialize the cluster: {0}")]
    Begin(#[from] MembershipError),
    /// A single manager did not elect itself.
    #[error(
        "this manager did not become the leader within {FIRST_ELECTION_TIMEOUT:?}: is its disk very slow?"
    )]
    NotElected,
    /// The first entry was not committed.
    #[error("cannot write the first entry: {0}")]
    First(#[from] ProposeError),
}

/// A running manager. Dropping it without [`Manager::stop`] leaves its tasks running until the process exits.
pub struct Manager {
    store: RaftStore,
    consensus: Consensus<State>,
    control: Control,
    dispatch: Dispatch,
    ca: CaService,
    relay: Relay,
    peers: Peers,
    leader_state: watch::Receiver<LeaderState>,
    stop: CancellationToken,
    parts: JoinSet<()>,
    node: NodeId,
    live: LiveState,
    vault: Vault,
}

/// Serves the user services to other managers, and to users with a token.
struct Authenticated<'a>(&'a Manager);

impl api::Front for Authenticated<'_> {
    fn add<N: NamedService + 'static>(&self, routes: Routes) -> Routes {
        routes.add_service(self.0.with_auth::<N, _>(self.0.user_service()))
    }
}

/// A manager's status, for monitoring.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct ManagerStats {
    /// Raft term.
    pub term: u64,
    /// Whether this manager is the leader.
    pub leads: bool,
    /// Whether it knows the current leader.
    pub leader_known: bool,
    /// Number of open worker sessions, while it is the leader.
    pub sessions: usize,
}

/// The labels of a problem's sample in the metrics.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct ProblemLabels {
    /// The name of its kind, such as `crash-loop`.
    pub name: String,
    /// `critical` or `warning`.
    pub severity: &'static str,
    /// Such as `service`.
    pub object_type: String,
    /// The name of the object; empty for the cluster.
    pub object: String,
}

impl Manager {
    /// Opens the stored state and starts taking part in Raft.
    ///
    /// # Errors
    /// Fails without changing anything if the stored state cannot be opened.
    pub fn start(config: Config) -> BoxFuture<'static, Result<Self, StartError>> {
        // Boxed, so that Raft and the leader are compiled here and not in the caller's crate.
        Box::pin(Self::open(config))
    }

    async fn open(config: Config) -> Result<Self, StartError> {
        let consensus = open_consensus(&config).await?;
        let store = RaftStore::new(consensus.clone());
        let stop = CancellationToken::new();
        let live = LiveState::default();
        let mut parts = JoinSet::new();
        let leader_state = leader::follow_leadership(&consensus, &mut parts);
        let (report, batcher) = reports::channel();
        let changed = Notifier::default();
        let relay = Relay::new(store.clone(), config.identity.clone());
        let scope = leader::Scope {
            node: config.node,
            store: store.clone(),
            consensus: consensus.clone(),
            live: live.clone(),
            nodes: NodeChannels::new(relay.clone()),
            notifier: changed.clone(),
            monitor: ProblemMonitor::default(),
        };
        let (node, peers) = (config.node, Peers::new(config.identity));
        let control = Control::new(&scope, config.resolver, peers.clone());
        parts.spawn(scope.monitor.clone().follow(leader_state.clone()));
        parts.spawn(scope.run(batcher, leader_state.clone(), stop.clone()));
        parts.spawn(keep_locked(store.clone(), config.vault.clone()));
        let fitness = leader::fitness::Monitor {
            node,
            store: store.clone(),
            consensus: consensus.clone(),
            live: live.clone(),
            peers: peers.clone(),
        };
        parts.spawn(fitness.run(leader_state.clone()));
        let announcer = Announcer::new(node, &store, &peers);
        parts.spawn(announcer.run(leader_state.clone()));
        Ok(Self {
            control,
            dispatch: Dispatch::new(
                store.clone(),
                live.clone(),
                report,
                leader_state.clone(),
                changed,
            ),
            ca: CaService::new(store.clone()),
            relay,
            peers,
            store,
            consensus,
            leader_state,
            stop,
            parts,
            node,
            live,
            vault: config.vault,
        })
    }

    /// Initializes a cluster with this manager as its only member.
    ///
    /// # Errors
    /// Fails if the manager already belongs to a cluster, or the first entry cannot be written.
    pub async fn bootstrap(&self, bootstrap: Bootstrap) -> Result<(), StartError> {
        self.consensus
            .initialize(&bootstrap.address.to_string())
            .await?;
        self.until_leading().await?;
        let raft = RaftId(self.consensus.id());
        let manager = Some(ManagerStatus {
            raft,
            address: bootstrap.address,
        });
        let mut changes = vec![
            Change::PutCluster(Arc::new(bootstrap.cluster)),
            Change::PutNode(Arc::new(Node {
                manager,
                ..bootstrap.node
            })),
        ];
        changes.extend(
            bootstrap
                .images
                .into_iter()
                .map(|image| Change::PutImage(Arc::new(image))),
        );
        changes.push(VolumeOperation::Enable(None).into());
        self.store.propose(Entry::atomic(changes)).await?;
        Ok(())
    }

    /// Waits until this manager is the leader, which a single manager becomes quickly.
    ///
    /// # Errors
    /// Fails after ten seconds.
    pub async fn until_leading(&self) -> Result<(), StartError> {
        let mut leader_state = self.leader_state.clone();
        let leads = leader_state.wait_for(|it| matches!(it, LeaderState::Leading { .. }));
        match tokio::time::timeout(FIRST_ELECTION_TIMEOUT, leads).await {
            Ok(Ok(_)) => Ok(()),
            _ => Err(StartError::NotElected),
        }
    }

    /// Returns a backup that includes every write acknowledged before this call.
    ///
    /// # Errors
    /// Fails if there is no quorum.
    pub async fn backup(&self) -> Result<Backup, ReadError> {
        Ok(Backup::new(self.consensus.read_index().await?))
    }

    /// Adds the services that other nodes call over mutual TLS.
    pub fn node_routes(&self, routes: Routes) -> Routes {
        let (store, members) = (self.store.clone(), AllowedCallers::Members);
        let raft = RaftService::new(self.consensus.inbound()).into_server();
        let routes = routes.add_service(Admit::new(raft, store, members));
        let routes = api::add_user_services(routes, &Authenticated(self));
        let routes = routes.add_service(self.with_auth::<StreamsServer<Relay>, _>(self.streams()));
        let users = VolumeUsersServer::new(self.control.clone());
        let routes = routes.add_service(self.for_nodes(users));
        let dispatch = DispatchServer::new(self.dispatch.clone());
        let relayed = Relayed(self.for_nodes(dispatch.clone()));
        let routes = routes.add_service(self.for_managers(relayed));
        let routes = routes.add_service(self.for_nodes(RelayToLeader {
            inner: dispatch,
            leader_state: self.leader_state.clone(),
            peers: self.peers.clone(),
        }));
        let reachability = ReachabilityServer::new(Reachability(self.store.clone()));
        let routes = routes.add_service(self.for_managers(reachability));
        let ca = CaServer::new(self.ca.clone()).max_decoding_message_size(MAX_JOIN_REQUEST_BYTES);
        let ca = Forward::new(ca, self.leader_state.clone(), self.peers.clone());
        routes.add_service(JoinLimiter::new(ca))
    }

    /// Serves a service of this node to the users whose token permits the call.
    pub fn for_tokens<S: Clone>(&self, service: S) -> RemoteAuth<S, Admit<S>, S> {
        self.with_auth(service)
    }

    /// Wraps the service `N` so that it admits managers and users with a token.
    fn with_auth<N, S: Clone>(&self, service: S) -> RemoteAuth<N, Admit<S>, S> {
        let nodes = Admit::new(
            service.clone(),
            self.store.clone(),
            AllowedCallers::Managers,
        );
        RemoteAuth::new(self.store.clone(), nodes, service)
    }

    /// Restricts a service of this node's worker to the nodes of the cluster.
    pub fn for_nodes<S>(&self, service: S) -> Admit<S> {
        Admit::new(service, self.store.clone(), AllowedCallers::Nodes)
    }

    /// Restricts a service of this node's worker to the managers of the cluster.
    pub fn for_managers<S>(&self, service: S) -> Admit<S> {
        Admit::new(service, self.store.clone(), AllowedCallers::Managers)
    }

    /// Returns the service for logs and terminals of all nodes, for users on this node's socket.
    pub fn streams(&self) -> StreamsServer<Relay> {
        StreamsServer::new(self.relay.clone())
    }

    /// Returns the services for users on this node's socket.
    pub fn user_service(&self) -> UserService {
        let services = api::user_services(&self.control);
        Forward::new(services, self.leader_state.clone(), self.peers.clone())
    }

    /// Subscribes to this manager's view of the current leader.
    pub fn leader_state(&self) -> watch::Receiver<LeaderState> {
        self.leader_state.clone()
    }

    /// Returns the locally applied state, which may be stale.
    pub fn state(&self) -> State {
        self.store.stale()
    }

    /// Becomes `Some` with the reason after a fatal error. The daemon must then exit.
    pub fn fatal(&self) -> watch::Receiver<Option<Arc<str>>> {
        self.consensus.fatal()
    }

    /// Returns this manager's status, for monitoring.
    pub fn stats(&self) -> ManagerStats {
        let leadership = self.consensus.leader();
        let leadership = leadership.borrow();
        ManagerStats {
            term: leadership.term,
            leads: leadership.own,
            // A leader that has lost its quorum does not count.
            leader_known: match leadership.own {
                true => self.consensus.majority_answers(),
                false => leadership.leader.is_some(),
            },
            sessions: self.live.sessions(),
        }
    }

    /// Returns the cluster's problems on the leader. Another manager has one only while it knows no leader.
    pub fn problems(&self) -> Vec<ProblemLabels> {
        if !self.stats().leader_known {
            return vec![ProblemLabels {
                name: kind::NO_QUORUM.name.to_owned(),
                severity: Severity::Critical.word(),
                object_type: "cluster".to_owned(),
                object: String::new(),
            }];
        }
        let problems = self.control.monitor.latest().unwrap_or_default();
        let labels = problems.iter().map(|problem| ProblemLabels {
            name: problem.key.name.clone(),
            severity: problem.severity.word(),
            object_type: problem.key.object_type.clone(),
            object: problem.key.object.clone(),
        });
        labels.collect()
    }

    /// Returns the keys of the manager's directory.
    pub fn vault(&self) -> Vault {
        self.vault.clone()
    }

    /// Issues new credentials for this node to replace the expired ones in `credentials`. The manager signs them itself,
    /// because no other may be left to do so.
    ///
    /// # Errors
    /// Fails if the local state does not list this node as a manager.
    pub fn sign_itself(&self, credentials: &Credentials) -> Result<Credentials, SelfRenewalError> {
        renew_own_certificate(&self.state(), self.raft(), credentials, SystemTime::now())
    }

    /// Returns its Raft id.
    pub fn raft(&self) -> RaftId {
        RaftId(self.consensus.id())
    }

    /// Returns the leader's node, if known.
    pub fn leader(&self) -> Option<NodeId> {
        match *self.leader_state.borrow() {
            LeaderState::Leading { .. } => Some(self.node),
            LeaderState::Unknown => None,
            LeaderState::Following { leader } => {
                let state = self.store.stale();
                let leads = |node: &&Arc<Node>| {
                    node.spec.role == Role::Manager
                        && node.manager.as_ref().is_some_and(|it| it.address == leader)
                };
                state.nodes().find(leads).map(|node| node.id)
            }
        }
    }

    /// Transfers leadership if this manager is the leader, and returns whether another took over. Calls are then
    /// forwarded to the new leader.
    pub async fn hand_over(&self) -> bool {
        let leads = matches!(*self.leader_state.borrow(), LeaderState::Leading { .. });
        if !leads {
            return false;
        }
        let taken = self.consensus.transfer_leader(None).await;
        if let Err(error) = &taken {
            tracing::debug!(%error, "cannot transfer leadership before stopping");
        }
        taken.is_ok()
    }

    /// Stops the manager. All acknowledged writes are on disk. A leader should transfer leadership first, while it
    /// still serves requests.
    pub async fn stop(mut self) {
        self.stop.cancel();
        self.parts.shutdown().await;
        self.consensus.shutdown().await;
    }
}

impl Names {
    /// Uses the state of `manager`.
    pub fn new(manager: &Manager) -> Self {
        Self(manager.store.clone())
    }
}

impl CertificateAuth {
    /// Uses the tokens and the root CA of `manager`.
    pub fn new(manager: &Manager) -> Self {
        Self {
            store: manager.store.clone(),
            stop: manager.stop.clone(),
        }
    }
}

/// Applies the cluster's autolock setting to this manager's keys whenever it changes.
async fn keep_locked(store: RaftStore, vault: Vault) {
    let mut watch = store.watch();
    let mut followed = 0;
    loop {
        let cluster = watch.borrow_and_update().state.cluster().cloned();
        if let Some(cluster) = cluster.filter(|cluster| cluster.version > followed) {
            let (vault, lock) = (vault.clone(), Autolock::from(&*cluster));
            let done = tokio::task::spawn_blocking(move || vault.follow(&lock)).await;
            match done.map_err(std::io::Error::other).flatten() {
                Ok(()) => followed = cluster.version,
                Err(error) => {
                    tracing::warn!(%error, "cannot apply the autolock setting to this manager's keys yet");
                    tokio::time::sleep(RELOCK_RETRY_DELAY).await;
                    continue;
                }
            }
        }
        if followed > 0 {
            tokio::time::sleep(LOCK_CHECK_INTERVAL).await;
        }
        if watch.changed().await.is_err() {
            return;
        }
    }
}

async fn open_consensus(config: &Config) -> Result<Consensus<State>, OpenError> {
    let mut settings = raft::Config::new(&config.directory);
    settings.election_timeout = config.election_timeout;
    settings.id = Some(config.raft.0);
    settings.vault = Some(config.vault.clone());
    let connector = connector(config.identity.clone(), config.home);
    Consensus::open(settings, Arc::new(GrpcTransport::new(connector))).await
}

/// Returns the function that creates Raft's channels to other managers.
fn connector(
    identity: Identity,
    home: Option<IpAddr>,
) -> impl Fn(&Target, Lane) -> Result<tonic::transport::Channel, TransportError> {
    move |target, lane| {
        let unreachable = |reason: String| TransportError::Unreachable(reason);
        if let Some(home) = home.filter(|it| !channel::has_address(*it)) {
            return Err(unreachable(format!(
                "this machine does not have the address {home}"
            )));
        }
        let address = target.address.parse().map_err(|error| {
            unreachable(format!("\"{}\" is not an address: {error}", target.address))
        })?;
        let silence = match lane {
            Lane::Snapshot => SNAPSHOT_KEEPALIVE_TIMEOUT,
            Lane::Log | Lane::Heartbeat => channel::KEEPALIVE_TIMEOUT,
        };
        channel::connect_lazy(address, Some(Role::Manager), &identity, silence)
            .map_err(|error| unreachable(error.to_string()))
    }
}
