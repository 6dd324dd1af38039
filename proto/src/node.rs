//! Cluster nodes.

use std::collections::BTreeMap;
use std::fmt;
use std::net::{IpAddr, SocketAddr};

use crate::ids::{NodeId, RaftId};
use crate::level;
use crate::network::NetworkHealth;
use crate::resources::Resources;
use crate::time::{ClusterTime, WallTime};

/// A node as stored in the cluster state.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Node {
    /// A random id that is never reused; also the CN of its certificate.
    pub id: NodeId,
    /// Log index of the last change.
    pub version: u64,
    /// When it joined.
    pub created: WallTime,
    /// The user's spec.
    pub spec: NodeSpec,
    /// The description that the node reports.
    pub description: NodeDescription,
    /// Its advertised address.
    pub address: IpAddr,
    /// Whether it is up.
    pub status: NodeStatus,
    /// A small number used in gateway MAC addresses. Unique in the cluster, and reused only after the node is removed.
    pub number: u16,
    /// Set while it may be a member of the Raft group: from its request to join until its removal.
    pub manager: Option<ManagerStatus>,
}

impl Node {
    /// Returns its role and Raft membership.
    pub fn place(&self) -> NodeMembership {
        NodeMembership {
            role: self.spec.role,
            raft: self.manager.as_ref().map(|manager| manager.raft),
        }
    }

    /// Returns whether it is an active manager: it has the manager role and a Raft id.
    pub fn manages(&self) -> bool {
        self.spec.role == Role::Manager && self.manager.is_some()
    }

    /// Returns the address at which it receives overlay traffic.
    pub fn data_path_addr(&self) -> IpAddr {
        self.description.data_path.unwrap_or(self.address)
    }

    /// Returns the address of its cluster listener, if known. A manager's is its Raft address; a worker's is
    /// reported when its session opens.
    pub fn listen_addr(&self) -> Option<SocketAddr> {
        let with_port = |port| SocketAddr::new(self.address, port);
        let manager = self.manager.as_ref().map(|manager| manager.address);
        manager.or_else(|| self.description.listen_port.map(with_port))
    }
}

/// The user's settings for a node.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct NodeSpec {
    /// A name by which commands find the node besides its host name; usually empty.
    pub name: String,
    /// The user's labels.
    pub labels: BTreeMap<String, String>,
    /// Its desired role. This is authoritative; a certificate's OU is only a claim.
    pub role: Role,
    /// Whether it gets tasks.
    pub availability: Availability,
}

/// A node's role in the cluster.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
pub enum Role {
    /// Runs tasks.
    Worker,
    /// Runs tasks and is a member of the Raft group.
    Manager,
}

/// A node's desired role and Raft id. A mismatch is a transition: a manager without an id has yet to request one, and a
/// worker with one is being demoted.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct NodeMembership {
    /// Its desired role.
    pub role: Role,
    /// Its Raft id, for as long as it may be a member.
    pub raft: Option<RaftId>,
}

impl fmt::Display for Role {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Worker => "worker",
            Self::Manager => "manager",
        })
    }
}

/// Whether a node gets tasks.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Availability {
    /// It gets new tasks.
    Active,
    /// It keeps its tasks and gets no new ones.
    Pause,
    /// Its tasks are moved to other nodes, and it gets no new ones.
    Drain,
    /// Like `Drain`, but a running task stops only once its replacement runs elsewhere, unless it writes to persistent
    /// storage.
    Surge,
}

impl Availability {
    /// Returns whether its tasks must move to other nodes.
    pub fn drains(self) -> bool {
        matches!(self, Self::Drain | Self::Surge)
    }
}

impl fmt::Display for Availability {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Active => "active",
            Self::Pause => "pause",
            Self::Drain | Self::Surge => "drain",
        })
    }
}

