//! The desired state of the WireGuard namespace, which is the underlay of encrypted networks.
//!
//! Pure. Each of the node's keys has a device, whose peers are all keys of the other nodes. VXLAN packets go to a
//! node's address, which follows its newest key that has had a handshake. They come from the address of the sending
//! device, so a receiver accepts both keys during a rotation, and each direction changes over by itself.

use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, Ipv4Addr, SocketAddr};

use ipnet::{IpNet, Ipv4Net};
use skep_proto::encryption::EncryptionPolicy;
use skep_proto::ids::NodeId;
use skep_proto::network::{KeySlot, OVERLAY_MTU, WIREGUARD_OVERHEAD};
use skep_proto::view::{NetworkView, NodeView, View};

use super::{Underlay, limited_mtu, network_settings, own_node, set};
use crate::names::wireguard_device;
use crate::step::{NamespaceSnapshot, Route, Step};
use crate::wireguard::{DeviceState, KeyPair, PeerConfig, PublicKey};

/// The VXLAN port inside WireGuard. It is not the usual one, so that a device's settings show which underlay it has.
pub const VXLAN_PORT: u16 = 789;
/// The bytes that VXLAN over IPv4 adds to a packet.
const VXLAN_OVERHEAD: u32 = 50;
/// Seconds. A keepalive starts the handshake with a new peer, and keeps the state of a NAT or firewall.
const KEEPALIVE: u16 = 25;

/// Returns the address to which a node's VXLAN packets are sent.
#[must_use]
pub fn node_address(number: u16) -> Ipv4Addr {
    let [high, low] = number.to_be_bytes();
    Ipv4Addr::new(10, 0, high, low)
}

/// Returns the source address of the VXLAN packets that a node sends with the key in `slot`.
fn source_address(number: u16, slot: KeySlot) -> Ipv4Addr {
    let [high, low] = number.to_be_bytes();
    Ipv4Addr::new(10, if slot == KeySlot::First { 1 } else { 2 }, high, low)
}

/// Whether the node with this number sends its VXLAN packets from `address`.
pub(crate) fn is_source_of(number: u16, address: IpAddr) -> bool {
    KeySlot::ALL
        .into_iter()
        .any(|slot| address == source_address(number, slot))
}

/// Returns the sysctls of the namespace.
#[must_use]
pub fn settings() -> Vec<Step> {
    // During a rotation, packets arrive on the device that has no route.
    let devices = ["all", "default"]
        .into_iter()
        .chain(KeySlot::ALL.map(wireguard_device));
    let filters = devices.map(|name| set(&format!("ipv4/conf/{name}/rp_filter"), "0"));
    network_settings().into_iter().chain(filters).collect()
}

/// The nodes with which this one shares an encrypted network, or all if the cluster encrypts all traffic.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Mesh {
    /// This node's number.
    number: u16,
    pub data_path_port: u16,
    /// The MTU of the devices. WireGuard pads packets up to it, so it is no larger than necessary.
    mtu: u32,
    /// The other nodes that have reported a key.
    pub peers: Vec<NodeView>,
}

/// The desired devices.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Goal {
    /// In the order of their keys, oldest first.
    devices: Vec<Device>,
    /// The device that sends.
    sender: Option<&'static str>,
    /// The numbers of the nodes that have had no handshake with the newest key.
    pub awaited: BTreeSet<u16>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
struct Device {
    name: &'static str,
    key: KeyPair,
    port: u16,
    mtu: u32,
    /// The kernel uses the first as the source address.
    addresses: [Ipv4Net; 2],
    peers: BTreeMap<PublicKey, PeerConfig>,
}

