//! The sockets of one container's resolver and the tasks that serve them.

use std::io;
use std::net::SocketAddr;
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
    _tasks: JoinSet<()>,
}

/// The container that a resolver serves.
struct Client<K> {
    scope: Vec<NetworkId>,
    directory: watch::Receiver<Arc<Directory>>,
    upstream: Upstream<K>,
    places: Arc<Semaphore>,
}

/// Starts a resolver in a container's namespace. Returns `None` if the kernel has no real sockets.
pub(crate) async fn serve<K: Kernel>(
    kernel: &K,
    ns: &Ns,
    scope: Vec<NetworkId>,
    directory: watch::Receiver<Arc<Directory>>,
    upstream: Upstream<K>,
) -> Result<Option<Resolver>, KernelError> {
    let failed =
        |error: io::Error| KernelError::new(format!("start the DNS server in {ns}"), error);
    let (fixed, any) = (
        SocketAddr::from((RESOLVER, PORT)),
        SocketAddr::from((RESOLVER, 0)),
    );
    let udp = match kernel.udp(ns, fixed).await {
        Err(_) => kernel.udp(ns, any).await?,
        bound => bound?,
    };
    let tcp = match kernel.tcp(ns, fixed).await {
        Err(_) => kernel.tcp(ns, any).await?,
        bound => bound?,
    };
    let (Some(udp), Some(tcp)) = (udp, tcp) else {
        return Ok(None);
    };
    let udp = UdpSocket::from_std(udp).map_err(failed)?;
    let tcp = TcpListener::from_std(tcp).map_err(failed)?;
    let ports = (
        udp.local_addr().map_err(failed)?.port(),
        tcp.local_addr().map_err(failed)?.port(),
    );
    let permits = Arc::new(Semaphore::new(IN_FLIGHT));
    let client = Arc::new(Client {
        scope,
        directory,
        upstream,
        places: permits,
    });
    let mut tasks = JoinSet::new();
    tasks.spawn(serve_udp(Arc::new(udp), Arc::clone(&client)));
    tasks.spawn(serve_tcp(tcp, client));
    Ok(Some(Resolver {
        ports,
        _tasks: tasks,
    }))
}

async fn serve_udp<K: Kernel>(socket: Arc<UdpSocket>, client: Arc<Client<K>>) {
    let mut in_flight = JoinSet::new();
    let mut buffer = vec![0; MAX_QUERY_LEN];
    loop {
        while in_flight.try_join_next().is_some() {}
        // An error here is an ICMP report about an earlier, undelivered response.
        let Ok((length, from)) = socket.recv_from(&mut buffer).await else {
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
}

async fn serve_tcp<K: Kernel>(listener: TcpListener, client: Arc<Client<K>>) {
    let mut in_flight = JoinSet::new();
    loop {
        while in_flight.try_join_next().is_some() {}
        let Ok(place) = Arc::clone(&client.places).acquire_owned().await else {
            return;
        };
        let stream = match listener.accept().await {
            Ok((stream, _)) => stream,
            Err(_) => {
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
}

impl<K: Kernel> Client<K> {
    fn judge(&self, query: &[u8], transport: Transport) -> Verdict {
        let directory = Arc::clone(&self.directory.borrow());
        judge(query, transport, &directory, &self.scope)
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
