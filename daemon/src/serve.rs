//! The daemon's two listeners: a Unix socket for users, and mutual TLS for other nodes.

use std::convert::Infallible;
use std::fs;
use std::io;
use std::marker::PhantomData;
use std::net::SocketAddr;
use std::os::unix::fs::PermissionsExt;
use std::path::Path;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context as Polling, Poll};
use std::time::{Duration, Instant};

use anyhow::Context;
use futures_util::StreamExt;
use rustix::net::sockopt;
use skep_manager::control::Control;
use skep_proto::channel::{self, Identity};
use skep_proto::wire::v1::control_server::ControlServer;
use skep_proto::wire::v1::drills_server::DrillsServer;
use skep_proto::wire::v1::images_server::ImagesServer;
use skep_proto::wire::v1::local_server::LocalServer;
use skep_proto::wire::v1::tokens_server::TokensServer;
use skep_proto::wire::v1::volumes_server::VolumesServer;
use skep_worker::resources::hostname;
use tokio::net::{TcpListener, TcpSocket, UnixListener};
use tokio::signal::unix::{SignalKind, signal};
use tokio::sync::mpsc;
use tokio_stream::wrappers::{ReceiverStream, UnixListenerStream};
use tokio_util::sync::CancellationToken;
use tonic::Status;
use tonic::body::Body;
use tonic::codegen::Service;
use tonic::codegen::http::{Request, Response};
use tonic::server::NamedService;
use tonic::service::Routes;
use tonic::transport::Server;

use super::caller::{self, ClientConnection};
use super::config::Config;
use super::images::ImagesService;
use super::local::LocalService;
use super::lock;
use super::metrics;
use super::node::Node;
use super::notify::Notifier;
use super::shutdown::ShutdownScope;
use super::streams::{ContainersService, RelayService};
use super::volumes::VolumesService;

/// How long to wait for an address to be released, and how often to retry the bind.
const REBIND_TIMEOUT: Duration = Duration::from_secs(10);
const REBIND_INTERVAL: Duration = Duration::from_millis(20);
/// Listen backlog, the same as for the other listeners.
const BACKLOG: u32 = 1024;

/// Runs the daemon until it gets a stop signal or hits a fatal error.
///
/// # Errors
/// Fails if the daemon cannot start, or with the fatal error.
pub async fn serve(config: Config) -> anyhow::Result<()> {
    let _lock = lock::take(&config.data_root)?;
    let listener = socket(&config.socket)?;
    let path = config.socket.clone();
    let watched = config.metrics;
    let node = Node::open(config).await?;
    let stop = CancellationToken::new();
    let routes = Routes::new(LocalServer::new(LocalService::new(node.clone())))
        .add_service(ImagesServer::new(ImagesService::new(node.clone())))
        .add_service(VolumesServer::new(VolumesService::new(node.clone())))
        .add_service(ManagerProxy::<ControlServer<Control>>::new(&node))
        .add_service(ManagerProxy::<TokensServer<Control>>::new(&node))
        .add_service(ManagerProxy::<DrillsServer<Control>>::new(&node))
        .add_service(ContainersService(node.streams()))
        .add_service(RelayService(node.streams()));
    let visitors = UnixListenerStream::new(listener)
        .map(|stream| Ok::<_, std::io::Error>(ClientConnection::new(stream?, &hostname().into())));
    let users = Server::builder()
        .add_routes(routes)
        .serve_with_incoming_shutdown(visitors, stop.clone().cancelled_owned());
    let users = tokio::spawn(users);
    if let Some(address) = watched {
        let address = metrics::serve(address, node.clone(), stop.clone()).await?;
        tracing::info!(%address, "serving metrics");
    }
    tracing::info!(socket = %path.display(), "the daemon is ready");
    let notifier = Notifier::from_environment();
    notifier.ready();
    let alive = tokio::spawn(notifier.clone().keep_alive());
    let fatal = wait_for_shutdown(&node).await?;
    let stops = ShutdownScope::now().await;
    notifier.stopping();
    node.hand_over().await;
    stop.cancel();
    node.stop(stops).await;
    users.abort();
    alive.abort();
    if let Err(error) = fs::remove_file(&path) {
        tracing::debug!(%error, "the socket was already removed");
    }
    fatal.map_or(Ok(()), |reason| Err(anyhow::anyhow!(reason)))
}

