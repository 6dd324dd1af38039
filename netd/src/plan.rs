//! Computes the steps from a network's actual state to its desired state.
//!
//! Pure: takes a view and a snapshot of the namespace, and returns steps; none if they already match.

pub mod host;
pub mod ipv6;
mod underlay;
mod veth;
pub mod wireguard;

use std::collections::BTreeSet;
use std::net::{IpAddr, Ipv4Addr};

use skep_proto::ids::NodeId;
use skep_proto::network::WIREGUARD_OVERHEAD;
use skep_proto::view::{NetworkView, NodeView, View};

use crate::names::{BRIDGE, Mac, Ns, TUNNELS, VXLAN, wireguard_ns};
use crate::step::{
    Forwarding, LinkKind, LinkState, NamespaceSnapshot, Neighbour, Port, PortOptions, Step, Tunnel,
};
pub use underlay::{Underlay, sampled_peers};
pub use veth::Wire;

/// The desired state of a network's namespace.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct NetworkGoal {
    pub tunnel: Tunnel,
    /// The namespace in which the tunnel sends and receives: the node's, or that of WireGuard.
    pub underlay: Ns,
    /// The other kind of tunnel, which only receives, while the cluster's encryption is turned on or off.
    standby: Option<(Tunnel, Ns)>,
    pub mtu: u32,
    pub bridge_mac: Mac,
    /// The entries name the first tunnel device. They go to the one that sends.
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
    let mut goal = NetworkGoal::new(
        Tunnel {
            vni: network.vni,
            port: view.data_path_port,
            local: own.address,
        },
        network.encrypted,
        u32::from(network.mtu),
        Mac::of_address(network.gateway),
    );
    for endpoint in network
        .endpoints
        .iter()
        .filter(|endpoint| endpoint.node != me)
    {
        if let Some(node) = view.nodes.iter().find(|node| node.id == endpoint.node) {
            goal.far(endpoint.address, Mac::of_address(endpoint.address), node);
        }
    }
    if network.ingress {
        for node in view.nodes.iter().filter(|node| node.id != me) {
            if let Some(address) = node.ingress {
                goal.far(address, Mac::of_gateway(node.number), node);
            }
        }
    }
    Some(goal)
}

/// Returns a network's MTU on a node with the tunnel address `own`.
fn limited_mtu(mtu: u32, is_encrypted: bool, underlay: &Underlay, own: IpAddr) -> u32 {
    let overhead = if is_encrypted { WIREGUARD_OVERHEAD } else { 0 };
    let limit = underlay.overlay_mtu(own).unwrap_or(u32::MAX);
    mtu.min(limit.saturating_sub(overhead.into()))
}

/// Returns the cleartext tunnel `plain` or its encrypted counterpart, with the namespace of its socket.
fn tunnel_of_kind(plain: Tunnel, is_encrypted: bool) -> (Tunnel, Ns) {
    if is_encrypted {
        let port = wireguard::VXLAN_PORT;
        (Tunnel { port, ..plain }, wireguard_ns())
    } else {
        (plain, Ns::Host)
    }
}

impl NetworkGoal {
    /// Returns a network without remote addresses. `plain` is the tunnel that it has unless it is encrypted.
    #[must_use]
    pub fn new(plain: Tunnel, is_encrypted: bool, mtu: u32, bridge_mac: Mac) -> Self {
        let (tunnel, underlay) = tunnel_of_kind(plain, is_encrypted);
        Self {
            tunnel,
            underlay,
            standby: None,
            mtu,
            bridge_mac,
            forwarding: BTreeSet::new(),
            neighbours: BTreeSet::new(),
        }
    }

    /// Makes it also accept the kind of traffic that it does not send.
    #[must_use]
    pub fn with_standby(mut self, data_path_port: u16) -> Self {
        let plain = Tunnel {
            port: data_path_port,
            ..self.tunnel
        };
        self.standby = Some(tunnel_of_kind(plain, !self.is_encrypted()));
        self
    }

