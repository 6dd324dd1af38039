//! The released server trait of the CA, which calls its successor.

use skep_proto::wire;
use skep_proto::wire::ca_server::Ca as Successor;
use tonic::{Request, Response, Status};

use super::dispatch_service::converted;
use crate::ca::CaService;

type RpcResult<T> = Result<Response<T>, Status>;

#[tonic::async_trait]
impl wire::ca_server::Ca for CaService {
    async fn root(&self, request: Request<wire::RootRequest>) -> RpcResult<wire::RootAnswer> {
        Successor::root(self, request).await
    }

    async fn join(&self, request: Request<wire::JoinRequest>) -> RpcResult<wire::JoinAnswer> {
        let (metadata, extensions, message) = request.into_parts();
        let request = Request::from_parts(metadata, extensions, converted(Ok(message))?);
        Successor::join(self, request).await
    }

    async fn renew(&self, request: Request<wire::RenewRequest>) -> RpcResult<wire::RenewAnswer> {
        Successor::renew(self, request).await
    }
}