/// Waits for SIGTERM, SIGINT or a fatal error, and returns the error if there is one.
async fn wait_for_shutdown(node: &Arc<Node>) -> anyhow::Result<Option<String>> {
    let mut terminate =
        signal(SignalKind::terminate()).context("cannot install the SIGTERM handler")?;
    let mut interrupt =
        signal(SignalKind::interrupt()).context("cannot install the SIGINT handler")?;
    Ok(tokio::select! {
        _ = terminate.recv() => None,
        _ = interrupt.recv() => None,
        reason = node.fatal() => Some(reason),
    })
}

/// Listens on the Unix socket, replacing a stale one left by a killed daemon. The data root lock excludes a daemon with
/// the same data root; one with another data root is detected by connecting to it.
fn socket(path: &Path) -> anyhow::Result<UnixListener> {
    if let Some(directory) = path.parent() {
        fs::create_dir_all(directory)
            .with_context(|| format!("cannot create {}", directory.display()))?;
    }
    if std::os::unix::net::UnixStream::connect(path).is_ok() {
        anyhow::bail!(
            "another daemon is listening on {}; stop it first, or choose another --host and --exec-root",
            path.display()
        );
    }
    if let Err(error) = fs::remove_file(path)
        && error.kind() != std::io::ErrorKind::NotFound
    {
        return Err(error).with_context(|| format!("cannot replace {}", path.display()));
    }
    let listener =
        UnixListener::bind(path).with_context(|| format!("cannot listen on {}", path.display()))?;
    fs::set_permissions(path, fs::Permissions::from_mode(0o660))
        .with_context(|| format!("cannot set the mode of {}", path.display()))?;
    Ok(listener)
}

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
    let listener = || -> io::Result<TcpListener> {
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
    };
    listener().with_context(|| taken(address))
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

/// Serves the cluster's gRPC service `N` on the Unix socket by forwarding to this node's manager, if it has one.
struct ManagerProxy<N> {
    node: Arc<Node>,
    name: PhantomData<fn() -> N>,
}

impl<N> ManagerProxy<N> {
    fn new(node: &Arc<Node>) -> Self {
        Self {
            node: node.clone(),
            name: PhantomData,
        }
    }
}

impl<N> Clone for ManagerProxy<N> {
    fn clone(&self) -> Self {
        Self::new(&self.node)
    }
}

impl<N: NamedService> NamedService for ManagerProxy<N> {
    const NAME: &'static str = N::NAME;
}

impl<N> Service<Request<Body>> for ManagerProxy<N> {
    type Response = Response<Body>;
    type Error = Infallible;
    type Future = Pin<Box<dyn Future<Output = Result<Response<Body>, Infallible>> + Send>>;

    fn poll_ready(&mut self, _: &mut Polling<'_>) -> Poll<Result<(), Infallible>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, mut request: Request<Body>) -> Self::Future {
        let node = self.node.clone();
        Box::pin(async move {
            caller::name(&mut request).await;
            match node.user_door().await {
                Ok(mut door) => door.call(request).await,
                Err(reason) => Ok(Status::failed_precondition(reason).into_http()),
            }
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn a_node_listens_again_before_its_machine_has_the_address() {
        let address: SocketAddr = "192.0.2.1:0".parse().unwrap();
        assert!(listen(address).await.is_err());
        let listener = listen_again(address).unwrap();
        assert_eq!(listener.local_addr().unwrap().ip(), address.ip());
    }
}
