//! The daemon's own sockets on published ports. External IPv4 packets never reach them, because the node's rules route
//! those to tasks. The sockets detect conflicts with other programs, and serve IPv6 and the node's loopback addresses
//! through a relay, since such packets cannot reach a task. Without a backend, they reserve the port but receive
//! nothing, so the kernel refuses connections.
//!
//! While a firewall reload has removed the rules, external packets do reach the sockets. A filter drops them there;
//! without a matching socket the kernel would reset their connections.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};
use std::num::NonZeroU32;
use std::os::fd::AsFd;
use std::sync::Arc;
use std::time::Duration;

use nix::sys::socket::{setsockopt, sockopt};
use skep_proto::ids::ServiceId;
use skep_proto::spec::Protocol;
use skep_proto::view::{EndpointState, PortView};
use socket2::{Domain, SockFilter, SockRef, Socket, Type};
use tokio::sync::{Mutex, watch};
use tokio::task::JoinSet;
use tokio::time::Instant;

use crate::current_view::CurrentView;
use crate::descriptors::{self, Grant, Group};
use crate::error::NetError;
use crate::kernel::{Kernel, KernelError};
use crate::load_balancing::backends;
use crate::names::Ns;
use crate::ports::relay::{Relay, relay_tcp, relay_udp};

/// Start of the ephemeral port range. A port in use there may be an outgoing connection rather than a listener.
const EPHEMERAL_START: u16 = 32_768;
/// Connections that may wait to be relayed.
const BACKLOG: i32 = 1024;
/// A socket filter that accepts only packets from the loopback device, whose index is 1 in every namespace.
const FROM_LOOPBACK: [SockFilter; 4] = [
    // Load the index of the incoming interface (SKF_AD_IFINDEX).
    SockFilter::new(0x20, 0, 0, 0xffff_f008),
    // Skip one instruction unless it is 1.
    SockFilter::new(0x15, 0, 1, 1),
    // Return how many bytes to keep.
    SockFilter::new(0x06, 0, 0, u32::MAX),
    SockFilter::new(0x06, 0, 0, 0),
];
/// The highest possible interface index. Indexes are assigned upwards, so no packet ever arrives on it.
const NO_DEVICE: Option<NonZeroU32> = NonZeroU32::new(0x7fff_ffff);
/// How long a closed port may still be in use. A child process holds a copy of each socket between its fork and its exec.
const RELEASE_TIMEOUT: Duration = Duration::from_secs(2);
const RELEASE_POLL_INTERVAL: Duration = Duration::from_millis(5);

/// A port and protocol on the node.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(crate) struct NodePort {
    pub(crate) udp: bool,
    pub(crate) port: u16,
}

impl NodePort {
    pub(crate) fn of(port: &PortView) -> Self {
        Self {
            udp: port.protocol == Protocol::Udp,
            port: port.published,
        }
    }

    fn protocol(self) -> &'static str {
        if self.udp { "udp" } else { "tcp" }
    }
}

/// The backend of a published port.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum PortBackend {
    /// Any live task of the service on ingress.
    Service(ServiceId),
    /// The local task that published the port.
    Task(SocketAddr),
}

/// A port that should be open on this node.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct WantedPort {
    pub(crate) behind: PortBackend,
    /// The only address at which it is open.
    pub(crate) address: Option<IpAddr>,
}

/// A bound port of this node.
struct BoundPort {
    wanted: WantedPort,
    grant: Grant,
    /// Whether its sockets receive packets. Otherwise they are bound to a device that does not exist: the kernel
    /// responds as if the port were closed, but no other program can bind it.
    accepts: bool,
    sockets: Vec<Arc<dyn AsFd + Send + Sync>>,
    relays: JoinSet<()>,
}

impl BoundPort {
    fn accept(&mut self, accepts: bool) -> io::Result<()> {
        if self.accepts != accepts {
            for socket in &self.sockets {
                // Despite its name, this option covers both IPv4 and IPv6 on Linux.
                SockRef::from(socket).bind_device_by_index_v4(NO_DEVICE.filter(|_| !accepts))?;
            }
            self.accepts = accepts;
        }
        Ok(())
    }

    /// Releases the port.
    async fn close(mut self) {
        // A child process may hold a copy of a socket (see `RELEASE_TIMEOUT`). It must not take connections that nothing
        // will serve.
        if let Err(error) = self.accept(false) {
            tracing::warn!(%error, "cannot refuse connections on a published port before closing it");
        }
        self.relays.shutdown().await;
    }
}

/// The wanted ports that are not open.
#[derive(Default)]
pub(crate) struct PortFailures {
    /// One error for each port that is taken, and one for the first port of each group that is refused.
    pub(crate) failures: Vec<(NodePort, NetError)>,
    /// Ports for which the daemon has no file descriptors.
    pub(crate) refused: BTreeSet<NodePort>,
}

