//! Derived names and numbers: device names, MAC addresses and namespaces.
//!
//! Pure. Every node derives the same MAC from an IP address, so MACs are never exchanged.

use std::fmt;
use std::net::Ipv4Addr;

use skep_proto::network::KeySlot;

/// The bridge in a network's namespace.
pub const BRIDGE: &str = "br0";
/// The VXLAN port in a network's namespace.
pub const VXLAN: &str = "vxlan0";
/// The names of a network's VXLAN ports. It has two while the cluster's encryption is turned on or off, and the one that
/// stays keeps its name.
pub(crate) const TUNNELS: [&str; 2] = [VXLAN, "vxlan1"];
/// What both names start with.
pub(crate) const TUNNEL_PREFIX: &str = "vxlan";
/// The gateway's end of the ingress network, in that network's namespace.
pub(crate) const GATEWAY_PORT: &str = "gw0";
/// The node's end of the ingress network, in the node's namespace.
pub const GATEWAY: &str = "skep-in0";
/// The egress bridge for containers, in the node's namespace.
pub const EGRESS_BRIDGE: &str = "skep0";
/// The ends of the veth pair through which a connection to a published port enters again, once the node's firewall has
/// admitted it.
pub const ADMISSION_OUT: &str = "skep-fw0";
/// See [`ADMISSION_OUT`].
pub const ADMISSION_IN: &str = "skep-fw1";
/// The bridge port that carries all containers without a port of their own, and the other end of its veth pair, which
/// is the parent of their macvlan devices.
pub const SHARED_PORT: &str = "skep-shared0";
/// See [`SHARED_PORT`].
pub const SHARED_PARENT: &str = "skep-parent0";
/// The name of netd's nftables table in every namespace.
pub const TABLE: &str = "skep";
/// The name of the table that records the addresses to which a container has connected.
pub(crate) const CONTACTED_TABLE: &str = "skep-contacted";

/// The bit of the packet mark that routes a packet to a container, and of the connection mark that identifies an
/// external client with an address in a container subnet. Kubernetes, WireGuard and Tailscale use other bits.
pub const MARK: u32 = 0x2000;
/// netd's routing table in every namespace. The number is large because other programs use small ones.
pub(crate) const ROUTE_TABLE: u32 = 0x736b_6570;
/// The payload of a peer probe.
pub(crate) const PROBE_TAG: [u8; 4] = *b"skep";
/// The name prefix of the host ends of egress interfaces.
pub(crate) const EGRESS_PORT_PREFIX: &str = "sk";
/// The name prefix of those that are on the default bridge.
pub(crate) const OPEN_PORT_PREFIX: &str = "skx";

/// The first two bytes of all our MACs (locally administered). The ingress return path rewrites only the other four, so
/// tasks and gateways must share them.
pub(crate) const PREFIX: [u8; 2] = [0x02, 0x73];
/// Third and fourth byte of a gateway's MAC; the last two are the node's number. As an address it would
/// be 115.107.0.0/16, which no overlay uses.
pub(crate) const GATEWAY_MARK: [u8; 2] = [0x73, 0x6b];

/// An Ethernet address.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Mac(pub [u8; 6]);

impl Mac {
    /// The MAC of a container's interface, from its address.
    #[must_use]
    pub fn of_address(address: Ipv4Addr) -> Self {
        let [a, b, c, d] = address.octets();
        Self([PREFIX[0], PREFIX[1], a, b, c, d])
    }

    /// The MAC of a node's gateway on the ingress network, from the node's number.
    #[must_use]
    pub(crate) fn of_gateway(node_number: u16) -> Self {
        let [high, low] = node_number.to_be_bytes();
        Self([
            PREFIX[0],
            PREFIX[1],
            GATEWAY_MARK[0],
            GATEWAY_MARK[1],
            high,
            low,
        ])
    }

    /// The bytes every gateway's MAC begins with.
    #[must_use]
    pub(crate) fn gateway_prefix() -> [u8; 4] {
        [PREFIX[0], PREFIX[1], GATEWAY_MARK[0], GATEWAY_MARK[1]]
    }
}

impl fmt::Display for Mac {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let [a, b, c, d, e, g] = self.0;
        write!(f, "{a:02x}:{b:02x}:{c:02x}:{d:02x}:{e:02x}:{g:02x}")
    }
}

impl fmt::Debug for Mac {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(self, f)
    }
}

/// A network namespace that netd works in.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
pub enum Ns {
    /// The node's own namespace, which has the underlay.
    Host,
    /// A namespace pinned in netd's directory under this file name.
    Named(String),
}

impl fmt::Display for Ns {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Host => f.write_str("the node's namespace"),
            Self::Named(name) => write!(f, "namespace {name}"),
        }
    }
}

const NETWORK: &str = "net-";
const TASK: &str = "task-";

/// The namespace of an overlay network on this node.
#[must_use]
pub fn network_ns(network: &str) -> Ns {
    Ns::Named(format!("{NETWORK}{network}"))
}

/// The namespace with the node's WireGuard devices, which is the underlay of its encrypted networks.
#[must_use]
pub fn wireguard_ns() -> Ns {
    Ns::Named("wireguard".to_owned())
}

/// The WireGuard device of a key slot.
#[must_use]
pub(crate) fn wireguard_device(slot: KeySlot) -> &'static str {
    match slot {
        KeySlot::First => "wg0",
        KeySlot::Second => "wg1",
    }
}

/// The namespace of a container.
#[must_use]
pub fn task_ns(task: &str) -> Ns {
    Ns::Named(format!("{TASK}{task}"))
}

/// The network whose namespace is pinned under this file name, if it is one.
#[must_use]
pub(crate) fn network_of_ns(file: &str) -> Option<&str> {
    file.strip_prefix(NETWORK)
}

/// The task whose namespace is pinned under this file name, if it is one.
#[must_use]
pub(crate) fn task_of_ns(file: &str) -> Option<&str> {
    file.strip_prefix(TASK)
}

/// Returns the name of the bridge end of a container's veth pair. The kernel allows at most 15 bytes.
#[must_use]
pub fn port_of_task(task: &str) -> String {
    format!("v{:013x}", digest(task) >> 12)
}

/// Returns the name of the host end of a container's egress veth pair.
#[must_use]
pub fn egress_port_of_task(task: &str) -> String {
    format!("{EGRESS_PORT_PREFIX}{:013x}", digest(task) >> 12)
}

/// Like [`egress_port_of_task`], for a container on the default bridge.
pub(crate) fn open_port_of_task(task: &str) -> String {
    format!("{OPEN_PORT_PREFIX}{:012x}", digest(task) >> 16)
}

/// FNV-1a, so that the name does not depend on the library's hasher.
pub(crate) fn digest(text: &str) -> u64 {
    text.bytes().fold(0xcbf2_9ce4_8422_2325, |sum, byte| {
        (sum ^ u64::from(byte)).wrapping_mul(0x0000_0100_0000_01b3)
    })
}

/// Returns the name of a container's interface from its index among the attachments.
#[must_use]
pub fn interface(place: usize) -> String {
    format!("eth{place}")
}

/// The table of `network doctor`.
pub(crate) const FILTER_TABLE: &str = "skep-diagnosis";
