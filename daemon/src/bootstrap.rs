//! Prepares a new cluster: IDs, the root CA, join tokens and the first node's certificate.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::time::{Duration, SystemTime};

use skep_manager::{Bootstrap, ca};
use skep_proto::channel::{Credentials, JoinToken, Peer, Stamp, csr};
use skep_proto::cluster::{Cluster, ClusterSpec};
use skep_proto::ids::{ClusterId, NodeId, RaftId};
use skep_proto::image::Image;
use skep_proto::level;
use skep_proto::node::{
    Availability, Node, NodeDescription, NodeSpec, NodeState, NodeStatus, Role,
};
use skep_proto::time::{ClusterTime, WallTime};
use skep_proto::unlock::UnlockKey;
use skep_worker::resources;

/// The incarnation of a new cluster.
const FIRST_INCARNATION: u64 = 1;

/// Whether managers are locked when they start.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Autolock {
    /// They need the unlock key to start.
    On,
    /// Their keys are stored unencrypted.
    Off,
}

/// The options of `swarm init`.
pub struct InitOptions {
    /// The cluster settings.
    pub spec: ClusterSpec,
    /// Whether autolock is enabled.
    pub autolock: Autolock,
    /// The availability of the first node.
    pub availability: Availability,
}

/// A cluster that is ready to be created.
pub struct PreparedCluster {
    /// The initial state.
    pub founding: Bootstrap,
    /// The first node's certificate.
    pub credentials: Credentials,
    /// The first manager's Raft ID.
    pub raft: RaftId,
}

impl PreparedCluster {
    /// Returns the worker and manager join tokens.
    pub fn tokens(&self) -> (String, String) {
        let cluster = &self.founding.cluster;
        let token = |secret| JoinToken::new(&cluster.authority.certificate, secret).to_string();
        (token(cluster.tokens.worker), token(cluster.tokens.manager))
    }
}

/// Prepares a cluster whose first manager advertises `advertise`.
///
/// # Errors
/// Fails if the certificates cannot be created.
pub fn prepare(
    advertise: SocketAddr,
    wanted: InitOptions,
    images: Vec<Image>,
) -> anyhow::Result<PreparedCluster> {
    let routes = resources::describe(&BTreeMap::new()).routes;
    let spec = wanted.spec.with_free_pool(&routes);
    let now = SystemTime::now();
    let since = now
        .duration_since(SystemTime::UNIX_EPOCH)
        .unwrap_or(Duration::ZERO);
    let wall = WallTime::from_unix_millis(u64::try_from(since.as_millis())?);
    let id = ClusterId::new(rand::random());
    let node = NodeId::new(rand::random());
    let authority = ca::make_root(id, now)?;
    let request = csr::request()?;
    let peer = Peer {
        node,
        role: Role::Manager,
        cluster: id,
    };
    let raft = RaftId(rand::random());
    let stamp = Stamp {
        incarnation: FIRST_INCARNATION,
        index: 0,
        raft: Some(raft),
    };
    let certificate = ca::sign(
        &authority,
        &request.csr,
        (&peer, Some(stamp)),
        spec.certificate_expiry,
        now,
    )?;
    let credentials = Credentials {
        chain: vec![certificate],
        key: request.key.clone(),
        root: authority.certificate.clone(),
    };
    let cluster = Cluster {
        id,
        version: 0,
        created: wall,
        spec,
        authority,
        tokens: ca::new_secrets(rand::random()),
        feature_level: level::KNOWN,
        incarnation: FIRST_INCARNATION,
        rotation: None,
        volume_moves: Vec::new(),
        unlock: match wanted.autolock {
            Autolock::On => Some(UnlockKey::new(rand::random())),
            Autolock::Off => None,
        },
    };
    let mut first = first_node(node, wall, advertise);
    first.spec.availability = wanted.availability;
    // Set the routes now: the ingress subnet is chosen before the node's first session reports its description.
    first.description.routes = routes;
    let bootstrap = Bootstrap {
        cluster,
        node: first,
        address: advertise,
        images,
    };
    Ok(PreparedCluster {
        founding: bootstrap,
        credentials,
        raft,
    })
}

/// Returns a node record as it is before the node's first session, without a manager status.
pub fn first_node(id: NodeId, created: WallTime, advertise: SocketAddr) -> Node {
    let spec = NodeSpec {
        name: String::new(),
        labels: Default::default(),
        role: Role::Manager,
        availability: Availability::Active,
    };
    let status = NodeStatus {
        state: NodeState::Unknown,
        since: ClusterTime::ZERO,
        message: String::new(),
        paced: false,
    };
    Node {
        id,
        version: 0,
        created,
        spec,
        description: NodeDescription::default(),
        address: advertise.ip(),
        status,
        number: 0,
        manager: None,
    }
}