    /// Adapts it to the node's interfaces.
    #[must_use]
    pub fn over(mut self, underlay: &Underlay) -> Self {
        let own = self.tunnel.local;
        let uses_wireguard = self.is_encrypted() || self.standby.is_some();
        self.mtu = limited_mtu(self.mtu, uses_wireguard, underlay, own);

        let source = |ns: &Ns| match ns {
            Ns::Host => underlay.tunnel_source(own),
            // The route selects the address of the WireGuard device in use.
            Ns::Named(_) => Ipv4Addr::UNSPECIFIED.into(),
        };
        self.tunnel.local = source(&self.underlay);
        if let Some((tunnel, ns)) = &mut self.standby {
            tunnel.local = source(ns);
        }
        self
    }

    /// Returns whether it sends through WireGuard.
    #[must_use]
    pub fn is_encrypted(&self) -> bool {
        self.underlay != Ns::Host
    }

    /// Returns whether one of its tunnels does not go through WireGuard.
    #[must_use]
    pub fn accepts_cleartext(&self) -> bool {
        !self.is_encrypted() || self.standby.is_some()
    }

    /// Adds the entries that the tunnel has, which the standby process may have learned.
    pub(crate) fn with_learned(&self, seen: &NamespaceSnapshot) -> Self {
        let mut goal = self.clone();
        let Some(sender) = intact_tunnel(seen, self.tunnel) else {
            return goal;
        };

        let forwarding = seen.forwarding.iter().filter(|entry| entry.dev == sender);
        let macs = BTreeSet::from_iter(forwarding.clone().map(|entry| entry.mac));
        goal.forwarding.retain(|entry| !macs.contains(&entry.mac));
        goal.forwarding.extend(forwarding.map(|entry| Forwarding {
            dev: VXLAN.to_owned(),
            ..*entry
        }));
        let neighbours = seen
            .neighbours
            .iter()
            .filter(|entry| **entry == Neighbour::container(sender, entry.address));
        goal.neighbours
            .extend(neighbours.map(|entry| Neighbour::container(VXLAN, entry.address)));
        goal
    }

