//! Computes the steps from a network's actual state to its desired state.
//!
//! Pure: takes a view and a snapshot of the namespace, and returns steps; none if they already match.

use std::collections::BTreeSet;
use std::net::{IpAddr, Ipv4Addr};

use ipnet::Ipv4Net;
use skep_proto::ids::NodeId;
use skep_proto::view::{NetworkView, NodeView, View};

use crate::names::{BRIDGE, EGRESS_BRIDGE, GATEWAY, GATEWAY_PORT, Mac, Ns, VXLAN, interface};
use crate::step::{
    Forwarding, LinkKind, LinkState, NamespaceSnapshot, Neighbour, Peer, Port, Route, Step, Tunnel,
};

/// Minimum and maximum egress MTU: the IPv6 minimum and the Ethernet default.
const EGRESS_MTU_RANGE: (u32, u32) = (1280, 1500);

/// The desired state of a network's namespace.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct NetworkGoal {
    pub tunnel: Tunnel,
    pub mtu: u32,
    pub bridge_mac: Mac,
    pub forwarding: BTreeSet<Forwarding>,
    pub neighbours: BTreeSet<Neighbour>,
}

/// Returns this node's entry in the view.
#[must_use]
pub fn own_node(view: &View, me: NodeId) -> Option<&NodeView> {
    view.nodes.iter().find(|node| node.id == me)
}

/// Returns the desired state of a network on this node, or `None` if the node is not in the view.
#[must_use]
pub fn network_goal(view: &View, network: &NetworkView, me: NodeId) -> Option<NetworkGoal> {
    let own = own_node(view, me)?;
    let mut goal = NetworkGoal {
        tunnel: Tunnel {
            vni: network.vni,
            port: view.data_path_port,
            local: own.address,
        },
        mtu: u32::from(network.mtu),
        bridge_mac: Mac::of_address(network.gateway),
        forwarding: BTreeSet::new(),
        neighbours: BTreeSet::new(),
    };
    for endpoint in network
        .endpoints
        .iter()
        .filter(|endpoint| endpoint.node != me)
    {
        if let Some(node) = view.nodes.iter().find(|node| node.id == endpoint.node) {
            goal.far(
                endpoint.address,
                Mac::of_address(endpoint.address),
                node.address,
            );
        }
    }
    if network.ingress {
        for node in view.nodes.iter().filter(|node| node.id != me) {
            if let Some(address) = node.ingress {
                goal.far(address, Mac::of_gateway(node.number), node.address);
            }
        }
    }
    Some(goal)
}

impl NetworkGoal {
    fn far(&mut self, address: Ipv4Addr, mac: Mac, host: IpAddr) {
        self.forwarding.insert(Forwarding {
            dev: VXLAN.to_owned(),
            mac,
            remote: Some(host),
        });
        self.neighbours.insert(Neighbour {
            dev: VXLAN.to_owned(),
            address,
            mac,
        });
    }
}

/// The steps that make a network's namespace match its goal.
#[must_use]
pub fn network_steps(goal: &NetworkGoal, seen: &NamespaceSnapshot) -> Vec<Step> {
    let mut steps = Vec::new();
    let bridge_stays = match seen.links.get(BRIDGE) {
        Some(link) if link.kind == LinkKind::Bridge => {
            keep_link(&mut steps, BRIDGE, link, goal.mtu);
            true
        }
        other => {
            if other.is_some() {
                steps.push(Step::DeleteLink {
                    name: BRIDGE.to_owned(),
                });
            }
            steps.push(Step::AddBridge {
                name: BRIDGE.to_owned(),
                mac: goal.bridge_mac,
                mtu: goal.mtu,
            });
            false
        }
    };
    let vxlan_stays = match seen.links.get(VXLAN) {
        // A device that is down was only partly set up.
        Some(link)
            if bridge_stays
                && link.up
                && link.kind == LinkKind::Vxlan(goal.tunnel)
                && link.bridge.as_deref() == Some(BRIDGE) =>
        {
            keep_link(&mut steps, VXLAN, link, goal.mtu);
            true
        }
        other => {
            if other.is_some() {
                steps.push(Step::DeleteLink {
                    name: VXLAN.to_owned(),
                });
            }
            steps.push(Step::AddVxlan {
                name: VXLAN.to_owned(),
                bridge: BRIDGE.to_owned(),
                tunnel: goal.tunnel,
                mtu: goal.mtu,
            });
            false
        }
    };
    entries(&mut steps, goal, seen, vxlan_stays);
    steps
}

