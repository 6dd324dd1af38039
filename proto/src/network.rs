//! Network specs and network objects.

use std::collections::BTreeMap;
use std::net::Ipv4Addr;

use ipnet::Ipv4Net;

use crate::ids::{NetworkId, NodeId};
use crate::time::WallTime;

/// A network as the user described it.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct NetworkSpec {
    /// Unique in the cluster.
    pub name: String,
    /// The user's labels.
    pub labels: BTreeMap<String, String>,
    /// No egress through the host.
    pub internal: bool,
    /// Containers that are not tasks may be attached.
    pub attachable: bool,
    /// Whether this is the ingress network. A cluster has at most one.
    pub ingress: bool,
    /// The subnet; by default a /24 from the cluster's pool.
    pub subnet: Option<Ipv4Net>,
    /// The address reserved for the gateway; by default the first of the subnet.
    pub gateway: Option<Ipv4Addr>,
    /// MTU in bytes; by default 1450, or less if a node's underlay requires it.
    pub mtu: Option<u16>,
    /// The part of the subnet from which addresses are allocated; by default all of it.
    pub ip_range: Option<Ipv4Net>,
    /// Traffic between nodes goes through WireGuard.
    pub encrypted: bool,
}

/// The default of [`NetworkSpec::mtu`]: 1500 less the 50 bytes of VXLAN overhead.
pub const OVERLAY_MTU: u16 = 1450;
/// The name of Docker's driver option for the MTU.
pub const MTU_OPTION: &str = "com.docker.network.driver.mtu";
/// The name of Docker's driver option for encryption.
pub const ENCRYPTED_OPTION: &str = "encrypted";
/// The bytes by which the MTU of an encrypted network is smaller: WireGuard's 32, and a second IPv4 and UDP header.
pub const WIREGUARD_OVERHEAD: u16 = 60;
/// The distance from the data path port to the first WireGuard port. The ports right after 4789 are assigned to
/// VXLAN-GPE and RoCE.
const WIREGUARD_PORT_OFFSET: u16 = 8;

/// A network as stored in the cluster state.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Network {
    /// A random id.
    pub id: NetworkId,
    /// Log index of the last change to the object itself.
    pub version: u64,
    /// When it was created.
    pub created: WallTime,
    /// The user's spec.
    pub spec: NetworkSpec,
    /// Its subnet.
    pub subnet: Ipv4Net,
    /// The address reserved for the gateway.
    pub gateway: Ipv4Addr,
    /// VXLAN network identifier, from 4096.
    pub vni: u32,
    /// The last allocated address. The next search starts after it, so that addresses are reused as late as possible.
    pub last_given: Ipv4Addr,
}

/// A network that every cluster has. It is not stored, has no addresses, and excludes all other networks.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Predefined {
    /// The task uses the network stack of its node.
    Host,
    /// The task has only a loopback interface.
    None,
}

impl Predefined {
    /// Both of them.
    pub const ALL: [Self; 2] = [Self::Host, Self::None];

    /// Returns its id, which is the same in every cluster.
    pub fn id(self) -> NetworkId {
        NetworkId::new(u128::from_be_bytes(match self {
            Self::Host => *b"host.predefined.",
            Self::None => *b"none.predefined.",
        }))
    }

    /// Returns its name.
    pub fn name(self) -> &'static str {
        match self {
            Self::Host => "host",
            Self::None => "none",
        }
    }

    /// Returns the one with this id.
    pub fn of(id: NetworkId) -> Option<Self> {
        Self::ALL.into_iter().find(|it| it.id() == id)
    }

    /// Returns the one with this name or id.
    pub fn named(reference: &str) -> Option<Self> {
        let is_it = |it: &Self| it.name() == reference || it.id().to_string() == reference;
        Self::ALL.into_iter().find(is_it)
    }

    /// Describes it as a network object, whose subnet is `0.0.0.0/0`.
    pub fn network(self) -> Network {
        Network {
            id: self.id(),
            version: 0,
            created: WallTime::default(),
            spec: NetworkSpec {
                name: self.name().to_owned(),
                labels: BTreeMap::new(),
                internal: false,
                attachable: false,
                ingress: false,
                subnet: None,
                gateway: None,
                mtu: None,
                ip_range: None,
                encrypted: false,
            },
            subnet: Ipv4Net::default(),
            gateway: Ipv4Addr::UNSPECIFIED,
            vni: 0,
            last_given: Ipv4Addr::UNSPECIFIED,
        }
    }
}

/// The state of a node's network stack, as the node reports it.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct NetworkHealth {
    /// Why the node cannot repair it; empty if it is intact. A node with a fault gets no new tasks.
    pub fault: String,
    /// The objects that the node last repaired; empty if there was no repair.
    pub repaired: String,
    /// When it repaired them.
    pub repaired_at: WallTime,
    /// The largest overlay MTU that its underlay allows, if that is below [`OVERLAY_MTU`].
    pub mtu: Option<u16>,
    /// Whether its kernel has WireGuard, which encrypted networks need.
    pub wireguard: bool,
    /// Its keys, oldest first: one while it is on an encrypted network, and two during a rotation.
    pub keys: Vec<WireguardKey>,
    /// The nodes that it cannot reach over the data path, and whose tasks it avoids.
    pub unreachable: Vec<NodeId>,
}

/// The public key of one of a node's WireGuard devices.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct WireguardKey {
    /// The X25519 public key.
    pub public: [u8; 32],
    /// The device that has it.
    pub slot: KeySlot,
}

/// One of a node's two WireGuard devices. A device has one key, so successive keys alternate between them.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum KeySlot {
    /// The device on the first port.
    First,
    /// The device on the next port.
    Second,
}

impl KeySlot {
    /// Both of them.
    pub const ALL: [Self; 2] = [Self::First, Self::Second];

    /// Returns the other one.
    #[must_use]
    pub fn other(self) -> Self {
        match self {
            Self::First => Self::Second,
            Self::Second => Self::First,
        }
    }

    /// Returns its UDP port in a cluster with this data path port. It is below that port if there is no space above.
    pub fn port(self, data_path_port: u16) -> u16 {
        let first = match data_path_port.checked_add(WIREGUARD_PORT_OFFSET) {
            Some(port) if port < u16::MAX => port,
            _ => data_path_port.saturating_sub(WIREGUARD_PORT_OFFSET),
        };
        first.saturating_add(u16::from(self == Self::Second))
    }
}

/// Returns why no overlay network can have this name, if it is one of Docker's per-host networks.
#[must_use]
pub fn unsupported_reason(name: &str) -> Option<&'static str> {
    match name {
        "host" | "none" => Some(
            "this is a predefined network for host networking or no networking; it cannot be created or removed",
        ),
        "bridge" => Some(
            "Docker's bridge network is not supported; omit the network, since a service without one still has \
             external access, or use host networking with the network host",
        ),
        _ => None,
    }
}
