//! Measures which tunnel packets reach this node from the others, for `skep network doctor`.
//!
//! Every node joins a temporary overlay network, sends datagrams of several sizes to each other node, and records the
//! largest that arrives from each. So the result names a direction, and no node depends on a response. Nodes
//! that share an encrypted network also send each other a datagram through WireGuard. If the cluster encrypts all traffic,
//! the temporary network is encrypted too.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::net::{Ipv4Addr, SocketAddr};
use std::sync::Arc;
use std::time::{Duration, Instant};

use ipnet::Ipv4Net;
use skep_proto::error::with_causes;
use skep_proto::ids::NodeId;
use skep_proto::network::WIREGUARD_OVERHEAD;
use skep_proto::view::NodeView;
use tokio::net::UdpSocket;
use tokio::sync::watch;
use tokio::task::JoinSet;

use super::Netd;
use crate::error::NetError;
use crate::kernel::{Kernel, KernelError};
use crate::model::names::FILTER_TABLE;
use crate::names::{BRIDGE, Mac, Ns, wireguard_ns};
use crate::nft::{Edit, Family, Table};
use crate::plan::{NetworkGoal, Underlay, sampled_peers, wireguard};
use crate::rules;
use crate::step::{Neighbour, Step, Tunnel};

const NAMESPACE: &str = "probe";
/// Below the identifiers that managers allocate.
const VNI: u32 = 4095;
const PORT: u16 = 7;
/// The IPv4 and UDP headers of a probe.
const HEADERS: u32 = 28;
/// How long the network stays if its client disappears.
const LIFETIME: Duration = Duration::from_secs(60);
/// Each size is sent this often, so that a lost packet does not look like a limit.
const ROUNDS: usize = 3;
/// The pause after each round, in which the packets arrive.
const ROUND_PAUSE: Duration = Duration::from_millis(200);
/// Holds the probes of some hundred nodes.
const BUFFER: usize = 32 * 1024 * 1024;

/// The nodes of a diagnosis, and what they probe.
#[derive(Clone, Debug)]
pub struct ProbePlan {
    /// Identifies the diagnosis.
    pub run: u64,
    /// All nodes, including this one.
    pub nodes: Vec<NodeView>,
    /// The UDP port of the tunnels.
    pub port: u16,
    /// The largest packet to try, in bytes.
    pub mtu: u32,
}

/// What one node measured.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ProbeResults {
    /// The largest packet that arrived from each node, by node number.
    pub received: BTreeMap<u16, u32>,
    /// The largest packet that this node sent.
    pub sent: u32,
    /// The numbers of the nodes on its encrypted networks whose WireGuard packets do not arrive.
    pub wireguard_blocked: BTreeSet<u16>,
    /// The nodes whose tasks do not answer its peer probes.
    pub unreachable: BTreeSet<NodeId>,
    /// Why this node cannot repair its network.
    pub fault: Option<String>,
}

/// The temporary network on this node.
pub(crate) struct Probe {
    run: u64,
    started: Instant,
    mtu: u32,
    plain: Listener,
    /// The socket in the WireGuard namespace, if the node has one.
    encrypted: Option<Listener>,
}

/// A socket that sends probes and records those that arrive.
struct Listener {
    /// The nodes to probe, by number.
    peers: BTreeMap<u16, Ipv4Addr>,
    socket: Arc<UdpSocket>,
    received: watch::Receiver<BTreeMap<u16, u32>>,
    _receiver: JoinSet<()>,
}

impl Listener {
    /// Returns a function that sends each peer a packet of the given size.
    fn sender(&self) -> impl Fn(u32) + use<> {
        let (socket, peers) = (Arc::clone(&self.socket), self.peers.clone());
        move |size| {
            let probe = vec![0; size.saturating_sub(HEADERS) as usize];
            for peer in peers.values() {
                // A packet that cannot be sent does not arrive, which is the result.
                drop(socket.try_send_to(&probe, SocketAddr::from((*peer, PORT))));
            }
        }
    }

    /// Returns the peers from which nothing arrived.
    fn silent(&self) -> BTreeSet<u16> {
        let (peers, received) = (self.peers.keys().copied(), self.received.borrow());
        peers.filter(|peer| !received.contains_key(peer)).collect()
    }
}

fn namespace() -> Ns {
    Ns::Named(NAMESPACE.to_owned())
}

/// Returns the table that filters the probes by their source, as the node's own table does for real networks.
fn filter_table(family: Family) -> Table {
    Table {
        family,
        name: FILTER_TABLE,
    }
}

