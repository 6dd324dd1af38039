//! Runs the node, and serves users on the daemon's Unix socket.

use std::fs;
use std::marker::PhantomData;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context as PollContext, Poll};

use anyhow::Context;
use futures_util::StreamExt;
use skep_builder::Builder;
use skep_manager::api::{Front, add_user_services};
use skep_proto::wire::bridges_server::BridgesServer;
use skep_proto::wire::container_counters_server::ContainerCountersServer;
use skep_proto::wire::container_files_server::ContainerFilesServer;
use skep_proto::wire::containers_server::ContainersServer;
use skep_proto::wire::images_server::ImagesServer;
use skep_proto::wire::local_backups_server::LocalBackupsServer;
use skep_proto::wire::local_server::LocalServer;
use skep_proto::wire::standalone_server::StandaloneServer;
use skep_proto::wire::volumes_server::VolumesServer;
use skep_worker::resources::hostname;
use skep_worker::streams::StandaloneService;
use tokio::signal::unix::{Signal, SignalKind, signal};
use tokio_stream::wrappers::UnixListenerStream;
use tokio_util::sync::CancellationToken;
use tonic::Status;
use tonic::body::Body;
use tonic::codegen::Service;
use tonic::codegen::http::{Request, Response};
use tonic::server::NamedService;
use tonic::service::Routes;
use tonic::transport::Server;

use super::caller::{self, ClientConnection};
use super::config::Settings;
use super::images::ImagesService;
use super::local::LocalService;
use super::node::Node;
use super::notify::Notifier;
use super::shutdown::ShutdownScope;
use super::streams::RelayService;
use super::volumes::VolumesService;
use super::{engine_api, lock, metrics, socket};
use crate::node::builds;

/// Runs the daemon until it gets a stop signal or hits a fatal error.
///
/// # Errors
/// Fails if the daemon cannot start, or with the fatal error.
pub async fn serve(config: Settings) -> anyhow::Result<()> {
    let group = socket::group(config.group.as_deref())?;
    let _lock = lock::take(&config.data_root)?;
    let mut engine_api = engine_api::Sockets::open(&config);
    let listener = socket::listen(&config.socket, socket::OWNER_AND_GROUP)?;
    let path = config.socket.clone();
    if let Some(group) = group {
        let sockets = [engine_api.on_node(), vec![path.clone()]].concat();
        socket::share(group, &config.exec_root, &sockets)?;
    }
    let node = Node::open(config.clone()).await?;
    tokio::spawn(node.keep_standby());
    let builder = Builder::open(node.store().clone(), builds::paths(&config)).await;
    let stop = CancellationToken::new();
    node.builder.get_or_init(|| builder.clone());
    let routes = node.audited(routes(&node));
    engine_api.serve(routes.clone(), node.clone(), config.engine_api)?;
    let visitors = UnixListenerStream::new(listener)
        .map(|stream| Ok::<_, std::io::Error>(ClientConnection::new(stream?, &hostname().into())));
    let users = Server::builder()
        .initial_connection_window_size(skep_proto::channel::CONNECTION_WINDOW)
        .add_routes(routes)
        .serve_with_incoming_shutdown(visitors, stop.clone().cancelled_owned());
    let users = tokio::spawn(users);
    if let Some(address) = config.metrics {
        let address = metrics::serve(address, node.clone(), stop.clone()).await?;
        tracing::info!(%address, "serving metrics");
    }
    // Before the daemon is announced: without a handler, a signal would end it without a clean stop.
    let mut signals = Signals::install()?;
    tracing::info!(socket = %path.display(), "the daemon is ready");
    let notifier = Notifier::from_environment();
    notifier.ready();
    let alive = tokio::spawn(notifier.clone().keep_alive());
    let checks = tokio::spawn(node.clone().watch_machine(config.guard));
    let fatal = tokio::select! {
        fatal = signals.wait_for_shutdown(&node) => fatal,
        duration = node.reboot_drill() => {
            checks.abort();
            builder.stop().await;
            return rehearse_reboot(&node, &stop, signals, duration).await;
        }
    };
    checks.abort();
    // A busy systemd and the containers' grace periods may together take longer than the unit's stop timeout.
    let extension = tokio::spawn(notifier.clone().extend_stop());
    let stops = ShutdownScope::now().await;
    if stops == ShutdownScope::Daemon {
        extension.abort();
    }
    notifier.stopping();
    builder.stop().await;
    node.hand_over().await;
    if stops == ShutdownScope::Machine {
        node.stop_tasks_for_shutdown().await;
    }
    extension.abort();
    stop.cancel();
    node.stop(stops).await;
    users.abort();
    alive.abort();
    if let Err(error) = fs::remove_file(&path) {
        tracing::debug!(%error, "the socket was already removed");
    }
    fatal.map_or(Ok(()), |reason| Err(anyhow::anyhow!(reason)))
}

