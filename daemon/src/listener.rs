//! The mutual TLS listener for other nodes.

use std::io;
use std::net::SocketAddr;
use std::time::{Duration, Instant};

use anyhow::Context;
use futures_util::StreamExt;
use rustix::net::sockopt;
use skep_proto::channel::{self, Identity};
use tokio::net::{TcpListener, TcpSocket};
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;
use tokio_util::sync::CancellationToken;
use tonic::service::Routes;

/// How long to wait for an address to be released, and how often to retry the bind.
const REBIND_TIMEOUT: Duration = Duration::from_secs(10);
const REBIND_INTERVAL: Duration = Duration::from_millis(20);
/// Listen backlog, the same as for the other listeners.
const BACKLOG: u32 = 1024;
/// The pause after a failed `accept`, such as when the daemon is out of file descriptors.
pub const ACCEPT_RETRY: Duration = Duration::from_millis(100);

/// Listens for other nodes.
///
/// # Errors
/// Fails if the address cannot be bound.
pub async fn listen(address: SocketAddr) -> anyhow::Result<TcpListener> {
    let listener = TcpListener::bind(address).await;
    listener.with_context(|| taken(address))
}

fn taken(address: SocketAddr) -> String {
    format!("cannot listen on {address} for other nodes; choose another port with --control-port")
}

/// Like `listen`, for a node that has listened on this address before. Binds even if the machine does not have the
/// address yet: after a power failure the network may take longer to come up than systemd keeps restarting a failing
/// daemon.
///
/// # Errors
/// Fails if the address cannot be bound.
pub fn listen_again(address: SocketAddr) -> anyhow::Result<TcpListener> {
    bind_freely(address).with_context(|| taken(address))
}

/// Listens on an address that the machine need not have yet.
pub fn bind_freely(address: SocketAddr) -> io::Result<TcpListener> {
    let socket = match address {
        SocketAddr::V4(_) => TcpSocket::new_v4()?,
        SocketAddr::V6(_) => TcpSocket::new_v6()?,
    };
    socket.set_reuseaddr(true)?;
    match address {
        SocketAddr::V4(_) => sockopt::set_ip_freebind(&socket, true)?,
        SocketAddr::V6(_) => sockopt::set_ipv6_freebind(&socket, true)?,
    }
    socket.bind(address)?;
    socket.listen(BACKLOG)
}

/// Like `listen_again`, but retries while a listener that has just stopped still holds the address.
///
/// # Errors
/// Fails if the address is still in use after ten seconds.
pub async fn listen_soon(address: SocketAddr) -> anyhow::Result<TcpListener> {
    let deadline = Instant::now() + REBIND_TIMEOUT;
    loop {
        match listen_again(address) {
            Err(_) if Instant::now() < deadline => tokio::time::sleep(REBIND_INTERVAL).await,
            other => return other,
        }
    }
}

/// The listener for other nodes. Its routes can be replaced without refusing any connection.
pub struct NodeListener {
    listener: std::net::TcpListener,
    open: CancellationToken,
}

impl NodeListener {
    /// Creates a listener without routes; connections wait in the backlog.
    ///
    /// # Errors
    /// Fails if the socket cannot be detached from the runtime.
    pub fn new(listener: TcpListener) -> anyhow::Result<Self> {
        Ok(Self {
            listener: listener
                .into_std()
                .context("cannot take over the listening socket")?,
            open: CancellationToken::new(),
        })
    }

    /// Replaces the socket, from the next call of `serve` on.
    pub(crate) fn rebind(&mut self, listener: TcpListener) -> anyhow::Result<()> {
        self.listener = Self::new(listener)?.listener;
        Ok(())
    }

    /// Serves `routes` until `stop` is cancelled. Calls in progress finish on the previous routes, and their clients
    /// are told to reconnect.
    ///
    /// # Errors
    /// Fails if this node's certificate is unusable or no file descriptor is available.
    pub fn serve(
        &mut self,
        identity: &Identity,
        routes: Routes,
        stop: &CancellationToken,
    ) -> anyhow::Result<()> {
        let listener = self.listener.try_clone().and_then(TcpListener::from_std);
        let listener = listener.context("cannot serve other nodes")?;
        let mut incoming = channel::accept(listener, identity)?;
        let server = channel::server().add_routes(routes);
        let open = stop.child_token();
        let (until, closed) = (open.clone(), open.clone().cancelled_owned());
        let (sender, accepted) = mpsc::channel(1);
        // A server that is shutting down holds its connection stream until its calls finish, so new connections would
        // go unanswered.
        tokio::spawn(until.run_until_cancelled_owned(async move {
            while let Some(connection) = incoming.next().await {
                if sender.send(connection).await.is_err() {
                    return;
                }
            }
        }));
        tokio::spawn(async move {
            let accepted = ReceiverStream::new(accepted);
            let served = server.serve_with_incoming_shutdown(accepted, closed).await;
            if let Err(error) = served {
                tracing::error!(%error, "the listener failed: this node cannot be reached by other nodes");
            }
        });
        std::mem::replace(&mut self.open, open).cancel();
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn a_node_can_listen_before_its_address_is_assigned() {
        let address: SocketAddr = "192.0.2.1:0".parse().unwrap();
        assert!(listen(address).await.is_err());
        let listener = listen_again(address).unwrap();
        assert_eq!(listener.local_addr().unwrap().ip(), address.ip());
    }
}
