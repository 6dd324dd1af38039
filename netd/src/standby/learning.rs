//! Learns where new tasks are while the node gets no views, so that its own tasks can reply to them.
//!
//! The kernel's learning would not do: it creates no ARP entry, and takes the wrong address of a WireGuard peer. A forged
//! packet cannot attract another container's traffic, because the forger's bridge delivers only by its static entries.

use std::collections::btree_map::Entry;
use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, Ipv4Addr};
use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering};
use std::time::Duration;

use ipnet::Ipv4Net;
use serde::{Deserialize, Serialize};
use skep_proto::ids::{NetworkId, NodeId};
use skep_proto::view::View;
use tokio::task::JoinSet;

use crate::kernel::{Kernel, KernelError, LinuxKernel, Origin};
use crate::names::{Mac, Ns, network_ns, wireguard_ns};
use crate::plan::{self, wireguard};
use crate::step::{Forwarding, LinkKind, NamespaceSnapshot, Neighbour, Step};

const RETRY_DELAY: Duration = Duration::from_secs(1);
/// The number of errors after which learning counts as failed.
const MAX_ERRORS: u32 = 3;

/// The part of the last view that says which packets to believe.
#[derive(Default, Serialize, Deserialize)]
pub(super) struct Tunnels {
    port: u16,
    is_ipv6: bool,
    /// The number and the address of each other node.
    peers: Vec<(u16, IpAddr)>,
    /// By VNI.
    overlays: BTreeMap<u32, Overlay>,
}

#[derive(Serialize, Deserialize)]
struct Overlay {
    id: u128,
    subnet: Ipv4Net,
    is_encrypted: bool,
    /// The addresses on this node.
    local: BTreeSet<Ipv4Addr>,
}

impl Tunnels {
    pub(super) fn of(view: &View, me: NodeId) -> Self {
        // No task begins a connection to another on the ingress network.
        let networks = view.networks.iter().filter(|network| !network.ingress);
        let overlays = networks.map(|network| {
            let own = network
                .endpoints
                .iter()
                .filter(|endpoint| endpoint.node == me);
            let overlay = Overlay {
                id: network.id.bits(),
                subnet: network.subnet,
                is_encrypted: network.encrypted,
                local: own
                    .map(|endpoint| endpoint.address)
                    .chain([network.gateway])
                    .collect(),
            };
            (network.vni, overlay)
        });
        let peers = view.nodes.iter().filter(|node| node.id != me);
        Self {
            port: view.data_path_port,
            is_ipv6: plan::own_node(view, me).is_some_and(|own| own.address.is_ipv6()),
            peers: peers.map(|node| (node.number, node.address)).collect(),
            overlays: overlays.collect(),
        }
    }

    /// Returns the network of a packet, and the address to which the replies go.
    fn locate(&self, origin: Origin, is_encrypted: bool) -> Option<(NetworkId, IpAddr)> {
        let overlay = self.overlays.get(&origin.vni).filter(|overlay| {
            overlay.is_encrypted == is_encrypted
                && overlay.subnet.contains(&origin.address)
                && !overlay.local.contains(&origin.address)
        })?;
        let remote = self
            .peers
            .iter()
            .find_map(|&(number, address)| match is_encrypted {
                true => wireguard::is_source_of(number, origin.node)
                    .then(|| wireguard::node_address(number).into()),
                false => (address == origin.node).then_some(address),
            })?;
        Some((NetworkId::new(overlay.id), remote))
    }
}

/// The entries of one network's tunnel.
struct Table {
    dev: String,
    remotes: BTreeMap<Mac, IpAddr>,
}

impl Table {
    fn of(seen: &NamespaceSnapshot, port: u16) -> Option<Self> {
        let mut links = seen.links.iter();
        let (dev, _) = links.find(
            |(_, link)| matches!(link.kind, LinkKind::Vxlan(tunnel) if tunnel.port == port),
        )?;
        let entries = seen.forwarding.iter().filter(|entry| entry.dev == *dev);
        Some(Self {
            dev: dev.clone(),
            remotes: entries
                .filter_map(|entry| Some((entry.mac, entry.remote?)))
                .collect(),
        })
    }

    /// The address of a task that has ended may return on another node. A container that only forwards a packet from
    /// a known address gives it its own MAC.
    fn learn(&mut self, origin: Origin, remote: IpAddr) -> Option<Vec<Step>> {
        let mac = Mac::of_address(origin.address);
        if self
            .remotes
            .get(&mac)
            .is_some_and(|known| *known == remote || origin.mac != mac)
        {
            return None;
        }

        self.remotes.insert(mac, remote);
        Some(vec![
            Step::PutNeighbour(Neighbour::container(&self.dev, origin.address)),
            Step::PutForwarding(Forwarding {
                dev: self.dev.clone(),
                mac,
                remote: Some(remote),
            }),
        ])
    }
}