fn keep_link(steps: &mut Vec<Step>, name: &str, link: &LinkState, mtu: u32) {
    if link.mtu != mtu {
        steps.push(Step::SetMtu {
            name: name.to_owned(),
            mtu,
        });
    }
    if !link.up {
        steps.push(Step::SetUp {
            name: name.to_owned(),
        });
    }
}

fn entries(steps: &mut Vec<Step>, goal: &NetworkGoal, seen: &NamespaceSnapshot, stays: bool) {
    let none = NamespaceSnapshot::default();
    let seen = if stays { seen } else { &none };
    // Removals first: if an address moved to another node, the old and new entries have the same key.
    let old = seen.forwarding.iter().filter(|entry| entry.dev == VXLAN);
    for entry in old.filter(|entry| !goal.forwarding.contains(entry)) {
        steps.push(Step::DropForwarding(entry.clone()));
    }
    let old = seen.neighbours.iter().filter(|entry| entry.dev == VXLAN);
    for entry in old.filter(|entry| !goal.neighbours.contains(entry)) {
        steps.push(Step::DropNeighbour(entry.clone()));
    }
    steps.extend(
        goal.forwarding
            .difference(&seen.forwarding)
            .cloned()
            .map(Step::PutForwarding),
    );
    steps.extend(
        goal.neighbours
            .difference(&seen.neighbours)
            .cloned()
            .map(Step::PutNeighbour),
    );
}

/// Returns the sysctls of a network's namespace.
#[must_use]
pub fn network_settings() -> Vec<Step> {
    let set = |key: &str, value| Step::Sysctl {
        key: key.to_owned(),
        value,
    };
    vec![
        set("bridge/bridge-nf-call-iptables", "0"),
        set("bridge/bridge-nf-call-ip6tables", "0"),
        set("bridge/bridge-nf-call-arptables", "0"),
        // The namespace only forwards frames and must send no traffic of its own.
        set("ipv6/conf/all/disable_ipv6", "1"),
        set("ipv6/conf/default/disable_ipv6", "1"),
    ]
}

/// Returns the sysctls of a container's namespace. As in Docker, binding low ports and pinging need no root.
#[must_use]
pub fn task_settings() -> Vec<Step> {
    let set = |key: &str, value| Step::Sysctl {
        key: key.to_owned(),
        value,
    };
    vec![
        set("ipv4/ip_unprivileged_port_start", "0"),
        set("ipv4/ping_group_range", "0 2147483647"),
    ]
}

/// A container's interface on one overlay network.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct NetworkEndpoint {
    /// Name inside the container.
    pub device: String,
    /// Name of the bridge's end.
    pub port: String,
    pub ns: Ns,
    pub address: Ipv4Net,
    pub mtu: u32,
    /// The default gateway, if it is on this interface.
    pub gateway: Option<Gateway>,
}

/// A container's default gateway.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Gateway {
    pub address: Ipv4Addr,
    /// Known on ingress; elsewhere ARP finds it.
    pub mac: Option<Mac>,
}

