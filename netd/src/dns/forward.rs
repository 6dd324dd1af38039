//! Forwards queries for external names to the node's resolvers, or to a container's own.

use std::io;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use futures_util::StreamExt;
use futures_util::stream::FuturesUnordered;
use hickory_proto::op::ResponseCode;
use skep_proto::encryption::is_public;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpStream, UdpSocket};
use tokio::sync::Semaphore;
use tokio::time::timeout;

use super::answer::{Transport, failure};
use super::{families, search};
use crate::kernel::Kernel;
use crate::names::Ns;
use crate::record::Record;

/// Timeout per resolver, as in Docker. Clients give up after 5 s.
const QUERY_TIMEOUT: Duration = Duration::from_secs(4);
/// How long a resolver may be silent before the next one is queried too.
const NEXT_AFTER: Duration = Duration::from_millis(1500);
/// Maximum number of resolvers read from resolv.conf, as in the C library.
const MAX_RESOLVERS: usize = 3;
/// Maximum concurrent queries on the whole node; each holds a socket.
const IN_FLIGHT: usize = 512;
const PORT: u16 = 53;
/// The TC bit in the first flags byte of the header: truncated, retry over TCP.
const TRUNCATED: u8 = 0x02;
/// The response codes SERVFAIL, NOTIMP and REFUSED.
const REFUSALS: [u8; 3] = [2, 4, 5];

/// A resolver, and the namespace from which it is reached.
type Server = (Ns, SocketAddr);

/// The external resolvers of one container.
pub(crate) struct Upstream<K> {
    forwarder: Arc<Forwarder<K>>,
    /// The container's namespace.
    ns: Ns,
    /// `None` for the node's resolvers.
    servers: Option<Vec<Server>>,
    /// Its own search domains; if the list is empty, the node's.
    search: Option<Vec<String>>,
}

impl<K: Kernel> Upstream<K> {
    /// A server on one of the container's networks is reached from its namespace `ns`, also without external access.
    pub(crate) fn new(forwarder: Arc<Forwarder<K>>, ns: &Ns, record: &Record) -> Self {
        let is_near = |server: &IpAddr| {
            let mut networks = record.plugs.iter().filter(|endpoint| !endpoint.ingress);
            networks.any(|endpoint| matches!(server, IpAddr::V4(server) if endpoint.address.contains(server)))
        };
        let own = record
            .servers
            .iter()
            .filter(|server| record.outside || is_near(server));
        let own = own.map(|server| {
            let from = if is_near(server) {
                ns.clone()
            } else {
                Ns::Host
            };
            (from, SocketAddr::new(*server, PORT))
        });
        let uses_nodes = record.outside && record.servers.is_empty();
        Self {
            forwarder,
            ns: ns.clone(),
            servers: (!uses_nodes).then(|| own.collect()),
            search: record.search.clone(),
        }
    }

    /// Returns the response to a query for an external name.
    pub(super) async fn resolve(&self, query: &[u8], transport: Transport) -> Option<Vec<u8>> {
        let response = self.forward(query, transport).await?;
        if self.needs_ipv6(query, &response, transport).await {
            return failure(query, ResponseCode::NoError);
        }
        Some(response)
    }

    /// Whether a response has IPv4 addresses that the node has no route to, for a name that the container reaches by IPv6.
    async fn needs_ipv6(&self, query: &[u8], response: &[u8], transport: Transport) -> bool {
        let Some(for_ipv6) = families::for_ipv6(query) else {
            return false;
        };
        // A private address may be on one of the container's networks, or be the verdict of a block list.
        let ipv4 = families::addresses(response);
        if ipv4.is_empty()
            || !ipv4.iter().all(|address| is_public(*address))
            || self.forwarder.routes_any(&Ns::Host, &ipv4).await
        {
            return false;
        }

        let response = self.forward(&for_ipv6, transport).await;
        let ipv6 = families::addresses(&response.unwrap_or_default());
        self.forwarder.routes_any(&Ns::Host, &ipv6).await
            && self.forwarder.routes_any(&self.ns, &ipv6).await
    }