    /// Adds an address that is on another node.
    pub fn far(&mut self, address: Ipv4Addr, mac: Mac, node: &NodeView) {
        let host = if self.is_encrypted() {
            wireguard::node_address(node.number).into()
        } else {
            node.address
        };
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
    let bridge_stays = keep_bridge(&mut steps, goal.bridge_mac, goal.mtu, seen);

    let standby = goal.standby.as_ref().map(|(tunnel, ns)| (*tunnel, ns));
    let wanted = std::iter::once((goal.tunnel, &goal.underlay)).chain(standby);
    let existing = |tunnel| intact_tunnel(seen, tunnel).filter(|_| bridge_stays);
    let kept = Vec::from_iter(wanted.clone().filter_map(|(tunnel, _)| existing(tunnel)));
    let mut free = TUNNELS.into_iter().filter(|name| !kept.contains(name));
    let obsolete = free.clone().filter(|name| seen.links.contains_key(*name));
    steps.extend(obsolete.map(delete_link));

    let mut names = Vec::new();
    for (tunnel, underlay) in wanted {
        if let Some(name) = existing(tunnel) {
            keep_tunnel(&mut steps, name, goal.mtu, seen);
            names.push(name);
        } else if let Some(name) = free.next() {
            steps.push(Step::AddVxlan {
                name: name.to_owned(),
                bridge: BRIDGE.to_owned(),
                underlay: underlay.clone(),
                tunnel,
                mtu: goal.mtu,
            });
            names.push(name);
        }
    }

    // The sender's entries take the traffic over before those of the standby tunnel go.
    let empty = NamespaceSnapshot::default();
    if let [sender, standby @ ..] = names.as_slice() {
        let current = if kept.contains(sender) { seen } else { &empty };
        entries(&mut steps, goal, sender, current);
        for name in standby.iter().filter(|name| kept.contains(name)) {
            drop_entries(&mut steps, name, seen, &BTreeSet::new(), &BTreeSet::new());
        }
    }
    steps
}

/// Returns the steps from one goal to the next if only their entries differ. The first tunnel device must be the sender.
pub(crate) fn entry_steps(old: &NetworkGoal, new: &NetworkGoal) -> Option<Vec<Step>> {
    let devices =
        |goal: &NetworkGoal| (goal.tunnel, goal.is_encrypted(), goal.mtu, goal.bridge_mac);
    if devices(old) != devices(new) || old.standby.is_some() || new.standby.is_some() {
        return None;
    }

    // In the order of `entries`.
    let mut steps = Vec::new();
    steps.extend(
        old.forwarding
            .difference(&new.forwarding)
            .cloned()
            .map(Step::DropForwarding),
    );
    steps.extend(
        old.neighbours
            .difference(&new.neighbours)
            .cloned()
            .map(Step::DropNeighbour),
    );
    steps.extend(
        new.neighbours
            .difference(&old.neighbours)
            .cloned()
            .map(Step::PutNeighbour),
    );
    steps.extend(
        new.forwarding
            .difference(&old.forwarding)
            .cloned()
            .map(Step::PutForwarding),
    );
    Some(steps)
}

pub(crate) fn first_tunnel_sends(goal: &NetworkGoal, seen: &NamespaceSnapshot) -> bool {
    intact_tunnel(seen, goal.tunnel) == Some(VXLAN)
}

/// Returns the name of the device of a tunnel, unless it is missing or was only partly set up.
fn intact_tunnel(seen: &NamespaceSnapshot, tunnel: Tunnel) -> Option<&'static str> {
    TUNNELS.into_iter().find(|name| {
        seen.links.get(*name).is_some_and(|link| {
            link.up
                && link.kind == LinkKind::Vxlan(tunnel)
                && link.bridge.as_deref() == Some(BRIDGE)
        })
    })
}

fn keep_tunnel(steps: &mut Vec<Step>, name: &str, mtu: u32, seen: &NamespaceSnapshot) {
    if let Some(link) = seen.links.get(name) {
        keep_link(steps, name, link, mtu);
    }
    let options = seen.ports.get(name);
    if options.is_some_and(|options| *options != PortOptions::default()) {
        steps.push(Step::JoinBridge {
            name: name.to_owned(),
            port: overlay_port(),
        });
    }
}

/// Returns the steps that delete those tunnels in a network's namespace that `selects` chooses.
pub fn delete_tunnels(seen: &NamespaceSnapshot, selects: impl Fn(Tunnel) -> bool) -> Vec<Step> {
    let is_selected = |name: &&str| {
        let kind = seen.links.get(*name).map(|link| link.kind);
        matches!(kind, Some(LinkKind::Vxlan(tunnel)) if selects(tunnel))
    };
    let names = TUNNELS.into_iter().filter(is_selected);
    names.map(delete_link).collect()
}

/// Returns the steps after which a network neither sends nor accepts cleartext.
#[must_use]
pub fn without_cleartext(seen: &NamespaceSnapshot) -> Vec<Step> {
    delete_tunnels(seen, |tunnel| tunnel.port != wireguard::VXLAN_PORT)
}

pub(crate) fn delete_link(name: &str) -> Step {
    Step::DeleteLink {
        name: name.to_owned(),
    }
}

/// The steps that give a user-defined bridge its device.
#[must_use]
pub fn bridge_steps(network: &NetworkView, seen: &NamespaceSnapshot) -> Vec<Step> {
    let mut steps = Vec::new();
    keep_bridge(
        &mut steps,
        Mac::of_address(network.gateway),
        network.mtu.into(),
        seen,
    );
    steps
}

