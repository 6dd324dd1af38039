//! Relays traffic from IPv6 clients and the node's loopback addresses to tasks. Its sockets receive nothing else (see
//! `publish`).

use std::collections::HashMap;
use std::io::{self, IoSlice, IoSliceMut};
use std::net::SocketAddr;
use std::os::fd::AsRawFd;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::{Duration, Instant};

use nix::sys::socket::{
    ControlMessage, ControlMessageOwned, MsgFlags, SockaddrStorage, recvmsg, sendmsg,
};
use socket2::{Domain, Socket, Type};
use tokio::io::{Interest, copy_bidirectional};
use tokio::net::{TcpListener, TcpSocket, TcpStream, UdpSocket};
use tokio::sync::{Semaphore, watch};
use tokio::task::{AbortHandle, JoinSet};
use tokio::time::timeout;

use crate::current_view::CurrentView;
use crate::descriptors;
use crate::kernel::Kernel;
use crate::load_balancing::backends;
use crate::names::{MARK, Ns};
use crate::ports::publish::{NodePort, PortBackend};

/// Maximum concurrent UDP clients per port. TCP may allow more; see `connection_limit`.
const CONNECTIONS: usize = 256;
const MAX_CONNECTIONS: usize = 4096;
/// How long a connection outlives its task, so that the client gets the task's last bytes.
const LINGER: Duration = Duration::from_secs(3);
/// Timeout for connecting to a task.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(3);
/// Idle timeout of a UDP session, the same as conntrack's 30 s.
const IDLE: Duration = Duration::from_secs(30);
/// The largest datagram.
const MAX_DATAGRAM_LEN: usize = 65_535;

/// The relay of one socket.
pub(crate) struct Relay<K> {
    kernel: Arc<K>,
    view: watch::Receiver<Option<CurrentView>>,
    port: NodePort,
    behind: PortBackend,
    turn: AtomicUsize,
}

/// Returns the limit on concurrent connections per port; a reverse proxy on the node may send all of a site's
/// connections here. Each uses two file descriptors, and half of the daemon's limit is left for other uses.
fn connection_limit() -> usize {
    (descriptors::limit() / 4).clamp(CONNECTIONS, MAX_CONNECTIONS)
}

/// The limit of each port does not bound the sum over many ports, so a new client is also refused when it would use the
/// daemon's reserve.
fn check_descriptors() -> io::Result<()> {
    match descriptors::has_spare(descriptors::limit()) {
        true => Ok(()),
        false => Err(io::Error::from_raw_os_error(libc::EMFILE)),
    }
}

/// Serves a TCP port until it is dropped.
pub(crate) async fn relay_tcp<K: Kernel>(listener: Arc<TcpListener>, relay: Relay<K>) {
    let relay = Arc::new(relay);
    let permits = Arc::new(Semaphore::new(connection_limit()));
    let mut in_flight = JoinSet::new();
    loop {
        while in_flight.try_join_next().is_some() {}
        let Ok(place) = Arc::clone(&permits).acquire_owned().await else {
            return;
        };
        match listener.accept().await {
            Ok((stream, _)) => {
                let relay = Arc::clone(&relay);
                in_flight.spawn(async move {
                    // Either side may disconnect at any time.
                    drop(relay.carry(stream).await);
                    drop(place);
                });
            }
            Err(error) => {
                tracing::debug!(%error, "cannot accept a connection on a published port");
                drop(in_flight.join_next().await);
                tokio::task::yield_now().await;
            }
        }
    }
}

/// The UDP session between a client and one task.
struct Session {
    socket: Arc<UdpSocket>,
    target: SocketAddr,
    answers: AbortHandle,
    /// When the client last sent a datagram.
    asked: Instant,
}

impl Drop for Session {
    fn drop(&mut self) {
        self.answers.abort();
    }
}

/// Evicts the least recently used session. DNS clients use a new source port for each query, so without eviction the
/// node, and every container through its resolvers, would soon get no responses.
fn evict_least_recent(sessions: &mut HashMap<SocketAddr, Session>) {
    let silent = sessions.iter().min_by_key(|(_, session)| session.asked);
    let silent = silent.map(|(client, _)| *client);
    if let Some(client) = silent {
        sessions.remove(&client);
    }
}

