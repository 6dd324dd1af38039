//! The log, exec and container services on the daemon's socket. Those of the cluster are available while the node is in one.

use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context as PollContext, Poll};

use parking_lot::RwLock;
use skep_manager::Manager;
use skep_manager::streams::{Names, Relay};
use skep_proto::channel;
use skep_proto::wire::blobs_server::BlobsServer;
use skep_proto::wire::containers_server::ContainersServer;
use skep_proto::wire::incoming_volumes_server::IncomingVolumesServer;
use skep_proto::wire::node_backups_server::NodeBackupsServer;
use skep_proto::wire::node_history_server::NodeHistoryServer;
use skep_proto::wire::node_images_server::NodeImagesServer;
use skep_proto::wire::node_proxy_server::NodeProxyServer;
use skep_proto::wire::node_standby_copies_server::NodeStandbyCopiesServer;
use skep_proto::wire::node_tasks_server::NodeTasksServer;
use skep_proto::wire::node_volumes_server::NodeVolumesServer;
use skep_proto::wire::streams_server::StreamsServer;
use skep_proto::wire::volume_transfer_server::VolumeTransferServer;
use skep_proto::wire::witness_server::WitnessServer;
use skep_worker::standalone::Standalone;
use skep_worker::streams::StreamServer;
use skep_worker::{Backups, Worker};
use tonic::Status;
use tonic::body::Body;
use tonic::codegen::Service;
use tonic::codegen::http::{Request, Response};
use tonic::server::NamedService;
use tonic::service::Routes;
use tonic::service::interceptor::InterceptedService;

use crate::history::HistoryService;
use crate::proxy::ProxyService;

/// The error for a cluster-wide request on a worker.
const NOT_A_MANAGER: &str = "this node is a worker; ask a manager instead, or use skep container logs and skep container exec for containers \
 on this node";

/// The error for a cluster-wide request on a node that is in none.
const NO_CLUSTER: &str = "this node is not part of a cluster; create one with: skep swarm init, or join one with: skep swarm join";

/// Returns the gRPC routes served to other nodes.
pub fn node_routes(
    worker: &Worker,
    proxy: ProxyService,
    backups: &Backups,
    standalone: Standalone,
    history: HistoryService,
    manager: Option<&Manager>,
) -> Routes {
    let tasks = NodeTasksServer::new(worker.task_service(standalone.clone()));
    let history = NodeHistoryServer::new(history);
    let proxy =
        NodeProxyServer::new(proxy).max_decoding_message_size(skep_proxy::MAX_MESSAGE_BYTES);
    let blobs = BlobsServer::new(worker.blobs());
    let containers = ContainersServer::new(worker.streams().with_summary_of(standalone));
    let volumes = VolumeTransferServer::new(worker.volume_transfer());
    let incoming = IncomingVolumesServer::new(worker.volume_transfer());
    let copies = NodeVolumesServer::new(worker.volume_transfer());
    let witness = WitnessServer::new(worker.witness());
    let pulls = NodeImagesServer::new(worker.image_pulls());
    let standby = NodeStandbyCopiesServer::new(worker.standby_copy_service(backups.clone()));
    let backups = NodeBackupsServer::new(worker.backup_service(backups.clone()))
        .max_decoding_message_size(skep_proto::backup::MAX_STATE_BYTES);
    match manager {
        Some(manager) => {
            let routes =
                Routes::new(manager.for_nodes(blobs)).add_service(manager.for_nodes(volumes));
            let routes = routes.add_service(manager.for_nodes(incoming));
            let routes = routes.add_service(manager.for_nodes(witness));
            let routes = routes.add_service(manager.for_managers(copies));
            let routes = routes.add_service(manager.for_managers(standby));
            let routes = routes.add_service(manager.for_managers(pulls));
            let routes = routes.add_service(manager.for_managers(backups));
            let routes = routes.add_service(manager.for_managers(proxy));
            let routes = routes.add_service(manager.for_managers(tasks));
            let routes = routes.add_service(manager.for_managers(history));
            manager.node_routes(routes.add_service(manager.for_managers(containers)))
        }
        None => Routes::new(InterceptedService::new(blobs, nodes_only))
            .add_service(InterceptedService::new(volumes, nodes_only))
            .add_service(InterceptedService::new(incoming, nodes_only))
            .add_service(InterceptedService::new(witness, nodes_only))
            .add_service(InterceptedService::new(copies, nodes_only))
            .add_service(InterceptedService::new(standby, managers_only))
            .add_service(InterceptedService::new(pulls, nodes_only))
            .add_service(InterceptedService::new(backups, managers_only))
            .add_service(InterceptedService::new(proxy, managers_only))
            .add_service(InterceptedService::new(tasks, managers_only))
            .add_service(InterceptedService::new(history, managers_only))
            .add_service(InterceptedService::new(containers, nodes_only)),
    }
}

