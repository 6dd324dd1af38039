//! The released server trait for tokens, which calls its successor.

use skep_proto::wire;
use skep_proto::wire::tokens_server::Tokens as Successor;
use tonic::{Request, Response, Status};

use super::dispatch_service::converted;
use crate::api::Control;

type RpcResult<T> = Result<Response<T>, Status>;

#[tonic::async_trait]
impl wire::tokens_server::Tokens for Control {
    async fn create_token(
        &self,
        request: Request<wire::CreateTokenRequest>,
    ) -> RpcResult<wire::CreateTokenAnswer> {
        let (metadata, extensions, message) = request.into_parts();
        let request = Request::from_parts(metadata, extensions, converted(Ok(message))?);
        Successor::create_token(self, request).await
    }

    async fn list_tokens(
        &self,
        request: Request<wire::ListTokensRequest>,
    ) -> RpcResult<wire::ListTokensAnswer> {
        let response = Successor::list_tokens(self, request).await;
        converted(response.map(Response::into_inner)).map(Response::new)
    }

    async fn get_token(&self, request: Request<wire::GetTokenRequest>) -> RpcResult<wire::Token> {
        Successor::get_token(self, request).await
    }

    async fn remove_token(
        &self,
        request: Request<wire::RemoveTokenRequest>,
    ) -> RpcResult<wire::RemoveTokenAnswer> {
        Successor::remove_token(self, request).await
    }
}
