//! Calls the daemon's gRPC services in the process, and gives their errors Docker's status codes and words.

pub mod pages;

use bytes::Bytes;
use futures_util::future::{BoxFuture, FutureExt};
use futures_util::stream::{self, BoxStream, StreamExt};
use http::{Extensions, StatusCode};
use prost::Message;
pub use skep_client::rpc::*;
use skep_client::{Client, Method, Page, PagedRequest, RpcError, Streamed};
use skep_proto::wire;
use tonic::service::Routes;

use crate::error::{Error, Result};

/// The daemon's services, for one caller.
#[derive(Clone)]
pub struct Backend {
    pub client: Client,
    /// The caller is a stack token.
    pub is_for_stacks: bool,
}

/// The responses of a streaming call.
pub struct Responses<T>(skep_client::Responses<T>);

impl<T: Message + Default> Responses<T> {
    pub async fn next(&mut self) -> Result<Option<T>> {
        Ok(self.0.message().await?)
    }

    /// Returns the responses, up to and including the first error.
    pub fn into_stream(self) -> BoxStream<'static, Result<T>>
    where
        T: 'static,
    {
        let next =
            |mut all: Self| async move { Ok(all.next().await?.map(|response| (response, all))) };
        stream::try_unfold(self, next).boxed()
    }
}

pub fn decode<T: Message + Default>(bytes: Bytes) -> Result<T> {
    T::decode(bytes).map_err(Error::internal)
}

/// A request for one object, by name, ID or ID prefix.
pub fn get(reference: &str) -> wire::GetRequest {
    wire::GetRequest {
        reference: reference.to_owned(),
        read: None,
    }
}

impl Backend {
    pub fn new(routes: Routes, identity: Extensions) -> Self {
        Self {
            client: Client::for_engine_api(routes, identity),
            is_for_stacks: false,
        }
    }

    /// Calls a method that has one response.
    pub fn call<Q: Message, R: Message + Default + 'static>(
        &self,
        method: Method<Q, R>,
        request: &Q,
    ) -> BoxFuture<'_, Result<R>> {
        self.translated(self.client.call(method, request), method.needs_manager())
    }

    /// Calls a method with its default request.
    pub fn query<Q: Message + Default, R: Message + Default + 'static>(
        &self,
        method: Method<Q, R>,
    ) -> BoxFuture<'_, Result<R>> {
        self.call(method, &Q::default())
    }

    /// Calls a method that has a stream of responses.
    pub async fn stream<Q: Message, R: 'static>(
        &self,
        method: Method<Q, Streamed<R>>,
        request: &Q,
    ) -> Result<Responses<R>> {
        let call = self.client.stream(method, request);
        Ok(Responses(
            self.translated(call, method.needs_manager()).await?,
        ))
    }

    /// Calls a method of this node that takes a stream of requests and has one response.
    pub async fn upload<Q: Message + 'static, R: Message + Default + 'static>(
        &self,
        method: Method<Streamed<Q>, R>,
        requests: BoxStream<'static, Q>,
    ) -> Result<R> {
        Ok(self.client.upload(method, requests).await?)
    }

    /// Calls a method of this node that streams in both directions.
    pub async fn exchange<Q: Message + 'static, R: 'static>(
        &self,
        method: Method<Streamed<Q>, Streamed<R>>,
        requests: BoxStream<'static, Q>,
    ) -> Result<Responses<R>> {
        Ok(Responses(self.client.exchange(method, requests).await?))
    }

    /// Returns the pages of one of the cluster's lists.
    pub fn pages<Q: PagedRequest, R: Page>(&self, method: Method<Q, R>, request: Q) -> Pages<R> {
        Pages {
            backend: self.clone(),
            stream: self.client.pages(method, request),
        }
    }

    /// Returns the status of this node.
    pub fn status(&self) -> BoxFuture<'_, Result<wire::StatusAnswer>> {
        self.call(STATUS, &wire::StatusRequest {})
    }

    fn translated<T: Send + 'static>(
        &self,
        call: BoxFuture<'static, std::result::Result<T, RpcError>>,
        needs_manager: bool,
    ) -> BoxFuture<'_, Result<T>> {
        Box::pin(async move {
            match call.await {
                Err(error) if needs_manager => Err(self.cluster_error(error).await),
                response => Ok(response?),
            }
        })
    }

    /// Translates the error of a call that only a manager serves. Scripts look for Docker's words.
    fn cluster_error(&self, error: RpcError) -> BoxFuture<'_, Error> {
        let error = Error::from(error);
        if !error.is_refusal() {
            return std::future::ready(error).boxed();
        }

        Box::pin(async move {
            let phrase = match self.status().await {
                Err(failure) => return failure,
                Ok(status) if is_manager(&status) => return error,
                Ok(status) if status.state() == wire::LocalState::Locked => {
                    "Swarm is encrypted and needs to be unlocked before it can be used"
                }
                Ok(_) => "This node is not a swarm manager",
            };
            Error::new(
                StatusCode::SERVICE_UNAVAILABLE,
                format!("{phrase}: {error}"),
            )
        })
    }
}

/// The pages of a list.
pub struct Pages<T> {
    backend: Backend,
    stream: BoxStream<'static, std::result::Result<T, RpcError>>,
}

impl<T> Pages<T> {
    pub async fn next(&mut self) -> Result<Option<T>> {
        match self.stream.next().await.transpose() {
            Ok(page) => Ok(page),
            Err(error) => Err(self.backend.cluster_error(error).await),
        }
    }
}

/// Whether the node serves the cluster's API.
pub fn is_manager(status: &wire::StatusAnswer) -> bool {
    status.state() == wire::LocalState::Active && status.role() == wire::Role::Manager
}