/// Rejects a caller without a certificate before the request body is read into memory.
fn nodes_only(request: tonic::Request<()>) -> Result<tonic::Request<()>, Status> {
    channel::caller(&request)?;
    Ok(request)
}

fn managers_only(request: tonic::Request<()>) -> Result<tonic::Request<()>, Status> {
    channel::required(&request, skep_proto::node::Role::Manager)?;
    Ok(request)
}

/// The stream services currently available.
#[derive(Clone)]
pub struct Streams {
    standalone: Standalone,
    parts: Arc<RwLock<Parts>>,
}

#[derive(Clone)]
struct Parts {
    containers: Arc<StreamServer>,
    /// The relay, or why there is none.
    relay: Result<StreamsServer<Relay>, &'static str>,
    names: Option<Names>,
}

impl Parts {
    fn new(
        standalone: &Standalone,
        tasks: Option<StreamServer>,
        manager: Result<&Manager, &'static str>,
    ) -> Self {
        Self {
            containers: Arc::new(StreamServer::local(standalone.clone(), tasks)),
            relay: manager.map(Manager::streams),
            names: manager.ok().map(Names::new),
        }
    }
}

impl Streams {
    /// Creates the services of a node that is in no cluster.
    pub fn new(standalone: Standalone) -> Self {
        let parts = Arc::new(RwLock::new(Parts::new(&standalone, None, Err(NO_CLUSTER))));
        Self { standalone, parts }
    }

    /// Enables the services of a node that is in a cluster.
    pub fn open(&self, containers: StreamServer, manager: Option<&Manager>) {
        self.set(Some(containers), manager.ok_or(NOT_A_MANAGER));
    }

    /// Enables only the local container service, because the manager is locked. Other requests fail with `reason`.
    pub fn open_locked(&self, containers: StreamServer, reason: &'static str) {
        self.set(Some(containers), Err(reason));
    }

    /// Leaves only the standalone containers.
    pub fn close(&self) {
        self.set(None, Err(NO_CLUSTER));
    }

    /// Returns the service for this node's containers.
    pub fn containers(&self) -> Arc<StreamServer> {
        self.parts().containers
    }

    /// Returns the service that `server` builds on this node's containers.
    pub fn local_service<S>(self, server: fn(Arc<StreamServer>) -> S) -> LocalService<S> {
        LocalService {
            streams: self,
            server,
        }
    }

    /// Returns the names that this node's manager knows, if it has one.
    pub fn names(&self) -> Option<Names> {
        self.parts.read().names.clone()
    }

    fn set(&self, tasks: Option<StreamServer>, manager: Result<&Manager, &'static str>) {
        let parts = Parts::new(&self.standalone, tasks, manager);
        *self.parts.write() = parts;
    }

    fn parts(&self) -> Parts {
        self.parts.read().clone()
    }
}

/// Serves a gRPC service of this node's containers on the Unix socket.
#[derive(Clone)]
pub struct LocalService<S> {
    streams: Streams,
    /// Called for each request, because the [`StreamServer`] changes when the node joins or leaves a cluster.
    server: fn(Arc<StreamServer>) -> S,
}

/// Serves cluster-wide logs and exec on the Unix socket.
#[derive(Clone)]
pub struct RelayService(pub Streams);

type ResponseFuture = Pin<Box<dyn Future<Output = Result<Response<Body>, !>> + Send>>;

fn refuse(reason: &'static str) -> ResponseFuture {
    Box::pin(async move { Ok(Status::failed_precondition(reason).into_http()) })
}

impl<S: NamedService> NamedService for LocalService<S> {
    const NAME: &'static str = S::NAME;
}

impl<S: Service<Request<Body>>> Service<Request<Body>> for LocalService<S> {
    type Response = S::Response;
    type Error = S::Error;
    type Future = S::Future;

    fn poll_ready(&mut self, _: &mut PollContext<'_>) -> Poll<Result<(), S::Error>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, request: Request<Body>) -> Self::Future {
        (self.server)(self.streams.containers()).call(request)
    }
}

impl NamedService for RelayService {
    const NAME: &'static str = "skep.v1.Streams";
}

impl Service<Request<Body>> for RelayService {
    type Response = Response<Body>;
    type Error = !;
    type Future = ResponseFuture;

    fn poll_ready(&mut self, _: &mut PollContext<'_>) -> Poll<Result<(), !>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, mut request: Request<Body>) -> Self::Future {
        match self.0.parts().relay {
            Ok(mut relay) => Box::pin(async move {
                crate::caller::name(&mut request).await;
                relay.call(request).await
            }),
            Err(reason) => refuse(reason),
        }
    }
}
