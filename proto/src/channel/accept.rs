//! Accepts connections, runs their TLS handshakes concurrently, and passes them to the server.

use std::collections::VecDeque;
use std::io;
use std::net::{IpAddr, SocketAddr};
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;

use futures_util::Stream;
use rustls::ServerConfig;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::{Semaphore, mpsc};
use tokio::task::{AbortHandle, JoinSet};
use tokio::time::{sleep, timeout};
use tokio_rustls::TlsAcceptor;
use tokio_rustls::server::TlsStream;
use tonic::transport::server::Connected;

use super::anonymous::{AnonymousConnections, AnonymousPermit};
use super::identity::{Identity, IdentityError};
use super::peer::Peer;
use super::stamp::Stamp;
use super::verify::ClientVerifier;
use super::{CONNECTION_WINDOW, KEEPALIVE, KEEPALIVE_TIMEOUT, STREAM_WINDOW, provider};

/// Maximum concurrent handshakes; further connections wait in the kernel's accept queue.
const MAX_HANDSHAKES: usize = 1024;
/// Maximum concurrent handshakes per address. Beyond it the oldest is aborted, so silent clients cannot block others.
const MAX_HANDSHAKES_PER_IP: usize = 256;
/// Timeout for a handshake.
const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(5);
/// Maximum number of established connections queued for the server.
const BACKLOG: usize = 64;
/// Pause after a failed accept, such as when there are no more file descriptors.
const ACCEPT_PAUSE: Duration = Duration::from_millis(50);

/// The connection of a request, stored in the extensions of every request.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Connection {
    /// The remote address.
    pub remote: SocketAddr,
    /// The caller's identity; `None` if it presented no certificate.
    pub peer: Option<Peer>,
    /// The cluster state at which its certificate was signed; `None` if the certificate does not say.
    pub stamp: Option<Stamp>,
}

/// A connection whose handshake is done.
#[derive(Debug)]
pub struct Accepted {
    stream: TlsStream<TcpStream>,
    connection: Connection,
    /// The permit of a connection without a certificate, released when it closes.
    _place: Option<AnonymousPermit>,
}

impl Connected for Accepted {
    type ConnectInfo = Connection;

    fn connect_info(&self) -> Connection {
        self.connection
    }
}

/// The stream of accepted connections, for `serve_with_incoming`. Dropping it stops accepting.
#[derive(Debug)]
pub struct Incoming {
    accepted: mpsc::Receiver<io::Result<Accepted>>,
    /// The accept loop, aborted on drop.
    _accepting: JoinSet<()>,
}

impl Stream for Incoming {
    type Item = io::Result<Accepted>;