    async fn forward(&self, query: &[u8], transport: Transport) -> Option<Vec<u8>> {
        if self.servers.as_ref().is_some_and(Vec::is_empty) {
            return failure(query, ResponseCode::NXDomain);
        }
        let servers = match &self.servers {
            Some(own) => own.clone(),
            None => nameservers(&self.forwarder.resolv_conf().await)
                .into_iter()
                .map(|at| (Ns::Host, at))
                .collect(),
        };
        let Some(response) = self.forwarder.query(&servers, query, transport).await else {
            return failure(query, ResponseCode::ServFail);
        };
        if search::has_answers(&response) || !search::applies(query) {
            return Some(response);
        }
        let domains = match &self.search {
            Some(own) if own.is_empty() => search::domains(&self.forwarder.resolv_conf().await),
            own => own.clone().unwrap_or_default(),
        };
        let domains = domains.iter().filter(|domain| *domain != ".");
        let queries: Vec<_> = domains
            .filter_map(|domain| search::in_domain(query, domain))
            .collect();
        for longer in queries {
            let Some(found) = self.forwarder.query(&servers, &longer, transport).await else {
                break;
            };
            if let Some(alias) = search::as_alias(query, &found, transport) {
                return Some(alias);
            }
        }
        Some(response)
    }
}

/// Queries resolvers for all containers of the node.
pub(crate) struct Forwarder<K> {
    kernel: Arc<K>,
    resolv_conf: PathBuf,
    places: Semaphore,
}

impl<K: Kernel> Forwarder<K> {
    pub(crate) fn new(kernel: Arc<K>, resolv_conf: PathBuf) -> Self {
        Self {
            kernel,
            resolv_conf,
            places: Semaphore::new(IN_FLIGHT),
        }
    }

    /// Returns the first response that is not a refusal, or else a refusal. Returns `None` if there is no resolver,
    /// none responds, or too many queries are in flight.
    async fn query(
        &self,
        servers: &[Server],
        query: &[u8],
        transport: Transport,
    ) -> Option<Vec<u8>> {
        let _place = self.places.try_acquire().ok()?;
        let (mut servers, mut asked, mut refusal) = (servers.iter(), FuturesUnordered::new(), None);
        loop {
            if let Some(server) = servers.next() {
                asked.push(self.query_one(server, query, transport));
            }
            match timeout(NEXT_AFTER, asked.next()).await {
                Ok(None) => return refusal,
                Ok(Some(Ok(response))) if is_refusal(&response) => refusal = Some(response),
                Ok(Some(Ok(response))) => return Some(response),
                Ok(Some(Err(error))) => tracing::debug!(%error, "upstream DNS query failed"),
                Err(_) => {}
            }
        }
    }

    /// Whether a namespace has a route to one of some addresses. No packet is sent.
    async fn routes_any(&self, ns: &Ns, addresses: &[IpAddr]) -> bool {
        for address in addresses {
            let to = SocketAddr::new(*address, PORT);
            let socket = self.kernel.udp(ns, any_address_for(&to)).await;
            if matches!(socket, Ok(Some(socket)) if socket.connect(to).is_ok()) {
                return true;
            }
        }
        false
    }

    /// Rereads `resolv.conf` for each query, since the node may have moved to another network.
    async fn resolv_conf(&self) -> String {
        tokio::fs::read_to_string(&self.resolv_conf)
            .await
            .unwrap_or_default()
    }

    async fn query_one(
        &self,
        resolver: &Server,
        query: &[u8],
        transport: Transport,
    ) -> io::Result<Vec<u8>> {
        let response = timeout(QUERY_TIMEOUT, self.by_udp(resolver, query)).await??;
        let cut = response.get(2).is_some_and(|flags| flags & TRUNCATED != 0);
        if cut && transport == Transport::Tcp {
            return timeout(QUERY_TIMEOUT, self.by_tcp(resolver, query)).await?;
        }
        Ok(response)
    }

