//! The daemon's own sockets on published ports. External packets never reach them, because the node's rules route those
//! to tasks. The sockets detect conflicts with other programs, and serve the node's loopback addresses through a small
//! relay, since loopback packets cannot leave the node. Without a backend, they reserve the port but receive nothing,
//! so the kernel refuses connections.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};
use std::num::NonZeroU32;
use std::os::fd::AsFd;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use skep_proto::ids::{ServiceId, TaskId};
use skep_proto::spec::{Protocol, PublishMode};
use skep_proto::view::{EndpointState, PortView, View};
use socket2::SockRef;
use tokio::sync::{Mutex, watch};
use tokio::task::JoinSet;

use crate::backends::{self, Backends};
use crate::descriptors::{self, Grant, Group};
use crate::error::NetError;
use crate::kernel::{Kernel, KernelError};
use crate::names::Ns;
use crate::reconcile::{AttachedTask, CurrentView};
use crate::relay::{Relay, relay_tcp, relay_udp};
use crate::step::ConntrackFilter;

/// Start of the ephemeral port range. A port in use there may be an outgoing connection rather than a listener.
const EPHEMERAL_START: u16 = 32_768;
/// Interface index of the loopback device in every namespace.
const LOOPBACK: Option<NonZeroU32> = NonZeroU32::new(1);
/// The highest possible interface index. Indexes are assigned upwards, so no packet ever arrives on it.
const NO_DEVICE: Option<NonZeroU32> = NonZeroU32::new(0x7fff_ffff);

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
    /// Any live task of the service on ingress, at this port.
    Service(ServiceId, u16),
    /// The local task that published the port.
    Task(SocketAddr),
}

/// A bound port of this node.
struct BoundPort {
    behind: PortBackend,
    grant: Grant,
    /// The device that its sockets are bound to. For packets from other devices the kernel responds as if the port were
    /// closed, but no other program can bind it.
    hears: Option<NonZeroU32>,
    sockets: Vec<Arc<dyn AsFd + Send + Sync>>,
    relays: JoinSet<()>,
}

impl BoundPort {
    fn hear(&mut self, device: Option<NonZeroU32>) -> io::Result<()> {
        if self.hears != device {
            for socket in &self.sockets {
                // Despite its name, this option covers both IPv4 and IPv6 on Linux.
                SockRef::from(socket).bind_device_by_index_v4(device)?;
            }
            self.hears = device;
        }
        Ok(())
    }