    fn poll_next(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Option<Self::Item>> {
        self.accepted.poll_recv(context)
    }
}

/// Accepts cluster nodes, and callers without a certificate, on `listener`.
///
/// # Errors
/// Fails if `identity` cannot be used for a server.
pub fn accept(listener: TcpListener, identity: &Identity) -> Result<Incoming, IdentityError> {
    let acceptor = TlsAcceptor::from(Arc::new(server_config(identity)?));
    let (sender, accepted) = mpsc::channel(BACKLOG);
    let mut accepting = JoinSet::new();
    accepting.spawn(accept_all(listener, acceptor, sender));
    Ok(Incoming {
        accepted,
        _accepting: accepting,
    })
}

/// A server with this crate's keepalive and windows.
pub fn server() -> tonic::transport::Server {
    tonic::transport::Server::builder()
        .http2_keepalive_interval(Some(KEEPALIVE))
        .http2_keepalive_timeout(Some(KEEPALIVE_TIMEOUT))
        .initial_stream_window_size(STREAM_WINDOW)
        .initial_connection_window_size(CONNECTION_WINDOW)
}

/// Session resumption is disabled: every connection presents its certificate, so a ticket cannot readmit a removed node
/// or an old root.
fn server_config(identity: &Identity) -> Result<ServerConfig, IdentityError> {
    let mut config = ServerConfig::builder_with_provider(provider())
        .with_protocol_versions(&[&rustls::version::TLS13])
        .map_err(|error| IdentityError::Key(error.to_string()))?
        .with_client_cert_verifier(Arc::new(ClientVerifier(identity.clone())))
        .with_cert_resolver(Arc::new(identity.clone()));
    config.alpn_protocols = vec![b"h2".to_vec()];
    config.send_tls13_tickets = 0;
    config.session_storage = Arc::new(rustls::server::NoServerSessionStorage {});
    Ok(config)
}

async fn accept_all(
    listener: TcpListener,
    acceptor: TlsAcceptor,
    sender: mpsc::Sender<io::Result<Accepted>>,
) {
    let (permits, anonymous) = (
        Arc::new(Semaphore::new(MAX_HANDSHAKES)),
        AnonymousConnections::default(),
    );
    let (mut handshakes, mut in_flight) = (JoinSet::new(), VecDeque::new());
    while !sender.is_closed() {
        while handshakes.try_join_next().is_some() {}
        let Ok(permit) = Arc::clone(&permits).acquire_owned().await else {
            return;
        };
        let accepted = tokio::select! {
            accepted = listener.accept() => accepted,
            () = sender.closed() => return,
        };
        match accepted {
            Ok((stream, remote)) => {
                abort_oldest(&mut in_flight, remote.ip());
                let (acceptor, sender) = (acceptor.clone(), sender.clone());
                let anonymous = anonymous.clone();
                let handshake_task = handshakes.spawn(async move {
                    let result = handshake(acceptor, stream, remote, &anonymous);
                    match timeout(HANDSHAKE_TIMEOUT, result).await {
                        // If the server is gone, the connection is dropped.
                        Ok(Ok(accepted)) => drop(sender.send(Ok(accepted)).await),
                        Ok(Err(error)) => {
                            tracing::debug!(peer.address = %remote, %error, "refused a connection");
                        }
                        Err(_) => {
                            tracing::debug!(peer.address = %remote, "TLS handshake timed out");
                        }
                    }
                    // The permit is held until the connection is queued for the server, which also bounds waiting
                    // connections.
                    drop(permit);
                });
                in_flight.push_back((remote.ip(), handshake_task));
            }
            Err(error) => {
                tracing::warn!(%error, "cannot accept a connection; trying again");
                sleep(ACCEPT_PAUSE).await;
            }
        }
    }
}

/// Aborts the oldest handshake of an address that is at its limit. `in_flight` holds all handshakes, oldest first.
fn abort_oldest(in_flight: &mut VecDeque<(IpAddr, AbortHandle)>, from: IpAddr) {
    in_flight.retain(|(_, handshake_task)| !handshake_task.is_finished());
    let own = in_flight.iter().filter(|(address, _)| *address == from);
    if own.count() < MAX_HANDSHAKES_PER_IP {
        return;
    }
    let oldest = in_flight.iter().position(|(address, _)| *address == from);
    if let Some((_, handshake_task)) = oldest.and_then(|at| in_flight.remove(at)) {
        handshake_task.abort();
    }
}

async fn handshake(
    acceptor: TlsAcceptor,
    stream: TcpStream,
    remote: SocketAddr,
    anonymous: &AnonymousConnections,
) -> io::Result<Accepted> {
    stream.set_nodelay(true)?;
    let stream = acceptor.accept(stream).await?;
    let (_, session) = stream.get_ref();
    let own = session.peer_certificates().and_then(|chain| chain.first());
    let stamp = own.and_then(|own| Stamp::of_certificate(own));
    let peer = own
        .map(|own| Peer::of_certificate(own))
        .transpose()
        .map_err(io::Error::other)?;
    let place = match peer {
        Some(_) => None,
        None => {
            let place = anonymous.place(remote.ip());
            let many =
                || io::Error::other("too many connections without a certificate from this address");
            Some(place.ok_or_else(many)?)
        }
    };
    Ok(Accepted {
        stream,
        _place: place,
        connection: Connection {
            // A listener on [::] sees IPv4 callers as ::ffff:192.0.2.1, which is not a usable node address.
            remote: SocketAddr::new(remote.ip().to_canonical(), remote.port()),
            peer,
            stamp,
        },
    })
}

impl AsyncRead for Accepted {
    fn poll_read(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_read(context, buffer)
    }
}

impl AsyncWrite for Accepted {
    fn poll_write(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.stream).poll_write(context, bytes)
    }

    /// Without this, each HTTP/2 frame header would be a separate TLS record and packet.
    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        slices: &[io::IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.stream).poll_write_vectored(context, slices)
    }

    fn is_write_vectored(&self) -> bool {
        self.stream.is_write_vectored()
    }

    fn poll_flush(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_flush(context)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_shutdown(context)
    }
}
