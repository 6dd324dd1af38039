//! The CA's gRPC service: nodes join with a token's secret, and renew their certificates while they are members.
//!
//! The leader handles the calls. A manager that forwards one names the original caller in headers, which are trusted
//! only if the forwarder is a manager of this cluster.

mod encryption;

use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::time::SystemTime;

use skep_proto::channel::{Connection, Peer};
use skep_proto::cluster::Cluster;
use skep_proto::ids::{NodeId, RaftId};
use skep_proto::node::{
    Availability, ManagerStatus, Node, NodeDescription, NodeSpec, NodeState, NodeStatus, Role,
};
use skep_proto::time::WallTime;
use skep_proto::unlock::Autolock;
use skep_proto::wire::ca_server::Ca;
use skep_proto::wire::{self, WireError, WireId};
use tonic::{Request, Response, Status};

use super::issue::issue;
use super::{authorize_rejoin, grant};
use crate::plan::level;
use crate::raft_store::RaftStore;
use crate::rpc::forward::{FORWARDED, FORWARDED_FOR, FORWARDED_NODE};
use crate::state::{Answer, Change, Entry, State};

/// Attempts to assign a Raft id to a new manager while its node is being updated concurrently.
const MAX_RAFT_ID_ATTEMPTS: usize = 5;

/// Handles join and renewal requests. Cheap to clone.
#[derive(Clone)]
pub struct CaService {
    store: RaftStore,
}

impl CaService {
    /// Creates the service on a Raft store.
    pub fn new(store: RaftStore) -> Self {
        Self { store }
    }

    async fn read(&self) -> Result<(State, Arc<Cluster>), Status> {
        let state = self
            .store
            .read()
            .await
            .map_err(|error| Status::unavailable(error.to_string()))?;
        let cluster = cluster(&state)?;
        Ok((state, cluster))
    }

    /// Returns the original caller's node id and address, whether the call is direct or forwarded by a manager.
    fn origin<T>(&self, request: &Request<T>) -> (Option<NodeId>, Option<IpAddr>) {
        let connection = request.extensions().get::<Connection>();
        let peer = connection.and_then(|it| it.peer);
        let state = self.store.stale();
        let manager = |peer: &Peer| {
            state
                .node(peer.node)
                .is_some_and(|node| node.spec.role == Role::Manager)
        };
        let header = |name: &str| {
            request
                .metadata()
                .get(name)
                .and_then(|text| text.to_str().ok())
        };
        if peer.as_ref().is_some_and(manager) && header(FORWARDED).is_some() {
            let node = header(FORWARDED_NODE).and_then(|text| text.parse().ok());
            return (
                node,
                header(FORWARDED_FOR).and_then(|text| text.parse().ok()),
            );
        }
        (
            peer.map(|peer| peer.node),
            connection.map(|it| it.remote.ip()),
        )
    }

    /// Returns the caller's node and the state it was read from. A promoted node gets its Raft id once it reports its
    /// listen address, and keeps it until it has left the Raft group.
    async fn seated(
        &self,
        caller: NodeId,
        addr: Option<SocketAddr>,
    ) -> Result<(Arc<Node>, State), Status> {
        for _ in 0..MAX_RAFT_ID_ATTEMPTS {
            let (state, _) = self.read().await?;
            let node = state.node(caller).cloned().ok_or_else(|| {
                Status::permission_denied(format!("node {caller} is not a member of the cluster"))
            })?;
            let wants = node.spec.role == Role::Manager && node.manager.is_none();
            let Some(addr) = addr.filter(|_| wants) else {
                return Ok((node, state));
            };
            // The node reports the address it had when it joined, which may have changed since.
            let address = SocketAddr::new(node.address, addr.port());
            let raft = RaftId(rand::random());
            let entry = Entry {
                changes: vec![Change::PutNode(Arc::new(Node {
                    manager: Some(ManagerStatus { raft, address }),
                    ..Node::clone(&node)
                }))],
                ..Entry::default()
            };
            let proposed = self.store.propose(entry).await;
            proposed.map_err(|error| Status::unavailable(error.to_string()))?;
        }
        Err(Status::unavailable(
            "the node was updated concurrently; try again",
        ))
    }

    /// Returns the node created by this request, now or in an earlier attempt.
    async fn joined(
        &self,
        message: &wire::JoinRequest,
        from: Option<IpAddr>,
    ) -> Result<(Arc<Node>, State), Status> {
        let malformed = |error: WireError| Status::invalid_argument(error.to_string());
        let request = wire::request_id(&message.request).map_err(malformed)?;
        let (state, cluster) = self.read().await?;
        let id = NodeId::new(rand::random());
        let granted = grant(&cluster, &message.secret, id)
            .map_err(|refused| Status::permission_denied(refused.to_string()))?;
        if state.answered(request).is_none() {
            let refused = match granted.role {
                Role::Manager => level::too_old_to_manage(&cluster, message.level),
                Role::Worker => level::too_old_to_join(message.level),
            };
            if let Some(why) = refused {
                return Err(Status::failed_precondition(why));
            }
            let claimed = message.address.as_deref();
            let claimed = claimed
                .map(|bytes| wire::address(bytes, "address"))
                .transpose()
                .map_err(malformed)?;
            let address = claimed.or(from).ok_or_else(|| {
                Status::invalid_argument(
                    "the address of this node is not known; specify it with --advertise-addr",
                )
            })?;
            let port = wire::network_port(message.port, "port").map_err(malformed)?;
            self.protect_traffic(&state, address, message.wireguard)
                .await?;
            let node = new_node(id, granted.role, message, SocketAddr::new(address, port));
            let changes = vec![Change::PutNode(Arc::new(node))];
            let outcome = self.store.command(request, Answer::Node(id), changes).await;
            let outcome = outcome.map_err(|error| Status::unavailable(error.to_string()))?;
            if let Some(dropped) = outcome.dropped.first() {
                return Err(Status::failed_precondition(dropped.reason.to_string()));
            }
        }
        let state = self.store.stale();
        let made = match state.answered(request).map(|it| &it.answer) {
            Some(Answer::Node(id)) => state.node(*id).cloned(),
            _ => None,
        };
        let made = made.filter(|node| node.spec.role == granted.role);
        made.map(|node| (node, state.clone())).ok_or_else(|| {
            Status::unavailable("the node is not known to this manager yet; try again")
        })
    }
}

