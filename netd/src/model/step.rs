//! Kernel state and operations as plain values: the actual state (`NamespaceSnapshot`) and what to do (`Step`).
//!
//! Pure. A plan is a list of steps, which the kernel layer runs without making decisions.

#![expect(missing_docs, reason = "the names of the parts say it")]

use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};

use ipnet::{IpNet, Ipv4Net};

use crate::ipv6::{Ipv6Neighbour, Ipv6Route, Ipv6Snapshot};
use crate::names::{Mac, Ns, ROUTE_TABLE};
use crate::nft::Edit;
use crate::wireguard::{DeviceState, KeyPair, PeerConfig, PublicKey};

/// One operation in one network namespace.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Step {
    /// Creates a bridge and sets it up.
    AddBridge {
        name: String,
        mac: Mac,
        mtu: u32,
    },
    /// Creates a VXLAN port on the bridge and sets it up. Its socket is in the namespace `underlay`.
    AddVxlan {
        name: String,
        bridge: String,
        underlay: Ns,
        tunnel: Tunnel,
        mtu: u32,
    },
    /// Creates a WireGuard device that is down. Its socket is in the node's namespace.
    AddWireguard {
        name: String,
        key: KeyPair,
        port: u16,
        mtu: u32,
    },
    /// Adds or changes a peer. It keeps its allowed addresses, and takes these from any other peer.
    PutWireguardPeer {
        dev: String,
        key: PublicKey,
        config: PeerConfig,
    },
    DropWireguardPeer {
        dev: String,
        key: PublicKey,
    },
    /// Creates a veth pair with the other end in the peer's namespace, and sets this end up.
    AddVeth {
        name: String,
        port: Port,
        mtu: u32,
        mac: Option<Mac>,
        peer: Peer,
    },
    /// Creates the veth pair of the shared bridge port, unless it exists.
    AddSharedPort {
        mtu: u32,
    },
    /// Creates a macvlan device on the shared port, in the peer's namespace. All its frames pass the bridge.
    AddMacvlan {
        mtu: u32,
        peer: Peer,
    },
    /// Deletes a device if it exists.
    DeleteLink {
        name: String,
    },
    SetUp {
        name: String,
    },
    /// Waits for a carrier. A veth gets one shortly after both ends are up, and drops packets until then.
    AwaitCarrier {
        name: String,
    },
    SetMtu {
        name: String,
        mtu: u32,
    },
    SetMac {
        name: String,
        mac: Mac,
    },
    /// Attaches a device to a bridge and sets its port options.
    JoinBridge {
        name: String,
        port: Port,
    },
    PutTableRoute(TableRoute),
    DropTableRoute(TableRoute),
    PutPolicy(RoutingPolicy),
    DropPolicy(RoutingPolicy),
    AddAddress {
        dev: String,
        address: Ipv4Net,
    },
    AddRoute(Route),
    /// Routes traffic from this address through this device and gateway, regardless of other routes.
    AnswerBy {
        dev: String,
        from: Ipv4Addr,
        via: Ipv4Addr,
    },
    PutForwarding(Forwarding),
    DropForwarding(Forwarding),
    PutNeighbour(Neighbour),
    DropNeighbour(Neighbour),
    /// Adds a /128.
    AddIpv6Address {
        dev: String,
        address: Ipv6Addr,
    },
    PutIpv6Route(Ipv6Route),
    PutIpv6Neighbour(Ipv6Neighbour),
    DropIpv6Neighbour(Ipv6Neighbour),
    /// Writes a file below `/proc/sys/net`; one that does not exist is skipped.
    Sysctl {
        key: String,
        value: &'static str,
    },
    /// Raises a sysctl under `/proc/sys/net` to at least `least`; on failure it keeps its value.
    Raise {
        key: String,
        least: u32,
    },
    /// One atomic change of nftables.
    Rules(Vec<Edit>),
}

/// The identity of a VXLAN port.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Tunnel {
    pub vni: u32,
    pub port: u16,
    pub local: IpAddr,
}

