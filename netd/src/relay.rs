//! Relays traffic from the node's loopback addresses to tasks. Its sockets receive nothing else (see `publish`).

use std::collections::HashMap;
use std::io;
use std::net::{Ipv4Addr, SocketAddr};
use std::sync::Arc;
use std::time::{Duration, Instant};

use tokio::io::copy_bidirectional;
use tokio::net::{TcpListener, TcpStream, UdpSocket};
use tokio::sync::Semaphore;
use tokio::task::{AbortHandle, JoinSet};
use tokio::time::timeout;

use crate::descriptors;
use crate::kernel::Kernel;
use crate::names::Ns;

/// Maximum concurrent UDP clients per port, all local to the node. TCP may allow more; see `most_connections`.
const CONNECTIONS: usize = 256;
const MAX_CONNECTIONS: usize = 4096;
/// Timeout for connecting to a task.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(3);
/// Idle timeout of a UDP session, the same as conntrack's 30 s.
const IDLE: Duration = Duration::from_secs(30);
/// The largest datagram.
const MAX_DATAGRAM_LEN: usize = 65_535;

/// A relay and its choice of backend.
pub(crate) struct Relay<K> {
    pub(crate) kernel: Arc<K>,
    pub(crate) choose: Arc<dyn Fn() -> Option<SocketAddr> + Send + Sync>,
}

impl<K> Clone for Relay<K> {
    fn clone(&self) -> Self {
        Self {
            kernel: Arc::clone(&self.kernel),
            choose: Arc::clone(&self.choose),
        }
    }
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
    let permits = Arc::new(Semaphore::new(connection_limit()));
    let mut in_flight = JoinSet::new();
    loop {
        while in_flight.try_join_next().is_some() {}
        let Ok(place) = Arc::clone(&permits).acquire_owned().await else {
            return;
        };
        match listener.accept().await {
            Ok((stream, _)) => {
                let relay = relay.clone();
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
    answers: AbortHandle,
    /// When the client last sent a datagram.
    asked: Instant,
}

/// Evicts the least recently used session. DNS clients use a new source port for each query, so without eviction the
/// node, and every container through its resolvers, would soon get no responses.
fn evict_least_recent(sessions: &mut HashMap<SocketAddr, Session>) {
    let silent = sessions.iter().min_by_key(|(_, session)| session.asked);
    let silent = silent.map(|(client, _)| *client);
    if let Some(session) = silent.and_then(|client| sessions.remove(&client)) {
        session.answers.abort();
    }
}

/// Serves a UDP port until it is dropped.
pub(crate) async fn relay_udp<K: Kernel>(socket: Arc<UdpSocket>, relay: Relay<K>) {
    let mut sessions: HashMap<SocketAddr, Session> = HashMap::new();
    let mut in_flight: JoinSet<SocketAddr> = JoinSet::new();
    loop {
        if socket.readable().await.is_err() {
            return;
        }
        // Allocated for each datagram: most ports of a large range never get one.
        let mut buffer = Vec::with_capacity(MAX_DATAGRAM_LEN);
        // An error here is an ICMP report about an earlier, undelivered response.
        let Ok((length, client)) = socket.try_recv_buf_from(&mut buffer) else {
            continue;
        };
        while let Some(ended) = in_flight.try_join_next() {
            if let Ok(client) = ended {
                sessions.remove(&client);
            }
        }
        if !sessions.contains_key(&client) {
            if sessions.len() >= CONNECTIONS {
                evict_least_recent(&mut sessions);
            }
            let Ok(session) = relay.session().await else {
                continue;
            };
            let session = Arc::new(session);
            let (near, far) = (Arc::clone(&socket), Arc::clone(&session));
            let answers = in_flight.spawn(async move {
                relay_replies(&far, &near, client).await;
                client
            });
            let session = Session {
                socket: session,
                answers,
                asked: Instant::now(),
            };
            sessions.insert(client, session);
        }
        if let (Some(session), Some(datagram)) = (sessions.get_mut(&client), buffer.get(..length)) {
            session.asked = Instant::now();
            drop(session.socket.send(datagram).await);
        }
    }
}

async fn relay_replies(session: &UdpSocket, socket: &UdpSocket, client: SocketAddr) {
    let mut buffer = vec![0; MAX_DATAGRAM_LEN];
    while let Ok(Ok(length)) = timeout(IDLE, session.recv(&mut buffer)).await {
        drop(
            socket
                .send_to(buffer.get(..length).unwrap_or_default(), client)
                .await,
        );
    }
}

impl<K: Kernel> Relay<K> {
    fn target(&self) -> io::Result<SocketAddr> {
        (self.choose)().ok_or_else(|| io::Error::from(io::ErrorKind::ConnectionRefused))
    }

    async fn carry(&self, mut near: TcpStream) -> io::Result<()> {
        check_descriptors()?;
        let far = self
            .kernel
            .connect(&Ns::Host, self.target()?, CONNECT_TIMEOUT)
            .await;
        let far = far
            .map_err(|error| error.source)?
            .ok_or(io::ErrorKind::Unsupported)?;
        let mut far = TcpStream::from_std(far)?;
        copy_bidirectional(&mut near, &mut far).await?;
        Ok(())
    }

    async fn session(&self) -> io::Result<UdpSocket> {
        check_descriptors()?;
        let target = self.target()?;
        let any = SocketAddr::from((Ipv4Addr::UNSPECIFIED, 0));
        let socket = self
            .kernel
            .udp(&Ns::Host, any)
            .await
            .map_err(|error| error.source)?;
        let socket = UdpSocket::from_std(socket.ok_or(io::ErrorKind::Unsupported)?)?;
        socket.connect(target).await?;
        Ok(socket)
    }
}
