//! The sockets of one container's resolver and the tasks that serve them.

use std::io;
use std::net::SocketAddr;
use std::os::fd::{AsFd, OwnedFd};
use std::sync::Arc;
use std::time::Duration;

use skep_proto::ids::NetworkId;
use tokio::net::{TcpListener, TcpStream, UdpSocket};
use tokio::sync::{Semaphore, watch};
use tokio::task::JoinSet;
use tokio::time::timeout;

use super::answer::{Transport, Verdict, judge};
use super::directory::Directory;
use super::forward::{Upstream, read_message, write_message};
use crate::kernel::{Kernel, KernelError};
use crate::names::Ns;
use crate::rules::RESOLVER;

/// The preferred port, so that a restarted daemon listens where the container's conntrack entries point. Above the
/// kernel's ephemeral port range.
const PORT: u16 = 61053;
/// Maximum concurrent queries per container, over UDP and TCP together.
const IN_FLIGHT: usize = 128;
/// How long a TCP connection may be idle.
const IDLE: Duration = Duration::from_secs(10);
/// Maximum size of a UDP query; real ones are below 512 bytes.
const MAX_QUERY_LEN: usize = 4096;

/// A container's resolver, which stops when dropped.
pub(crate) struct Resolver {
    /// UDP and TCP port at 127.0.0.11.
    pub(crate) ports: (u16, u16),
    sockets: (Arc<UdpSocket>, Arc<TcpListener>),
    draining: watch::Sender<bool>,
    tasks: JoinSet<()>,
}

impl Resolver {
    /// Returns copies of its sockets; none if descriptors are short.
    pub(crate) fn sockets(&self) -> Vec<OwnedFd> {
        let both = [self.sockets.0.as_fd(), self.sockets.1.as_fd()];
        let copies = both.iter().map(|socket| socket.try_clone_to_owned());
        copies.collect::<io::Result<_>>().unwrap_or_default()
    }

    /// Stops once the queries that it has read are answered.
    pub(crate) async fn drain(self) {
        self.draining.send_replace(true);
        self.tasks.join_all().await;
    }
}

/// The container that a resolver serves.
struct Client<K> {
    scope: Vec<NetworkId>,
    directory: watch::Receiver<Arc<Directory>>,
    upstream: Upstream<K>,
    places: Arc<Semaphore>,
    draining: watch::Receiver<bool>,
}

/// Starts a resolver in a container's namespace, on the `inherited` sockets if there are any. Returns `None` if the
/// kernel has no real sockets.
pub(crate) async fn serve<K: Kernel>(
    kernel: &K,
    ns: &Ns,
    scope: Vec<NetworkId>,
    directory: watch::Receiver<Arc<Directory>>,
    upstream: Upstream<K>,
    inherited: Vec<OwnedFd>,
) -> Result<Option<Resolver>, KernelError> {
    let failed =
        |error: io::Error| KernelError::new(format!("start the DNS server in {ns}"), error);
    let (udp, tcp) = match <[OwnedFd; 2]>::try_from(inherited) {
        Ok([udp, tcp]) => (udp.into(), tcp.into()),
        Err(_) => match bind(kernel, ns).await? {
            Some(sockets) => sockets,
            None => return Ok(None),
        },
    };
    let udp = Arc::new(UdpSocket::from_std(udp).map_err(failed)?);
    let tcp = Arc::new(TcpListener::from_std(tcp).map_err(failed)?);
    let ports = (
        udp.local_addr().map_err(failed)?.port(),
        tcp.local_addr().map_err(failed)?.port(),
    );
    let permits = Arc::new(Semaphore::new(IN_FLIGHT));
    let draining = watch::Sender::new(false);
    let client = Arc::new(Client {
        scope,
        directory,
        upstream,
        places: permits,
        draining: draining.subscribe(),
    });
    let mut tasks = JoinSet::new();
    tasks.spawn(serve_udp(Arc::clone(&udp), Arc::clone(&client)));
    tasks.spawn(serve_tcp(Arc::clone(&tcp), client));
    Ok(Some(Resolver {
        ports,
        sockets: (udp, tcp),
        draining,
        tasks,
    }))
}

