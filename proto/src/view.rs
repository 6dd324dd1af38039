//! The desired network state of one node, which is all that netd needs.
//!
//! Managers compute the view and send it with the assignment; netd programs the kernel to match it.

use std::net::{IpAddr, Ipv4Addr};

use ipnet::Ipv4Net;

use crate::ids::{NetworkId, NodeId, ServiceId, TaskId};
use crate::network::WireguardKey;
use crate::spec::{Protocol, PublishMode};

/// The networks of one node. A network is included while the node has a task on it; the ingress network is included
/// whenever any service publishes a port there.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct View {
    /// UDP port of VXLAN.
    pub data_path_port: u16,
    /// Every node that has an endpoint on these networks or accepts ingress traffic, ascending by id.
    pub nodes: Vec<NodeView>,
    /// Ascending by id.
    pub networks: Vec<NetworkView>,
    /// Published ports, ascending by protocol and port.
    pub ports: Vec<PortView>,
}

/// A node's overlay network identity.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct NodeView {
    /// The node.
    pub id: NodeId,
    /// The address of its VXLAN tunnel endpoint.
    pub address: IpAddr,
    /// Its node number, part of its gateway MAC addresses on the ingress network.
    pub number: u16,
    /// Its address on the ingress network, once it has one.
    pub ingress: Option<Ipv4Addr>,
    /// Its WireGuard keys, oldest first; empty unless it has an endpoint on an encrypted network of this view.
    pub keys: Vec<WireguardKey>,
}

/// The desired state of one network on a node.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct NetworkView {
    /// The network.
    pub id: NetworkId,
    /// Its name.
    pub name: String,
    /// Log index of the last change to this network's view; nodes acknowledge this number.
    pub revision: u64,
    /// VXLAN network identifier.
    pub vni: u32,
    /// The subnet.
    pub subnet: Ipv4Net,
    /// The address reserved for the gateway.
    pub gateway: Ipv4Addr,
    /// The MTU in bytes.
    pub mtu: u16,
    /// No egress through the host.
    pub internal: bool,
    /// Whether it is the ingress network, which carries published ports.
    pub ingress: bool,
    /// Whether its traffic between nodes goes through WireGuard.
    pub encrypted: bool,
    /// Tasks on it anywhere in the cluster, ascending by task.
    pub endpoints: Vec<EndpointView>,
    /// Services on it, ascending by id.
    pub services: Vec<ServiceView>,
}

/// A task on a network.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct EndpointView {
    /// The task.
    pub task: TaskId,
    /// Its service.
    pub service: ServiceId,
    /// Name of its container: SERVICE.SLOT.TASKID.
    pub name: String,
    /// Its address on this network.
    pub address: Ipv4Addr,
    /// The node that runs it.
    pub node: NodeId,
    /// Whether it receives connections.
    pub state: EndpointState,
    /// Host name of its container, if its service sets one.
    pub hostname: Option<String>,
    /// Ports that it serves at another target port than its service's newest tasks, ascending.
    pub targets: Vec<PortTarget>,
}

impl EndpointView {
    /// Returns the port at which this task serves a published port of its service.
    pub fn target_of(&self, port: &PortView) -> u16 {
        let key = (port.protocol, port.published);
        let found = self
            .targets
            .binary_search_by_key(&key, |it| (it.protocol, it.published));
        let found = found.ok().and_then(|index| self.targets.get(index));
        found.map_or(port.target, |it| it.target)
    }
}

/// The target of a published port in one task.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub struct PortTarget {
    /// The transport protocol.
    pub protocol: Protocol,
    /// The published port on the host.
    pub published: u16,
    /// The port inside the container.
    pub target: u16,
}

/// Whether an endpoint receives connections.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum EndpointState {
    /// It has an address but is not running yet: only its own names resolve, and it gets no balanced connections.
    Starting,
    /// It has DNS records and receives new connections.
    Live,
    /// It receives no new connections; established ones continue.
    Draining,
}

/// A service on a network.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct ServiceView {
    /// The service.
    pub id: ServiceId,
    /// Its name.
    pub name: String,
    /// Additional DNS names on this network.
    pub aliases: Vec<String>,
    /// Its VIP on this network.
    pub vip: Option<Ipv4Addr>,
    /// The stack that it belongs to; empty for none. Its tasks find the names of that stack first.
    pub stack: String,
    /// Names that never lead the tasks of that stack to another stack, even while its own service is absent. Only one
    /// service of a stack has them.
    pub reserved_names: Vec<String>,
}

/// A published port.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct PortView {
    /// The service that publishes it.
    pub service: ServiceId,
    /// The transport protocol.
    pub protocol: Protocol,
    /// The published port on the host.
    pub published: u16,
    /// The port inside the container.
    pub target: u16,
    /// On which nodes it is published.
    pub mode: PublishMode,
    /// The only host address at which the port is open.
    pub address: Option<IpAddr>,
    /// Whether the input rules of the node's firewall apply to it. They do not to a port from before an upgrade.
    pub filtered: bool,
}
