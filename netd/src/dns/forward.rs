//! Forwards queries for external names, unchanged, to the node's resolvers.

use std::io;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpStream, UdpSocket};
use tokio::sync::Semaphore;
use tokio::time::timeout;

use super::answer::Transport;
use crate::kernel::Kernel;
use crate::names::Ns;

/// Timeout per resolver. Clients give up after 5 s, and a second resolver must be tried before that.
const QUERY_TIMEOUT: Duration = Duration::from_secs(2);
/// Maximum number of resolvers tried, as in the C library.
const MAX_RESOLVERS: usize = 3;
/// Maximum concurrent queries on the whole node; each holds a socket.
const IN_FLIGHT: usize = 512;
const PORT: u16 = 53;
/// The TC bit in the first flags byte of the header: truncated, retry over TCP.
const TRUNCATED: u8 = 0x02;
/// The response codes SERVFAIL, NOTIMP and REFUSED.
const REFUSALS: [u8; 3] = [2, 4, 5];

/// Queries the node's resolvers from the host namespace.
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
    /// none responds, or too many queries are in flight. `servers`, if any, replace the node's resolvers.
    pub(super) async fn query(
        &self,
        servers: &[IpAddr],
        query: &[u8],
        transport: Transport,
    ) -> Option<Vec<u8>> {
        let _place = self.places.try_acquire().ok()?;
        let own = servers.iter().map(|server| SocketAddr::new(*server, PORT));
        let resolvers = match servers {
            [] => self.resolvers().await,
            _ => own.take(MAX_RESOLVERS).collect(),
        };
        let mut refusal = None;
        for resolver in resolvers {
            match self.query_one(resolver, query, transport).await {
                Ok(response) if is_refusal(&response) => refusal = Some(response),
                Ok(response) => return Some(response),
                Err(error) => tracing::debug!(%resolver, %error, "upstream DNS query failed"),
            }
        }
        refusal
    }

    /// Rereads `resolv.conf` for each query, since the node may have moved to another network.
    async fn resolvers(&self) -> Vec<SocketAddr> {
        let text = tokio::fs::read_to_string(&self.resolv_conf)
            .await
            .unwrap_or_default();
        nameservers(&text)
    }

    async fn query_one(
        &self,
        resolver: SocketAddr,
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

    async fn by_udp(&self, resolver: SocketAddr, query: &[u8]) -> io::Result<Vec<u8>> {
        let any = match resolver {
            SocketAddr::V4(_) => SocketAddr::from((Ipv4Addr::UNSPECIFIED, 0)),
            SocketAddr::V6(_) => SocketAddr::from((Ipv6Addr::UNSPECIFIED, 0)),
        };
        let socket = self
            .kernel
            .udp(&Ns::Host, any)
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

    async fn by_tcp(&self, resolver: SocketAddr, query: &[u8]) -> io::Result<Vec<u8>> {
        let stream = self
            .kernel
            .connect(&Ns::Host, resolver, QUERY_TIMEOUT)
            .await;
        let stream = stream
            .map_err(|error| error.source)?
            .ok_or(io::ErrorKind::Unsupported)?;
        let mut stream = TcpStream::from_std(stream)?;
        write_message(&mut stream, query).await?;
        read_message(&mut stream).await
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

/// Parses the nameservers of a `resolv.conf`.
fn nameservers(text: &str) -> Vec<SocketAddr> {
    text.lines()
        .filter_map(|line| line.trim().strip_prefix("nameserver"))
        .filter_map(|rest| rest.split_whitespace().next()?.parse::<IpAddr>().ok())
        .map(|address| SocketAddr::new(address, PORT))
        .take(MAX_RESOLVERS)
        .collect()
}

#[cfg(test)]
#[path = "forward_tests.rs"]
mod tests;
