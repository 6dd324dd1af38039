//! The released server trait of the dispatcher, which calls its successor.

use futures_util::StreamExt;
use skep_proto::wire;
use skep_proto::wire::dispatch_server::Dispatch as Successor;
use skep_proto::wire::transcode;
use tonic::codegen::BoxStream;
use tonic::{Request, Response, Status, Streaming};

use crate::dispatch::Dispatch;

type RpcResult<T> = Result<Response<T>, Status>;

pub(super) fn converted<To: prost::Message + Default>(
    message: Result<impl prost::Message, Status>,
) -> Result<To, Status> {
    transcode(&message?).map_err(|error| Status::internal(error.to_string()))
}

#[tonic::async_trait]
impl wire::dispatch_server::Dispatch for Dispatch {
    type SessionStream = BoxStream<wire::ManagerMessage>;

    async fn session(
        &self,
        request: Request<Streaming<wire::WorkerMessage>>,
    ) -> RpcResult<Self::SessionStream> {
        let request = request.map(|messages| messages.map(converted).boxed());
        let response = self.open_session(request).await?;
        Ok(response.map(|messages| messages.map(converted).boxed()))
    }

    async fn holders(
        &self,
        request: Request<wire::HoldersRequest>,
    ) -> RpcResult<wire::HoldersAnswer> {
        Successor::holders(self, request).await
    }

    async fn name_image(
        &self,
        request: Request<wire::NameImageRequest>,
    ) -> RpcResult<wire::NameImageAnswer> {
        Successor::name_image(self, request).await
    }

    async fn belongs(
        &self,
        request: Request<wire::BelongsRequest>,
    ) -> RpcResult<wire::BelongsAnswer> {
        Successor::belongs(self, request).await
    }

    async fn renew_leases(
        &self,
        request: Request<wire::LeasedTasks>,
    ) -> RpcResult<wire::LeasedTasks> {
        Successor::renew_leases(self, request).await
    }

    async fn change_endpoint(
        &self,
        request: Request<wire::EndpointRequest>,
    ) -> RpcResult<wire::EndpointAnswer> {
        Successor::change_endpoint(self, request).await
    }

    async fn needed_images(
        &self,
        request: Request<wire::ImageCandidates>,
    ) -> RpcResult<wire::ImageCandidates> {
        Successor::needed_images(self, request).await
    }
}
