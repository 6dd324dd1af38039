//! The relay between the node's loopback addresses and tasks. Its sockets hear nothing else (`publish`).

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

/// Clients of one port at once, all of them on the node itself. Of connections there may be more (`most_connections`).
const CONNECTIONS: usize = 256;
const MOST_CONNECTIONS: usize = 4096;
/// How long a task may take to accept.
const PATIENCE: Duration = Duration::from_secs(3);
/// How long a client's datagrams keep going to one task; connection tracking gives them 30 s too.
const IDLE: Duration = Duration::from_secs(30);
/// The largest datagram.
const DATAGRAM: usize = 65_535;

/// Whom a relay leads to.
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

/// Connections through one port at once: a proxy on the node brings here whatever a site's visitors have open. Each takes two
/// of the files that the daemon may have open, and leaves half of them to all else.
fn most_connections() -> usize {
    (descriptors::limit() / 4).clamp(CONNECTIONS, MOST_CONNECTIONS)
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
    let places = Arc::new(Semaphore::new(most_connections()));
    let mut under_way = JoinSet::new();
    loop {
        while under_way.try_join_next().is_some() {}
        let Ok(place) = Arc::clone(&places).acquire_owned().await else {
            return;
        };
        match listener.accept().await {
            Ok((stream, _)) => {
                let relay = relay.clone();
                under_way.spawn(async move {
                    // Either side may break off at any time.
                    drop(relay.carry(stream).await);
                    drop(place);
                });
            }
            Err(error) => {
                tracing::debug!(%error, "a published port could not accept");
                drop(under_way.join_next().await);
                tokio::task::yield_now().await;
            }
        }
    }
}

/// A client's way to one task.
struct Session {
    socket: Arc<UdpSocket>,
    answers: AbortHandle,
    /// When the client sent last.
    asked: Instant,
}

/// Makes room for one more client. Who asks for a name comes from another port each time, and never again: the node, and by
/// its resolvers every container, would soon be answered no more.
fn forget_most_silent(sessions: &mut HashMap<SocketAddr, Session>) {
    let silent = sessions.iter().min_by_key(|(_, session)| session.asked);
    let silent = silent.map(|(client, _)| *client);
    if let Some(session) = silent.and_then(|client| sessions.remove(&client)) {
        session.answers.abort();
    }
}

/// Serves a UDP port until it is dropped.
pub(crate) async fn relay_udp<K: Kernel>(socket: Arc<UdpSocket>, relay: Relay<K>) {
    let mut sessions: HashMap<SocketAddr, Session> = HashMap::new();
    let mut under_way: JoinSet<SocketAddr> = JoinSet::new();
    loop {
        if socket.readable().await.is_err() {
            return;
        }
        // Allocated for each datagram: most ports of a large range never get one.
        let mut buffer = Vec::with_capacity(DATAGRAM);
        // An error here is an echo of an answer that nobody took.
        let Ok((length, client)) = socket.try_recv_buf_from(&mut buffer) else {
            continue;
        };
        while let Some(ended) = under_way.try_join_next() {
            if let Ok(client) = ended {
                sessions.remove(&client);
            }
        }
        if !sessions.contains_key(&client) {
            if sessions.len() >= CONNECTIONS {
                forget_most_silent(&mut sessions);
            }
            let Ok(session) = relay.session().await else {
                continue;
            };
            let session = Arc::new(session);
            let (near, far) = (Arc::clone(&socket), Arc::clone(&session));
            let answers = under_way.spawn(async move {
                carry_back(&far, &near, client).await;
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

async fn carry_back(session: &UdpSocket, socket: &UdpSocket, client: SocketAddr) {
    let mut buffer = vec![0; DATAGRAM];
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
            .connect(&Ns::Host, self.target()?, PATIENCE)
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
