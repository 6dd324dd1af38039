//! The daemon's two doors: a socket for users, and mutual TLS for other nodes.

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

use super::caller::{self, Visitor};
use super::config::Config;
use super::halt::Stops;
use super::images::ImagesDoor;
use super::local::LocalDoor;
use super::lock;
use super::metrics;
use super::node::Node;
use super::notify::Notifier;
use super::streams::{ContainersDoor, RelayDoor};
use super::volumes::VolumesDoor;

/// An address is let go of within this time, and asked for so often.
const LET_GO: Duration = Duration::from_secs(10);
const PACE: Duration = Duration::from_millis(20);
/// Connections that wait in the kernel, as many as elsewhere.
const BACKLOG: u32 = 1024;

/// Runs the daemon until it is told to stop, or cannot go on.
///
/// # Errors
/// What keeps it from starting or from going on.
pub async fn serve(config: Config) -> anyhow::Result<()> {
    let _lock = lock::take(&config.data_root)?;
    let listener = socket(&config.socket)?;
    let path = config.socket.clone();
    let watched = config.metrics;
    let node = Node::open(config).await?;
    let stop = CancellationToken::new();
    let routes = Routes::new(LocalServer::new(LocalDoor::new(node.clone())))
        .add_service(ImagesServer::new(ImagesDoor::new(node.clone())))
        .add_service(VolumesServer::new(VolumesDoor::new(node.clone())))
        .add_service(UserDoor::<ControlServer<Control>>::new(&node))
        .add_service(UserDoor::<TokensServer<Control>>::new(&node))
        .add_service(UserDoor::<DrillsServer<Control>>::new(&node))
        .add_service(ContainersDoor(node.streams()))
        .add_service(RelayDoor(node.streams()));
    let visitors = UnixListenerStream::new(listener)
        .map(|stream| Ok::<_, std::io::Error>(Visitor::new(stream?, &hostname().into())));
    let users = Server::builder()
        .add_routes(routes)
        .serve_with_incoming_shutdown(visitors, stop.clone().cancelled_owned());
    let users = tokio::spawn(users);
    if let Some(address) = watched {
        let address = metrics::serve(address, node.clone(), stop.clone()).await?;
        tracing::info!(%address, "metrics are served");
    }
    tracing::info!(socket = %path.display(), "the daemon is ready");
    let notifier = Notifier::from_environment();
    notifier.ready();
    let alive = tokio::spawn(notifier.clone().keep_alive());
    let fatal = until_told(&node).await?;
    let stops = Stops::now().await;
    notifier.stopping();
    node.hand_over().await;
    stop.cancel();
    node.stop(stops).await;
    users.abort();
    alive.abort();
    if let Err(error) = fs::remove_file(&path) {
        tracing::debug!(%error, "the socket was gone already");
    }
    fatal.map_or(Ok(()), |reason| Err(anyhow::anyhow!(reason)))
}

/// Waits for SIGTERM or SIGINT, or for a reason that the daemon cannot go on.
async fn until_told(node: &Arc<Node>) -> anyhow::Result<Option<String>> {
    let mut terminate = signal(SignalKind::terminate()).context("cannot wait for SIGTERM")?;
    let mut interrupt = signal(SignalKind::interrupt()).context("cannot wait for SIGINT")?;
    Ok(tokio::select! {
        _ = terminate.recv() => None,
        _ = interrupt.recv() => None,
        reason = node.fatal() => Some(reason),
    })
}

/// Listens on the socket, in place of one that a killed daemon left. The lock on the data root is held: no
/// other daemon of ours listens there, and one with another data root would still answer.
fn socket(path: &Path) -> anyhow::Result<UnixListener> {
    if let Some(directory) = path.parent() {
        fs::create_dir_all(directory)
            .with_context(|| format!("cannot make {}", directory.display()))?;
    }
    if std::os::unix::net::UnixStream::connect(path).is_ok() {
        anyhow::bail!(
            "another daemon listens on {}; stop it first, or choose another --host and --exec-root",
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
/// Names the address that is taken.
pub async fn listen(address: SocketAddr) -> anyhow::Result<TcpListener> {
    let listener = TcpListener::bind(address).await;
    listener.with_context(|| taken(address))
}

fn taken(address: SocketAddr) -> String {
    format!("cannot listen on {address} for other nodes; choose another port with --control-port")
}

/// The same on a node that listened there before. Its machine may not have the address just now: after a power cut the
/// network may take longer than systemd goes on starting a daemon that fails.
///
/// # Errors
/// As there.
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

/// The same where one that just ended may not have let go of the address yet.
///
/// # Errors
/// Names the address that is still taken after ten seconds.
pub async fn listen_soon(address: SocketAddr) -> anyhow::Result<TcpListener> {
    let deadline = Instant::now() + LET_GO;
    loop {
        match listen_again(address) {
            Err(_) if Instant::now() < deadline => tokio::time::sleep(PACE).await,
            other => return other,
        }
    }
}

/// This node's door for others. What is behind it can be replaced: nobody who knocks meanwhile is turned away.
pub struct Door {
    listener: std::net::TcpListener,
    open: CancellationToken,
}

impl Door {
    /// A door that nothing is behind yet: who knocks waits.
    ///
    /// # Errors
    /// What the system says.
    pub fn new(listener: TcpListener) -> anyhow::Result<Self> {
        Ok(Self {
            listener: listener.into_std().context("cannot keep the listener")?,
            open: CancellationToken::new(),
        })
    }

    /// Serves `routes` from now on, until `stop`. Calls under way go on behind what was there before; who made them
    /// is told to connect anew.
    ///
    /// # Errors
    /// When this node's own certificate cannot be used, or the system gives no descriptor.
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
        // A server that ends keeps what it accepts from for as long as calls go on: nobody would answer there.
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
                tracing::error!(%error, "this node cannot be reached by others any more");
            }
        });
        std::mem::replace(&mut self.open, open).cancel();
        Ok(())
    }
}

/// The cluster's service `N` on the socket: that of this node's manager, if it is one.
struct UserDoor<N> {
    node: Arc<Node>,
    name: PhantomData<fn() -> N>,
}

impl<N> UserDoor<N> {
    fn new(node: &Arc<Node>) -> Self {
        Self {
            node: node.clone(),
            name: PhantomData,
        }
    }
}

impl<N> Clone for UserDoor<N> {
    fn clone(&self) -> Self {
        Self::new(&self.node)
    }
}

impl<N: NamedService> NamedService for UserDoor<N> {
    const NAME: &'static str = N::NAME;
}

impl<N> Service<Request<Body>> for UserDoor<N> {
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