#[derive(Default)]
pub(super) struct Learners {
    tasks: JoinSet<()>,
    errors: Arc<AtomicU32>,
}

impl Learners {
    pub(super) fn have_failed(&self) -> bool {
        self.errors.load(Ordering::Relaxed) >= MAX_ERRORS
    }
}

/// Learns until the result is dropped.
pub(super) fn start(kernel: &Arc<LinuxKernel>, tunnels: &Arc<Tunnels>) -> Learners {
    let kinds = BTreeSet::from_iter(
        tunnels
            .overlays
            .values()
            .map(|overlay| overlay.is_encrypted),
    );
    let mut learners = Learners::default();
    for is_encrypted in kinds {
        let kernel = Arc::clone(kernel);
        let tunnels = Arc::clone(tunnels);
        let errors = Arc::clone(&learners.errors);
        learners.tasks.spawn(async move {
            while learn(&kernel, &tunnels, is_encrypted).await.is_err() {
                errors.fetch_add(1, Ordering::Relaxed);
                tokio::time::sleep(RETRY_DELAY).await;
            }
        });
    }
    learners
}

/// Closes the netlink sockets in a namespace, which would keep it alive after its network.
struct Visit<'a>(&'a LinuxKernel, Ns);

impl Drop for Visit<'_> {
    fn drop(&mut self) {
        self.0.close_handle(&self.1);
    }
}

async fn learn(
    kernel: &LinuxKernel,
    tunnels: &Tunnels,
    is_encrypted: bool,
) -> Result<(), KernelError> {
    let failed = |error| KernelError::new("read the tunnel packets", error);
    let (underlay, port) = match is_encrypted {
        true => (wireguard_ns(), wireguard::VXLAN_PORT),
        false => (Ns::Host, tunnels.port),
    };
    let tap = kernel.tunnel_tap(&underlay, port, tunnels.is_ipv6 && !is_encrypted);
    let tap = tap.await.map_err(failed)?;

    let mut tables = BTreeMap::new();
    loop {
        let origin = tap.next().await.map_err(failed)?;
        let Some((network, remote)) = tunnels.locate(origin, is_encrypted) else {
            continue;
        };
        let visit = || Visit(kernel, network_ns(&network.to_string()));
        let table = match tables.entry(network) {
            Entry::Occupied(known) => known.into_mut(),
            Entry::Vacant(new) => new.insert(Table::of(&kernel.look(&visit().1).await?, port)),
        };
        if let Some(steps) = table.as_mut().and_then(|table| table.learn(origin, remote)) {
            kernel.run(&visit().1, steps).await?;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::plan::tests::{ME, view};

    fn origin(node: &str, address: &str) -> Origin {
        let address = address.parse().unwrap();
        Origin {
            node: node.parse().unwrap(),
            vni: 4096,
            mac: Mac::of_address(address),
            address,
        }
    }

    #[test]
    fn only_a_remote_address_from_a_peer_through_the_networks_tunnel_counts() {
        for (is_encrypted, node, address, expected) in [
            (false, "192.0.2.2", "10.0.1.9", Some("192.0.2.2")),
            (false, "192.0.2.7", "10.0.1.9", None),
            (false, "192.0.2.2", "10.0.1.3", None),
            (false, "192.0.2.2", "10.0.2.9", None),
            (true, "10.2.0.2", "10.0.1.9", Some("10.0.0.2")),
            (true, "192.0.2.2", "10.0.1.9", None),
        ] {
            let mut view = view();
            view.networks[0].encrypted = is_encrypted;
            let tunnels = Tunnels::of(&view, ME);
            let found = tunnels.locate(origin(node, address), is_encrypted);
            assert_eq!(
                found.map(|(_, remote)| remote.to_string()).as_deref(),
                expected
            );
            assert_eq!(tunnels.locate(origin(node, address), !is_encrypted), None);
        }
    }

    #[test]
    fn an_address_moves_only_with_its_own_mac() {
        let mut table = Table {
            dev: "vxlan0".to_owned(),
            remotes: BTreeMap::new(),
        };
        let first = origin("192.0.2.2", "10.0.1.9");
        let moved = origin("192.0.2.3", "10.0.1.9");
        let forwarded = Origin {
            mac: Mac([2; 6]),
            ..moved
        };
        let learned = [first, first, forwarded, moved]
            .map(|origin| table.learn(origin, origin.node).is_some());
        assert_eq!(learned, [true, false, false, true]);
    }
}
