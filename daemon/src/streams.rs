//! The log, exec and container services on the daemon's socket, available while the node is in a cluster.

use std::convert::Infallible;
use std::pin::Pin;
use std::sync::{Arc, PoisonError, RwLock};
use std::task::{Context as PollContext, Poll};

use skep_manager::Manager;
use skep_manager::streams::Relay;
use skep_proto::channel;
use skep_proto::wire::v1::blobs_server::BlobsServer;
use skep_proto::wire::v1::containers_server::ContainersServer;
use skep_proto::wire::v1::streams_server::StreamsServer;
use skep_proto::wire::v1::volume_transfer_server::VolumeTransferServer;
use skep_worker::Worker;
use skep_worker::streams::StreamServer;
use tonic::Status;
use tonic::body::Body;
use tonic::codegen::Service;
use tonic::codegen::http::{Request, Response};
use tonic::server::NamedService;
use tonic::service::Routes;
use tonic::service::interceptor::InterceptedService;

/// The error for a cluster-wide request on a worker.
const NOT_A_MANAGER: &str = "this node is a worker; ask a manager instead, or use skep container logs and skep container exec for containers \
 on this node";

/// Returns the gRPC routes served to other nodes.
pub fn node_routes(worker: &Worker, manager: Option<&Manager>) -> Routes {
    let blobs = BlobsServer::new(worker.blobs());
    let containers = ContainersServer::new(worker.streams());
    let volumes = VolumeTransferServer::new(worker.volume_transfer());
    match manager {
        Some(manager) => {
            let routes =
                Routes::new(manager.for_nodes(blobs)).add_service(manager.for_nodes(volumes));
            manager.node_routes(routes.add_service(manager.for_managers(containers)))
        }
        None => Routes::new(InterceptedService::new(blobs, nodes_only))
            .add_service(InterceptedService::new(volumes, nodes_only))
            .add_service(InterceptedService::new(containers, nodes_only)),
    }
}

/// Rejects a caller without a certificate before the request body is read into memory.
fn nodes_only(request: tonic::Request<()>) -> Result<tonic::Request<()>, Status> {
    channel::caller(&request)?;
    Ok(request)
}

/// The stream services currently available.
#[derive(Clone, Default)]
pub struct Streams(Arc<RwLock<Parts>>);

#[derive(Clone, Default)]
struct Parts {
    containers: Option<ContainersServer<StreamServer>>,
    relay: Option<StreamsServer<Relay>>,
    /// The error to return if there is a container service but no relay.
    without: &'static str,
}

impl Streams {
    /// Enables the services of a node that is in a cluster.
    pub fn open(&self, containers: StreamServer, relay: Option<StreamsServer<Relay>>) {
        self.set(Parts {
            containers: Some(ContainersServer::new(containers)),
            relay,
            without: NOT_A_MANAGER,
        });
    }

    /// Enables only the local container service, because the manager is locked. Other requests fail with `reason`.
    pub fn open_locked(&self, containers: StreamServer, reason: &'static str) {
        self.set(Parts {
            containers: Some(ContainersServer::new(containers)),
            relay: None,
            without: reason,
        });
    }

    /// Disables all services.
    pub fn close(&self) {
        self.set(Parts::default());
    }

    fn set(&self, parts: Parts) {
        *self.0.write().unwrap_or_else(PoisonError::into_inner) = parts;
    }

    fn parts(&self) -> Parts {
        self.0
            .read()
            .unwrap_or_else(PoisonError::into_inner)
            .clone()
    }
}

/// Serves this node's containers on the Unix socket.
#[derive(Clone)]
pub struct ContainersService(pub Streams);

/// Serves cluster-wide logs and exec on the Unix socket.
#[derive(Clone)]
pub struct RelayService(pub Streams);

type ResponseFuture = Pin<Box<dyn Future<Output = Result<Response<Body>, Infallible>> + Send>>;

fn refuse(reason: &'static str) -> ResponseFuture {
    Box::pin(async move { Ok(Status::failed_precondition(reason).into_http()) })
}

impl NamedService for ContainersService {
    const NAME: &'static str = "skep.v1.Containers";
}

impl Service<Request<Body>> for ContainersService {
    type Response = Response<Body>;
    type Error = Infallible;
    type Future = ResponseFuture;

    fn poll_ready(&mut self, _: &mut PollContext<'_>) -> Poll<Result<(), Infallible>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, request: Request<Body>) -> Self::Future {
        match self.0.parts().containers {
            Some(mut user_service) => Box::pin(async move { user_service.call(request).await }),
            None => refuse("this node is not part of a cluster, so it has no containers"),
        }
    }
}

impl NamedService for RelayService {
    const NAME: &'static str = "skep.v1.Streams";
}

impl Service<Request<Body>> for RelayService {
    type Response = Response<Body>;
    type Error = Infallible;
    type Future = ResponseFuture;

    fn poll_ready(&mut self, _: &mut PollContext<'_>) -> Poll<Result<(), Infallible>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, request: Request<Body>) -> Self::Future {
        let parts = self.0.parts();
        match (parts.relay, parts.containers) {
            (Some(mut user_service), _) => {
                Box::pin(async move { user_service.call(request).await })
            }
            (None, Some(_)) => refuse(parts.without),
            (None, None) => refuse(
                "this node is not part of a cluster; create one with: skep swarm init, or join one with: skep \
                 swarm join",
            ),
        }
    }
}