    /// Releases the port.
    async fn close(mut self) {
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
    desired: &BTreeMap<NodePort, PortBackend>,
    open: &BTreeMap<NodePort, BoundPort>,
    closed: &mut PortFailures,
) -> BTreeMap<NodePort, Grant> {
    let mut groups: BTreeMap<_, Vec<NodePort>> = BTreeMap::new();
    for (node_port, behind) in desired {
        let owner = match behind {
            PortBackend::Service(service, _) => (Some(*service), None),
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
}

impl<K: Kernel> PublishedPorts<K> {
    pub(crate) fn new(kernel: Arc<K>, view: watch::Receiver<Option<CurrentView>>) -> Self {
        Self {
            kernel,
            view,
            open: Mutex::default(),
        }
    }

    /// Opens and closes ports to match `desired`, and returns those that could not be opened.
    pub(crate) async fn open(&self, desired: &BTreeMap<NodePort, PortBackend>) -> PortFailures {
        let mut not_open = PortFailures::default();
        let mut open = self.open.lock().await;
        let grants = grants(desired, &open, &mut not_open);
        let all = std::mem::take(&mut *open).into_iter();
        let (kept, closed): (BTreeMap<_, _>, BTreeMap<_, _>) =
            all.partition(|(node_port, held)| {
                desired.get(node_port) == Some(&held.behind)
                    && grants.get(node_port) == Some(&held.grant)
            });
        *open = kept;
        for held in closed.into_values() {
            // Wait for the close: a port whose backend changed is bound again immediately.
            held.close().await;
        }
        for (node_port, behind) in desired {
            let Some(grant) = grants
                .get(node_port)
                .filter(|_| !open.contains_key(node_port))
            else {
                continue;
            };
            match self.bind(*node_port, *behind, *grant).await {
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

    /// Accepts loopback connections on ports that have backends, and refuses them on the others. Call this whenever the
    /// relays get a new view.
    pub(crate) async fn follow_tasks(&self) {
        let mut open = self.open.lock().await;
        self.tune(&mut open);
    }

    fn tune(&self, open: &mut BTreeMap<NodePort, BoundPort>) {
        let current = self.view.borrow().clone().unwrap_or_default();
        let answering = backends::answering(&current.view);
        for (node_port, held) in open {
            let answered = match held.behind {
                PortBackend::Task(_) => true,
                PortBackend::Service(service, _) => match answering.get(&service) {
                    // Established TCP connections do not need the listener, but all UDP datagrams arrive on its one
                    // socket.
                    Some(EndpointState::Draining) => node_port.udp,
                    answers => answers.is_some(),
                },
            };
            if let Err(error) = held.hear(if answered { LOOPBACK } else { NO_DEVICE }) {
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
        own: IpAddr,
    ) -> BTreeSet<NodePort> {
        let mut found = BTreeSet::new();
        for (node_port, _) in taken {
            let at = SocketAddr::new(own, node_port.port);
            let bound = if node_port.udp {
                self.kernel.udp(&Ns::Host, at).await.map(drop)
            } else {
                self.kernel.tcp(&Ns::Host, at).await.map(drop)
            };
            let held = bound.is_err_and(|it| it.source.raw_os_error() == Some(libc::EADDRINUSE));
            if held && node_port.port < EPHEMERAL_START {
                found.insert(*node_port);
            }
        }
        found
    }

    /// Binds a port, with sockets that receive nothing yet.
    async fn bind(
        &self,
        node_port: NodePort,
        behind: PortBackend,
        grant: Grant,
    ) -> Result<BoundPort, KernelError> {
        let mut held = BoundPort {
            behind,
            grant,
            hears: NO_DEVICE,
            sockets: Vec::new(),
            relays: JoinSet::new(),
        };
        self.listen(&mut held, node_port, Ipv4Addr::UNSPECIFIED.into())
            .await?;
        if grant != Grant::Both {
            return Ok(held);
        }
        // A node without IPv6 has no ::1 to serve, but another program bound there is still a conflict.
        match self
            .listen(&mut held, node_port, Ipv6Addr::LOCALHOST.into())
            .await
        {
            Err(error) if error.source.raw_os_error() == Some(libc::EADDRINUSE) => {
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
        let failed = |error| KernelError::new(format!("serve {at}"), error);
        let deafen =
            |socket: SockRef<'_>| socket.bind_device_by_index_v4(NO_DEVICE).map_err(failed);
        let (view, turn) = (self.view.clone(), Arc::new(AtomicUsize::new(0)));
        let behind = held.behind;
        let choose = move || target(&view, behind, &turn);
        let relay = Relay {
            kernel: Arc::clone(&self.kernel),
            choose: Arc::new(choose),
        };
        if node_port.udp {
            let Some(socket) = self.kernel.udp(&Ns::Host, at).await? else {
                return Ok(());
            };
            deafen(SockRef::from(&socket))?;
            let socket = Arc::new(tokio::net::UdpSocket::from_std(socket).map_err(failed)?);
            held.sockets.push(Arc::clone(&socket) as _);
            held.relays.spawn(relay_udp(socket, relay));
        } else {
            let Some(socket) = self.kernel.tcp(&Ns::Host, at).await? else {
                return Ok(());
            };
            deafen(SockRef::from(&socket))?;
            let socket = Arc::new(tokio::net::TcpListener::from_std(socket).map_err(failed)?);
            held.sockets.push(Arc::clone(&socket) as _);
            held.relays.spawn(relay_tcp(socket, relay));
        }
        Ok(())
    }
}

fn target(
    view: &watch::Receiver<Option<CurrentView>>,
    behind: PortBackend,
    turn: &AtomicUsize,
) -> Option<SocketAddr> {
    match behind {
        PortBackend::Task(address) => Some(address),
        PortBackend::Service(service, port) => {
            let current = view.borrow().clone()?;
            let turn = turn.fetch_add(1, Ordering::Relaxed);
            let address = backends::target_of(&current.view, service, turn)?;
            Some(SocketAddr::from((address, port)))
        }
    }
}

/// Returns all ports that should be open on this node.
pub(crate) fn wanted(
    view: &View,
    tasks: &BTreeMap<TaskId, AttachedTask>,
) -> BTreeMap<NodePort, PortBackend> {
    let mut wanted = BTreeMap::new();
    for attached in tasks.values() {
        let Some(address) = address_of(attached) else {
            continue;
        };
        for port in &attached.record.ports {
            let node_port = NodePort {
                udp: port.udp,
                port: port.published,
            };
            wanted.insert(
                node_port,
                PortBackend::Task(SocketAddr::from((address, port.target))),
            );
        }
    }
    for port in view
        .ports
        .iter()
        .filter(|port| port.mode == PublishMode::Ingress)
    {
        wanted.insert(
            NodePort::of(port),
            PortBackend::Service(port.service, port.target),
        );
    }
    wanted
}

/// Adds the host-mode ports published by this node's tasks.
pub(crate) fn add_local(backing: &mut Backends, tasks: &BTreeMap<TaskId, AttachedTask>) {
    for attached in tasks.values() {
        let Some(address) = address_of(attached) else {
            continue;
        };
        for port in &attached.record.ports {
            let protocol = if port.udp {
                Protocol::Udp
            } else {
                Protocol::Tcp
            };
            backing
                .balanced
                .add_port(protocol, port.published, [(address, port.target)]);
        }
        if !attached.record.ports.is_empty() {
            backing.kept.insert(ConntrackFilter::Led {
                to: None,
                from: address,
            });
        }
    }
}

/// Returns the address at which the node reaches a task.
fn address_of(attached: &AttachedTask) -> Option<Ipv4Addr> {
    let ingress = attached
        .record
        .ingress()
        .map(|endpoint| endpoint.address.addr());
    attached.record.way_out.or(ingress)
}
