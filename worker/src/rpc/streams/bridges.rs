//! The RPC service for the networks of standalone containers. It only converts requests and responses.

use std::time::Duration;

use skep_proto::endpoint::{ContainerEndpoint, EndpointConfig, is_default_bridge};
use skep_proto::network::{Network, NetworkSpec};
use skep_proto::wire::{self, WireId};
use tonic::{Request, Response, Status};

use super::StandaloneService;
use crate::containers::error::Error;

type Done = Result<Response<wire::ExecNothing>, Status>;

fn entry((network, containers): (Network, Vec<ContainerEndpoint>)) -> wire::NetworkEntry {
    wire::NetworkEntry {
        network: Some((&network).into()),
        services: Vec::new(),
        addresses: u32::try_from(containers.len()).unwrap_or(u32::MAX),
        containers: containers.iter().map(Into::into).collect(),
    }
}

fn endpoint(from: Option<wire::EndpointConfig>) -> Result<EndpointConfig, Status> {
    wire::message(from, "endpoint").map_err(|error| Status::invalid_argument(error.to_string()))
}

#[tonic::async_trait]
impl wire::bridges_server::Bridges for StandaloneService {
    async fn create_bridge(
        &self,
        request: Request<wire::NetworkSpec>,
    ) -> Result<Response<wire::CreateNetworkAnswer>, Status> {
        let spec = NetworkSpec::try_from(request.into_inner());
        let spec = spec.map_err(|error| Status::invalid_argument(error.to_string()))?;
        let id = self
            .0
            .perform(move |engine| async move { engine.create_bridge(spec).await });
        Ok(Response::new(wire::CreateNetworkAnswer {
            id: id.await?.to_bytes(),
            warnings: Vec::new(),
        }))
    }

    async fn list_bridges(
        &self,
        request: Request<wire::ExecNothing>,
    ) -> Result<Response<wire::ListNetworksAnswer>, Status> {
        let mut networks = self.0.bridges();
        // For Docker, the overlays that a node has are among its own networks.
        if skep_proto::engine_api::is_caller(&request) {
            networks.extend(self.0.overlays().into_iter().map(|it| (it, Vec::new())));
        }
        let networks = networks.into_iter().map(entry).collect();
        Ok(Response::new(wire::ListNetworksAnswer { networks }))
    }

    async fn remove_bridge(&self, request: Request<wire::RemoveNetworkRequest>) -> Done {
        let reference = request.into_inner().reference;
        let done = self
            .0
            .perform(move |engine| async move { engine.remove_bridge(&reference).await });
        done.await?;
        Ok(Response::new(wire::ExecNothing {}))
    }

    async fn find_network(
        &self,
        request: Request<wire::GetNetworkRequest>,
    ) -> Result<Response<wire::NetworkEntry>, Status> {
        let reference = request.into_inner().reference;
        let found = match is_default_bridge(&reference) {
            true => Some(self.0.default_bridge().await?),
            false => {
                self.0
                    .config()
                    .overlay(&reference, None, Duration::ZERO)
                    .await?
            }
        };
        let found =
            found.ok_or_else(|| Status::not_found(format!("network {reference} not found")))?;
        Ok(Response::new(entry(found)))
    }

    async fn connect_network(&self, request: Request<wire::ConnectNetworkRequest>) -> Done {
        let container = self.container(&request, &request.get_ref().container);
        let request = request.into_inner();
        let used = endpoint(request.endpoint)?;
        container?.connect(used).await?;
        Ok(Response::new(wire::ExecNothing {}))
    }

    async fn disconnect_network(&self, request: Request<wire::ConnectNetworkRequest>) -> Done {
        let container = self.container(&request, &request.get_ref().container);
        let request = request.into_inner();
        let used = endpoint(request.endpoint)?;
        match container {
            Err(Error::NotFound(_)) if request.force => {
                self.0.evict(&used.network, request.container).await?
            }
            container => container?.disconnect(used).await?,
        }
        Ok(Response::new(wire::ExecNothing {}))
    }
}