    async fn by_udp(&self, (ns, resolver): &Server, query: &[u8]) -> io::Result<Vec<u8>> {
        let socket = self
            .kernel
            .udp(ns, any_address_for(resolver))
            .await
            .map_err(|error| error.source)?;
        let socket = UdpSocket::from_std(socket.ok_or(io::ErrorKind::Unsupported)?)?;
        socket.connect(resolver).await?;
        socket.send(query).await?;
        let mut response = vec![0; usize::from(u16::MAX)];
        loop {
            let length = socket.recv(&mut response).await?;
            // Check the query id, so that a spoofer must guess it as well as the port.
            if length >= 12 && response.get(..2) == query.get(..2) {
                response.truncate(length);
                return Ok(response);
            }
        }
    }

    async fn by_tcp(&self, (ns, resolver): &Server, query: &[u8]) -> io::Result<Vec<u8>> {
        let stream = self.kernel.connect(ns, *resolver, QUERY_TIMEOUT).await;
        let stream = stream
            .map_err(|error| error.source)?
            .ok_or(io::ErrorKind::Unsupported)?;
        let mut stream = TcpStream::from_std(stream)?;
        write_message(&mut stream, query).await?;
        read_message(&mut stream).await
    }
}

/// Returns the address to bind for talking to `peer`.
fn any_address_for(peer: &SocketAddr) -> SocketAddr {
    match peer {
        SocketAddr::V4(_) => (Ipv4Addr::UNSPECIFIED, 0).into(),
        SocketAddr::V6(_) => (Ipv6Addr::UNSPECIFIED, 0).into(),
    }
}

/// Returns whether this is a failure after which the next resolver should be tried. The C library would do that itself,
/// but a container has only our resolver.
fn is_refusal(response: &[u8]) -> bool {
    response
        .get(3)
        .is_some_and(|flags| REFUSALS.contains(&(flags & 0x0f)))
}

/// Reads a DNS-over-TCP message, which has a two-byte length prefix.
pub(super) async fn read_message(stream: &mut TcpStream) -> io::Result<Vec<u8>> {
    let length = stream.read_u16().await?;
    let mut bytes = vec![0; usize::from(length)];
    stream.read_exact(&mut bytes).await?;
    Ok(bytes)
}

/// Writes a DNS-over-TCP message.
pub(super) async fn write_message(stream: &mut TcpStream, bytes: &[u8]) -> io::Result<()> {
    let length = u16::try_from(bytes.len()).map_err(|_| io::ErrorKind::InvalidData)?;
    let mut framed = length.to_be_bytes().to_vec();
    framed.extend_from_slice(bytes);
    stream.write_all(&framed).await
}

/// Parses the nameservers of a `resolv.conf`. Without any, the C library asks the machine itself.
fn nameservers(text: &str) -> Vec<SocketAddr> {
    let lines = text
        .lines()
        .filter_map(|line| line.trim().strip_prefix("nameserver"));
    let found = lines.filter_map(|rest| nameserver(rest.split_whitespace().next()?));
    let found: Vec<_> = found.take(MAX_RESOLVERS).collect();
    match found.is_empty() {
        true => vec![(Ipv4Addr::LOCALHOST, PORT).into()],
        false => found,
    }
}

/// Parses an address. A link-local one names its interface, as in `fe80::1%eth0`.
fn nameserver(text: &str) -> Option<SocketAddr> {
    let Some((address, zone)) = text.split_once('%') else {
        return Some(SocketAddr::new(text.parse::<IpAddr>().ok()?, PORT));
    };
    let index = zone
        .parse()
        .or_else(|_| nix::net::if_::if_nametoindex(zone))
        .ok()?;
    Some(std::net::SocketAddrV6::new(address.parse().ok()?, PORT, 0, index).into())
}

#[cfg(test)]
mod tests;