/// Returns the services of the Unix socket.
fn routes(node: &Arc<Node>) -> Routes {
    add_user_services(Routes::default(), &ToManager(node))
        .add_service(LocalServer::new(LocalService::new(node.clone())))
        .add_service(builds::server(node))
        .add_service(ImagesServer::new(ImagesService::new(node.clone())))
        .add_service(VolumesServer::new(VolumesService::new(node.clone())))
        .add_service(LocalBackupsServer::new(node.backups.clone()))
        .add_service(StandaloneServer::new(StandaloneService(node.standalone())))
        .add_service(ContainerFilesServer::new(StandaloneService(
            node.standalone(),
        )))
        .add_service(BridgesServer::new(StandaloneService(node.standalone())))
        .add_service(node.streams().local_service(ContainersServer::from_arc))
        .add_service(
            node.streams()
                .local_service(ContainerCountersServer::from_arc),
        )
        .add_service(RelayService(node.streams()))
}

/// Passes the user services on to this node's manager.
struct ToManager<'a>(&'a Arc<Node>);

impl Front for ToManager<'_> {
    fn add<N: NamedService + 'static>(&self, routes: Routes) -> Routes {
        routes.add_service(ManagerProxy::<N>::new(self.0))
    }
}

/// Stops as in a shutdown, stays away for `duration`, and starts again. A stop signal meanwhile ends the daemon.
async fn rehearse_reboot(
    node: &Arc<Node>,
    stop: &CancellationToken,
    mut signals: Signals,
    duration: std::time::Duration,
) -> anyhow::Result<()> {
    node.hand_over().await;
    node.stop_tasks_for_shutdown().await;
    stop.cancel();
    node.stop_for_reboot_drill().await;
    tracing::warn!("stopped for a reboot drill; starting again in {duration:?}");
    tokio::select! {
        () = tokio::time::sleep(duration) => Err(crate::reexec::reexec()).context("cannot restart the daemon"),
        _ = signals.wait_for_shutdown(node) => Ok(()),
    }
}

/// The signals that the daemon handles.
struct Signals {
    terminate: Signal,
    interrupt: Signal,
    hangup: Signal,
}

impl Signals {
    fn install() -> anyhow::Result<Self> {
        let handle = |kind: SignalKind| signal(kind).context("cannot install a signal handler");
        Ok(Self {
            terminate: handle(SignalKind::terminate())?,
            interrupt: handle(SignalKind::interrupt())?,
            hangup: handle(SignalKind::hangup())?,
        })
    }

    /// Waits for SIGTERM, SIGINT or a fatal error, and returns the error if there is one.
    async fn wait_for_shutdown(&mut self, node: &Arc<Node>) -> Option<String> {
        let mut fatal = std::pin::pin!(node.fatal());
        loop {
            tokio::select! {
                _ = self.terminate.recv() => return None,
                _ = self.interrupt.recv() => return None,
                reason = &mut fatal => return Some(reason),
                // Scripts for Docker send it to reload the configuration.
                Some(()) = self.hangup.recv() => {
                    tracing::warn!("ignoring SIGHUP: restart the daemon to apply a changed configuration");
                }
            }
        }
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
    type Error = !;
    type Future = Pin<Box<dyn Future<Output = Result<Response<Body>, !>> + Send>>;

    fn poll_ready(&mut self, _: &mut PollContext<'_>) -> Poll<Result<(), !>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, mut request: Request<Body>) -> Self::Future {
        let node = self.node.clone();
        Box::pin(async move {
            caller::name(&mut request).await;
            match node.user_service().await {
                Ok(mut user_service) => user_service.call(request).await,
                Err(reason) => Ok(Status::failed_precondition(reason).into_http()),
            }
        })
    }
}