/// Returns the steps for the network's namespace, and those to run afterwards in the container's.
#[must_use]
pub fn endpoint_steps(endpoint: &NetworkEndpoint) -> (Vec<Step>, Vec<Step>) {
    let mac = Mac::of_address(endpoint.address.addr());
    let port = Port::Computed {
        bridge: BRIDGE.to_owned(),
    };
    let outside = vec![
        Step::DeleteLink {
            name: endpoint.port.clone(),
        },
        Step::AddVeth {
            name: endpoint.port.clone(),
            port,
            mtu: endpoint.mtu,
            mac: None,
            peer: Peer {
                ns: endpoint.ns.clone(),
                name: endpoint.device.clone(),
                mac,
            },
        },
        Step::PutForwarding(Forwarding::to_container(
            &endpoint.port,
            endpoint.address.addr(),
        )),
    ];
    (
        outside,
        inside_steps(&endpoint.device, endpoint.address, endpoint.gateway),
    )
}

fn inside_steps(device: &str, address: Ipv4Net, gateway: Option<Gateway>) -> Vec<Step> {
    let dev = || device.to_owned();
    let mut inside = vec![
        Step::AddAddress {
            dev: dev(),
            address,
        },
        Step::SetUp { name: dev() },
    ];
    if let Some(gateway) = gateway {
        if let Some(mac) = gateway.mac {
            let address = gateway.address;
            inside.push(Step::PutNeighbour(Neighbour {
                dev: dev(),
                address,
                mac,
            }));
        }
        let to = Ipv4Net::default();
        inside.push(Step::AddRoute(Route {
            dev: dev(),
            to,
            via: Some(gateway.address),
        }));
        // A client of a published port may have an address that is also in another of the task's networks.
        if device != interface(0) {
            inside.push(Step::AnswerBy {
                dev: dev(),
                from: address.addr(),
                via: gateway.address,
            });
        }
    }
    inside
}

/// Returns the egress MTU: that of the node's uplinks. Containers advertise it to their peers. Otherwise peers would
/// send larger packets, and connections would hang where an upstream router drops them and its ICMP errors are ignored.
#[must_use]
pub fn egress_mtu(seen: &NamespaceSnapshot) -> u32 {
    let (smallest, largest) = EGRESS_MTU_RANGE;
    let uplinks = seen.uplinks.iter().filter_map(|name| seen.links.get(name));
    let narrowest = uplinks.map(|link| link.mtu).min();
    narrowest.unwrap_or(largest).clamp(smallest, largest)
}

/// Returns the steps that set up the node's egress bridge.
#[must_use]
pub fn egress_bridge_steps(pool: Ipv4Net, seen: &NamespaceSnapshot) -> Vec<Step> {
    let mut steps = Vec::new();
    let (gateway, mtu) = (gateway_of(pool), egress_mtu(seen));
    let name = || EGRESS_BRIDGE.to_owned();
    match seen.links.get(EGRESS_BRIDGE) {
        Some(link) => keep_link(&mut steps, EGRESS_BRIDGE, link, mtu),
        None => {
            let mac = Mac::of_address(gateway.addr());
            steps.push(Step::AddBridge {
                name: name(),
                mac,
                mtu,
            });
        }
    }
    if !seen.addresses.contains(&(name(), gateway)) {
        steps.push(Step::AddAddress {
            dev: name(),
            address: gateway,
        });
    }
    steps
}

/// Returns the node's sysctls for the egress bridge. Each daemon applies them when it first writes the node's rules,
/// because an older or interrupted daemon may have created the bridge.
#[must_use]
pub fn egress_settings() -> Vec<Step> {
    let set = |key: &str, value| Step::Sysctl {
        key: key.to_owned(),
        value,
    };
    vec![
        set("ipv4/ip_forward", "1"),
        // Otherwise a container could send router advertisements and capture the node's IPv6 traffic (CVE-2020-13401).
        set("ipv6/conf/skep0/disable_ipv6", "1"),
    ]
}

/// Returns the first address of the egress subnet, with its prefix.
#[must_use]
pub fn gateway_of(pool: Ipv4Net) -> Ipv4Net {
    let first = pool.hosts().next().unwrap_or(pool.network());
    Ipv4Net::new(first, pool.prefix_len()).unwrap_or(pool)
}