impl Mesh {
    /// Returns the mesh of a view, or `None` if the node needs no WireGuard.
    #[must_use]
    pub fn of(
        view: &View,
        me: NodeId,
        underlay: &Underlay,
        policy: &EncryptionPolicy,
    ) -> Option<Self> {
        let own = own_node(view, me)?;
        let uses_wireguard =
            |network: &&NetworkView| network.encrypted || policy.changing.contains(&network.id);
        let encrypted = || view.networks.iter().filter(uses_wireguard);
        // Every node is on the ingress network, also without an endpoint.
        let is_full = policy.stage.has_full_mesh() || encrypted().any(|network| network.ingress);
        let mtu = encrypted().map(|network| network.mtu).max();
        let mtu = mtu.or(is_full.then_some(OVERLAY_MTU - WIREGUARD_OVERHEAD))?;

        let endpoints = encrypted().flat_map(|network| &network.endpoints);
        let members: BTreeSet<NodeId> = endpoints.map(|endpoint| endpoint.node).collect();
        let is_peer = |node: &&NodeView| {
            node.id != me && (is_full || members.contains(&node.id)) && !node.keys.is_empty()
        };
        Some(Self {
            number: own.number,
            data_path_port: view.data_path_port,
            mtu: limited_mtu(mtu.into(), true, underlay, own.address)
                .saturating_add(VXLAN_OVERHEAD),
            peers: view.nodes.iter().filter(is_peer).cloned().collect(),
        })
    }

    /// Returns the largest overlay MTU that the devices carry.
    #[must_use]
    pub fn overlay_mtu(&self) -> u32 {
        self.mtu.saturating_sub(VXLAN_OVERHEAD)
    }

    /// Returns the devices for these keys, oldest first. The newest sends once all peers have had a handshake with it.
    #[must_use]
    pub fn goal(&self, keys: &[(KeySlot, KeyPair)], seen: &NamespaceSnapshot) -> Goal {
        let (mut devices, mut awaited) = (Vec::new(), BTreeSet::new());
        for (slot, key) in keys {
            let name = wireguard_device(*slot);
            let state = seen
                .wireguard
                .get(name)
                .filter(|state| state.key == Some(key.public));
            let is_connected = |key: &PublicKey| {
                state
                    .and_then(|it| it.peers.get(key))
                    .is_some_and(|it| it.connected)
            };
            let peers = self
                .peers
                .iter()
                .flat_map(|node| self.peers_of(node, &is_connected));
            let addresses = [
                source_address(self.number, *slot),
                node_address(self.number),
            ];
            devices.push(Device {
                name,
                key: key.clone(),
                port: slot.port(self.data_path_port),
                mtu: self.mtu,
                addresses: addresses.map(Ipv4Net::from),
                peers: peers.collect(),
            });
            let is_awaited =
                |node: &&NodeView| !node.keys.iter().all(|key| is_connected(&key.public));
            awaited = self
                .peers
                .iter()
                .filter(is_awaited)
                .map(|node| node.number)
                .collect();
        }
        let sender = if awaited.is_empty() {
            devices.last()
        } else {
            devices.first()
        };
        Goal {
            sender: sender.map(|device| device.name),
            devices,
            awaited,
        }
    }

    /// Returns a peer for each key of a node.
    fn peers_of(
        &self,
        node: &NodeView,
        is_connected: &dyn Fn(&PublicKey) -> bool,
    ) -> Vec<(PublicKey, PeerConfig)> {
        let range = |address: Ipv4Addr| IpNet::from(IpAddr::V4(address));
        let receiver = node.keys.iter().rfind(|key| is_connected(&key.public));
        let receiver = receiver.or(node.keys.first());
        let peers = node.keys.iter().map(|key| {
            let mut allowed = BTreeSet::from([range(source_address(node.number, key.slot))]);
            allowed.extend((receiver == Some(key)).then(|| range(node_address(node.number))));
            let endpoint = Some(SocketAddr::new(
                node.address,
                key.slot.port(self.data_path_port),
            ));
            (
                key.public,
                PeerConfig {
                    endpoint,
                    allowed,
                    keepalive: KEEPALIVE,
                },
            )
        });
        peers.collect()
    }
}

impl Goal {
    /// Returns whether both have the same devices, and route the same addresses to the same keys.
    #[must_use]
    pub fn has_same_routes(&self, other: &Self) -> bool {
        (&self.devices, self.sender) == (&other.devices, other.sender)
    }