/// How many sockets each port gets. The ports of a service, or of a task, are granted or refused together.
fn grants(
    desired: &BTreeMap<NodePort, WantedPort>,
    open: &BTreeMap<NodePort, BoundPort>,
    closed: &mut PortFailures,
) -> BTreeMap<NodePort, Grant> {
    let mut groups: BTreeMap<_, Vec<NodePort>> = BTreeMap::new();
    for (node_port, wanted) in desired {
        let owner = match wanted.behind {
            PortBackend::Service(service) => (Some(service), None),
            PortBackend::Task(address) => (None, Some(address.ip())),
        };
        groups.entry(owner).or_default().push(*node_port);
    }
    let limit = descriptors::limit();
    let allowed = descriptors::for_ports(limit);
    let group = |ports: &Vec<NodePort>| Group {
        ports: ports.len(),
        open: ports.iter().any(|node_port| open.contains_key(node_port)),
    };
    let sizes: Vec<Group> = groups.values().map(group).collect();
    let mut grants = BTreeMap::new();
    for (ports, grant) in groups
        .into_values()
        .zip(descriptors::share(&sizes, allowed))
    {
        if grant != Grant::Refused {
            grants.extend(ports.into_iter().map(|node_port| (node_port, grant)));
        } else if let Some(first) = ports.first() {
            let error = NetError::PortLimit {
                port: first.port,
                protocol: first.protocol(),
                count: ports.len(),
                allowed,
                limit,
            };
            closed.failures.push((*first, error));
            closed.refused.extend(ports);
        }
    }
    grants
}

/// The ports of this node that are open.
pub(crate) struct PublishedPorts<K> {
    kernel: Arc<K>,
    view: watch::Receiver<Option<CurrentView>>,
    open: Mutex<BTreeMap<NodePort, BoundPort>>,
    /// Recently closed ports, with the time until which they may still be in use.
    releasing: Mutex<BTreeMap<NodePort, Instant>>,
}

impl<K: Kernel> PublishedPorts<K> {
    pub(crate) fn new(kernel: Arc<K>, view: watch::Receiver<Option<CurrentView>>) -> Self {
        Self {
            kernel,
            view,
            open: Mutex::default(),
            releasing: Mutex::default(),
        }
    }

    /// Opens and closes ports to match `desired`, and returns those that could not be opened.
    pub(crate) async fn open(&self, desired: &BTreeMap<NodePort, WantedPort>) -> PortFailures {
        let mut not_open = PortFailures::default();
        let mut open = self.open.lock().await;
        let grants = grants(desired, &open, &mut not_open);
        let all = std::mem::take(&mut *open).into_iter();
        let (kept, closed): (BTreeMap<_, _>, BTreeMap<_, _>) =
            all.partition(|(node_port, held)| {
                desired.get(node_port) == Some(&held.wanted)
                    && grants.get(node_port) == Some(&held.grant)
            });
        *open = kept;
        let mut releasing = self.releasing.lock().await;
        releasing.retain(|_, until| *until > Instant::now());
        for (node_port, held) in closed {
            // Wait for the close: a port whose backend changed is bound again immediately.
            held.close().await;
            releasing.insert(node_port, Instant::now() + RELEASE_TIMEOUT);
        }
        for (node_port, wanted) in desired {
            let Some(grant) = grants
                .get(node_port)
                .filter(|_| !open.contains_key(node_port))
            else {
                continue;
            };
            let mut bound = self.bind(*node_port, *wanted, *grant).await;
            while bound.as_ref().is_err_and(is_taken)
                && releasing
                    .get(node_port)
                    .is_some_and(|it| *it > Instant::now())
            {
                tokio::time::sleep(RELEASE_POLL_INTERVAL).await;
                bound = self.bind(*node_port, *wanted, *grant).await;
            }
            match bound {
                Ok(held) => {
                    open.insert(*node_port, held);
                }
                Err(source) => {
                    let error = NetError::PortTaken {
                        port: node_port.port,
                        protocol: node_port.protocol(),
                        source,
                    };
                    not_open.failures.push((*node_port, error));
                }
            }
        }
        self.tune(&mut open);
        not_open
    }

    /// Accepts relayed connections on ports that have backends, and refuses them on the others. Call this whenever the
    /// relays get a new view.
    pub(crate) async fn follow_tasks(&self) {
        let mut open = self.open.lock().await;
        self.tune(&mut open);
    }

    fn tune(&self, open: &mut BTreeMap<NodePort, BoundPort>) {
        let current = self.view.borrow().clone().unwrap_or_default();
        let answering = backends::answering(&current.view);
        for (node_port, held) in open {
            let answered = match held.wanted.behind {
                PortBackend::Task(_) => true,
                PortBackend::Service(service) => match answering.get(&service) {
                    // Established TCP connections do not need the listener, but all UDP datagrams arrive on its one
                    // socket.
                    Some(EndpointState::Draining) => node_port.udp,
                    answers => answers.is_some(),
                },
            };
            if let Err(error) = held.accept(answered) {
                let port = node_port.port;
                tracing::warn!(port, %error, "cannot update a published port after its backends changed");
            }
        }
    }