fn address_of(node: &NodeView) -> Ipv4Addr {
    let [high, low] = node.number.to_be_bytes();
    Ipv4Addr::new(10, 0, high, low)
}

/// Returns the sizes to try: steps of 10 bytes in the range of common tunnels, and a few smaller ones.
fn sizes(mtu: u32) -> impl Iterator<Item = u32> {
    let all = [64, 576, 1000].into_iter().chain((1200..=1500).step_by(10));
    all.filter(move |size| *size < mtu).chain([mtu])
}

async fn receive(socket: Arc<UdpSocket>, received: watch::Sender<BTreeMap<u16, u32>>) {
    let mut buffer = vec![0; usize::from(u16::MAX)];
    while let Ok((length, SocketAddr::V4(from))) = socket.recv_from(&mut buffer).await {
        let [_, _, high, low] = from.ip().octets();
        let size = u32::try_from(length).unwrap_or(0).saturating_add(HEADERS);
        received.send_modify(|all| {
            let largest = all.entry(u16::from_be_bytes([high, low])).or_default();
            *largest = size.max(*largest);
        });
    }
}

impl<K: Kernel> Netd<K> {
    /// Joins the temporary network of a diagnosis, and starts to record the probes that arrive.
    ///
    /// # Errors
    /// Fails if another diagnosis is running, if `me` is not in the plan, or on a kernel error.
    pub async fn listen_for_probes(&self, me: NodeId, plan: &ProbePlan) -> Result<(), NetError> {
        let mut probe = self.probe.lock().await;
        if let Some(probe) = &*probe {
            return (probe.run == plan.run).ok_or(NetError::ProbeBusy);
        }
        let own = plan.nodes.iter().find(|node| node.id == me);
        let opened = self
            .open_probe(own.ok_or(NetError::UnknownNode { node: me })?, plan)
            .await;
        *probe = Some(opened.map_err(|source| NetError::Probe { source })?);
        Ok(())
    }

    /// Returns the temporary network without its peers. It takes the path that the cluster's networks take.
    async fn probe_network(
        &self,
        own: &NodeView,
        plan: &ProbePlan,
    ) -> Result<NetworkGoal, KernelError> {
        let is_encrypted = self.encryption_policy().stage.sends_encrypted();
        let mut mtu = plan.mtu;
        if is_encrypted {
            let inner = self.inner.lock().await;
            let Some(mesh) = inner.encryption.mesh() else {
                let reason = inner.encryption.failure().unwrap_or("it is not set up yet");
                let reason = io::Error::other(reason.to_owned());
                return Err(KernelError::new("use WireGuard", reason));
            };
            mtu = mtu
                .saturating_sub(WIREGUARD_OVERHEAD.into())
                .min(mesh.overlay_mtu());
        }

        let tunnel = Tunnel {
            vni: VNI,
            port: plan.port,
            local: own.address,
        };
        let goal = NetworkGoal::new(tunnel, is_encrypted, mtu, Mac::of_address(address_of(own)));
        let underlay = Underlay::of(&self.kernel.look(&Ns::Host).await?);
        let peers = sampled_peers(&plan.nodes, own.address);
        let underlay = self.with_path(underlay, Some(own.address), &peers).await?;
        Ok(goal.over(&underlay))
    }

    async fn open_probe(&self, own: &NodeView, plan: &ProbePlan) -> Result<Probe, KernelError> {
        let (ns, address) = (namespace(), address_of(own));
        let mut goal = self.probe_network(own, plan).await?;
        let others = plan
            .nodes
            .iter()
            .filter(|node| node.id != own.id && node.address.is_ipv4() == own.address.is_ipv4());
        let others: Vec<&NodeView> = others.collect();
        let mut steps = vec![Step::AddAddress {
            dev: BRIDGE.to_owned(),
            address: Ipv4Net::new_assert(address, 8),
        }];
        for node in &others {
            let peer = address_of(node);
            goal.far(peer, Mac::of_address(peer), node);
            steps.push(Step::PutNeighbour(Neighbour::container(BRIDGE, peer)));
        }
        self.kernel.make_namespace(&ns).await?;
        self.program_switch(&ns, &goal).await?;
        self.kernel.run(&ns, steps).await?;

        let family = if own.address.is_ipv4() {
            Family::Ip
        } else {
            Family::Ip6
        };
        let sources = Vec::from_iter(others.iter().map(|node| node.address));
        let filter = rules::held_tunnel_filter(filter_table(family), plan.port, VNI, &sources);
        self.remove_probe_filter().await;
        self.kernel
            .run(&Ns::Host, vec![Step::Rules(filter)])
            .await?;

        let peers = others.iter().map(|node| (node.number, address_of(node)));
        Ok(Probe {
            run: plan.run,
            started: Instant::now(),
            mtu: goal.mtu,
            plain: self.listen(&ns, address, peers.collect()).await?,
            encrypted: self.listen_encrypted().await?,
        })
    }