    /// Returns the steps that make the namespace match. Unless `resets_endpoints` is set, a connected peer keeps its
    /// endpoint, which a NAT may have changed.
    #[must_use]
    pub fn steps(&self, seen: &NamespaceSnapshot, resets_endpoints: bool) -> Vec<Step> {
        let mut steps = Vec::new();
        let mut lacks_route = false;
        for device in &self.devices {
            let state = device.intact_state(seen);
            lacks_route |= state.is_none() && self.sender == Some(device.name);
            steps.extend(device.steps(seen, state, resets_endpoints));
        }
        let route = self.sender.map(|dev| {
            Step::AddRoute(Route {
                dev: dev.to_owned(),
                to: Ipv4Net::default(),
                via: None,
            })
        });
        steps.extend(route.filter(|route| lacks_route || !seen.has(route)));
        let unused = KeySlot::ALL
            .map(wireguard_device)
            .into_iter()
            .filter(|name| {
                seen.links.contains_key(*name)
                    && self.devices.iter().all(|device| device.name != *name)
            });
        steps.extend(unused.map(|name| Step::DeleteLink {
            name: name.to_owned(),
        }));
        steps
    }
}

impl Device {
    /// Returns the device's state, unless it has to be created anew.
    fn intact_state<'a>(&self, seen: &'a NamespaceSnapshot) -> Option<&'a DeviceState> {
        let addresses = seen.addresses.iter().filter(|(dev, _)| dev == self.name);
        let addresses: BTreeSet<Ipv4Net> = addresses.map(|(_, address)| *address).collect();
        let state = seen.wireguard.get(self.name)?;
        let is_intact = (state.key, state.port) == (Some(self.key.public), self.port)
            && addresses == self.addresses.into();
        is_intact.then_some(state)
    }

    fn steps(
        &self,
        seen: &NamespaceSnapshot,
        state: Option<&DeviceState>,
        resets_endpoints: bool,
    ) -> Vec<Step> {
        let (name, mtu) = (|| self.name.to_owned(), self.mtu);
        let Some(state) = state else {
            let mut steps = vec![
                Step::DeleteLink { name: name() },
                Step::AddWireguard {
                    name: name(),
                    key: self.key.clone(),
                    port: self.port,
                    mtu,
                },
            ];
            steps.extend(self.addresses.map(|address| Step::AddAddress {
                dev: name(),
                address,
            }));
            steps.extend(self.peer_steps(&DeviceState::default(), true));
            steps.push(Step::SetUp { name: name() });
            return steps;
        };
        let mut steps = self.peer_steps(state, resets_endpoints);
        steps.extend([
            Step::SetMtu { name: name(), mtu },
            Step::SetUp { name: name() },
        ]);
        steps.retain(|step| !seen.has(step));
        steps
    }

    /// Obsolete peers are removed last, so that an address that moves to another key always has a peer.
    fn peer_steps(&self, state: &DeviceState, resets_endpoints: bool) -> Vec<Step> {
        let dev = || self.name.to_owned();
        let known: BTreeSet<&IpNet> = self.peers.values().flat_map(|peer| &peer.allowed).collect();
        let mut steps = Vec::new();
        for (key, config) in &self.peers {
            match state.peers.get(key) {
                Some(peer)
                    if peer.has_preshared_key
                        || !peer.config.allowed.iter().all(|it| known.contains(it)) =>
                {
                    steps.push(Step::DropWireguardPeer {
                        dev: dev(),
                        key: *key,
                    });
                }
                Some(peer)
                    if config.allowed.is_subset(&peer.config.allowed)
                        && config.keepalive == peer.config.keepalive
                        && (config.endpoint == peer.config.endpoint
                            || (peer.connected && !resets_endpoints)) =>
                {
                    continue;
                }
                _ => {}
            }
            steps.push(Step::PutWireguardPeer {
                dev: dev(),
                key: *key,
                config: config.clone(),
            });
        }
        let obsolete = state
            .peers
            .keys()
            .filter(|key| !self.peers.contains_key(*key));
        steps.extend(obsolete.map(|key| Step::DropWireguardPeer {
            dev: dev(),
            key: *key,
        }));
        steps
    }
}

#[cfg(test)]
mod tests;
