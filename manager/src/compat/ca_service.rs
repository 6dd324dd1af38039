//! The released server trait of the CA, which calls its successor.

use skep_proto::wire::successor::ca_server::Ca as Successor;
use skep_proto::wire::v1;
use tonic::{Request, Response, Status};

use super::dispatch_service::converted;
use crate::ca::CaService;

type RpcResult<T> = Result<Response<T>, Status>;

#[tonic::async_trait]
impl v1::ca_server::Ca for CaService {
    async fn root(&self, request: Request<v1::RootRequest>) -> RpcResult<v1::RootAnswer> {
        Successor::root(self, request).await
    }

    async fn join(&self, request: Request<v1::JoinRequest>) -> RpcResult<v1::JoinAnswer> {
        let (metadata, extensions, message) = request.into_parts();
        let request = Request::from_parts(metadata, extensions, converted(Ok(message))?);
        Successor::join(self, request).await
    }

    async fn renew(&self, request: Request<v1::RenewRequest>) -> RpcResult<v1::RenewAnswer> {
        Successor::renew(self, request).await
    }
}