/// Returns the steps for a container's egress interface: those in the node's namespace, then those in the container's.
#[must_use]
pub fn egress_steps(
    port: &str,
    device: &str,
    ns: &Ns,
    address: Ipv4Net,
    default: Option<Ipv4Addr>,
    mtu: u32,
) -> (Vec<Step>, Vec<Step>) {
    let mac = Mac::of_address(address.addr());
    let outside = vec![
        Step::DeleteLink {
            name: port.to_owned(),
        },
        Step::AddVeth {
            name: port.to_owned(),
            port: Port::Isolated {
                bridge: EGRESS_BRIDGE.to_owned(),
            },
            mtu,
            mac: None,
            peer: Peer {
                ns: ns.clone(),
                name: device.to_owned(),
                mac,
            },
        },
    ];
    let gateway = default.map(|address| Gateway { address, mac: None });
    (outside, inside_steps(device, address, gateway))
}

/// Returns the current subnet of the egress bridge.
#[must_use]
pub fn current_egress_pool(seen: &NamespaceSnapshot) -> Option<Ipv4Net> {
    seen.addresses
        .iter()
        .find(|(dev, _)| dev == EGRESS_BRIDGE)
        .map(|(_, net)| net.trunc())
}

/// Returns the egress subnet: the one in use, or else the first pool that overlaps no route of the node.
#[must_use]
pub fn egress_pool(pools: &[Ipv4Net], seen: &NamespaceSnapshot) -> Option<Ipv4Net> {
    current_egress_pool(seen).or_else(|| {
        pools.iter().copied().find(|pool| {
            seen.routes
                .iter()
                .all(|route| !route.contains(pool) && !pool.contains(route))
        })
    })
}

/// The node's own end of the ingress network: steps in the network's namespace, then in the node's.
#[must_use]
pub fn gateway_steps(
    own: &NodeView,
    network: &NetworkView,
    inside: &NamespaceSnapshot,
    node: &NamespaceSnapshot,
) -> (Vec<Step>, Vec<Step>) {
    let (mut there, mut here) = (Vec::new(), Vec::new());
    let Some(address) = own.ingress else {
        return (there, here);
    };
    let mac = Mac::of_gateway(own.number);
    let mtu = u32::from(network.mtu);
    let name = || GATEWAY.to_owned();
    let port = || GATEWAY_PORT.to_owned();
    let near = inside.links.get(GATEWAY_PORT).is_some_and(|link| link.up);
    let net = Ipv4Net::new(address, network.subnet.prefix_len()).unwrap_or(network.subnet);
    // Recreate the gateway if the node number or address changed.
    let same = near && node.addresses.contains(&(name(), net));
    let far = node
        .links
        .get(GATEWAY)
        .filter(|link| same && link.mac == Some(mac));
    if far.is_none() {
        there.push(Step::DeleteLink { name: port() });
        here.push(Step::DeleteLink { name: name() });
        there.push(Step::AddVeth {
            name: port(),
            port: Port::Computed {
                bridge: BRIDGE.to_owned(),
            },
            mtu,
            mac: None,
            peer: Peer {
                ns: Ns::Host,
                name: name(),
                mac,
            },
        });
        there.push(Step::PutForwarding(Forwarding {
            dev: port(),
            mac,
            remote: None,
        }));
    }
    let set = |key: &str, value| Step::Sysctl {
        key: key.to_owned(),
        value,
    };
    // Disable IPv6 before the link is up, as for the egress bridge.
    here.push(set("ipv6/conf/skep-in0/disable_ipv6", "1"));
    if far.is_none_or(|link| !link.up) {
        here.push(Step::SetUp { name: name() });
    }
    if far.is_none() {
        here.push(Step::AddAddress {
            dev: name(),
            address: net,
        });
        here.push(Step::AwaitCarrier { name: name() });
    }
    here.push(set("ipv4/ip_forward", "1"));
    here.push(set("ipv4/conf/skep-in0/rp_filter", "0"));
    here.push(set("ipv4/conf/skep-in0/send_redirects", "0"));
    (there, here)
}

#[cfg(test)]
#[path = "plan_tests.rs"]
mod tests;