    async fn remove_probe_filter(&self) {
        for family in [Family::Ip, Family::Ip6] {
            let step = Step::Rules(vec![Edit::DropTable(filter_table(family))]);
            // At most one of them exists.
            let _ = self.kernel.run(&Ns::Host, vec![step]).await;
        }
    }

    async fn listen_encrypted(&self) -> Result<Option<Listener>, KernelError> {
        let Some(mesh) = self.inner.lock().await.encryption.mesh().cloned() else {
            return Ok(None);
        };
        let peers = mesh
            .peers
            .iter()
            .map(|node| (node.number, wireguard::node_address(node.number)));
        self.listen(&wireguard_ns(), Ipv4Addr::UNSPECIFIED, peers.collect())
            .await
            .map(Some)
    }

    async fn listen(
        &self,
        ns: &Ns,
        address: Ipv4Addr,
        peers: BTreeMap<u16, Ipv4Addr>,
    ) -> Result<Listener, KernelError> {
        let socket = self
            .kernel
            .udp(ns, SocketAddr::from((address, PORT)))
            .await?;
        let open = || {
            let socket = socket.ok_or(io::ErrorKind::Unsupported)?;
            nix::sys::socket::setsockopt(&socket, nix::sys::socket::sockopt::RcvBufForce, &BUFFER)?;
            UdpSocket::from_std(socket)
        };
        let socket =
            Arc::new(open().map_err(|error| KernelError::new("open the probe socket", error))?);
        let (sender, received) = watch::channel(BTreeMap::new());
        let mut receiver = JoinSet::new();
        receiver.spawn(receive(Arc::clone(&socket), sender));
        Ok(Listener {
            peers,
            socket,
            received,
            _receiver: receiver,
        })
    }

    /// Sends the probes to all other nodes.
    ///
    /// # Errors
    /// Fails if this diagnosis is not running here.
    pub async fn send_probes(&self, run: u64) -> Result<(), NetError> {
        let (plain, encrypted, mtu) = match &*self.probe.lock().await {
            Some(probe) if probe.run == run => (
                probe.plain.sender(),
                probe.encrypted.as_ref().map(Listener::sender),
                probe.mtu,
            ),
            _ => return Err(NetError::ProbeBusy),
        };
        for _ in 0..ROUNDS {
            if let Some(send) = &encrypted {
                send(HEADERS);
            }
            for size in sizes(mtu) {
                plain(size);
                tokio::task::yield_now().await;
            }
            tokio::time::sleep(ROUND_PAUSE).await;
        }
        Ok(())
    }

    /// Ends a diagnosis and returns its results.
    ///
    /// # Errors
    /// Fails if this diagnosis is not running here.
    pub async fn collect_probes(&self, run: u64) -> Result<ProbeResults, NetError> {
        let probe = self.probe.lock().await.take_if(|probe| probe.run == run);
        let probe = probe.ok_or(NetError::ProbeBusy)?;
        let (received, sent) = (probe.plain.received.borrow().clone(), probe.mtu);
        let silent = probe
            .encrypted
            .as_ref()
            .map(Listener::silent)
            .unwrap_or_default();
        drop(probe);
        self.expire_probe().await;
        let inner = self.inner.lock().await;
        let fault = inner.checks.fault.as_deref().or(inner.encryption.failure());
        Ok(ProbeResults {
            received,
            sent,
            wireguard_blocked: &silent | &inner.encryption.overdue(),
            unreachable: self.unreachable_peers(),
            fault: fault.map(str::to_owned),
        })
    }

    /// Removes the temporary network unless a current diagnosis uses it. An earlier daemon may have left it.
    pub(crate) async fn expire_probe(&self) {
        let mut probe = self.probe.lock().await;
        probe.take_if(|probe| probe.started.elapsed() > LIFETIME);
        if probe.is_some() || !self.kernel.path_of(&namespace()).exists() {
            return;
        }
        self.remove_probe_filter().await;
        if let Err(error) = self.remove_network(&namespace()).await {
            tracing::debug!(
                error = with_causes(&error),
                "cannot remove the probe network"
            );
        }
    }
}