/// How the near end of a veth pair is attached to a bridge.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Port {
    /// Not attached to a bridge.
    None,
    /// Attached without learning or flooding; only static FDB entries forward to it.
    Computed { bridge: String },
    /// Like `Computed`, and isolated ports cannot reach each other.
    Isolated { bridge: String },
    /// Like `Computed`, and frames may leave through the port on which they arrived.
    Hairpin { bridge: String },
}

impl Port {
    /// Returns its bridge and the options of the port.
    #[must_use]
    pub fn settings(&self) -> Option<(&str, PortOptions)> {
        let (Self::Computed { bridge } | Self::Isolated { bridge } | Self::Hairpin { bridge }) =
            self
        else {
            return None;
        };
        let options = PortOptions {
            isolated: matches!(self, Self::Isolated { .. }),
            hairpin: matches!(self, Self::Hairpin { .. }),
            ..PortOptions::default()
        };
        Some((bridge, options))
    }
}

/// The options of a bridge port.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct PortOptions {
    pub learning: bool,
    pub flood: bool,
    pub isolated: bool,
    pub hairpin: bool,
}

/// A route in any routing table.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct TableRoute {
    pub table: u32,
    pub kind: RouteKind,
    pub to: Ipv4Net,
    pub dev: String,
    pub via: Option<Ipv4Addr>,
}

/// The route types that netd distinguishes.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum RouteKind {
    Unicast,
    Local,
    Broadcast,
}

/// The kernel's main routing table.
pub(crate) const MAIN_TABLE: u32 = 254;

/// A routing policy rule that looks up netd's routing table.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum RoutingPolicy {
    /// For packets with netd's mark, before the main table.
    Marked,
    /// For packets that no other table routes.
    Fallback,
    /// For packets from this address.
    From(Ipv4Addr),
}

/// The far end of a veth pair.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Peer {
    pub ns: Ns,
    pub name: String,
    pub mac: Mac,
}

/// A route to a prefix; `0.0.0.0/0` is the default route.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Route {
    pub dev: String,
    pub to: Ipv4Net,
    pub via: Option<Ipv4Addr>,
}

/// An FDB entry: frames to this MAC leave through this port, to this VTEP if one is given.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Forwarding {
    pub dev: String,
    pub mac: Mac,
    pub remote: Option<IpAddr>,
}

impl Forwarding {
    /// Returns the entry for the local container with `address` on the bridge port `port`.
    #[must_use]
    pub fn to_container(port: &str, address: Ipv4Addr) -> Self {
        Self {
            dev: port.to_owned(),
            mac: Mac::of_address(address),
            remote: None,
        }
    }
}

/// A permanent ARP entry.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Neighbour {
    pub dev: String,
    pub address: Ipv4Addr,
    pub mac: Mac,
}

impl Neighbour {
    /// Returns the entry for the container with `address` on the device `dev`.
    #[must_use]
    pub fn container(dev: &str, address: Ipv4Addr) -> Self {
        Self {
            dev: dev.to_owned(),
            address,
            mac: Mac::of_address(address),
        }
    }
}

/// A snapshot of a network namespace.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct NamespaceSnapshot {
    pub links: BTreeMap<String, LinkState>,
    pub addresses: BTreeSet<(String, Ipv4Net)>,
    /// Prefixes that have a route.
    pub routes: BTreeSet<Ipv4Net>,
    /// Devices of default routes.
    pub uplinks: BTreeSet<String>,
    /// Only entries that point to a VTEP.
    pub forwarding: BTreeSet<Forwarding>,
    /// Only permanent ones.
    pub neighbours: BTreeSet<Neighbour>,
    /// The static FDB entries of bridges, by port.
    pub bridged: BTreeSet<(String, Mac)>,
    /// The options of each bridge port.
    pub ports: BTreeMap<String, PortOptions>,
    /// Default routes, the routes of netd's table, and all routes through netd's host devices.
    pub table_routes: BTreeSet<TableRoute>,
    pub policies: BTreeSet<RoutingPolicy>,
    /// The WireGuard devices by name; only in netd's namespace for them.
    pub wireguard: BTreeMap<String, DeviceState>,
    pub ipv6: Ipv6Snapshot,
}

