//! The released server trait of the dispatcher, which calls its successor.

use futures_util::StreamExt;
use skep_proto::wire::successor::dispatch_server::Dispatch as Successor;
use skep_proto::wire::successor::transcode;
use skep_proto::wire::v1;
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
impl v1::dispatch_server::Dispatch for Dispatch {
    type SessionStream = BoxStream<v1::ManagerMessage>;

    async fn session(
        &self,
        request: Request<Streaming<v1::WorkerMessage>>,
    ) -> RpcResult<Self::SessionStream> {
        let request = request.map(|messages| messages.map(converted).boxed());
        let response = self.open_session(request).await?;
        Ok(response.map(|messages| messages.map(converted).boxed()))
    }

    async fn holders(&self, request: Request<v1::HoldersRequest>) -> RpcResult<v1::HoldersAnswer> {
        Successor::holders(self, request).await
    }

    async fn name_image(
        &self,
        request: Request<v1::NameImageRequest>,
    ) -> RpcResult<v1::NameImageAnswer> {
        Successor::name_image(self, request).await
    }

    async fn belongs(&self, request: Request<v1::BelongsRequest>) -> RpcResult<v1::BelongsAnswer> {
        Successor::belongs(self, request).await
    }

    async fn renew_leases(&self, request: Request<v1::LeasedTasks>) -> RpcResult<v1::LeasedTasks> {
        Successor::renew_leases(self, request).await
    }

    async fn change_endpoint(
        &self,
        request: Request<v1::EndpointRequest>,
    ) -> RpcResult<v1::EndpointAnswer> {
        Successor::change_endpoint(self, request).await
    }

    async fn needed_images(
        &self,
        request: Request<v1::ImageCandidates>,
    ) -> RpcResult<v1::ImageCandidates> {
        Successor::needed_images(self, request).await
    }
}