async fn bind<K: Kernel>(
    kernel: &K,
    ns: &Ns,
) -> Result<Option<(std::net::UdpSocket, std::net::TcpListener)>, KernelError> {
    let [fixed, any] = [PORT, 0].map(|port| SocketAddr::from((RESOLVER, port)));
    let udp = match kernel.udp(ns, fixed).await {
        Err(_) => kernel.udp(ns, any).await?,
        bound => bound?,
    };
    let tcp = match kernel.tcp(ns, fixed).await {
        Err(_) => kernel.tcp(ns, any).await?,
        bound => bound?,
    };
    Ok(udp.zip(tcp))
}

async fn serve_udp<K: Kernel>(socket: Arc<UdpSocket>, client: Arc<Client<K>>) {
    let mut in_flight = JoinSet::new();
    let mut buffer = vec![0; MAX_QUERY_LEN];
    let mut draining = client.draining.clone();
    let mut draining = std::pin::pin!(async { drop(draining.wait_for(|it| *it).await) });
    loop {
        let received = tokio::select! {
            biased;
            () = &mut draining => break,
            received = socket.recv_from(&mut buffer) => received,
        };
        while in_flight.try_join_next().is_some() {}
        // An error here is an ICMP report about an earlier, undelivered response.
        let Ok((length, from)) = received else {
            continue;
        };
        let query = buffer.get(..length).unwrap_or_default();
        match client.judge(query, Transport::Udp) {
            Verdict::Reply(response) => drop(socket.try_send_to(&response, from)),
            Verdict::Ignore => {}
            Verdict::Forward => {
                // At the concurrency limit, drop the query; the client retries.
                let Ok(place) = Arc::clone(&client.places).try_acquire_owned() else {
                    continue;
                };
                let (query, client) = (query.to_vec(), Arc::clone(&client));
                let socket = Arc::clone(&socket);
                in_flight.spawn(async move {
                    if let Some(response) = client.upstream.resolve(&query, Transport::Udp).await {
                        drop(socket.send_to(&response, from).await);
                    }
                    drop(place);
                });
            }
        }
    }
    in_flight.join_all().await;
}

async fn serve_tcp<K: Kernel>(listener: Arc<TcpListener>, client: Arc<Client<K>>) {
    let mut in_flight = JoinSet::new();
    loop {
        while in_flight.try_join_next().is_some() {}
        let Ok(place) = Arc::clone(&client.places).acquire_owned().await else {
            return;
        };
        let stream = match client.unless_draining(listener.accept()).await {
            None => break,
            Some(Ok((stream, _))) => stream,
            Some(Err(_)) => {
                // Out of descriptors, most likely: let others finish.
                drop(in_flight.join_next().await);
                tokio::task::yield_now().await;
                continue;
            }
        };
        let client = Arc::clone(&client);
        in_flight.spawn(async move {
            // Ignore clients that disconnect.
            drop(client.converse(stream).await);
            drop(place);
        });
    }
    in_flight.join_all().await;
}

impl<K: Kernel> Client<K> {
    async fn unless_draining<T>(&self, work: impl Future<Output = T>) -> Option<T> {
        let mut draining = self.draining.clone();
        tokio::select! {
            biased;
            _ = draining.wait_for(|draining| *draining) => None,
            done = work => Some(done),
        }
    }

    fn judge(&self, query: &[u8], transport: Transport) -> Verdict {
        let directory = Arc::clone(&self.directory.borrow());
        match super::quick::answer(query, &directory, &self.scope) {
            Some(response) => Verdict::Reply(response),
            None => judge(query, transport, &directory, &self.scope),
        }
    }

    async fn converse(&self, mut stream: TcpStream) -> io::Result<()> {
        loop {
            let query = timeout(IDLE, read_message(&mut stream)).await??;
            let response = match self.judge(&query, Transport::Tcp) {
                Verdict::Reply(response) => response,
                Verdict::Ignore => return Ok(()),
                Verdict::Forward => match self.upstream.resolve(&query, Transport::Tcp).await {
                    Some(response) => response,
                    None => return Ok(()),
                },
            };
            timeout(IDLE, write_message(&mut stream, &response)).await??;
        }
    }
}