/// Returns whether the bridge that exists stays.
fn keep_bridge(steps: &mut Vec<Step>, mac: Mac, mtu: u32, seen: &NamespaceSnapshot) -> bool {
    match seen.links.get(BRIDGE) {
        Some(link) if link.kind == LinkKind::Bridge => {
            keep_link(steps, BRIDGE, link, mtu);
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
                mac,
                mtu,
            });
            false
        }
    }
}

fn overlay_port() -> Port {
    Port::Computed {
        bridge: BRIDGE.to_owned(),
    }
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

/// Gives the tunnel device `dev` the goal's entries.
fn entries(steps: &mut Vec<Step>, goal: &NetworkGoal, dev: &str, seen: &NamespaceSnapshot) {
    let forwarding = BTreeSet::from_iter(goal.forwarding.iter().map(|entry| Forwarding {
        dev: dev.to_owned(),
        ..*entry
    }));
    let neighbours = BTreeSet::from_iter(goal.neighbours.iter().map(|entry| Neighbour {
        dev: dev.to_owned(),
        ..*entry
    }));

    // Removals first: if an address moved to another node, the old and new entries have the same key.
    drop_entries(steps, dev, seen, &forwarding, &neighbours);
    // A forwarding entry also brings the ARP requests for its address to this device.
    let wanted = neighbours.into_iter().map(Step::PutNeighbour);
    let wanted = wanted.chain(forwarding.into_iter().map(Step::PutForwarding));
    steps.extend(wanted.filter(|step| !seen.has(step)));
}

/// Removes the entries of the device `dev`, except the given ones.
fn drop_entries(
    steps: &mut Vec<Step>,
    dev: &str,
    seen: &NamespaceSnapshot,
    forwarding: &BTreeSet<Forwarding>,
    neighbours: &BTreeSet<Neighbour>,
) {
    let old = seen.forwarding.difference(forwarding);
    let old = old.filter(|entry| entry.dev == dev);
    steps.extend(old.cloned().map(Step::DropForwarding));
    let old = seen.neighbours.difference(neighbours);
    let old = old.filter(|entry| entry.dev == dev);
    steps.extend(old.cloned().map(Step::DropNeighbour));
}

/// Returns the sysctls of a network's namespace.
#[must_use]
pub fn network_settings() -> Vec<Step> {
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
    vec![
        set("ipv4/ip_unprivileged_port_start", "0"),
        set("ipv4/ping_group_range", "0 2147483647"),
    ]
}

pub(crate) fn set(key: &str, value: &'static str) -> Step {
    Step::Sysctl {
        key: key.to_owned(),
        value,
    }
}

/// Makes the kernel look up a packet's socket only after source NAT. Equal connections through two nodes differ only by
/// the port that NAT gives one of them. Kernels such as 6.1 keep the socket that they found before, which is the other's.
/// `tcp_early_demux` would do, but in some kernels it acts on all namespaces.
pub(crate) fn no_early_demux() -> Step {
    set("ipv4/ip_early_demux", "0")
}

/// Repeats ARP requests ten times as often as the default, for the same three seconds. A task can start before its peers'
/// nodes know its address, and their replies to it then wait for the next request.
pub(crate) fn frequent_arp(device: &str) -> Vec<Step> {
    vec![
        set(&format!("ipv4/neigh/{device}/retrans_time_ms"), "100"),
        set(&format!("ipv4/neigh/{device}/mcast_solicit"), "30"),
    ]
}

/// Keeps half-closed connections tracked for an hour. With the default of 60 s, the late response to a client that has
/// closed its sending side would no longer be translated.
#[must_use]
pub fn half_closed_timeout() -> Step {
    Step::Raise {
        key: "netfilter/nf_conntrack_tcp_timeout_close_wait".to_owned(),
        least: 3600,
    }
}

#[cfg(test)]
pub(crate) mod tests;