    /// Returns the ports in `taken` on which another program listens at the node address `own`. Routing them to tasks
    /// would hijack that program's clients, such as the node's administrators on port 22.
    pub(crate) async fn of_others(
        &self,
        taken: &[(NodePort, NetError)],
        wanted: &BTreeMap<NodePort, WantedPort>,
        own: IpAddr,
    ) -> BTreeSet<NodePort> {
        let mut found = BTreeSet::new();
        for (node_port, _) in taken {
            let address = wanted.get(node_port).and_then(|wanted| wanted.address);
            let at = SocketAddr::new(address.unwrap_or(own), node_port.port);
            let bound = if node_port.udp {
                self.kernel.udp(&Ns::Host, at).await.map(drop)
            } else {
                self.kernel.tcp(&Ns::Host, at).await.map(drop)
            };
            if bound.as_ref().is_err_and(is_taken) && node_port.port < EPHEMERAL_START {
                found.insert(*node_port);
            }
        }
        found
    }

    /// Binds a port, with sockets that receive nothing yet.
    async fn bind(
        &self,
        node_port: NodePort,
        wanted: WantedPort,
        grant: Grant,
    ) -> Result<BoundPort, KernelError> {
        let mut held = BoundPort {
            wanted,
            grant,
            accepts: false,
            sockets: Vec::new(),
            relays: JoinSet::new(),
        };
        let first = wanted.address.unwrap_or(Ipv4Addr::UNSPECIFIED.into());
        self.listen(&mut held, node_port, first).await?;
        if grant != Grant::Both || wanted.address.is_some() {
            return Ok(held);
        }
        let mut result = self
            .listen(&mut held, node_port, Ipv6Addr::UNSPECIFIED.into())
            .await;
        // Another program may serve one IPv6 address; it is a conflict only if that is ::1. A node without IPv6 has
        // nothing to serve.
        if result.as_ref().is_err_and(is_taken) {
            result = self
                .listen(&mut held, node_port, Ipv6Addr::LOCALHOST.into())
                .await;
        }
        match result {
            Err(error) if is_taken(&error) => {
                // Otherwise the first socket could be mistaken for the other program's.
                held.close().await;
                Err(error)
            }
            _ => Ok(held),
        }
    }

    async fn listen(
        &self,
        held: &mut BoundPort,
        node_port: NodePort,
        address: IpAddr,
    ) -> Result<(), KernelError> {
        let at = SocketAddr::new(address, node_port.port);
        let failed = |error| KernelError::new(format!("bind {at}/{}", node_port.protocol()), error);
        let kind = if node_port.udp {
            Type::DGRAM
        } else {
            Type::STREAM
        };
        let Some(socket) = self
            .kernel
            .socket(&Ns::Host, Domain::for_address(at), kind)
            .await?
        else {
            return Ok(());
        };
        reserve(&socket, at, node_port.udp).map_err(failed)?;
        let relay = Relay::new(
            Arc::clone(&self.kernel),
            self.view.clone(),
            node_port,
            held.wanted.behind,
        );
        if node_port.udp {
            let socket = Arc::new(tokio::net::UdpSocket::from_std(socket.into()).map_err(failed)?);
            held.sockets.push(Arc::clone(&socket) as _);
            held.relays.spawn(relay_udp(socket, relay));
        } else {
            let socket =
                Arc::new(tokio::net::TcpListener::from_std(socket.into()).map_err(failed)?);
            held.sockets.push(Arc::clone(&socket) as _);
            held.relays.spawn(relay_tcp(socket, relay));
        }
        Ok(())
    }
}

fn is_taken(error: &KernelError) -> bool {
    error.source.raw_os_error() == Some(libc::EADDRINUSE)
}

/// Binds a socket so that it receives nothing. The address need not exist: a floating one may come to this node later.
fn reserve(socket: &Socket, at: SocketAddr, udp: bool) -> io::Result<()> {
    if at.is_ipv6() {
        socket.set_only_v6(true)?;
        setsockopt(socket, sockopt::Ipv6RecvPacketInfo, &udp)?;
    } else {
        socket.attach_filter(&FROM_LOOPBACK)?;
        setsockopt(socket, sockopt::Ipv4PacketInfo, &udp)?;
    }
    setsockopt(socket, sockopt::IpFreebind, &true)?;
    socket.set_reuse_address(!udp)?;
    socket.bind(&at.into())?;
    if !udp {
        socket.listen(BACKLOG)?;
    }
    socket.bind_device_by_index_v4(NO_DEVICE)
}

#[cfg(test)]
mod tests;