impl NamespaceSnapshot {
    /// Returns whether a step would change nothing. Steps that create or delete devices always change something.
    #[must_use]
    pub fn has(&self, step: &Step) -> bool {
        let link = |name: &String, test: &dyn Fn(&LinkState) -> bool| {
            self.links.get(name).is_some_and(test)
        };
        let routed = |table, to, dev: &String, via| {
            self.table_routes.contains(&TableRoute {
                table,
                kind: RouteKind::Unicast,
                to,
                dev: dev.clone(),
                via,
            })
        };
        match step {
            Step::SetUp { name } => link(name, &|link| link.up),
            Step::SetMtu { name, mtu } => link(name, &|link| link.mtu == *mtu),
            Step::SetMac { name, mac } => link(name, &|link| link.mac == Some(*mac)),
            Step::JoinBridge { name, port } => port.settings().is_none_or(|(bridge, options)| {
                link(name, &|link| link.bridge.as_deref() == Some(bridge))
                    && self.ports.get(name) == Some(&options)
            }),
            Step::AddAddress { dev, address } => self.addresses.contains(&(dev.clone(), *address)),
            Step::AddRoute(route) => routed(MAIN_TABLE, route.to, &route.dev, route.via),
            Step::AnswerBy { dev, from, via } => {
                routed(ROUTE_TABLE, Ipv4Net::default(), dev, Some(*via))
                    && self.policies.contains(&RoutingPolicy::From(*from))
            }
            Step::PutTableRoute(route) => self.table_routes.contains(route),
            Step::PutPolicy(policy) => self.policies.contains(policy),
            Step::PutNeighbour(entry) => self.neighbours.contains(entry),
            Step::AddIpv6Address { dev, address } => {
                self.ipv6.addresses.contains(&(dev.clone(), *address))
            }
            Step::PutIpv6Route(route) => self.ipv6.routes.contains(route),
            Step::PutIpv6Neighbour(entry) => self.ipv6.neighbours.contains(entry),
            Step::PutForwarding(entry) => {
                self.bridged.contains(&(entry.dev.clone(), entry.mac))
                    && (entry.remote.is_none() || self.forwarding.contains(entry))
            }
            _ => false,
        }
    }

    /// Returns the idempotent `steps` from the first one that would change something. The later ones stay, because a
    /// step can undo them: a new MAC flushes the neighbour entries of its device.
    #[must_use]
    pub fn remaining(&self, steps: Vec<Step>) -> Vec<Step> {
        steps
            .into_iter()
            .skip_while(|step| self.has(step))
            .collect()
    }
}

/// The state of an existing device.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LinkState {
    pub kind: LinkKind,
    pub up: bool,
    pub mtu: u32,
    pub mac: Option<Mac>,
    /// The bridge it is attached to.
    pub bridge: Option<String>,
}

/// The device types that netd distinguishes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum LinkKind {
    Bridge,
    Vxlan(Tunnel),
    Veth,
    Wireguard,
    Other,
}

/// Selects conntrack entries to delete.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum ConntrackFilter {
    /// Connections whose replies come from `from`, and whose original destination is `to`, if given.
    Led {
        to: Option<Ipv4Addr>,
        from: Ipv4Addr,
    },
    /// UDP flows to this port that were not translated to a backend.
    Unled { port: u16 },
    /// Connections translated to an address in this range that is not in `kept`.
    Astray {
        range: Ipv4Net,
        kept: BTreeSet<Ipv4Addr>,
    },
    /// UDP flows to the published `port` that were translated to the port `target`.
    Retargeted { port: u16, target: u16 },
    /// Unanswered connections from this range that were not translated.
    Unmasqueraded { range: IpNet },
    /// Unanswered connections and all UDP flows that were translated to one of these backends.
    Unanswered { backends: BTreeSet<Ipv4Addr> },
}