/// The sender of a datagram and the address that it was sent to. Replies must come from that address.
#[derive(Clone, Copy)]
struct Client {
    address: SocketAddr,
    local: Option<Local>,
}

#[derive(Clone, Copy)]
enum Local {
    V4(libc::in_pktinfo),
    V6(libc::in6_pktinfo),
}

fn receive(socket: &UdpSocket) -> io::Result<(Vec<u8>, Client)> {
    // Allocated for each datagram: most ports of a large range never get one.
    let mut buffer = vec![0; MAX_DATAGRAM_LEN];
    let mut control = nix::cmsg_space!(libc::in6_pktinfo);
    let mut parts = [IoSliceMut::new(&mut buffer)];
    let message = recvmsg::<SockaddrStorage>(
        socket.as_raw_fd(),
        &mut parts,
        Some(&mut control),
        MsgFlags::empty(),
    )?;
    let local = message.cmsgs()?.find_map(|part| match part {
        ControlMessageOwned::Ipv4PacketInfo(info) => Some(Local::V4(libc::in_pktinfo {
            ipi_ifindex: 0,
            ipi_spec_dst: info.ipi_addr,
            ..info
        })),
        ControlMessageOwned::Ipv6PacketInfo(info) => Some(Local::V6(libc::in6_pktinfo {
            ipi6_ifindex: 0,
            ..info
        })),
        _ => None,
    });
    let address = message.address.and_then(|from| {
        let v4 = from.as_sockaddr_in().map(|it| SocketAddr::from(*it));
        v4.or_else(|| from.as_sockaddr_in6().map(|it| SocketAddr::from(*it)))
    });
    let (length, address) = (message.bytes, address.ok_or(io::ErrorKind::InvalidData)?);
    buffer.truncate(length);
    Ok((buffer, Client { address, local }))
}

/// Serves a UDP port until it is dropped.
pub(crate) async fn relay_udp<K: Kernel>(socket: Arc<UdpSocket>, relay: Relay<K>) {
    let mut sessions: HashMap<SocketAddr, Session> = HashMap::new();
    let mut in_flight = JoinSet::new();
    let mut views = relay.view.clone();
    loop {
        if socket.readable().await.is_err() {
            return;
        }
        // An error here is an ICMP report about an earlier, undelivered response.
        let Ok((datagram, client)) = socket.try_io(Interest::READABLE, || receive(&socket)) else {
            continue;
        };
        if views.has_changed().is_ok_and(|changed| changed) {
            views.mark_unchanged();
            sessions.retain(|_, session| relay.serves(session.target));
        }
        while in_flight.try_join_next().is_some() {
            sessions.retain(|_, session| !session.answers.is_finished());
        }
        if !sessions.contains_key(&client.address) {
            if sessions.len() >= CONNECTIONS {
                evict_least_recent(&mut sessions);
            }
            let Ok((far, target)) = relay.session().await else {
                continue;
            };
            let far = Arc::new(far);
            let answers =
                in_flight.spawn(relay_replies(Arc::clone(&far), Arc::clone(&socket), client));
            sessions.insert(
                client.address,
                Session {
                    socket: far,
                    target,
                    answers,
                    asked: Instant::now(),
                },
            );
        }
        if let Some(session) = sessions.get_mut(&client.address) {
            session.asked = Instant::now();
            drop(session.socket.send(&datagram).await);
        }
    }
}

async fn relay_replies(session: Arc<UdpSocket>, socket: Arc<UdpSocket>, client: Client) {
    let mut buffer = vec![0; MAX_DATAGRAM_LEN];
    let to = SockaddrStorage::from(client.address);
    while let Ok(Ok(length)) = timeout(IDLE, session.recv(&mut buffer)).await {
        let reply = [IoSlice::new(buffer.get(..length).unwrap_or_default())];
        let from = client.local.as_ref().map(|local| match local {
            Local::V4(info) => ControlMessage::Ipv4PacketInfo(info),
            Local::V6(info) => ControlMessage::Ipv6PacketInfo(info),
        });
        // A datagram that cannot be sent is lost, as in any router.
        sendmsg(
            socket.as_raw_fd(),
            &reply,
            from.as_slice(),
            MsgFlags::empty(),
            Some(&to),
        )
        .ok();
    }
}

