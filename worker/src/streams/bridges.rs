//! The RPC service for this node's user-defined bridges. It only converts requests and responses.

use skep_proto::network::NetworkSpec;
use skep_proto::wire::{WireId, v1};
use tonic::{Request, Response, Status};

use super::StandaloneService;

type Done = Result<Response<v1::ExecNothing>, Status>;

impl StandaloneService {
    async fn set_bridge(&self, request: v1::ConnectBridgeRequest, connects: bool) -> Done {
        let (entry, used) = (
            self.0.entry(&request.container)?,
            request.bridge.unwrap_or_default(),
        );
        let done = self.0.perform(move |engine| async move {
            engine.set_bridge(&entry, used.into(), connects).await
        });
        done.await?;
        Ok(Response::new(v1::ExecNothing {}))
    }
}

#[tonic::async_trait]
impl v1::bridges_server::Bridges for StandaloneService {
    async fn create_bridge(
        &self,
        request: Request<v1::NetworkSpec>,
    ) -> Result<Response<v1::CreateNetworkAnswer>, Status> {
        let spec = NetworkSpec::try_from(request.into_inner());
        let spec = spec.map_err(|error| Status::invalid_argument(error.to_string()))?;
        let id = self
            .0
            .perform(move |engine| async move { engine.create_bridge(spec).await });
        Ok(Response::new(v1::CreateNetworkAnswer {
            id: id.await?.to_bytes(),
            warnings: Vec::new(),
        }))
    }

    async fn list_bridges(
        &self,
        _: Request<v1::ExecNothing>,
    ) -> Result<Response<v1::ListNetworksAnswer>, Status> {
        let entries = self
            .0
            .bridges()
            .into_iter()
            .map(|(network, running)| v1::NetworkEntry {
                network: Some((&network).into()),
                services: Vec::new(),
                addresses: u32::try_from(running).unwrap_or(u32::MAX),
            });
        let networks = entries.collect();
        Ok(Response::new(v1::ListNetworksAnswer { networks }))
    }

    async fn remove_bridge(&self, request: Request<v1::RemoveNetworkRequest>) -> Done {
        let reference = request.into_inner().reference;
        let done = self
            .0
            .perform(move |engine| async move { engine.remove_bridge(&reference).await });
        done.await?;
        Ok(Response::new(v1::ExecNothing {}))
    }

    async fn connect_bridge(&self, request: Request<v1::ConnectBridgeRequest>) -> Done {
        self.set_bridge(request.into_inner(), true).await
    }

    async fn disconnect_bridge(&self, request: Request<v1::ConnectBridgeRequest>) -> Done {
        self.set_bridge(request.into_inner(), false).await
    }
}
