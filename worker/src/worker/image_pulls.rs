//! The `NodeImages` gRPC service: pulls the image of a task before the task that it replaces is stopped.

use std::sync::{Arc, Weak};

use prost::Message;
use skep_netd::LinuxKernel;
use skep_proto::assignment::AssignedTask;
use skep_proto::wire;
use skep_proto::wire::node_images_server::NodeImages;
use tokio::sync::watch;
use tonic::{Request, Response, Status};

use super::{Containers, Store, Worker};
use crate::agent::Agent;
use crate::agent::task::request::container_request;
use crate::rpc::volume_transfer::TransferServer;

#[derive(Clone)]
struct PullServer {
    agent: Weak<Agent<Containers, LinuxKernel>>,
    /// Knows who the managers are.
    transfer: TransferServer,
    stopping: watch::Receiver<bool>,
    store: Store,
}

impl Worker {
    /// Returns the service that pulls images for managers, to be served with the node's other services.
    pub fn image_pulls(&self) -> impl NodeImages + Clone + use<> {
        PullServer {
            agent: Arc::downgrade(&self.agent),
            transfer: self.transfer.clone(),
            stopping: self.stopping.subscribe(),
            store: self.store.clone(),
        }
    }
}

#[tonic::async_trait]
impl NodeImages for PullServer {
    async fn list_image_volumes(
        &self,
        request: Request<wire::ListImageVolumesRequest>,
    ) -> Result<Response<wire::ListImageVolumesResponse>, Status> {
        self.transfer.admit_manager(&request)?;
        let text = &request.get_ref().digest;
        let image = text
            .parse()
            .ok()
            .and_then(|digest| self.store.image(&digest));
        let image =
            image.ok_or_else(|| Status::not_found(format!("this node has no image {text}")))?;

        Ok(Response::new(wire::ListImageVolumesResponse {
            paths: image.config.volumes.keys().cloned().collect(),
            exposed_ports: image.config.exposed_ports.keys().cloned().collect(),
            has_ports: true,
        }))
    }

    async fn pull_image(
        &self,
        request: Request<wire::PullImageRequest>,
    ) -> Result<Response<wire::PullImageResponse>, Status> {
        self.transfer.admit_manager(&request)?;
        let malformed =
            |error: &dyn std::fmt::Display| Status::invalid_argument(format!("task: {error}"));
        let task = wire::AssignedTask::decode(request.get_ref().task.as_slice());
        let task = AssignedTask::try_from(task.map_err(|it| malformed(&it))?);
        let request = container_request(&task.map_err(|it| malformed(&it))?);
        let stopped = || Status::unavailable("the daemon is shutting down");
        let (agent, mut stopping) = (
            self.agent.upgrade().ok_or_else(stopped)?,
            self.stopping.clone(),
        );
        let pulled = tokio::select! {
            pulled = agent.exec().pull_ahead(&request) => pulled,
            _ = stopping.wait_for(|it| *it) => return Err(stopped()),
        };
        match pulled {
            Ok(()) => Ok(Response::new(wire::PullImageResponse::default())),
            Err(error) if error.passes() => Err(Status::unavailable(error.to_string())),
            Err(error) => Err(Status::failed_precondition(error.to_string())),
        }
    }
}