/// The description that a node reports when its session opens.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct NodeDescription {
    /// Host name.
    pub hostname: String,
    /// Operating system, such as `linux`.
    pub os: String,
    /// Architecture as Go names it, such as `x86_64`.
    pub arch: String,
    /// Its total resources.
    pub resources: Resources,
    /// Version of skep.
    pub engine: String,
    /// Labels of its configuration file.
    pub labels: BTreeMap<String, String>,
    /// The address ranges of its routes, which no pool may overlap.
    pub routes: Vec<ipnet::Ipv4Net>,
    /// The port of its cluster listener, if reported.
    pub listen_port: Option<u16>,
    /// The address for overlay traffic, if that is not the advertised one.
    pub data_path: Option<IpAddr>,
    /// Names of its volumes, ascending. Updated by reports, and kept when a new session opens.
    pub volumes: Vec<String>,
    /// Its generic resources, by kind.
    pub generic: BTreeMap<String, u64>,
    /// The feature level that its release supports; 0 until reported.
    pub level: u32,
    /// The roots of the identity last saved on its disk; `None` until reported.
    pub roots: Option<Roots>,
    /// The state of its network stack. Updated by reports, and kept when a new session opens.
    pub network: NetworkHealth,
    /// Why it cannot write to its disk; empty if it can. Updated by heartbeats, and kept when a new session opens.
    pub disk_fault: String,
}

/// The roots of a node's identity, as SHA-256 digests of their DER certificates.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Roots {
    /// The root that signed the node's certificate.
    pub issuer: [u8; 32],
    /// The root that the node verifies peers against.
    pub trusted: [u8; 32],
}

/// The engine label with the memory limit of a node's root cgroup, in bytes.
pub const MEMORY_LIMIT_LABEL: &str = "skep.memory-limit";

/// The engine label with the public addresses of a node's interfaces, separated by commas.
pub const ADDRESSES_LABEL: &str = "skep.addresses";

impl NodeDescription {
    /// Returns the public addresses that the node's interfaces have.
    pub fn interface_addresses(&self) -> impl Iterator<Item = IpAddr> {
        let list = self.labels.get(ADDRESSES_LABEL).map_or("", String::as_str);
        list.split(',').filter_map(|item| item.parse().ok())
    }

    /// Returns the bytes of memory that the node can use. `resources` has those of its host, which limit the reservations.
    pub fn usable_memory(&self) -> u64 {
        let limit = self
            .labels
            .get(MEMORY_LIMIT_LABEL)
            .and_then(|text| text.parse().ok());
        self.resources.memory.min(limit.unwrap_or(u64::MAX))
    }

    /// Returns whether its release may run in a cluster with this one. False until it has reported its level.
    pub fn is_supported(&self) -> bool {
        self.level >= level::MINIMUM
    }
}

/// The stored form of [`NodeStatus::paced`] below feature level 6: the end of the message. It must not change.
pub const PACED_SUFFIX: &str = concat!(
    "more than half of the workers fell silent at once: ",
    "their tasks are replaced one node at a time, as it is more likely the managers' network",
);

/// The liveness status of a node.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct NodeStatus {
    /// Up or down.
    pub state: NodeState,
    /// When it entered this state.
    pub since: ClusterTime,
    /// The reason, for display.
    pub message: String,
    /// It went down in a mass node loss, and its tasks wait for their turn to be replaced.
    pub paced: bool,
}

/// Whether a node is up. Only transitions are proposed, never heartbeats.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum NodeState {
    /// It joined and has not opened a session yet.
    Unknown,
    /// Its session is open, or closed less than the deadline ago.
    Up,
    /// It was silent for longer than the deadline, or left.
    Down,
}

impl fmt::Display for NodeState {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Unknown => "unknown",
            Self::Up => "ready",
            Self::Down => "down",
        })
    }
}

/// A node's membership in the Raft group.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct ManagerStatus {
    /// Its Raft id.
    pub raft: RaftId,
    /// The address of its manager listener.
    pub address: SocketAddr,
}