impl<K: Kernel> Relay<K> {
    pub(crate) fn new(
        kernel: Arc<K>,
        view: watch::Receiver<Option<CurrentView>>,
        port: NodePort,
        behind: PortBackend,
    ) -> Self {
        Self {
            kernel,
            view,
            port,
            behind,
            turn: AtomicUsize::new(0),
        }
    }

    fn target(&self) -> Option<SocketAddr> {
        if let PortBackend::Task(address) = self.behind {
            return Some(address);
        }
        let view = self.view.borrow().clone()?.view;
        let port = view
            .ports
            .iter()
            .find(|port| NodePort::of(port) == self.port)?;
        backends::target_of(&view, port, self.turn.fetch_add(1, Ordering::Relaxed))
    }

    /// Returns whether the existing clients of `target` can stay there. A TCP connection keeps its port.
    fn serves(&self, target: SocketAddr) -> bool {
        let PortBackend::Service(service) = self.behind else {
            return true;
        };
        let view = self.view.borrow().clone().unwrap_or_default().view;
        let ingress = view.networks.iter().filter(|network| network.ingress);
        let mut endpoints = ingress.flat_map(|network| &network.endpoints);
        let endpoint = endpoints.find(|one| one.service == service && one.address == target.ip());
        endpoint.is_some_and(|endpoint| {
            let mut ports = view
                .ports
                .iter()
                .filter(|port| NodePort::of(port) == self.port);
            !self.port.udp || ports.any(|port| endpoint.target_of(port) == target.port())
        })
    }

    /// Picks a backend, and opens a socket whose packets the node routes to containers.
    async fn open(&self, kind: Type) -> io::Result<(Socket, SocketAddr)> {
        check_descriptors()?;
        let target = self.target().ok_or(io::ErrorKind::ConnectionRefused)?;
        let socket = self.kernel.socket(&Ns::Host, Domain::IPV4, kind).await;
        let socket = socket
            .map_err(|error| error.source)?
            .ok_or(io::ErrorKind::Unsupported)?;
        socket.set_mark(MARK)?;
        Ok((socket, target))
    }

    /// Connects to a backend, and to another one if the first is excluded before it answers.
    async fn connect(&self) -> io::Result<(TcpStream, SocketAddr)> {
        let mut views = self.view.clone();
        loop {
            views.mark_unchanged();
            let (socket, target) = self.open(Type::STREAM).await?;
            let is_excluded = || match (self.behind, &*self.view.borrow()) {
                (PortBackend::Service(service), Some(current)) => {
                    backends::prefers_others(&current.view, service, target.ip())
                }
                _ => false,
            };
            let excluded = async { while views.changed().await.is_ok() && !is_excluded() {} };
            tokio::select! {
                biased;
                far = TcpSocket::from_std_stream(socket.into()).connect(target) => return Ok((far?, target)),
                () = excluded => {}
            }
        }
    }

    async fn carry(&self, mut near: TcpStream) -> io::Result<()> {
        let mut views = self.view.clone();
        views.mark_unchanged();
        let (mut far, target) = timeout(CONNECT_TIMEOUT, self.connect()).await??;
        near.set_nodelay(true)?;
        far.set_nodelay(true)?;
        // A task that was lost with its node closes no connection.
        let gone = async {
            while views.changed().await.is_ok() && self.serves(target) {}
            tokio::time::sleep(LINGER).await;
        };
        tokio::select! {
            copied = copy_bidirectional(&mut near, &mut far) => match copied {
                // netd has destroyed the socket, for the same reason.
                Err(error) if error.kind() == io::ErrorKind::ConnectionAborted => tokio::time::sleep(LINGER).await,
                copied => return copied.map(drop),
            },
            () = gone => {}
        }
        // A reset tells the client that the response is incomplete.
        socket2::SockRef::from(&near).set_linger(Some(Duration::ZERO))
    }

    async fn session(&self) -> io::Result<(UdpSocket, SocketAddr)> {
        let (socket, target) = self.open(Type::DGRAM).await?;
        socket.connect(&target.into())?;
        Ok((UdpSocket::from_std(socket.into())?, target))
    }
}