fn cluster(state: &State) -> Result<Arc<Cluster>, Status> {
    let cluster = state.cluster().cloned();
    cluster.ok_or_else(|| Status::unavailable("the cluster is being created; try again"))
}

fn new_node(id: NodeId, role: Role, message: &wire::JoinRequest, at: SocketAddr) -> Node {
    let raft = RaftId(rand::random());
    Node {
        id,
        version: 0,
        created: WallTime::now(),
        spec: NodeSpec {
            name: String::new(),
            labels: message
                .labels
                .iter()
                .map(|(name, value)| (name.clone(), value.clone()))
                .collect(),
            role,
            availability: wire::enumeration::<wire::Availability, _>(message.availability, "")
                .unwrap_or(Availability::Active),
        },
        description: NodeDescription {
            hostname: message.hostname.clone(),
            level: message.level,
            ..Default::default()
        },
        address: at.ip(),
        status: NodeStatus {
            state: NodeState::Unknown,
            since: Default::default(),
            message: String::new(),
            paced: false,
        },
        number: 0,
        manager: (role == Role::Manager).then_some(ManagerStatus { raft, address: at }),
    }
}

/// Returns the autolock settings for a manager, which locks its keys from the start. Other nodes never receive the
/// unlock key.
fn lock_for(role: Role, cluster: &Cluster) -> Option<wire::Lock> {
    (role == Role::Manager).then(|| wire::Lock::from(&Autolock::from(cluster)))
}

fn managers(state: &State) -> Vec<wire::Address> {
    let managers = state.managers().filter_map(|node| node.manager.as_ref());
    managers
        .map(|manager| wire::Address::from(manager.address))
        .collect()
}

/// Issues the certificate chain of `node`, based on `state`.
fn chain(state: &State, csr: &[u8], node: &Node, role: Role) -> Result<Vec<Vec<u8>>, Status> {
    let cluster = cluster(state)?;
    let life = (cluster.spec.certificate_expiry, SystemTime::now());
    let issued = issue(state, &cluster, csr, (node, role), life);
    issued.map_err(|error| Status::invalid_argument(error.to_string()))
}

#[tonic::async_trait]
impl Ca for CaService {
    async fn root(
        &self,
        _: Request<wire::RootRequest>,
    ) -> Result<Response<wire::RootAnswer>, Status> {
        let (_, cluster) = self.read().await?;
        let certificate = cluster.authority.certificate.clone();
        Ok(Response::new(wire::RootAnswer { certificate }))
    }

    async fn join(
        &self,
        request: Request<wire::JoinRequest>,
    ) -> Result<Response<wire::JoinAnswer>, Status> {
        let (_, from) = self.origin(&request);
        let message = request.into_inner();
        let (node, state) = if message.former.is_empty() {
            self.joined(&message, from).await?
        } else {
            let (state, cluster) = self.read().await?;
            let shown = (&*message.secret, &*message.former, &*message.csr);
            let node = authorize_rejoin(&state, &cluster, shown, SystemTime::now())
                .map_err(|refused| Status::permission_denied(refused.to_string()))?;
            tracing::info!(node.id = %node.id, "a node with an expired certificate is rejoining");
            (node, state)
        };
        let cluster = cluster(&state)?;
        let role = node.spec.role;
        Ok(Response::new(wire::JoinAnswer {
            chain: chain(&state, &message.csr, &node, role)?,
            node: node.id.to_bytes(),
            cluster: cluster.id.to_bytes(),
            role: wire::Role::from(role).into(),
            root: cluster.authority.certificate.clone(),
            managers: managers(&state),
            raft: node.manager.as_ref().map(|manager| manager.raft.0),
            lock: lock_for(role, &cluster),
            availability: wire::Availability::from(node.spec.availability).into(),
        }))
    }

    async fn renew(
        &self,
        request: Request<wire::RenewRequest>,
    ) -> Result<Response<wire::RenewAnswer>, Status> {
        let (caller, _) = self.origin(&request);
        let caller = caller
            .ok_or_else(|| Status::unauthenticated("only a node can renew its certificate"))?;
        let malformed = |error: WireError| Status::invalid_argument(error.to_string());
        let message = request.into_inner();
        let addr = wire::optional(message.door, "door").map_err(malformed)?;
        let (node, state) = self.seated(caller, addr).await?;
        let cluster = cluster(&state)?;
        // Until it has left the Raft group, other nodes still connect to it as a manager.
        let role = match node.manager {
            Some(_) => Role::Manager,
            None => node.spec.role,
        };
        Ok(Response::new(wire::RenewAnswer {
            chain: chain(&state, &message.csr, &node, role)?,
            role: wire::Role::from(role).into(),
            root: cluster.authority.certificate.clone(),
            raft: node.place().raft.map(|raft| raft.0),
            managers: managers(&state),
            incarnation: cluster.incarnation,
            lock: lock_for(node.spec.role, &cluster),
        }))
    }
}
